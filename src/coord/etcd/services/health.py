"""gRPC's health service."""

from __future__ import annotations

from typing import Any, Final

from coord.etcd.services.handler import StreamHandler
from coord.etcd.status import NOT_FOUND

_SERVING: Final = 1
_SERVICE_UNKNOWN: Final = 3


class HealthCheck(StreamHandler):
    """Reports the health of a service. As in etcd, only the empty name is known, which stands for all services."""

    request_type = "HealthCheckRequest"
    response_type = "HealthCheckResponse"

    def on_request(self, request: list[Any]) -> None:
        if request == [""]:
            self.connection.answer(self.stream, self.connection.encoding.write(self.response_type, [_SERVING]))
        else:
            self.connection.finish(self.stream, NOT_FOUND, "unknown service")


class HealthWatch(StreamHandler):
    """Sends the health status once, and leaves the stream open. The status never changes during a connection."""

    request_type = "HealthCheckRequest"
    response_type = "HealthCheckResponse"
    is_server_streaming = True

    def on_request(self, request: list[Any]) -> None:
        status = _SERVING if request == [""] else _SERVICE_UNKNOWN
        self.connection.send(self.stream, self.connection.encoding.write(self.response_type, [status]))
