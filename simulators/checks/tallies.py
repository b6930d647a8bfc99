"""Calls of `update` and `update_together` in the simulator of counters, which check what their `change` sees (S9).

They count up two keys, and race so that they take turns at the leader. A stale value costs only a failed write, so the
stored keys would never show one.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from typing import Any, Final
from unittest.mock import patch

import trio
from attrs import define, field

from coord.client.client import Client
from coord.errors import CoordError
from coord.node.deals.table import Caller
from coord.node.deals.tables import Tables
from coord.testing.cluster import Cluster

KEYS: Final = (b"tally/a", b"tally/b")
TURNS: Final = ("turns of update", "turns of update_together")
_EVERY_S: Final = 0.2


@define(eq=False)
class Tallies:
    """All such calls in a run."""

    found: list[str] = field(factory=list)
    happened: Counter[str] = field(factory=Counter)
    _known: Counter[bytes] = field(factory=Counter)
    """The highest count of each key that any call has seen, or has written with success."""
    _pairs: set[tuple[int, ...]] = field(factory=set)
    """What the calls of `update_together` have seen."""

    @contextmanager
    def counting_turns(self) -> Iterator[None]:
        """Count the turns that leaders give to these calls."""
        grant = Tables.grant

        def counted(tables: Tables, caller: Caller, *arguments: Any) -> None:
            if caller.ask.keys[0] in KEYS:
                self.happened[TURNS[len(caller.ask.keys + caller.ask.others) - 1]] += 1
            grant(tables, caller, *arguments)

        with patch.object(Tables, "grant", counted):
            yield

    async def make_calls(self, cluster: Cluster, member: str, ends_at: float, randomness: random.Random) -> None:
        """Call through one member only. The client then stays with a leader that was deposed and does not know yet."""
        while trio.current_time() < ends_at:
            with suppress(CoordError):
                async with (
                    cluster.client(f"tally-{member}", endpoints=[member]) as client,
                    trio.open_nursery() as calls,
                ):
                    while trio.current_time() < ends_at:
                        # All clients wake at the same moments, so that they race.
                        await trio.sleep(_EVERY_S - (trio.current_time() + 1e-6) % _EVERY_S + 1e-6)
                        calls.start_soon(self._count, client, randomness.sample(KEYS, randomness.randint(1, 2)))
            await trio.sleep(_EVERY_S)

    async def _count(self, client: Client, keys: list[bytes]) -> None:
        known_before = self._known.copy()
        seen: Counter[bytes] = Counter()

        def change(values: list[bytes | None]) -> list[bytes]:
            for key, value in zip(keys, values, strict=True):
                seen[key] = int(value or 0)
                if seen[key] < known_before[key]:
                    self.found.append(f"a change saw {seen[key]} in {key!r}, which had {known_before[key]} before")
            self._known |= seen
            if len(keys) > 1:
                self._pairs.add(tuple(seen[key] for key in KEYS))
            return [b"%d" % (seen[key] + 1) for key in keys]

        with suppress(CoordError):
            if len(keys) > 1:
                await client.update_together(keys, change, timeout=0.5)
            else:
                await client.update(keys[0], lambda value: change([value])[0], timeout=0.5)
            self._known |= seen + Counter(keys)

    async def check(self, client: Client) -> list[str]:
        """Return what is wrong. Both counts only grow, so the pairs that have existed are in one order."""
        stored = [int(pair.value) if (pair := await client.get(key)) else 0 for key in KEYS]
        if any(count < self._known[key] for key, count in zip(KEYS, stored, strict=True)):
            self.found.append(f"the tallies end as {stored}, but calls have seen {self._known}")
        torn = [(one, later) for one, later in pairwise(sorted(self._pairs)) if later[1] < one[1]]
        return self.found + [f"changes saw both {one} and {later}" for one, later in torn]
