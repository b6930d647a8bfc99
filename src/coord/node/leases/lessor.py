"""The lessor counts the time of leases on the leader. A lease expires only by an entry that it proposes (S22).

Renewals are not log entries. But for a lease that missed a renewal, the leader writes a *checkpoint* into the log: the
time that is left. The next leader counts from it (S23). If there is a checkpoint, applied or proposed, a renewal is
acknowledged only after the entry that clears it is committed. Otherwise the lease could end early (P10). A session that
renews with half of its TTL left, and at least once an hour, costs no entry.

If no leader lasts for half a TTL, none sees a missed renewal. So after such a term, the next leader checkpoints the
leases that it *suspects* early and often, until each is renewed.

A new leader renews leases as soon as it has committed an entry (`elected`), although it may need seconds to apply what
earlier leaders left. It counts only after that (`promote`), so each lease still has at least what a renewal promised.
A member that no longer leads acknowledges nothing, and forwards requests (S9).
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from operator import itemgetter
from typing import Final

from attrs import define, field

from coord.codec import encode
from coord.limits import (
    LEASES_CHECKPOINTED_EARLY_PER_S,
    LEASES_CHECKPOINTED_PER_ENTRY,
    LEASES_EXPIRED_PER_ENTRY,
    LEASES_PER_TICK,
)
from coord.mvcc.apply_result import ApplyResult
from coord.node.core.context import Part
from coord.node.leases.commit_probe import CommitProbe
from coord.node.leases.expiries import ExpiryLog, Silence
from coord.node.leases.timer_wheel import TimerWheel
from coord.protocol.entries import encode_entry
from coord.protocol.ops import EntryKind

_CHECKPOINT_AGAIN_S = 1.0
"""A lease gets another checkpoint after this time, or after an eighth of its TTL if that is longer (S23)."""
_CHECKPOINT_S_MAX = 3_600.0
"""No silent lease waits longer for a checkpoint. Otherwise each restart would add days to a lease of a week."""
_RENEWED_WITHIN = 0.35
"""The share of its TTL in which a living session renews: a third, and some delay."""
_TERM_ERROR_TICKS = 3
"""How well a member knows the length of a term. An idle follower looks at every second heartbeat."""
_STALLS_KEPT: Final = 256
_STALL_END: Final = itemgetter(0)


@define
class Term:
    """What this member saw of a term."""

    number: int
    applied_index: int
    """This member's, when it first heard the leader."""
    led_s: float = 0.0


@define
class Terms:
    """The last two terms in which a leader was heard. The next leader plans its checkpoints by them (S23).

    A process begins with a term of no length, because it may restart often.
    """

    current: Term
    gap_s_max: float
    """A longer silence counts only as this much, because the leader may have been stalled or dead."""
    previous: Term = field(init=False)
    _heard_at: float = 0.0

    def __attrs_post_init__(self) -> None:
        self.previous = self.current

    def heard(self, term: int, applied_index: int, now: float) -> None:
        """Note that the leader of `term` runs."""
        if term == self.current.number:
            self.current.led_s += min(now - self._heard_at, self.gap_s_max)
        else:
            self.previous, self.current = self.current, Term(term, applied_index)
        self._heard_at = now


@define
class Stalls:
    """How long the process has stalled, while clients could not renew their leases.

    A moment is named by what `total_s` was then.
    """

    total_s: float = 0.0
    _longest: list[tuple[float, float]] = field(factory=list)
    """`(total_s after it, its length)` of each stall that is longer than all later ones."""

    def add(self, length_s: float) -> None:
        """Count a stall that has just ended."""
        self.total_s += length_s
        longest = self._longest
        while longest and (longest[-1][1] <= length_s or len(longest) >= _STALLS_KEPT):
            # When the list is full, a stall counts as long as the one before it. That never shortens a lease.
            length_s = max(length_s, longest.pop()[1])
        longest.append((self.total_s, length_s))

    def credit_s(self, since: float, ttl_s: float) -> float:
        """Return the time that a lease gains by the stalls after a moment.

        S22: it is at most the longest stall and one TTL. On a host that stalls all the time, leases must still end.
        """
        if since == self.total_s:
            return 0.0
        _, longest_s = self._longest[bisect_right(self._longest, since, key=_STALL_END)]
        return min(self.total_s - since, longest_s + ttl_s)


def _silence_s_max(ttl_s: int) -> float:
    """Return how long after a renewal the next one counts as missed."""
    return min(ttl_s / 2, _CHECKPOINT_S_MAX)


def _checkpoint_interval_s(ttl_s: int) -> float:
    return min(max(ttl_s / 8, _CHECKPOINT_AGAIN_S), _CHECKPOINT_S_MAX)


@define(eq=False, repr=False)
class Lessor(Part):
    """The deadline of each lease, in seconds of `clock`. Only the leader has them, in memory.

    Each lease waits in one of three places: in `_timers` for its next check, in `_overdue` for a ReadIndex that begins
    after its deadline, or in `_expiring` for the entry that ends it.
    """

    propose: Callable[[bytes], bool]
    term: Callable[[], int]
    interval_s: float
    wall_clock: Callable[[], float]
    commits: CommitProbe
    expired: int = 0
    renewed: int = 0
    checkpointed: int = 0
    _deadlines: dict[int, float] = field(factory=dict)
    """Without what a lease gains by stalls."""
    stalls: Stalls = field(factory=Stalls)
    _stalls_before: dict[int, float] = field(factory=dict)
    """The total of stalls when each deadline was set."""
    _renewed_leases: dict[int, None] = field(factory=dict)
    """The leases that this leader has renewed. The log uses this to tell a failed client from a planned expiry."""
    _timers: TimerWheel = field(init=False)
    _overdue: dict[int, float] = field(factory=dict)
    """Leases that were past their deadline at their last check, with its time. A renewal still saves them."""
    _expiring: set[int] = field(factory=set)
    _with_checkpoint: set[int] = field(factory=set)
    """Leases for which a new leader may find a checkpoint: one is applied or proposed, and not cleared yet."""
    _clearing: dict[int, int] = field(factory=dict)
    """Leases whose clearing is wanted and not applied, with the applied index then. They get no new checkpoint."""
    to_clear: dict[int, None] = field(factory=dict)
    """Those for which the clearing is not proposed yet."""
    _suspects: set[int] = field(factory=set)
    """Leases that may have been silent under the last leader, and that this one has not renewed."""
    _terms: Terms = field(init=False)
    _promoted_at: float = 0.0
    _expiries: ExpiryLog = field(init=False)
    is_leading: bool = False
    """True if this member leads and has applied everything of earlier leaders. Then it counts."""
    led_term: int = 0
    """The term in which this member leads, or 0. While it is set, leases may be renewed."""

    def __attrs_post_init__(self) -> None:
        self._timers = TimerWheel(self.interval_s)
        self._expiries = ExpiryLog(self.machine, self.log, self.context.line_rates)
        self._terms = Terms(Term(0, self.machine.applied_index), _TERM_ERROR_TICKS * self.interval_s)

    def leader_heard(self) -> None:
        """Note that the leader runs. Call it on a follower at each heartbeat interval in which a message came."""
        self._terms.heard(self.term(), self.machine.applied_index, self.clock())

    def elected(self) -> None:
        """Begin to renew leases. This member leads, and has committed an entry of its term."""
        self.demote()
        self.led_term = self.term()

    def promote(self) -> None:
        """Begin to count, or begin again. Every lease gets its full TTL from now, or what its checkpoint left it (S23).

        Everything that earlier leaders logged is applied. So a checkpoint is no older than the last acknowledged
        renewal, unless this leader is clearing it. What it left, counted from now, ends no earlier than it would have
        for the leader that wrote it.
        """
        if self.is_leading or self.led_term != self.term():
            self.elected()
        self.is_leading = True
        now = self._promoted_at = self.clock()
        self._timers.reset(now)
        self._expiries.forget()
        self.leader_heard()
        previous = self._terms.previous
        existed_at = self.machine.auth.leases.existed_at
        led_s = previous.led_s - self._terms.gap_s_max
        for lease, ttl_s in self.machine.leases():
            is_renewed = lease in self._deadlines
            remaining_s = 0 if lease in self._clearing else self.machine.lease_remaining_ms(lease) / 1000
            wait_s = _silence_s_max(ttl_s)
            if remaining_s:
                self._with_checkpoint.add(lease)
                self._suspects.add(lease)
                wait_s = min(remaining_s, _checkpoint_interval_s(ttl_s), led_s / 8)
            elif led_s < wait_s and not is_renewed and existed_at(lease, previous.applied_index):
                self._suspects.add(lease)
                # If terms are long enough to hear the living sessions first, these cost no entry.
                wait_s = ttl_s * _RENEWED_WITHIN if led_s > ttl_s * _RENEWED_WITHIN else led_s / 8
            self._set(lease, now + (remaining_s or ttl_s))
            self._timers.set(lease, now + wait_s)
        self.log("lease.clock.started", leases=len(self._deadlines), checkpointed=len(self._with_checkpoint))

    def demote(self) -> None:
        """Stop counting. Only the leader's clock says what expires."""
        self.is_leading = False
        self.led_term = 0
        self._deadlines.clear()
        self._stalls_before.clear()
        self._renewed_leases.clear()
        self._suspects.clear()
        self._timers.reset(0.0)
        for leases in (self._overdue, self._expiring, self._with_checkpoint, self._clearing, self.to_clear):
            leases.clear()

    def on_applied(self, applied: ApplyResult) -> None:
        """Follow grants, revokes and checkpoints. What earlier leaders logged is left to `promote`."""
        self._expiries.ended(applied.leases_revoked, self.clock(), is_expiry=applied.kind == EntryKind.EXPIRY)
        if not self.is_leading and self.machine.applied_term != self.led_term:
            return
        for lease in applied.leases_revoked:
            self._forget(lease)
        now = self.clock()
        for lease, ttl_s in applied.leases_granted:
            # One entry may revoke a lease and grant it again, or the other way round.
            if self.machine.lease_ttl(lease):
                self._count(lease, now + ttl_s)
        for lease in applied.leases_kept:
            if lease in self._expiring:
                self._expiring.discard(lease)
                self._overdue[lease] = now
        for lease, remaining_ms in applied.leases_checkpointed:
            if not remaining_ms:
                self._with_checkpoint.discard(lease)
                self._clearing.pop(lease, None)

    def on_committed(self, term: int, seen_index: int, checkpoints: list[list[int]]) -> None:
        """Learn of checkpoints that are committed but not applied. Every later leader applies them before it counts."""
        for lease, remaining_ms in checkpoints:
            # An earlier entry may be for an earlier lease with this id.
            if not remaining_ms and term == self.led_term and self._clearing.get(lease, math.inf) <= seen_index:
                self._with_checkpoint.discard(lease)

    def turn(self) -> bool:
        """Clear the checkpoints that renewals of this pass wait for, in as few entries as possible."""
        while self.to_clear:
            leases = list(islice(self.to_clear, LEASES_CHECKPOINTED_PER_ENTRY))
            if not self._propose(EntryKind.CHECKPOINT, [[lease, 0] for lease in leases]):
                break  # the queue is full: the next pass tries again, and the renewals have their deadlines
            for lease in leases:
                del self.to_clear[lease]
            self.log("lease.checkpoint.cleared", leases=len(leases))
        return False

    @property
    def active(self) -> int:
        """How many leases are counted."""
        return len(self._deadlines)

    def inherit_checkpoints(self, leases: Iterable[int]) -> None:
        """Learn before `promote` that earlier leaders have left checkpoints of these leases, applied or not."""
        self._with_checkpoint.update(lease for lease in leases if lease not in self._clearing)

    def is_expiring(self, leases: Sequence[int]) -> int:
        """Return the first of `leases` whose expiry is proposed, or 0."""
        return next((lease for lease in leases if lease in self._expiring), 0)

    def clear_checkpoints(self, leases: Sequence[int]) -> int:
        """Clear the checkpoints of `leases`. Return the first lease that has one, or 0 if all may be renewed.

        S23: if the renewal were acknowledged now, the owner would rely on a whole TTL, while the log still gives the
        next leader less. The lease itself gets its time at once: it must not end while the entry is under way.
        """
        if self._with_checkpoint.isdisjoint(leases):
            return 0
        now = self.clock()
        found = [lease for lease in leases if lease in self._with_checkpoint]
        for lease in found:
            self._extend(lease, now + self.machine.lease_ttl(lease))
            if lease not in self._clearing:
                self._clearing[lease] = self.machine.applied_index
                self.to_clear[lease] = None
        return found[0]

    def renewable_in_stall(self, leases: Sequence[int]) -> list[int]:
        """Return the leases whose renewal needs no entry, if the log is stalled. They must not wait for the others."""
        if not self.commits.is_stalled:
            return []
        return [lease for lease in leases if lease not in self._expiring and lease not in self._with_checkpoint]

    def is_clearing(self, lease: int) -> bool:
        """Return True if a lease's checkpoint is being cleared, since this member leads."""
        return lease in self._clearing and lease in self._with_checkpoint

    def renew(self, leases: Sequence[int]) -> list[list[int]]:
        """Renew leases. Return `[lease, ttl_s]` for each; a TTL of 0 means that there is no such lease."""
        now = self.clock()
        renewed = []
        for lease in leases:
            ttl_s = self.machine.lease_ttl(lease)
            if ttl_s:
                self._extend(lease, now + ttl_s)
                self._renewed_leases[lease] = None
                self.renewed += 1
            renewed.append([lease, ttl_s])
        return renewed

    def remaining_s(self, lease: int) -> int:
        """Return the whole seconds that a lease has left. This is 0 or less while its expiry is under way."""
        return int(self._deadline(lease) - self.clock()) if lease in self._deadlines else self.machine.lease_ttl(lease)

    def order(self) -> Callable[[int], tuple[float, int]]:
        """Return a key that sorts leases as of now. The leader gives the next to expire first, others sort by id."""
        deadlines = self._deadlines.copy()
        return lambda lease: (deadlines.get(lease, 0.0), lease)

    def _deadline(self, lease: int) -> float:
        credit_s = self.stalls.credit_s(self._stalls_before[lease], self.machine.lease_ttl(lease))
        return self._deadlines[lease] + credit_s

    def _set(self, lease: int, deadline: float) -> None:
        self._deadlines[lease] = deadline
        self._stalls_before[lease] = self.stalls.total_s

    def _count(self, lease: int, deadline: float) -> None:
        """Begin to count a lease that has all of its time."""
        self._set(lease, deadline)
        ttl_s = self.machine.lease_ttl(lease)
        self._timers.set(lease, deadline - ttl_s + _silence_s_max(ttl_s))

    def _extend(self, lease: int, deadline: float) -> None:
        # Only the next check finds the new deadline, so a renewal costs no more than this.
        self._set(lease, deadline)
        if lease in self._suspects:
            self._suspects.remove(lease)
        if lease in self._overdue:
            del self._overdue[lease]
            self._count(lease, deadline)

    def _forget(self, lease: int) -> None:
        self._timers.discard(lease)
        self._suspects.discard(lease)
        for table in (
            self._deadlines,
            self._stalls_before,
            self._renewed_leases,
            self._overdue,
            self._clearing,
            self.to_clear,
        ):
            table.pop(lease, None)
        self._expiring.discard(lease)
        self._with_checkpoint.discard(lease)

    def check_due(self) -> bool:
        """Write checkpoints of the leases that are silent for too long. Return True if some are past their deadline."""
        now = self.clock()
        missed: list[int] = []
        for lease in self._timers.pop_due(now, LEASES_PER_TICK):
            deadline = self._deadline(lease)
            ttl_s = self.machine.lease_ttl(lease)
            missed_at = deadline - ttl_s + _silence_s_max(ttl_s)
            if deadline <= now:
                self._overdue[lease] = now
            elif missed_at >= now and lease not in self._suspects:
                self._timers.set(lease, missed_at)
            elif deadline >= now + ttl_s:
                self._check_again(lease, now)  # a stall has given it all its time back
            elif lease in self._clearing:
                self._check_again(lease, now)
            else:
                missed.append(lease)
        if not self._with_checkpoint.issuperset(missed) and not self.commits.confirm():
            # S54: the storage stalls, a renewal is late, and its lease gets a checkpoint. The renewal then waits for
            # the entry that clears it, and the holder gives up. So a first checkpoint needs a log that commits.
            for lease in missed:
                self._timers.set(lease, now)
            missed.clear()
        for first in range(0, len(missed), LEASES_CHECKPOINTED_PER_ENTRY):
            self._checkpoint(missed[first : first + LEASES_CHECKPOINTED_PER_ENTRY], now)
        return bool(self._overdue)

    def _checkpoint(self, leases: list[int], now: float) -> None:
        """Propose checkpoints of leases that missed a renewal."""
        # Rounded up: a new leader may count a little more, but never less.
        left = [[lease, math.ceil((self._deadline(lease) - now) * 1000)] for lease in leases]
        if self._propose(EntryKind.CHECKPOINT, left):
            self._with_checkpoint.update(leases)
            self.checkpointed += len(leases)
            self.log("lease.checkpoint.proposed", leases=len(leases))
            for lease in leases:
                self._check_again(lease, now)
        else:
            for lease in leases:
                self._timers.set(lease, now)

    def _check_again(self, lease: int, now: float) -> None:
        """Check a lease that missed a renewal again when it ends, or when its checkpoint is old."""
        wait_s = _checkpoint_interval_s(self.machine.lease_ttl(lease))
        if lease in self._suspects:
            # S23: this term may be as short as the last. Checkpoints get rarer once it is longer, or if they are many.
            led_s = self._terms.previous.led_s
            longer_s = now - self._promoted_at - led_s
            wait_s = min(wait_s, max(led_s / 8, longer_s / 2, len(self._suspects) / LEASES_CHECKPOINTED_EARLY_PER_S))
        self._timers.set(lease, min(self._deadline(lease), now + wait_s))

    def _propose(self, kind: EntryKind, items: Iterable[object]) -> bool:
        # The term in which this member leads, not the newest that Raft knows: a late entry is void, whoever leads then.
        body = encode([self.led_term, self.machine.applied_index, list(items)])
        return self.propose(encode_entry(kind, [int(self.wall_clock() * 1000)], body))

    def expire(self, now: float) -> None:
        """Propose the expiry of leases that had ended at `now`, when the reaper asked for a ReadIndex."""
        ended = (lease for lease, found_at in self._overdue.items() if found_at <= now)
        due = list(islice(ended, LEASES_EXPIRED_PER_ENTRY))
        # If the queue is full, they stay for the next ReadIndex.
        if due and self._propose(EntryKind.EXPIRY, due):
            for lease in due:
                del self._overdue[lease]
            self._expiring.update(due)
            self.expired += len(due)
            self.log("lease.batch.expired", leases=len(due))
            self._expiries.proposed({lease: self._silence(lease) for lease in due})

    def _silence(self, lease: int) -> Silence:
        deadline = self._deadlines[lease]
        ttl_s = self.machine.lease_ttl(lease)
        inherited = self._promoted_at + ttl_s
        counted_from = "renewal" if deadline > inherited else "election" if deadline == inherited else "checkpoint"
        stalled_s = self.stalls.total_s - self._stalls_before[lease]
        return Silence(self.clock() - deadline + ttl_s, counted_from, stalled_s, lease in self._renewed_leases)
