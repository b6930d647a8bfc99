"""Serves a request from another member as if it came from a client. The leader proxy and the fan-out use this."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import define

from coord.mvcc.auth.store import Login
from coord.node.core.ports import Sink
from coord.node.core.request import CallbackSink
from coord.protocol.peer.messages import Call

type Dispatch = Callable[[Sink, int, int, int, list[Any]], None]
"""A function that handles a request on this node. Its arguments are the sink, the request id, the method, the timeout
in ms, and the request's arguments."""


@define(eq=False)
class PeerCaller(CallbackSink):
    """The sink for a request that another member sent on behalf of a user. That member has checked the login."""

    call: Call


def serve_call(call: Call, dispatch: Dispatch, answer: Callable[[Call, bytes], None]) -> None:
    """Dispatch another member's call like a client request, and pass the call and its encoded reply to `answer`."""
    caller = PeerCaller(Login(call.user), lambda reply: answer(call, reply), call)
    dispatch(caller, call.id, call.method, call.timeout_ms, call.arguments)
