"""Requests that the node's process makes to its own node."""

from __future__ import annotations

from typing import Any

import trio

from coord.errors import ApiError
from coord.etcd.requester import Requester
from coord.mvcc.auth.store import SYSTEM
from coord.node.core.ports import NodePort
from coord.observe.metrics import Metrics

_Reply = tuple[int, Any, ApiError | None]


class NoConnection:
    """The `Output` of a node that is its own client."""

    def flush(self) -> None:
        """Send nothing."""

    def is_slow(self) -> bool:
        """Return False."""
        return False

    def fail(self, error: Exception) -> None:
        """Raise the error."""
        raise error


async def ask_own_node(node: NodePort, metrics: Metrics, code: int, *arguments: Any) -> ApiError | None:
    """Make one request with all permissions. Return its error, if it has one."""
    return (await reply_of_own_node(node, metrics, code, *arguments))[2]


async def reply_of_own_node(node: NodePort, metrics: Metrics, code: int, *arguments: Any) -> _Reply:
    """Make one request with all permissions. Return its revision, its result and its error."""
    outcomes: list[_Reply] = []
    is_done = trio.Event()

    def on_reply(revision: int, result: Any, error: ApiError | None) -> None:
        outcomes.append((revision, result, error))
        is_done.set()

    requester = Requester(node, metrics, NoConnection(), login=SYSTEM)
    try:
        requester.request(int(code), list(arguments), on_reply)
        requester.send_writes()
        await is_done.wait()
    finally:
        requester.end()
    return outcomes[0]
