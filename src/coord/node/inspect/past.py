"""Serves the methods that read the store's history. Like range reads, they first wait for a ReadIndex round."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from coord.mvcc.revisions import past
from coord.mvcc.revisions.newest_writes import newest_writes
from coord.mvcc.slicing import Steps
from coord.node.core.request import Request
from coord.node.dispatch import Dispatcher
from coord.protocol.ops import Method

_READS: Final[dict[int, Callable[..., bytes | Steps[bytes | None]]]] = {
    Method.HISTORY: past.key_history,
    Method.REVISION_AT: past.revisions_at,
    Method.DIFF: past.diff,
    Method.NEWEST_WRITES: newest_writes,
}


def serve_past(dispatcher: Dispatcher) -> None:
    """Register the handlers of the history methods with a dispatcher."""

    def handle(request: Request, *arguments: Any) -> None:
        dispatcher.reader.queue(request, partial(_READS[request.method], dispatcher.machine, *arguments))

    for method in _READS:
        dispatcher.add(method, handle)
