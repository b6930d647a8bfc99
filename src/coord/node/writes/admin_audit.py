"""The audit of orders: requests that change the members, the leader or the cluster version, or copy everything.

An order is logged when it is given, so that no crash hides it, and again when it has ended.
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
_LEFT: Final = "unknown: its client has left, and it may still happen"
_BACKUP: Final = SHAPES[Method.SNAPSHOT].name

_Order = dict[str, Any]
"""The fields of its lines."""


@define
class Orders:
    """Learns how orders end from their replies, which many parts can give. It sees replies only while it must."""

    log: Log
    outbox: Outbox
    _open: dict[Sink, dict[int, _Order]] = field(factory=dict)
    _backups: dict[int, _Order] = field(factory=dict)

    def given(self, sink: Sink, request_id: int, method: int, arguments: Sequence[Any]) -> None:
        """Log an order. One that waited for a leader can come here twice."""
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
        """End the orders of a connection that has closed. No reply will come."""
        for request_id in list(self._open.get(sink, ())):
            self.log("client.order.ended", **self._close(sink, request_id), outcome=_LEFT)

    def _on_reply(self, sink: Sink, reply: bytes) -> None:
        # Other replies can be large, so only that of an order is decoded.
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
