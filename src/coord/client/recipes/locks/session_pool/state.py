"""Which session of a client serves which block. Pure.

A session has one key for a name (S25). So the client numbers its sessions. Exclusive locks all use number 0, and take
turns there. Blocks that share a name each get a number of their own.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import Any, Final, Generic, NamedTuple, TypeVar

from attrs import define, field

from coord.client.clock import boot_time
from coord.client.core.client_core import ClientCore
from coord.client.core.retry import unreachable
from coord.client.recipes.locks.lease.claims import reentry_error
from coord.client.recipes.locks.lease.deadline import LeaseDeadline
from coord.client.recipes.locks.lock.state import Block
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.outages import PAUSE_S, is_outage, report_wait
from coord.errors import CoordError, LockLost, LockTimeout, SessionLost
from coord.protocol.locks import LockKind
from coord.types import LeaseId

SESSIONS_MAX: Final = 1_000
"""How many blocks of a client share one name at a time. One request renews so many leases."""
IDLE_CHECK_S: Final = 10.0
"""A further session is closed if it is found unused. Until then, the next reader saves a grant."""
NO_LEASE: Final = LeaseDeadline(boot_time, LeaseId(0))
"""For the templates of contenders, which are made before a session is chosen."""

Session = TypeVar("Session")
Event = TypeVar("Event")


class SessionKey(NamedTuple):
    """What tells the sessions of a client apart. A new profile can bring a user who may not use the older leases."""

    user: str
    ttl_s: int
    number: int


@define(eq=False)
class Pooled(Generic[Session, Event]):
    """A session that is opened in the background, so that a caller who gives up does not undo it for the others."""

    session: Session
    opened: Event
    """Set when the grant has succeeded or failed."""
    error: Exception | None = None


def open_numbers(sessions: Mapping[SessionKey, Pooled[Any, Any]], user: str, ttl_s: int) -> set[int]:
    """Return the numbers of the sessions that need no grant."""
    return {key.number for key, pooled in sessions.items() if key[:2] == (user, ttl_s) and not pooled.session.is_lost}


@define(eq=False)
class _Sharers:
    numbers: dict[Block[Any], int] = field(factory=dict)
    waiting: OrderedDict[Block[Any], Callable[[], object]] = field(factory=OrderedDict)
    refused: OrderedDict[Block[Any], Callable[[], object]] = field(factory=OrderedDict)
    """The blocks that have a number, but no session, because the cluster has refused its lease."""


@define(eq=False)
class Blocks:
    """The blocks of a client's locks, from their first wait to their end."""

    _by_task: dict[tuple[object, bytes], Block[Any]] = field(factory=dict)
    _sharers: dict[bytes, _Sharers] = field(factory=dict)

    def __bool__(self) -> bool:
        return bool(self._by_task or self._sharers)

    def add(self, block: Block[Any], templates: Sequence[Contender]) -> None:
        """Add a block. Raises `ValueError` if its task holds one of the names, because it would wait for itself."""
        for template in templates:
            # The readers and the writers of a name have the same last rival.
            key = block.task, template.rivals[-1]
            other = self._by_task.get(key)
            if other is not None and other.held is not None and not other.held.is_lost:
                raise reentry_error(other.held.name)
            self._by_task[key] = block

    def session_number(self, block: Block[Any], template: Contender, wake: Callable[[], object]) -> int | None:
        """Return the session of a block that shares a name. After None, `wake` says when to ask again.

        A semaphore gets no more sessions than it has permits. So a crowd of tasks waits here, and costs no leases.
        """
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

    def pause_after_refusal_s(
        self, block: Block[Any], template: Contender, opened: set[int], wake: Callable[[], object]
    ) -> float:
        """Move a block to an open session, now or at `wake`. Return how long it waits at most before it asks again.

        The client's own sessions may be what has used up the leases of its user. They must not stay idle then.
        """
        sharers = self._sharers[template.prefix]
        if unused := opened.difference(sharers.numbers.values()):
            sharers.numbers[block] = min(unused)
            return 0.0
        sharers.refused[block] = wake
        # A crowd must not flood the cluster with grants.
        return min(PAUSE_S * len(sharers.refused), IDLE_CHECK_S)

    def remove(self, block: Block[Any], templates: Sequence[Contender]) -> None:
        """Remove a block, and pass its session on. It can be repeated after Ctrl-C has interrupted it."""
        for template in templates:
            key = block.task, template.rivals[-1]
            if self._by_task.get(key) is block:
                del self._by_task[key]
        prefix = templates[0].prefix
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


@define(eq=False)
class Attempts:
    """Decides whether a block that has not begun tries again, with a new session if it needs one."""

    name: str
    wait: float | None
    last_error: CoordError | None = None

    def failed(self, error: CoordError, *, was_connected: bool, is_late: bool) -> None:
        """Raise unless another attempt is to follow."""
        if not isinstance(error, SessionLost | LockLost):
            # A client that has never reached a cluster probably has a wrong address, and the error says so.
            if not (is_outage(error) and was_connected):
                raise error
            report_wait(self.name, error, self.last_error)
        elif self.last_error is None:
            # The session may have ended long before this call. Even `wait=0` gets one try with a new one.
            is_late = False
        self.last_error = error
        if is_late:
            raise self.timeout(error) from error

    def why_no_session(self, core: ClientCore) -> object:
        """Return why a grant has not ended in time."""
        if core.active is None:
            return unreachable(self.wait or 0, core.rotation)
        return self.last_error or "the cluster has not granted a session yet"

    def timeout(self, cause: object) -> LockTimeout:
        """Return the error for a wait that has ended without a session."""
        return LockTimeout(f"{self.name} was not acquired within {self.wait:g} s: {cause}")
