"""Calls that a node answers by itself."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from coord.etcd.services.handler import CallStream

if TYPE_CHECKING:
    from coord.etcd.connection import EtcdConnection

_SERVING: Final = 1
_SERVICE_UNKNOWN: Final = 3
_NOT_FOUND: Final = 5


def _done(connection: EtcdConnection, stream: int) -> None:
    connection.answer(stream, connection.form.write("DefragmentResponse", []))


class HealthCheck(CallStream):
    """Reports the health of a service. As in etcd, only the empty name is known, which stands for all services."""

    takes, gives = "HealthCheckRequest", "HealthCheckResponse"

    def asked(self, request: list[Any]) -> None:
        """See `CallStream`."""
        if request == [""]:
            self.connection.answer(self.stream, self.connection.form.write(self.gives, [_SERVING]))
        else:
            self.connection.finish(self.stream, _NOT_FOUND, "unknown service")


class HealthWatch(CallStream):
    """Reports the health once. It never changes until the connection ends."""

    takes, gives = "HealthCheckRequest", "HealthCheckResponse"
    gives_many = True

    def asked(self, request: list[Any]) -> None:
        """See `CallStream`."""
        status = _SERVING if request == [""] else _SERVICE_UNKNOWN
        self.connection.send(self.stream, self.connection.form.write(self.gives, [status]))


LOCAL: Final[Mapping[str, Callable[[Any, int], None]]] = {
    # There is nothing to defragment, because free pages are reused.
    "/etcdserverpb.Maintenance/Defragment": _done,
}
"""By the path of the method. The request itself does not matter."""
