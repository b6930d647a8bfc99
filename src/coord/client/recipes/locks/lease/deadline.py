"""How long a client can rely on a lease. Pure: the clock is an argument."""

from __future__ import annotations

import math
from typing import Final, Protocol

from attrs import define, field

from coord.client.clock import Clock
from coord.client.core.retry import is_outage
from coord.client.recipes.locks.lease.stalls import Stalls
from coord.client.recipes.outages import PAUSE_S, report_wait
from coord.client.requests import KEEP_ALIVE_ATTEMPTS_PER_TTL, Request
from coord.client.steps import Answer, CallCluster, Pause, Reply, Steps
from coord.errors import CoordError, PermissionDenied, SessionLost
from coord.protocol.lost_sessions import LossCause
from coord.runtime import forks
from coord.types import LeaseId

RENEWALS: Final = 3
"""How often a lease is renewed per TTL."""
MARGIN_DIVISOR: Final = 10
MARGIN_S_MIN: Final = 0.3
"""The client counts a lease as lost before the cluster may end it: by a tenth of the TTL, and at least by this time.
Clocks run at different rates, and a cancelled block takes a moment to stop.
"""
_OVERTIME_S: Final = 1.0
"""A call may give up shortly before its timeout, because a node refuses it then."""


def margin_s(ttl_s: float) -> float:
    """Return how long before a lease's end its client counts it as lost."""
    return max(ttl_s / MARGIN_DIVISOR, MARGIN_S_MIN)


@define(eq=False)
class LeaseDeadline:
    """A lease with its local deadline (S24).

    The cluster counts from the arrival of a grant or a renewal, and the client from the first sending, which is never
    later. The cluster acknowledges no renewal of a lease that it has ended. So the lease lives until `expires_at`,
    unless somebody revokes it. A lost lease stays lost.
    """

    clock: Clock
    lease: LeaseId
    ttl_s: int = 0
    """The granted TTL, which may be more than requested."""
    expires_at: float = math.inf
    """A time on `clock`; after it the lease counts as lost."""
    why_lost: str = ""
    has_released_early: bool = False
    """True once a release under this lease did not wait. Its key may still be there (S26)."""
    _forks: int = field(factory=forks.count)
    stalls: Stalls | None = field(default=None, kw_only=True)
    """When the program kept the client from renewing it."""
    refusal: str = field(default="", init=False)
    """Why the cluster has refused a renewal, until it acknowledges one."""
    cause: LossCause | None = field(default=None, init=False)
    """None unless it was lost in a way that the cluster is told of."""
    lost_at: float = field(default=math.inf, init=False)

    def acknowledged(self, sent_at: float, ttl_s: int) -> None:
        """Note the acknowledgement of a grant or a renewal that was first sent at `sent_at`."""
        if self.is_lost:
            # The process may have been paused while this answer waited. It must not revive a lost lease.
            return
        if ttl_s <= 0:
            self.note_ended()
            return
        if self.stalls is not None and not self.ttl_s:
            self.stalls.note_run()  # a stall may begin before the client's thread has heard of this lease
        # S20: count from the first sending. A late acknowledgement must not shorten what a newer one gave.
        deadline = sent_at + ttl_s - margin_s(ttl_s)
        self.expires_at = max(self.expires_at, deadline) if self.ttl_s else deadline
        self.ttl_s = ttl_s
        self.refusal = ""

    @property
    def renewed_at(self) -> float:
        """When the last acknowledged grant or renewal was first sent."""
        return self.expires_at - self.ttl_s + margin_s(self.ttl_s)

    def explain_delay(self) -> str:
        """Return the end of a sentence about an overdue renewal. It is empty without a stall or a refusal."""
        return self._diagnose()[1]

    def _diagnose(self) -> tuple[LossCause, str]:
        cause, text = self._diagnose_stalls()
        if not self.refusal:
            return cause, text
        # Without the stall, more renewals would have been refused. So the refusal is the cause.
        return LossCause.REFUSED, f"{text}{'; and' if text else ', because'} its renewals were refused: {self.refusal}"

    def _diagnose_stalls(self) -> tuple[LossCause, str]:
        if self.stalls is None or self.is_inherited:
            return LossCause.UNANSWERED, ""
        due_at = self.renewed_at + self.ttl_s / RENEWALS
        until = min(self.clock(), self.expires_at)
        return self.stalls.explain(due_at, until, self.ttl_s / KEEP_ALIVE_ATTEMPTS_PER_TTL)

    def lose(self, why: str, cause: LossCause | None = None) -> None:
        """Mark it as lost, unless it is lost already."""
        if not self.why_lost:
            self.cause = cause
            self.lost_at = min(self.clock(), self.expires_at)
            self.why_lost = why  # last, because another thread reads the others as soon as it sees this

    def note_ended(self) -> None:
        """Mark it as lost, because the cluster says that the lease is gone."""
        if not self.is_lost:
            self.lose("the cluster has ended its lease", LossCause.ENDED)

    @property
    def is_lost(self) -> bool:
        """True once it is lost."""
        if not self.why_lost:
            if self.clock() >= self.expires_at:
                cause, text = self._diagnose()
                self.lose(f"no renewal of its lease was acknowledged in time (TTL {self.ttl_s} s){text}", cause)
            elif self.is_inherited:
                # S21: the parent keeps it, and two processes must not both be the owner.
                self.why_lost = "it belongs to the process that this one was forked from"
        return bool(self.why_lost)

    @property
    def is_inherited(self) -> bool:
        """True in a process that was forked from the one that made it."""
        return self._forks != forks.count()

    @property
    def remaining_s(self) -> float:
        """Seconds until it is lost if no further renewal is acknowledged; 0 once it is lost."""
        return 0.0 if self.is_lost else self.expires_at - self.clock()

    def check(self) -> None:
        """Raise `SessionLost` if it is lost."""
        if self.is_lost:
            raise SessionLost(f"session {self.lease:x} is lost: {self.why_lost}")


def _is_session_of_other_user(error: CoordError, lease: LeaseId) -> bool:
    # A kind of its own would hide this error from programs that ask for `PERMISSION_DENIED`.
    return isinstance(error, PermissionDenied) and f": lease {lease:x} is a session of another user" in error.text


def call_with_lease(
    lease_deadline: LeaseDeadline, request: Request[Answer], *, waits_out_outage: bool = True
) -> Steps[Reply[Answer]]:
    """Call the cluster for a session. With `waits_out_outage`, the call has the time that the lease has left.

    Raises `SessionLost` once the session is lost, whatever the result of the call.
    """
    # S24: there is no await between this check and the sending. An answer that comes after the session's end is not
    # used.
    remaining_s = lease_deadline.remaining_s
    if remaining_s <= 0:
        lease_deadline.check()
    try:
        # The timeout is longer than the session, so that a call without an answer ends with `SessionLost`.
        reply: Reply[Answer] = yield CallCluster(request, remaining_s + _OVERTIME_S if waits_out_outage else None)
    except CoordError as error:
        # After a profile has named another user, the session works only while it has keys. So it holds nothing now,
        # and each recipe that opens a new session after a loss goes on.
        if _is_session_of_other_user(error, lease_deadline.lease):
            lease_deadline.lose("the client has changed its user")
        lease_deadline.check()
        raise
    lease_deadline.check()
    return reply


class Waiter(Protocol):
    """Something that waits under a session, such as a contender."""

    lease_deadline: LeaseDeadline
    name: str
    outage: CoordError | None
    """Why its last call has failed, while it tries again."""


def call_until_lost(waiter: Waiter, request: Request[Answer]) -> Steps[Reply[Answer]]:
    """Repeat a call through any outage, while the session lives (S45). It must do no harm if it is applied twice."""
    while True:
        try:
            reply = yield from call_with_lease(waiter.lease_deadline, request)
        except CoordError as error:
            if not is_outage(error):
                raise
            report_wait(waiter.name, error, waiter.outage)
            waiter.outage = error
        else:
            waiter.outage = None
            return reply
        yield Pause(PAUSE_S)
