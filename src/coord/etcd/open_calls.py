"""Tracks a connection's open calls, to enforce their deadlines and to update the `grpc_server_*` metrics."""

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
"""The minimum interval between two scans for expired calls. Without it, thousands of distinct deadlines would each
trigger a scan."""
_UNKNOWN: Final = GrpcMethod()
"""A dummy set of counters for calls to methods that do not exist. It is not exported, so that a client cannot create
unlimited metric labels by making up method names."""


def add_grpc_methods(metrics: Metrics) -> None:
    """Create zeroed counters for every gRPC method, so that Prometheus's `rate` also sees each method's first call."""
    methods = metrics.grpc_methods
    for path in UNARY_CALLS:
        methods.setdefault(path, GrpcMethod())
    for path, handler in HANDLERS.items():
        kind = "bidi_stream" if handler.is_client_streaming else "server_stream"
        methods.setdefault(path, GrpcMethod(kind if handler.is_server_streaming else "unary"))


class OpenCalls:
    """Tracks each call from `begin` to `end`. `on_expired` is called with the stream ids of calls that time out.

    Calls have no individual timers. One task sleeps until the earliest deadline, and usually finds that this call was
    already answered.
    """

    def __init__(
        self, metrics: Metrics, start_soon: Callable[..., None], on_expired: Callable[[list[int]], None]
    ) -> None:
        self._methods = metrics.grpc_methods
        self._start_soon = start_soon
        self._on_expired = on_expired
        self._open: dict[int, tuple[GrpcMethod, float, float]] = {}
        """For each open stream: the method's counters, the start time by `perf_counter`, and the deadline on Trio's
        clock."""
        self.arrived_at = 0.0
        """When processing of the current socket read began, by `perf_counter`. All calls in that read use it as their
        start time, which saves clock reads."""
        self.succeeded: list[int] = []
        """The stream ids of unary calls that succeeded but are not yet recorded as ended. `settle` records them in one
        batch, which is cheaper than calling `end` for each."""
        self._wake_at = inf
        self._sleep = trio.CancelScope()

    def begin(self, stream: int, path: str, timeout_ms: int | None) -> None:
        """Start tracking a new call, and its deadline if it has a timeout."""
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
        """Record a call's status and duration in the metrics. Do nothing if the call has already ended."""
        if (call := self._open.pop(stream, None)) is not None:
            method, began_at, _ = call
            method.handled[status] += 1
            method.durations.observe(perf_counter() - began_at)

    def settle(self) -> None:
        """Record all calls in `succeeded` as ended with status OK, and clear that list."""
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
        """Record all open calls as cancelled, because the connection has ended."""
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
