"""When a wait for a lock ends, and what its error says.

A wait for a lock, a leadership or a job must end on time in an outage, which leaves no room for a last try such as a
queue makes (`runner.py`). But a limit that cut off the first try would make a free lock look like an outage. So
`WaitLimit` lets that try finish for as long as the cluster keeps answering. `is_taken` then chooses the error.
"""

from __future__ import annotations

from contextlib import suppress
from operator import attrgetter
from typing import Final

from attrs import Factory, define, field

from coord import errors
from coord.client.core.client_core import ClientCore
from coord.client.driver import Driver
from coord.client.recipes.lock.contender import Contender
from coord.client.recipes.runner import run
from coord.errors import CoordError, LockUnreachable
from coord.loops.loop import Nursery

WITHDRAW_S: Final = 0.3
"""S26: after a wait for a lock has timed out or failed, the cluster gets this many seconds to delete the waiter's key,
and to report who holds the lock."""
_LATE_S: Final = 0.2
"""A request of the first try may take this much longer than expected, for example because a write waits for a disk.
The withdrawal gets that much less of `WITHDRAW_S`, so an outage is reported no later."""
_ROUND_TRIPS: Final = 2
"""A request is expected to take up to this many measured round trips. The measure is the shorter of two samples, and
a write takes longer than a read."""


@define(eq=False)
class WaitLimit:
    """Decides when a wait for a lock ends: at the caller's `deadline`, or once its first try has had time to finish.

    That try is over when a node grants the lock or reports a rival. It may need a connection, a session and a dozen
    requests first, so each answer earns the time for the next request.
    """

    core: ClientCore
    deadline: float
    _due_at: float
    """When the next answer of the first try is expected. The caller passes the time at which the wait begins."""
    ends_at: float = field(init=False, default=Factory(attrgetter("deadline"), takes_self=True))
    """When to cancel the wait."""
    has_just_seen_rival: bool = field(default=False, init=False)
    """True if a node has reported a rival after `deadline`, so that there is no need to confirm that it responds."""
    _is_trying: bool = field(default=True, init=False)

    def note_progress(self, now: float) -> None:
        """Allow time for the next request of the first try, because the try has begun or has got an answer."""
        if self._is_trying:
            # A client's first write also has to register the client.
            requests = 1 if self.core.sequencer.sequence.client_id else 2
            # A stall is no round trip, so an overdue answer earns no more time than one that was just in time.
            self._due_at = min(now, self._due_at + _LATE_S) + requests * _ROUND_TRIPS * self.core.round_trip_s
            self.ends_at = max(self.deadline, self._due_at + _LATE_S)

    def note_rival(self, now: float) -> None:
        """End the first try, because a node has reported that others are ahead. Only waiting is left."""
        if self._is_trying:
            self._is_trying = False
            self.has_just_seen_rival = now >= self.deadline
            self.ends_at = min(self.ends_at, max(self.deadline, now))

    def withdraw_s(self, now: float) -> float:
        """Return the part of `WITHDRAW_S` that a late answer of the first try has not used up."""
        late_s = min(now, self.ends_at) - max(self.deadline, self._due_at)
        return WITHDRAW_S - max(late_s, 0.0)


class OwnerQuestion:
    """A background read that finds out who holds a lock, after a wait for that lock has timed out.

    It runs concurrently with the delete of the waiter's key. Unlike that delete, a read is not delayed by a slow disk.
    """

    def __init__(self, driver: Driver, nursery: Nursery, contender: Contender, timeout_s: float) -> None:
        self._driver = driver
        self._has_ended = driver.loop.event()
        self._owner: str | None = None
        nursery.start_soon(self._ask, contender, timeout_s)

    async def _ask(self, contender: Contender, timeout_s: float) -> None:
        try:
            with self._driver.loop.within(timeout_s), suppress(CoordError):
                self._owner = await run(self._driver, contender.describe_owner())
        finally:
            self._has_ended.set()

    async def answer(self) -> str | None:
        """Wait for the read, and return a description of the lock's holder.

        Return an empty string if nobody is ahead of the contender, or None if the read failed or timed out.
        """
        await self._has_ended.wait()
        return self._owner


def is_taken(
    *, has_seen_rival: bool, has_waited: bool, has_answered: bool, suspects_outage: bool, round_trip_s: float = 0.0
) -> bool:
    """Return whether a wait that has timed out ends with `LockTaken`. Otherwise it ends with `LockUnreachable`.

    A rival that was seen at the end of the wait settles it. Without one, the lock counts as taken only if the caller
    `has_waited` for others earlier, and the cluster is responsive. `has_answered` says that the cluster has confirmed
    the last request in time, such as the delete of the waiter's key. With `round_trip_s`, its silence is excused if it
    is so far away that no confirmation could be expected within `WITHDRAW_S`.
    """
    is_too_far_to_confirm = 2 * round_trip_s > WITHDRAW_S
    is_responsive = (has_answered or is_too_far_to_confirm) and not suspects_outage
    return has_seen_rival or (has_waited and is_responsive)


_BY_OUTAGE: Final[dict[type, type[LockUnreachable]]] = {
    errors.ConnectionFailed: errors.LockConnectionFailed,
    errors.Unavailable: errors.LockUnavailable,
    errors.OutcomeUnknown: errors.LockOutcomeUnknown,
    errors.Behind: errors.LockBehind,
    errors.DeadlineExceeded: errors.LockDeadlineExceeded,
    errors.ResourceExhausted: errors.LockResourceExhausted,
    errors.QuotaExceeded: errors.LockQuotaExceeded,
}


def as_unreachable(outage: CoordError) -> LockUnreachable:
    """Convert an outage error into a `LockUnreachable` that keeps the error's class, message and attributes."""
    kind = next(_BY_OUTAGE[base] for base in type(outage).__mro__ if base in _BY_OUTAGE)
    error = kind(str(outage))
    vars(error).update(vars(outage))
    return error
