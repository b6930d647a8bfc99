"""The base class of etcd's streaming calls, and keep-alives of leases."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Final

from coord.errors import ApiError, DecodeError
from coord.etcd.status import OK, status_of
from coord.protocol.ops import Method

if TYPE_CHECKING:
    from coord.etcd.connection import EtcdConnection

_NO_ID: Final = -1


class CallStream(ABC):
    """A call on one HTTP/2 stream. The class names its messages, and says whether there can be several."""

    takes: ClassVar[str]
    gives: ClassVar[str]
    takes_many: ClassVar[bool] = False
    gives_many: ClassVar[bool] = False

    def __init__(self, connection: EtcdConnection, stream: int, metadata: Mapping[str, str]) -> None:
        self.connection = connection
        self.stream = stream
        self.metadata = metadata

    def take(self, data: bytes) -> None:
        """Handle a message of the client."""
        try:
            self.asked(self.connection.form.read(self.takes, data))
        except DecodeError as error:
            self.connection.finish(self.stream, *self.connection.form.unreadable(error))

    def send(self, name: str, revision: int, *values: Any) -> None:
        """Send a message that begins with a header."""
        form = self.connection.form
        self.connection.send(self.stream, form.write(name, [form.header(revision), *values]))

    @abstractmethod
    def asked(self, request: list[Any]) -> None:
        """Handle a decoded message."""

    def half_closed(self) -> None:
        """Note that the client sends no more messages."""
        return

    def end(self) -> None:
        """Note that nothing more can be sent."""
        return


class KeepAlive(CallStream):
    """Renews leases: one answer for each request, in order."""

    takes, gives = "LeaseKeepAliveRequest", "LeaseKeepAliveResponse"
    takes_many = gives_many = True

    def __init__(self, connection: EtcdConnection, stream: int, metadata: Mapping[str, str]) -> None:
        super().__init__(connection, stream, metadata)
        self._asker = connection.asker_of(metadata)
        self._waiting = 0
        self._is_half_closed = False

    def asked(self, request: list[Any]) -> None:
        """See `CallStream`."""
        self._waiting += 1
        self._asker.request(int(Method.LEASE_KEEP_ALIVE), [request], self._answered)

    def _answered(self, revision: int, result: Any, error: ApiError | None) -> None:
        self._waiting -= 1
        if error is not None:
            self.connection.finish(self.stream, *status_of(error))
            return
        ((lease, ttl_s),) = result
        self.send(self.gives, revision, lease, ttl_s)
        self._end_if_done()

    def half_closed(self) -> None:
        """See `CallStream`."""
        self._is_half_closed = True
        self._end_if_done()

    def _end_if_done(self) -> None:
        if self._is_half_closed and not self._waiting:
            self.connection.finish(self.stream, OK, "")
