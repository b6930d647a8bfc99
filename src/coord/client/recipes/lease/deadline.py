"""Tracks how long a client can rely on a lease. This module does no I/O, and gets its clock as an argument."""

from __future__ import annotations

import math
from typing import Final, Protocol

from attrs import define, field

from coord.client.clock import Clock
from coord.client.core.retry import is_outage
from coord.client.recipes.lease.stalls import Stalls
from coord.client.recipes.outages import PAUSE_S, report_wait
from coord.client.requests import KEEP_ALIVE_ATTEMPTS_PER_TTL, Request
from coord.client.steps import CallCluster, Pause, Reply, Steps
from coord.errors import SESSION_OF_OTHER_USER, CoordError, PermissionDenied, SessionLost
from coord.protocol.lost_sessions import LossCause
from coord.system import forks
from coord.types import LeaseId

RENEWALS: Final = 3
"""A lease is renewed this many times per TTL."""
MARGIN_DIVISOR: Final = 10
MARGIN_S_MIN: Final = 0.3
"""The client counts a lease as lost a little before the cluster may expire it. This safety margin is a tenth of the
TTL, and at least this many seconds. It is needed because clocks run at slightly different rates, and a cancelled block
takes a moment to stop."""
_OVERTIME_S: Final = 1.0
"""A request under a session gets a timeout this much longer than the lease has left. A node may reject a request
shortly before its timeout, and without the extra time it would fail before the session counts as lost."""


def safety_margin_s(ttl_s: float) -> float:
    """Return the safety margin: how many seconds before a lease expires its client already counts it as lost."""
    return max(ttl_s / MARGIN_DIVISOR, MARGIN_S_MIN)


@define(eq=False)
class LeaseDeadline:
    """A lease, and the local deadline until which the client can rely on it (S24).

    The cluster counts the TTL from when a grant or renewal arrives. The client counts from when it first sent that
    request, which is never later. The cluster never acknowledges the renewal of a lease that it has ended. So the lease
    is certain to exist until `expires_at`, unless somebody revokes it. Once it counts as lost, it stays lost.
    """

    clock: Clock
    lease: LeaseId
    ttl_s: int = 0
    """The granted TTL without `margin_s`. It may be more than requested."""
    expires_at: float = math.inf
    """The time on `clock` from which the lease counts as lost, unless a renewal is acknowledged first."""
    why_lost: str = ""
    has_released_early: bool = False
    """True once a lock under this lease was released in the background. From then on, a put may find an old key whose
    delete is still in flight (S26)."""
    _forks: int = field(factory=forks.count)
    stalls: Stalls | None = field(default=None, kw_only=True)
    """The record of when the renewal task could not run. It is used to explain why the lease was lost."""
    margin_s: int = field(default=0, kw_only=True)
    """The time to stop that the program has asked for, on top of the safety margin. The cluster keeps the lease this
    much longer than `ttl_s`."""
    refusal: str = field(default="", init=False)
    """The error with which the cluster last rejected a renewal. It is cleared when a renewal is acknowledged."""
    cause: LossCause | None = field(default=None, init=False)
    """The cause of the loss, as it is reported to the cluster. It is None while the lease is alive, and after a loss
    that is not reported, such as a normal close."""
    lost_at: float = field(default=math.inf, init=False)

    def acknowledged(self, sent_at: float, ttl_s: int) -> None:
        """Extend the deadline after the cluster acknowledged a grant or renewal that was first sent at `sent_at`."""
        if self.is_lost:
            # The process may have been paused past the deadline before it handled this response. A lease that counts as
            # lost must never come back.
            return
        # S24: the margin is for stopping, so neither the deadline nor the pace of the renewals may count on it.
        ttl_s -= self.margin_s
        if ttl_s <= 0:
            self.note_ended()
            return
        if self.stalls is not None and not self.ttl_s:
            # Start measuring stalls at the grant, because one may begin before the renewal task knows of this lease.
            self.stalls.note_run()
        # S20: count the TTL from when the request was first sent. A late response to an older renewal must not move the
        # deadline backwards.
        deadline = sent_at + ttl_s - safety_margin_s(ttl_s)
        self.expires_at = max(self.expires_at, deadline) if self.ttl_s else deadline
        self.ttl_s = ttl_s
        self.refusal = ""

    @property
    def renewed_at(self) -> float:
        """When the last acknowledged grant or renewal was first sent."""
        return self.expires_at - self.ttl_s + safety_margin_s(self.ttl_s)

    def explain_delay(self) -> str:
        """Return a clause to append to a message about an overdue renewal, such as ", because ...".

        It is empty unless the process stalled, or the cluster rejected a renewal.
        """
        return self._diagnose()[1]

    def _diagnose(self) -> tuple[LossCause, str]:
        cause, text = self._diagnose_stalls()
        if not self.refusal:
            return cause, text
        # If the cluster rejected a lease renewal and this process also stalled, report the rejection as the cause. The
        # renewals that the stall prevented would have been rejected too.
        return LossCause.REFUSED, f"{text}{'; and' if text else ', because'} its renewals were refused: {self.refusal}"

    def _diagnose_stalls(self) -> tuple[LossCause, str]:
        if self.stalls is None or self.is_inherited:
            return LossCause.UNANSWERED, ""
        due_at = self.renewed_at + self.ttl_s / RENEWALS
        until = min(self.clock(), self.expires_at)
        return self.stalls.explain(due_at, until, self.ttl_s / KEEP_ALIVE_ATTEMPTS_PER_TTL)

    def lose(self, why: str, cause: LossCause | None = None) -> None:
        """Mark the lease as lost for the reason `why`. If it is already marked, the first reason is kept."""
        if not self.why_lost:
            self.cause = cause
            self.lost_at = min(self.clock(), self.expires_at)
            # Set `why_lost` last, because another thread reads `cause` and `lost_at` as soon as it sees this field set.
            self.why_lost = why

    def note_ended(self) -> None:
        """Mark the lease as lost, because the cluster has reported that it no longer exists."""
        if not self.is_lost:
            self.lose("its lease has expired or was revoked", LossCause.ENDED)

    @property
    def is_lost(self) -> bool:
        """True once the lease is lost.

        Reading this also checks the deadline and detects a fork, and records either loss.
        """
        if not self.why_lost:
            if self.clock() >= self.expires_at:
                cause, text = self._diagnose()
                self.lose(f"no renewal of its lease was acknowledged in time (TTL {self.ttl_s} s){text}", cause)
            elif self.is_inherited:
                # S21: after a fork, the lease stays with the parent. Parent and child must not both hold its locks.
                self.why_lost = "it was opened before a fork and belongs to the parent process"
        return bool(self.why_lost)

    @property
    def is_inherited(self) -> bool:
        """True in a child process that was forked after this lease was created."""
        return self._forks != forks.count()

    @property
    def remaining_s(self) -> float:
        """Seconds until the lease is lost if no further renewal is acknowledged; 0 once it is lost."""
        return 0.0 if self.is_lost else max(self.expires_at - self.clock(), 0.0)

    def check(self) -> None:
        """Raise `SessionLost` if the lease is lost."""
        if self.is_lost:
            raise SessionLost(f"session {self.lease:x} is lost: {self.why_lost}")


def _is_session_of_other_user(error: CoordError, lease: LeaseId) -> bool:
    # This case is recognized by the text of the error. It has no error kind of its own, because programs that check for
    # `PERMISSION_DENIED` would then miss it.
    return isinstance(error, PermissionDenied) and f": lease {lease:x}{SESSION_OF_OTHER_USER}" in error.text


def call_with_lease[Answer](
    lease_deadline: LeaseDeadline, request: Request[Answer], *, waits_out_outage: bool = True
) -> Steps[Reply[Answer]]:
    """Send a request on behalf of a session, and raise `SessionLost` if the session is lost before or after it.

    With `waits_out_outage`, the request may take as long as the lease has left. Otherwise the client's normal timeout
    applies.
    """
    # S24: check the lease right before sending, with no await in between. It is checked again afterwards, so that a
    # response that arrives after the session's loss is not used.
    remaining_s = lease_deadline.remaining_s
    if remaining_s <= 0:
        lease_deadline.check()
    try:
        # The timeout ends after the lease's deadline, so that an unanswered request raises `SessionLost`.
        reply: Reply[Answer] = yield CallCluster(request, remaining_s + _OVERTIME_S if waits_out_outage else None)
    except CoordError as error:
        # The client's profile has switched to another user, who may use this lease only while keys are attached to it.
        # So after this error the session holds nothing, and can safely be marked as lost. Recipes that open a new
        # session after a loss then recover by themselves.
        if _is_session_of_other_user(error, lease_deadline.lease):
            lease_deadline.lose("the client is now logged in as a different user than the one who opened the session")
        lease_deadline.check()
        raise
    lease_deadline.check()
    return reply


class Waiter(Protocol):
    """An object that retries requests for as long as its session lives, such as a lock contender or a barrier party."""

    lease_deadline: LeaseDeadline
    name: str
    outage: CoordError | None
    """The error of the last request while that request is being retried; None after a success."""


def call_until_lost[Answer](waiter: Waiter, request: Request[Answer]) -> Steps[Reply[Answer]]:
    """Send a request, and retry it through any outage until it succeeds or the session is lost (S45).

    The request must be safe to apply twice.
    """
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
