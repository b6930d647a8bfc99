"""Serves the methods that read the past. They wait for a ReadIndex, as ranges do."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from coord.mvcc import past
from coord.node.dispatch import Dispatcher
from coord.node.ports import Sink
from coord.node.reads.read import Read, Steps, size_of
from coord.protocol.ops import Method

_READS: Final[dict[Method, Callable[..., bytes | Steps]]] = {
    Method.HISTORY: past.key_history,
    Method.REVISION_AT: past.revisions_at,
    Method.DIFF: past.diff,
}


def serve_past(dispatcher: Dispatcher) -> None:
    """Add the handlers to a dispatcher."""

    def handle(method: Method, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        serve = partial(_READS[method], dispatcher.machine, *arguments)
        dispatcher.reader.linearizable(
            Read(sink, request_id, deadline, serve, method=method, arguments=arguments, size_bytes=size_of(arguments))
        )

    for method in _READS:
        dispatcher.add(method, partial(handle, method))
