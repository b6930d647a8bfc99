"""Checks progress (S43, S45): what a client waits for comes within a bound. The other checkers judge only answers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from attrs import define, field, frozen

TTL: Final = 10
"""Of sessions, in seconds. Members with slow timers raise it to their minimum."""
DEAD_TTL: Final = 4
"""Of the leases that nobody renews. This and all bounds are in election timeouts, which are seconds by default."""


@frozen
class Promise:
    """Something that must happen within `bound` election timeouts."""

    text: str
    bound: float


WATCH: Final = Promise("a watch delivers or says that it is not live", 15)
"""A client needs 10 s to give up a silent connection."""
LOCK: Final = Promise("a free lock is granted", 15)
SESSION: Final = Promise("a client that reaches the quorum keeps its session", 0)
LEASE: Final = Promise("the lease of a dead client ends", 4 * DEAD_TTL + 9)
"""S23 allows four TTLs while leaders change. The changes themselves do not count."""
READ: Final = Promise("a member that says ready serves a read", 6)
PROMISES: Final = (WATCH, LOCK, SESSION, LEASE, READ)
NEAR: Final = Promise("a serializable read is served nearby, and never goes back", 0)
LEADER: Final = Promise("a fault that all members share does not change the leader", 0)


@define(eq=False)
class _Wait:
    promise: Promise
    who: str
    is_due: Callable[[], bool]
    waited_s: float = 0.0


@define(eq=False)
class ProgressChecker:
    """Counts how long clients wait. `kept` says how often each promise was kept, by its text."""

    election_s: float
    clock: Callable[[], float]
    found: list[str] = field(factory=list)
    kept: Counter[str] = field(factory=Counter)
    _waits: dict[_Wait, None] = field(factory=dict)

    @contextmanager
    def expect(self, promise: Promise, who: str, is_due: Callable[[], bool] = lambda: True) -> Iterator[None]:
        """Expect the block to end within the bound. Only the time counts in which `is_due` returns True.

        That time adds up. So a member cannot pass by admitting its state for a moment now and then.
        """
        wait = _Wait(promise, who, is_due)
        self._waits[wait] = None
        try:
            yield
            self.kept[promise.text] += wait in self._waits
        finally:
            self._waits.pop(wait, None)

    def advance(self, passed_s: float) -> None:
        """Count time in which a healthy quorum existed."""
        for wait in [wait for wait in self._waits if wait.is_due()]:
            wait.waited_s += passed_s
            if wait.waited_s > wait.promise.bound * self.election_s:
                del self._waits[wait]
                self.fail(wait.promise, f"{wait.who} has waited for {wait.waited_s:.1f} s")

    def fail(self, promise: Promise, what: str) -> None:
        """Note that a promise is broken."""
        self.found.append(f'"{promise.text}" is broken at {self.clock():.3f}: {what}')
