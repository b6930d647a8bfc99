"""The open calls of a connection: their deadlines, and their counts for the metrics `grpc_server_*`."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from math import inf
from time import perf_counter
from typing import Final

import trio

from coord.etcd.services.handler_table import HANDLERS
from coord.etcd.services.unary import UNARY_CALLS
from coord.etcd.status import CANCELED, OK
from coord.observe.metrics import GRPC_BUCKETS_S, GrpcMethod, Metrics

_PAUSE_S_MIN: Final = 0.02
"""Between two searches for expired calls. Thousands of different deadlines would otherwise cost a search each."""
_UNKNOWN: Final = GrpcMethod()
"""Counts calls of methods that do not exist, and is not exported. Else a client could make up any number of labels."""


def add_grpc_methods(metrics: Metrics) -> None:
    """Give each method its counters. A rate needs the zero before the first call."""
    methods = metrics.grpc_methods
    for path in UNARY_CALLS:
        methods.setdefault(path, GrpcMethod())
    for path, handler in HANDLERS.items():
        kind = "bidi_stream" if handler.is_client_streaming else "server_stream"
        methods.setdefault(path, GrpcMethod(kind if handler.is_server_streaming else "unary"))


class OpenCalls:
    """Knows each call from `begin` to `end`. `on_expired` gets the streams of those whose timeouts have passed.

    A call gets no timer of its own. One task sleeps until the earliest deadline, and mostly finds that call answered.
    """

    def __init__(
        self, metrics: Metrics, start_soon: Callable[..., None], on_expired: Callable[[list[int]], None]
    ) -> None:
        self._methods = metrics.grpc_methods
        self._start_soon = start_soon
        self._on_expired = on_expired
        self._open: dict[int, tuple[GrpcMethod, float, float]] = {}
        """By stream: the method, the start, and the deadline on Trio's clock."""
        self.arrived_at = 0.0
        """When the current read began, by `perf_counter`. Its calls share one look at the clock."""
        self.succeeded: list[int] = []
        """Streams whose unary calls were answered. `settle` ends them together, which costs less than `end`."""
        self._wake_at = inf
        self._sleep = trio.CancelScope()

    def begin(self, stream: int, path: str, timeout_ms: int | None) -> None:
        """Note a new call."""
        method = self._methods.get(path, _UNKNOWN)
        method.started += 1
        deadline = inf if timeout_ms is None else trio.current_time() + timeout_ms / 1000
        self._open[stream] = method, self.arrived_at, deadline
        if deadline < self._wake_at:
            self._wake(deadline)

    def count_messages(self, stream: int, received: int, sent: int) -> None:
        """Count messages of a streaming call."""
        if (call := self._open.get(stream)) is not None:
            call[0].received += received
            call[0].sent += sent

    def end(self, stream: int, status: int = OK) -> None:
        """Note the end of a call, unless it has ended before."""
        if (call := self._open.pop(stream, None)) is not None:
            method, began_at, _ = call
            method.handled[status] += 1
            method.durations.observe(perf_counter() - began_at)

    def settle(self) -> None:
        """End the calls in `succeeded`."""
        now = perf_counter()
        pop = self._open.pop
        for stream in self.succeeded:
            if (call := pop(stream, None)) is not None:
                method, began_at, _ = call
                method.handled[OK] += 1
                took_s = now - began_at
                durations = method.durations
                durations.counts[bisect_left(GRPC_BUCKETS_S, took_s)] += 1
                durations.sum += took_s
        self.succeeded.clear()

    def close(self) -> None:
        """End all calls, because the connection has ended."""
        self.settle()
        for stream in list(self._open):
            self.end(stream, CANCELED)

    def _wake(self, at: float) -> None:
        if self._wake_at == inf:
            self._start_soon(self._expire, "deadlines")
        self._wake_at = self._sleep.deadline = at

    async def _expire(self) -> None:
        with self._sleep:
            await trio.sleep_forever()
        self.settle()
        self._sleep = trio.CancelScope()
        self._wake_at = inf
        now = trio.current_time()
        if expired := [stream for stream, (_, _, deadline) in self._open.items() if deadline <= now]:
            self._on_expired(expired)
        earliest = min((deadline for _, _, deadline in self._open.values()), default=inf)
        if earliest < self._wake_at:
            self._wake(max(earliest, now + _PAUSE_S_MIN))
