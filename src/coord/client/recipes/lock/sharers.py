"""Assigns pooled sessions to the tasks that hold or await read locks and semaphores. This module does no I/O.

A session has only one key per lock name (S25), so tasks that hold a name at the same time need different sessions. The
pool therefore numbers its sessions. Exclusive locks all use session 0, and take turns there. Each concurrent use of a
read lock or a semaphore gets a number of its own.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from itertools import count
from typing import Final, Protocol

from attrs import define, field

from coord.client.recipes.lock.contender import Terms
from coord.client.recipes.outages import PAUSE_S
from coord.protocol.locks import LockKind

SESSIONS_MAX: Final = 1_000
"""At most this many tasks of one client can hold the same read lock or semaphore at once, each with its own session. It
equals the number of leases that fit into one renewal request."""
IDLE_CHECK_S: Final = 10.0
"""Every this many seconds, the pool closes extra sessions that are idle. Until then, the next reader can reuse such a
session without a new lease grant."""


class _Asking(Protocol):
    terms: Terms


@define(eq=False)
class _OfName[Acquisition: _Asking]:
    numbers: dict[Acquisition, int] = field(factory=dict)
    waiting: OrderedDict[Acquisition, Callable[[], object]] = field(factory=OrderedDict)
    refused: OrderedDict[Acquisition, Callable[[], object]] = field(factory=OrderedDict)
    """The acquisitions of this read lock or semaphore that were assigned a pooled session, but cannot use it because
    the cluster rejected its lease grant. Each maps to the callback that wakes its task."""


@define(eq=False)
class Sharers[Acquisition: _Asking]:
    """Tracks the acquisitions of each read lock and semaphore, and which pooled session each of them uses."""

    _by_prefix: dict[bytes, _OfName[Acquisition]] = field(factory=dict)

    def __bool__(self) -> bool:
        return bool(self._by_prefix)

    def with_sessions(self, acquisition: Acquisition) -> list[Acquisition]:
        """Return the acquisitions of the same read lock or semaphore that were assigned a pooled session."""
        return list(self._by_prefix[acquisition.terms.templates[0].prefix].numbers)

    def session_number(self, acquisition: Acquisition, wake: Callable[[], object]) -> int | None:
        """Assign a session number to an acquisition of a read lock or a semaphore, and return it.

        If no number is free, return None, and call `wake` when the caller should ask again. A semaphore gets no more
        sessions than it has permits, so any further tasks wait here and cost no leases.
        """
        template = acquisition.terms.templates[0]
        sharers = self._by_prefix.setdefault(template.prefix, _OfName())
        sharers.refused.pop(acquisition, None)
        if acquisition not in sharers.numbers:
            capacity = SESSIONS_MAX if template.kind == LockKind.READ else min(template.permits, SESSIONS_MAX)
            if len(sharers.numbers) < capacity:
                taken = set(sharers.numbers.values())
                sharers.numbers[acquisition] = next(number for number in count() if number not in taken)
                sharers.waiting.pop(acquisition, None)
            else:
                sharers.waiting[acquisition] = wake
        return sharers.numbers.get(acquisition)

    def pause_after_refusal_s(self, acquisition: Acquisition, opened: set[int], wake: Callable[[], object]) -> float:
        """Handle a rejected lease grant for `acquisition`, and return the longest pause before a retry.

        `opened` has the numbers of the pooled sessions that already have a lease. If one of them is not in use for this
        lock, assign it and return 0. Otherwise `wake` is called when one becomes free. The client's own sessions may be
        what exhausted the user's lease limit, so they must be reused.
        """
        sharers = self._by_prefix[acquisition.terms.templates[0].prefix]
        if unused := opened.difference(sharers.numbers.values()):
            sharers.numbers[acquisition] = min(unused)
            return 0.0
        sharers.refused[acquisition] = wake
        # The pause before a retry grows with the number of tasks whose lease grant was rejected, so that together they
        # do not flood the cluster with grant requests.
        return min(PAUSE_S * len(sharers.refused), IDLE_CHECK_S)

    def remove(self, acquisition: Acquisition) -> None:
        """Forget a finished acquisition of a read lock or semaphore, and pass its pooled session to a waiting one."""
        prefix = acquisition.terms.templates[0].prefix
        if (sharers := self._by_prefix.get(prefix)) is None:
            return
        sharers.waiting.pop(acquisition, None)
        sharers.refused.pop(acquisition, None)
        number = sharers.numbers.pop(acquisition, None)
        if number is not None and sharers.refused:
            successor, wake = sharers.refused.popitem(last=False)
            unopened = sharers.numbers[successor]
            sharers.numbers[successor] = number
            number = unopened
            wake()
        if number is not None and sharers.waiting:
            successor, wake = sharers.waiting.popitem(last=False)
            sharers.numbers[successor] = number
            wake()
        if not sharers.numbers and not sharers.waiting:
            del self._by_prefix[prefix]
