"""Lets code in the server process send requests to its own node, without a network connection."""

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
    """A stub `Output` for requests that the process sends to its own node, which have no connection to write to."""

    def flush(self) -> None:
        """Do nothing, because there is no connection to flush."""

    def is_slow(self) -> bool:
        """Return False, because there is no send buffer that could fill up."""
        return False

    def fail(self, error: Exception) -> None:
        """Re-raise an unexpected error from handling the request, because there is no connection to close instead."""
        raise error


async def ask_own_node(node: NodePort, metrics: Metrics, code: int, *arguments: Any) -> ApiError | None:
    """Send one request to the local node with all permissions, and return its error, or None on success."""
    return (await reply_of_own_node(node, metrics, code, *arguments))[2]


async def reply_of_own_node(node: NodePort, metrics: Metrics, code: int, *arguments: Any) -> _Reply:
    """Send one request to the local node with all permissions, and return (revision, result, error)."""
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
