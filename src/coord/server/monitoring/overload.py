"""Logs when clients keep the main loop busy, and who they are."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from attrs import define

from coord.node.clients.connected import Load
from coord.node.core.ports import Log

PERIOD_S: Final = 2.0
"""Long enough that one burst is no overload."""
_BUSY_SHARE: Final = 0.85
_REQUESTS_PER_S_MIN: Final = 500
_BYTES_PER_S_MIN: Final = 5_000_000
"""With less traffic, a busy loop is not the clients' doing."""
_CLIENTS_COUNTED: Final = 100


def busy_s() -> float:
    """Return how long this thread has run, or has waited for a processor where Linux says so."""
    try:
        return sum(map(int, Path("/proc/thread-self/schedstat").read_text().split()[:2])) / 1e9
    except (OSError, ValueError):
        return time.thread_time()


@define
class Overload:
    """Logs each period with an overload. The log makes one condition of them."""

    busiest: Callable[[int], Sequence[Load]]
    log: Log
    _last: tuple[float, float] | None = None

    def check(self, now: float, busy_s: float) -> None:
        """Judge the time since the last call. `busy_s` is a total."""
        last, self._last = self._last, (now, busy_s)
        if last is None:
            return
        share = (busy_s - last[1]) / (now - last[0])
        if share >= _BUSY_SHARE:
            loads = self.busiest(_CLIENTS_COUNTED)
            requests = round(sum(load.requests_per_s for load in loads))
            if requests >= _REQUESTS_PER_S_MIN or sum(load.bytes_per_s for load in loads) >= _BYTES_PER_S_MIN:
                clients = [
                    f"{one.name or 'a client'} at {one.host} ({one.requests_per_s:.0f} requests and "
                    f"{one.bytes_per_s:.0f} bytes a second)"
                    for one in loads[:3]
                ]
                self.log(
                    "node.load.high", busy_percent=min(round(share * 100), 100), requests=requests, clients=clients
                )
