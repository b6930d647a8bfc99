"""Logs `node.load.high` when clients keep the main loop busy, and names the clients responsible."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

from attrs import define

from coord.node.clients.connected import ClientLoad
from coord.node.core.client_times import ClientTime
from coord.node.core.ports import Log

PERIOD_S: Final = 2.0
"""The period over which load is measured. It is long enough that a single burst does not count as overload."""
_BUSY_SHARE: Final = 0.85
_REQUESTS_PER_S_MIN: Final = 500
_BYTES_PER_S_MIN: Final = 5_000_000
"""A busy loop is blamed on clients only if their traffic reaches this rate or `_REQUESTS_PER_S_MIN`, or if they send
expensive requests."""
_CLIENTS_COUNTED: Final = 100
_COSTLY_SHARE: Final = 0.5
"""Expensive requests are blamed for an overload if they took at least this fraction of the measuring period."""
_PROCESSOR_SHARE_MIN: Final = 0.25
"""Expensive requests are blamed only if the node got at least this fraction of a CPU. With less, its host is starving
it, and any request takes long."""


class Totals(NamedTuple):
    """Cumulative counters of the main loop's thread at the time `at`.

    `ran_s` is its CPU time, and `busy_s` is that plus the time that it spent waiting for a CPU.
    """

    at: float
    busy_s: float
    ran_s: float
    slow_requests: int


def read_totals(now: float, slow_requests: int) -> Totals:
    """Return the current CPU counters of this thread. Only Linux reports the time spent waiting for a CPU."""
    ran_s = time.thread_time()
    try:
        busy_s = sum(map(int, Path("/proc/thread-self/schedstat").read_text().split()[:2])) / 1e9
    except OSError, ValueError:
        busy_s = ran_s
    return Totals(now, busy_s, ran_s, slow_requests)


@define
class Overload:
    """Logs `node.load.high` for each period in which clients overloaded the node.

    The log collapses repeats that name the same client into one ongoing condition.
    """

    busiest: Callable[[int], Sequence[ClientLoad]]
    log: Log
    _last: Totals | None = None

    def check(self, totals: Totals, times: Sequence[ClientTime]) -> None:
        """Log an event if the node was overloaded since the last call.

        `times` says how much time each client's expensive requests took in that period.
        """
        last = self._last
        self._last = totals
        if last is None:
            return
        period_s = totals.at - last.at
        share = (totals.busy_s - last.busy_s) / period_s
        is_busy = share >= _BUSY_SHARE
        is_costly = (
            (is_busy or totals.slow_requests > last.slow_requests)
            and sum(one.spent_s for one in times) >= _COSTLY_SHARE * period_s
            and totals.ran_s - last.ran_s >= _PROCESSOR_SHARE_MIN * period_s
        )
        if not (is_busy or is_costly):
            return
        loads = self.busiest(_CLIENTS_COUNTED)
        requests = round(sum(load.requests_per_s for load in loads))
        is_much = requests >= _REQUESTS_PER_S_MIN or sum(load.bytes_per_s for load in loads) >= _BYTES_PER_S_MIN
        if is_costly or is_much:
            clients = [
                f"{one.name or 'a client'} at {one.host} ({one.requests_per_s:.0f} requests and {one.bytes_per_s:.0f} "
                "bytes per second)"
                for one in loads[:3]
            ]
            top = max(times, key=attrgetter("spent_s")) if is_costly else None
            self.log(
                "node.load.high",
                busy_percent=_percent(share),
                requests=requests,
                clients=clients,
                client=top and top.client,
                user=top and top.user,
                peer=top and top.peer,
                operation=top and top.operation,
                prefix=top and top.prefix,
                client_percent=top and _percent(top.spent_s / period_s),
            )


def _percent(share: float) -> int:
    return min(round(share * 100), 100)
