"""Tracks clients' requests to change the membership, and answers when the change is applied on the leader.

If this member has lost the leadership meanwhile, the request is forwarded to the new leader.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import define, field

from coord.errors import ApiError, OutcomeUnknown
from coord.node.core.context import Part
from coord.node.core.ports import Sink
from coord.node.core.request import Request, Responder
from coord.node.membership.conf_change import NotLeader
from coord.node.membership.membership import Done
from coord.node.peers.leader_proxy import LeaderProxy

_TIMED_OUT = OutcomeUnknown("etcdserver: request timed out: the change may still take effect")


@define(eq=False, repr=False)
class ChangeRequests(Part):
    """Tracks the pending membership change requests of clients, and answers them.

    `change(method, arguments, done)` performs a change.
    """

    change: Callable[[int, list[Any], Done], None]
    responder: Responder
    leader_proxy: LeaderProxy
    _waiting: list[Request] = field(factory=list)

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.forget)
        self.schedule.tick.add(self.expire)

    def submit(self, request: Request) -> None:
        """Start the membership change that a client requests, and reply once it is applied or refused."""

        def done(result: Any) -> None:
            if request not in self._waiting:
                return
            self._waiting.remove(request)
            if isinstance(result, NotLeader):
                try:
                    self.leader_proxy.forward(request)
                except ApiError as error:
                    self.responder.refuse(request, error)
            elif isinstance(result, ApiError):
                self.responder.refuse(request, result)
            else:
                self.responder.answer(request, result)

        self._waiting.append(request)
        self.change(request.method, request.arguments, done)

    def expire(self) -> None:
        """Answer requests past their deadline. The changes may still happen (S14)."""
        for request in [request for request in self._waiting if request.deadline <= self.clock()]:
            self._waiting.remove(request)
            self.responder.refuse(request, _TIMED_OUT)

    def forget(self, sink: Sink) -> None:
        """Drop the pending requests of a closed connection. The changes themselves may still happen."""
        self._waiting = [request for request in self._waiting if request.sink is not sink]
