"""Which session of a client serves which block. Pure.

A session has one key for a name (S25). So the client numbers its sessions. Exclusive locks all use number 0, and take
turns there. Blocks that share a name each get a number of their own.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from itertools import count
from typing import Any, Final

from attrs import define, field

from coord.client.clock import boot_time
from coord.client.recipes.locks.lease.deadline import LeaseDeadline
from coord.client.recipes.locks.lock.acquisition import Acquisition
from coord.client.recipes.outages import PAUSE_S
from coord.protocol.locks import LockKind
from coord.types import LeaseId

SESSIONS_MAX: Final = 1_000
"""How many blocks of a client share one name at a time. One request renews so many leases."""
IDLE_CHECK_S: Final = 10.0
"""A further session is closed if it is found unused. Until then, the next reader saves a grant."""
NO_LEASE: Final = LeaseDeadline(boot_time, LeaseId(0))
"""For the templates of contenders, which are made before a session is chosen."""

Block = Acquisition[Any]


@define(eq=False)
class _Sharers:
    numbers: dict[Block, int] = field(factory=dict)
    waiting: OrderedDict[Block, Callable[[], object]] = field(factory=OrderedDict)
    refused: OrderedDict[Block, Callable[[], object]] = field(factory=OrderedDict)
    """The blocks that have a number, but no session, because the cluster has refused its lease."""


@define(eq=False)
class Blocks:
    """The blocks that share a name, from their first wait to their end."""

    _sharers: dict[bytes, _Sharers] = field(factory=dict)

    def __bool__(self) -> bool:
        return bool(self._sharers)

    def with_sessions(self, block: Block) -> list[Block]:
        """Return the blocks that keep a block waiting for a session."""
        return list(self._sharers[block.terms.templates[0].prefix].numbers)

    def session_number(self, block: Block, wake: Callable[[], object]) -> int | None:
        """Return the session of a block that shares a name. After None, `wake` says when to ask again.

        A semaphore gets no more sessions than it has permits. So a crowd of tasks waits here, and costs no leases.
        """
        template = block.terms.templates[0]
        sharers = self._sharers.setdefault(template.prefix, _Sharers())
        sharers.refused.pop(block, None)
        if block not in sharers.numbers:
            capacity = SESSIONS_MAX if template.kind == LockKind.READ else min(template.permits, SESSIONS_MAX)
            if len(sharers.numbers) < capacity:
                taken = set(sharers.numbers.values())
                sharers.numbers[block] = next(number for number in count() if number not in taken)
                sharers.waiting.pop(block, None)
            else:
                sharers.waiting[block] = wake
        return sharers.numbers.get(block)

    def pause_after_refusal_s(self, block: Block, opened: set[int], wake: Callable[[], object]) -> float:
        """Move a block to an open session, now or at `wake`. Return how long it waits at most before it asks again.

        The client's own sessions may be what has used up the leases of its user. They must not stay idle then.
        """
        sharers = self._sharers[block.terms.templates[0].prefix]
        if unused := opened.difference(sharers.numbers.values()):
            sharers.numbers[block] = min(unused)
            return 0.0
        sharers.refused[block] = wake
        # A crowd must not flood the cluster with grants.
        return min(PAUSE_S * len(sharers.refused), IDLE_CHECK_S)

    def remove(self, block: Block) -> None:
        """Remove a block, and pass its session on."""
        prefix = block.terms.templates[0].prefix
        if (sharers := self._sharers.get(prefix)) is None:
            return
        sharers.waiting.pop(block, None)
        sharers.refused.pop(block, None)
        number = sharers.numbers.pop(block, None)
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
            del self._sharers[prefix]
