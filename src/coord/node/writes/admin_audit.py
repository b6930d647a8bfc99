"""Audits admin requests ("orders"): changes of the members, the leader or the cluster version, and backups.

An order is logged when it arrives, so that a crash cannot hide it, and again with its outcome when it has ended.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from attrs import define, field

from coord.codec import decode_trusted, uint
from coord.node.core.outbox import Outbox
from coord.node.core.ports import Log, Sink
from coord.node.core.slow_requests import client_of
from coord.protocol.ops import Method
from coord.protocol.requests import SHAPES

DONE: Final = "done"
_LEFT: Final = "unknown: the client disconnected, and the change may still take effect"
_BACKUP: Final = SHAPES[Method.SNAPSHOT].name

_Order = dict[str, Any]
"""The log fields that describe one admin request. The lines for its start and for its end share them."""


@define
class Orders:
    """Logs the start and the outcome of admin requests.

    Many different parts can answer such a request, so the outcome is taken from the reply as it passes through the
    outbox. That hook is installed only while a request is open.
    """

    log: Log
    outbox: Outbox
    _open: dict[Sink, dict[int, _Order]] = field(factory=dict)
    _backups: dict[int, _Order] = field(factory=dict)

    def given(self, sink: Sink, request_id: int, method: int, arguments: Sequence[Any]) -> None:
        """Log that an admin request has arrived.

        A request that waited for a leader can come twice, but is logged once.
        """
        of_sink = self._open.setdefault(sink, {})
        if request_id not in of_sink:
            order = of_sink[request_id] = {
                "client": client_of(sink)["client"],
                "user": sink.login.name,
                "peer": sink.login.address,
                "operation": SHAPES[method].name,
                "asked": [str(one) for one in arguments],
            }
            self.log("client.order.given", **order)
            self.outbox.on_reply = self._on_reply

    def backup_ended(self, backup: int, failure: str) -> None:
        """Log the end of a backup."""
        if (order := self._backups.pop(backup, None)) is not None:
            self.log("client.order.ended", **order, outcome=failure or DONE)

    def forget(self, sink: Sink) -> None:
        """Log an unknown outcome for the open admin requests of a closed connection, since no reply will follow."""
        for request_id in list(self._open.get(sink, ())):
            self.log("client.order.ended", **self._close(sink, request_id), outcome=_LEFT)

    def _on_reply(self, sink: Sink, reply: bytes) -> None:
        # Match the request id on the raw bytes, so that only replies to admin requests are decoded. Other replies can
        # be large.
        request_id = next((one for one in self._open.get(sink, ()) if reply.startswith(uint(one), 1)), None)
        if request_id is None:
            return
        order = self._close(sink, request_id)
        (_, _, result, *error) = decode_trusted(reply)
        if not error and order["operation"] == _BACKUP:
            self._backups[result[0]] = order
        else:
            self.log("client.order.ended", **order, outcome=error[0][1] if error else DONE)

    def _close(self, sink: Sink, request_id: int) -> _Order:
        order = self._open[sink].pop(request_id)
        if not self._open[sink]:
            del self._open[sink]
        if not self._open:
            self.outbox.on_reply = None
        return order
