"""Tracks clients' requests to change the membership, and answers when the change is applied on the leader.

If this member has lost the leadership meanwhile, the request is forwarded to the new leader.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import define, field

from coord.errors import ApiError, OutcomeUnknown
from coord.node.clients.outbox import Outbox
from coord.node.clients.replies import reply_error, reply_value
from coord.node.members.conf_change import NotLeader
from coord.node.members.membership import Done
from coord.node.ports import Sink

_TIMED_OUT = OutcomeUnknown("etcdserver: request timed out: the change may still happen")


@define
class ChangeRequests:
    """Remembers who asked for which change.

    `change(method, arguments, done)` makes the change. `forward(sink, request_id, deadline, method, arguments)` asks
    another leader.
    """

    change: Callable[[int, list[Any], Done], None]
    clock: Callable[[], float]
    outbox: Outbox
    revision: Callable[[], int]
    forward: Callable[[Sink, int, float, int, list[Any]], None]
    _deadlines: dict[tuple[Sink, int], float] = field(factory=dict)

    def submit(self, sink: Sink, request_id: int, deadline: float, method: int, arguments: list[Any]) -> None:
        """Start a change, and answer when it is made."""
        who = (sink, request_id)
        self._deadlines[who] = deadline

        def done(result: Any) -> None:
            if self._deadlines.pop(who, None) is None:
                return
            if isinstance(result, NotLeader):
                try:
                    self.forward(sink, request_id, deadline, method, arguments)
                    return
                except ApiError as error:
                    result = error
            if isinstance(result, ApiError):
                self.outbox.reply(sink, reply_error(request_id, self.revision(), result))
            else:
                self.outbox.reply(sink, reply_value(request_id, self.revision(), result))

        self.change(method, arguments, done)

    def expire(self) -> None:
        """Answer requests past their deadline. The changes may still happen (S14)."""
        now = self.clock()
        for who in [who for who, deadline in self._deadlines.items() if deadline <= now]:
            del self._deadlines[who]
            self.outbox.reply(who[0], reply_error(who[1], self.revision(), _TIMED_OUT))

    def forget(self, sink: Sink) -> None:
        """Send no more answers to `sink`."""
        self._deadlines = {who: deadline for who, deadline in self._deadlines.items() if who[0] is not sink}
