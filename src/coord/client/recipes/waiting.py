"""The rule for every wait that has a time limit: the limit shortens the waiting, and never the asking.

A limit that cut off the question itself would make up an answer: a full queue would look empty, and a free lock would
look like an outage. There are two kinds of wait:

- A wait for a queue item or a barrier ends with "nothing", which only the cluster can confirm. So when its time is up,
  it tries once, as `wait=0` does, and gives that answer or that error. `Acquisition` does that for a claim, and
  `try_once` for `get` and barriers.
- A wait for a lock, a leadership or a job must end on time in an outage, which leaves no room for such a try. Instead,
  `WaitLimit` lets its first try finish for as long as the cluster keeps answering.
"""

from __future__ import annotations

from typing import Final

from attrs import define, field

from coord.client.core.client_core import ClientCore
from coord.client.core.retry import unreachable
from coord.client.driver import Driver
from coord.client.recipes.runner import run
from coord.client.steps import RETRY_S, Outcome, Steps
from coord.errors import CoordError
from coord.loops.loop import Event

REFUSED_S: Final = 1.2
"""A single try fails after this many seconds if connecting has failed for every endpoint. The delay gives a restarting
node time to come back."""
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
    ends_at: float = field(init=False)
    """When to cancel the wait."""
    has_just_seen_rival: bool = field(default=False, init=False)
    """True if a node has reported a rival after `deadline`, so that there is no need to confirm that it responds."""
    _is_trying: bool = field(default=True, init=False)

    def __attrs_post_init__(self) -> None:
        self.ends_at = self.deadline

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


def all_refuse(core: ClientCore) -> bool:
    """Return whether the client has no connection, and connecting has failed for every endpoint."""
    return core.active is None and all(map(core.rotation.has_failed, core.rotation.targets))


async def is_refused_before(driver: Driver, has_tried: Event) -> bool:
    """Watch over a single try that begins now, and return True as soon as it should give up for lack of a connection.

    Return False once `has_tried` is set.
    """
    pause_s = REFUSED_S
    while True:
        with driver.loop.within(pause_s):
            await has_tried.wait()
            return False
        if all_refuse(driver.core):
            return True
        pause_s = RETRY_S


async def try_once(driver: Driver, steps: Steps[Outcome]) -> Outcome:
    """Run a recipe with the client's normal timeout, but give up early if no endpoint accepts a connection."""
    began_at = driver.now()
    has_tried = driver.loop.event()
    outcomes: list[Outcome] = []
    errors: list[Exception] = []

    async def ask() -> None:
        try:
            outcomes.append(await run(driver, steps))
        except Exception as error:
            errors.append(error)  # the nursery would wrap the error in a group
        has_tried.set()

    async with driver.loop.nursery() as nursery:
        nursery.start_soon(ask)
        if await is_refused_before(driver, has_tried):
            nursery.cancel_scope.cancel()
    if outcomes:
        return outcomes[0]
    raise errors.pop() if errors else no_endpoint_reached(driver, began_at)


def no_endpoint_reached(driver: Driver, began_at: float) -> CoordError:
    """Return the error for a wait that began at `began_at`, and ends without a connection."""
    # Cap the duration in the error message at the client's timeout. A longer wait may have been connected at first, so
    # it would be wrong to say that no endpoint was reachable for all of it.
    return unreachable(min(round(driver.now() - began_at, 2), driver.timeout), driver.core.rotation)
