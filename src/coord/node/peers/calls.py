"""What the leader proxy and the fan-out share: a member's call is served like a client's request."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import define

from coord.mvcc.auth.store import Login
from coord.node.core.ports import Sink
from coord.node.core.request import CallbackSink
from coord.protocol.peer.messages import Call

Dispatch = Callable[[Sink, int, int, int, list[Any]], None]
"""Takes a request here: sink, request id, method, timeout in ms, arguments."""


@define(eq=False)
class PeerCaller(CallbackSink):
    """A member that sent a call for a user, whose login it has checked."""

    call: Call


def serve_call(call: Call, dispatch: Dispatch, answer: Callable[[Call, bytes], None]) -> None:
    """Dispatch a call. `answer` gets its reply."""
    caller = PeerCaller(Login(call.user), lambda reply: answer(call, reply), call)
    dispatch(caller, call.id, call.method, call.timeout_ms, call.arguments)
