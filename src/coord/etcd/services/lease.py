"""The streaming call `Lease.LeaseKeepAlive`. The other calls of the Lease service are in `unary.py`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import trio

from coord.errors import ApiError
from coord.etcd.services.handler import Connection, StreamHandler
from coord.etcd.status import OK, status_of
from coord.protocol.ops import Method

CROWD_CONNECTIONS: Final = 256
_PAUSE_S_MIN: Final = 2.0
"""A renewal is delayed for batching only if the previous one was at least this long ago. A client that renews more
often may be blocking on each response."""
_LEFT_S_MIN: Final = 5.0
"""A renewal is delayed for batching only if the lease has at least this much time left. With less, the client needs all
the remaining time to survive a failover."""


class KeepAlive(StreamHandler):
    """Renews leases: one response for each request, in order.

    Each renewal needs a ReadIndex round, which wakes all members. When the node has many connections, periodic renewals
    that have time to spare are therefore delayed until the next timer tick, so that they share one round.
    """

    request_type = "LeaseKeepAliveRequest"
    response_type = "LeaseKeepAliveResponse"
    is_client_streaming = is_server_streaming = True

    def __init__(self, connection: Connection, stream: int, metadata: Mapping[str, str]) -> None:
        super().__init__(connection, stream, metadata)
        self._waiting = 0
        self._is_half_closed = False
        self._last_lease: int | None = None
        self._last_ttl_s = 0
        self._last_at = 0.0
        self._held: list[Any] | None = None

    def on_request(self, request: list[Any]) -> None:
        self._send_held()
        self._waiting += 1
        if request == [self._last_lease] and self._waiting == 1 and self._may_wait():
            self._held = request
            self.connection.at_next_tick(self._send_held)
        else:
            self._renew(request)

    def end(self) -> None:
        self._held = None

    def _may_wait(self) -> bool:
        has_time = _PAUSE_S_MIN <= trio.current_time() - self._last_at <= self._last_ttl_s - _LEFT_S_MIN
        return has_time and self.connection.node.logins.connection_count >= CROWD_CONNECTIONS

    def _send_held(self) -> None:
        if (request := self._held) is not None:
            self._held = None
            self._renew(request)
            self.connection.flush()

    def _renew(self, request: list[Any]) -> None:
        try:
            # Look up the token for every renewal, so that it is validated again and its lifetime is extended.
            requester = self.connection.requester_for(self.metadata)
        except ApiError as error:
            self.connection.finish(self.stream, *status_of(error))
            return
        requester.request(int(Method.LEASE_KEEP_ALIVE), [request], self._on_reply)

    def _on_reply(self, revision: int, result: Any, error: ApiError | None) -> None:
        self._waiting -= 1
        if error is not None:
            self.connection.finish(self.stream, *status_of(error))
            return
        ((lease, ttl_s),) = result
        self._last_lease = lease
        self._last_ttl_s = ttl_s
        self._last_at = trio.current_time()
        self.send(self.response_type, revision, lease, ttl_s)
        self._end_if_done()

    def on_half_close(self) -> None:
        self._is_half_closed = True
        self._end_if_done()

    def _end_if_done(self) -> None:
        if self._is_half_closed and not self._waiting:
            self.connection.finish(self.stream, OK, "")
