"""Logs when clients keep the main loop busy, and who they are."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

from attrs import define

from coord.node.clients.connected import Load
from coord.node.core.client_times import ClientTime
from coord.node.core.ports import Log

PERIOD_S: Final = 2.0
"""Long enough that one burst is no overload."""
_BUSY_SHARE: Final = 0.85
_REQUESTS_PER_S_MIN: Final = 500
_BYTES_PER_S_MIN: Final = 5_000_000
"""With less traffic, and without costly requests, a busy loop is not the clients' doing."""
_CLIENTS_COUNTED: Final = 100
_COSTLY_SHARE: Final = 0.5
"""Costly requests have kept the node busy if they took so much of the time."""
_PROCESSOR_SHARE_MIN: Final = 0.25
"""A node that gets less of a processor is starved by its host. Any request takes long then."""


class Totals(NamedTuple):
    """`busy_s` is how long the loop has run or has waited for a processor, and `ran_s` how long it has run."""

    at: float
    busy_s: float
    ran_s: float
    slow_requests: int


def read_totals(now: float, slow_requests: int) -> Totals:
    """Return the totals of this thread. Only Linux says how long it has waited."""
    ran_s = time.thread_time()
    try:
        busy_s = sum(map(int, Path("/proc/thread-self/schedstat").read_text().split()[:2])) / 1e9
    except (OSError, ValueError):
        busy_s = ran_s
    return Totals(now, busy_s, ran_s, slow_requests)


@define
class Overload:
    """Logs each period with an overload. The log makes one condition of those that name the same client."""

    busiest: Callable[[int], Sequence[Load]]
    log: Log
    _last: Totals | None = None

    def check(self, totals: Totals, times: Sequence[ClientTime]) -> None:
        """Judge the time since the last call, in which the costly requests of clients took `times`."""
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
                f"{one.name or 'a client'} at {one.host} ({one.requests_per_s:.0f} requests and "
                f"{one.bytes_per_s:.0f} bytes a second)"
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
