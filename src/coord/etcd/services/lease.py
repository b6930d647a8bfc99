"""`Lease.LeaseKeepAlive`. `unary` has the other calls of the Lease service."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coord.errors import ApiError
from coord.etcd.services.handler import Connection, StreamHandler
from coord.etcd.status import OK, status_of
from coord.protocol.ops import Method


class KeepAlive(StreamHandler):
    """Renews leases: one response for each request, in order."""

    request_type, response_type = "LeaseKeepAliveRequest", "LeaseKeepAliveResponse"
    is_client_streaming = is_server_streaming = True

    def __init__(self, connection: Connection, stream: int, metadata: Mapping[str, str]) -> None:
        super().__init__(connection, stream, metadata)
        self._waiting = 0
        self._is_half_closed = False

    def on_request(self, request: list[Any]) -> None:
        try:
            # Each renewal is a use of the token.
            requester = self.connection.requester_for(self.metadata)
        except ApiError as error:
            self.connection.finish(self.stream, *status_of(error))
            return
        self._waiting += 1
        requester.request(int(Method.LEASE_KEEP_ALIVE), [request], self._on_reply)

    def _on_reply(self, revision: int, result: Any, error: ApiError | None) -> None:
        self._waiting -= 1
        if error is not None:
            self.connection.finish(self.stream, *status_of(error))
            return
        ((lease, ttl_s),) = result
        self.send(self.response_type, revision, lease, ttl_s)
        self._end_if_done()

    def on_half_close(self) -> None:
        self._is_half_closed = True
        self._end_if_done()

    def _end_if_done(self) -> None:
        if self._is_half_closed and not self._waiting:
            self.connection.finish(self.stream, OK, "")
