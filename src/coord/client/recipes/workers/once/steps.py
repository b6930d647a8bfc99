"""The steps of a job that runs once for each period or id. Pure: the clock is an argument.

A caller takes the job's lock, and reads the mark of its period or id. The mark is the record of the last run for it.
Marks are compared only for equality, so a wrong date hides no other period. Old marks are dropped, and `forgotten.py`
keeps enough of them to refuse a caller that comes so late.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

from attrs import define, evolve, field

from coord.client import op, requests
from coord.client.admin import locks, overview
from coord.client.clock import Clock
from coord.client.connection.name import client_name
from coord.client.core.retry import is_outage
from coord.client.layout import catalog, records
from coord.client.layout.records import FAILED, RUNNING, SUCCEEDED, Due, RunRecord, checked_name
from coord.client.recipes.locks.lease.deadline import LeaseDeadline
from coord.client.recipes.outages import WAIT_LOG
from coord.client.recipes.workers.once import forgotten, period_marks, restores, versions
from coord.client.recipes.workers.once.clock_skew import Skew, skew_of
from coord.client.recipes.workers.once.completion import Completion
from coord.client.recipes.workers.once.periods import Cron, Schedule, firing_at, schedule_of, start_of
from coord.client.recipes.workers.once.retries import Retries
from coord.client.recipes.workers.once.versions import ON_TIME_S, Versions
from coord.client.recipes.workers.once.zones import Zone, have_same_offsets, host_zone, zone_of
from coord.client.recipes.workers.work.steps import Work
from coord.client.requests import Request
from coord.client.responses import RangeResponse, ranges_of
from coord.client.steps import Answer, Pause, Steps
from coord.client.txn import Key, Operation, mod_revision
from coord.errors import CoordError, FenceLost, PermissionDenied, ResourceExhausted, RunFailed, Unimplemented
from coord.protocol.locks import LockKind
from coord.types import KeyValue, SortOrder, SortTarget

RUNS_KEPT: Final = 20
PERIODS_KEPT: Final = 100
IDS_KEPT: Final = 10_000
EARLY_PERIODS_KEPT: Final = 500
"""Marks of periods that have not begun are counted apart, so that a wrong date pushes out no other mark."""
_DROPS_MAX: Final = 16
"""In one transaction."""
_WAIT_PERIODS: Final = 10
"""cron starts a caller in each period. So many wait on a host while a run hangs, or the cluster is away."""
_WAIT_S_MIN: Final = 20
"""This outlasts a failover, and the default TTL of a dead runner."""
_WAIT_S_FOR_ID: Final = 24 * 3600
_SKEW_AGE_S_MAX: Final = 5
_BUSY_PAUSE_S: Final = 0.2
_WARNINGS_KEPT: Final = 256
_WARNED: Final[WeakKeyDictionary[LeaseDeadline, deque[str]]] = WeakKeyDictionary()
"""The last warnings of each session. A program may call its job every second."""


class AlreadyDone(Exception):
    """There is nothing to run: this period or id has succeeded, or belongs to another schedule."""


@define(eq=False)
class Job:
    """What a caller asks for. `schedule` is None if the caller gave the id. The job's zone may change both."""

    name: str
    id: str
    schedule: Schedule | None
    at_most_once: bool
    unix_time: Clock
    default_wait_s: int
    """How long it waits if it has set no limit."""
    called_s: float = 0.0
    has_given_zone: bool = False
    is_supervised: bool = False
    """A supervisor also calls as it starts, so the time of its call says nothing about a firing."""
    again_at_s: float = 0.0
    """Set if it has left its firing to a newer schedule. A call from then on runs it, unless that schedule has."""
    retries: Retries | None = None
    """A supervisor's. A call that comes too soon after a failure runs nothing, and sets `again_at_s` too."""

    def follow(self, zone: Zone) -> None:
        """Take the period of the call's time in another zone."""
        if self.schedule is not None:
            self.schedule = evolve(self.schedule, zone=zone)
            self.id = self.schedule.period_at(self.called_s)

    @property
    def prefix(self) -> bytes:
        """The prefix of all its keys."""
        return records.prefix_of(self.name)

    @property
    def marks(self) -> bytes:
        """The prefix of its marks."""
        return self.prefix + (b"period/" if self.schedule else b"id/")

    @property
    def mark(self) -> bytes:
        """The key of the mark for this period or id."""
        return self.marks + self.id.encode()

    @property
    def title(self) -> str:
        """Its schedule and zone, or its id."""
        return self.schedule.title if self.schedule else self.id

    def fits_no_firing(self, last: RunRecord) -> bool:
        """Return whether cron may fire by another zone or line. Then several of its calls fall into one period."""
        if self.is_supervised or not isinstance(self.schedule, Cron):
            return False
        return self.called_s >= max(firing_at(self.schedule, self.called_s), last.began_ms // 1000) + ON_TIME_S

    def is_early(self, ahead_s: float) -> bool:
        """Return whether its period has not begun, if the caller's clock is so far ahead."""
        if self.schedule is None or ahead_s <= 0:
            return False
        return self.schedule.period_at(self.unix_time() - ahead_s) < self.id


def job_of(
    name: Key,
    every: float | str | timedelta | None,
    run_id: Key | None,
    at_most_once: bool,
    unix_time: Clock,
    cron: str | None = None,
    timezone: str | None = None,
) -> Job:
    """Check a caller's arguments, and fix the period before any wait. Raises `ValueError`."""
    name = checked_name(name, "the name of a job")
    if [every, run_id, cron].count(None) != 2:
        raise ValueError("give either every= or id=, or cron= alone")
    if run_id is not None:
        if timezone is not None:
            raise ValueError("a job with an id has no time zone: leave the zone out, or give a schedule")
        return Job(name, checked_name(run_id, "an id"), None, at_most_once, unix_time, _WAIT_S_FOR_ID)
    until_s = now_s = unix_time()
    schedule = schedule_of(every, cron, host_zone(now_s) if timezone is None else zone_of(timezone))
    for _ in range(_WAIT_PERIODS):
        until_s = schedule.next_start(until_s)
    wait_s = max(round(until_s - now_s), _WAIT_S_MIN)
    return Job(name, schedule.period_at(now_s), schedule, at_most_once, unix_time, wait_s, now_s, timezone is not None)


@define(eq=False)
class Caller(Work):
    """A contender for a run of a job."""

    job: Job = field(kw_only=True)
    describe_error: Callable[[BaseException], str] = field(kw_only=True)
    completion: Completion = field(factory=Completion, init=False)
    _runs: list[RunRecord] = field(factory=list, init=False)
    """The last runs, with its own in front."""
    _began_at: float = field(default=0.0, init=False)
    _versions: Versions = field(factory=Versions, init=False)
    _names_zone: bool = field(default=False, init=False)
    """True if it is the first to give its zone. It stores that even without a run, so that the others stop warning."""

    def enter(self, *, tries_once: bool = False, on_node: bool = False) -> Steps[bool]:
        """Return True once its run has begun. Raises `AlreadyDone` or `RunFailed` if there is nothing to run."""
        yield from catalog.declare_job(self.job.prefix, partial(self._ask, tries_once))
        if isinstance(self.job.schedule, Cron) and self.job.schedule.has_seconds:
            self._warn(f"has six fields in {self.job.schedule.expression!r}: the first gives seconds, not minutes")
        yield from self._read_versions(tries_once)
        skew = yield from self._skew(tries_once)
        compared_s = self.job.unix_time()
        if self.job.at_most_once and skew.is_certain and self.job.is_early(skew.ahead_s):
            raise self._too_early(skew)
        # A late caller need not wait for the run of another period or id. A new schedule needs the lock to be stored.
        if self.job.schedule is None or (self._versions.has(self.job.schedule) and not self._names_zone):
            yield from self._read_mark(skew, tries_once)
        if not (yield from super().enter(tries_once=tries_once, on_node=on_node)):
            return False
        if abs(self.job.unix_time() - compared_s) > _SKEW_AGE_S_MAX:  # the clock may have been set during the wait
            skew = yield from self._skew(tries_once)
        # The first callers of a job may come at once, from different zones. The first to get the lock decides.
        yield from self._read_versions(tries_once)
        try:
            revision = yield from self._check_due(skew, tries_once)
            yield from self._begin(revision, skew, tries_once)
        except FenceLost:
            raise self.key_deleted() from None
        return True

    def withdraw(self) -> None:
        """Let `leave` free the period or id of a job that runs at most once. Its work must not have begun."""
        if self.job.at_most_once:
            # Without the key, no late write can put the mark again. A full store still takes deletes.
            self.unrecorded = [op.delete(self.job.mark), op.delete(self.key)]

    def note_outcome(self, error: BaseException | None) -> None:
        """Complete the record of its run, unless that is withdrawn."""
        if self.unrecorded is None:
            self.unrecorded = self.outcome_writes(error)

    def outcome_writes(self, error: BaseException | None) -> list[Operation]:
        """Return the writes that record the end of its run."""
        status, text = (SUCCEEDED, "") if error is None else (FAILED, self.describe_error(error))
        took_ms = round((self.lease_deadline.clock() - self._began_at) * 1000)
        self._runs[0] = evolve(self._runs[0], status=status, error=text, took_ms=took_ms)
        return self._puts()

    def _ask(self, tries_once: bool, request: Request[Answer]) -> Steps[Answer]:
        return (yield from self.send(request, tries_once)).answer

    def _skew(self, tries_once: bool) -> Steps[Skew]:
        if schedule := self.job.schedule:
            now_s = self.job.unix_time()
            with suppress(Unimplemented, PermissionDenied):
                of_leader = yield from self.send(locks.locks(self.job.prefix), tries_once)
                ahead_s = now_s - of_leader.answer.now_ms / 1000
                took_s = self.job.unix_time() - now_s
                return skew_of(ahead_s, took_s, (yield from self._overview(tries_once)), schedule.length_s(now_s))
        return Skew()

    def _overview(self, tries_once: bool) -> Steps[overview.OverviewResponse]:
        """Cron starts all callers at once, and a node makes only a few overviews at a time. That is no outage."""
        request = overview.request(with_series=False)
        while True:
            try:
                return (yield from self.send(request, tries_once=True)).answer
            except CoordError as error:
                if not (isinstance(error, ResourceExhausted) and is_outage(error)):
                    return (yield from self.send(request, tries_once)).answer
            yield Pause(_BUSY_PAUSE_S)

    def _warn(self, text: str) -> None:
        warned = _WARNED.setdefault(self.lease_deadline, deque(maxlen=_WARNINGS_KEPT))
        if (line := f"{self.name} {text}") not in warned:
            warned.append(line)
            WAIT_LOG.warning("%s", line)

    def _read_versions(self, tries_once: bool) -> Steps[None]:
        """Read the job's schedules, and follow its zone."""
        job = self.job
        if job.schedule is not None:
            gets = [op.get(job.prefix + versions.KEY), op.get(job.prefix + records.SCHEDULE)]
            stored, due = yield from self._read(gets, tries_once)
            host = host_zone(job.called_s)
            known = self._versions = versions.decode(stored.kvs, records.decode_due(due.kvs), host)
            if job.has_given_zone:
                self._names_zone = job.schedule.zone.name not in known.named_zones
                self._versions = evolve(known, named_zones=known.named_zones | {job.schedule.zone.name})
            else:
                job.follow(zone := known.zone_for(job.schedule))
                self.value = job.id.encode()
                if zone.name not in known.named_zones and not have_same_offsets(zone, host, job.called_s):
                    self._warn(
                        f"keeps the time zone {zone.name} of its first host, but this host has {host.name}: "
                        "name the right one with timezone= or --timezone"
                    )
            if not self._versions.has(job.schedule):
                yield from self._find_in_older_marks(job.schedule, tries_once)

    def _find_in_older_marks(self, schedule: Schedule, tries_once: bool) -> Steps[None]:
        """0.5 stores only the schedule of the last run. A second one is no change if it ran in the period before."""
        firing_s = start_of(self.job.id, schedule.zone)
        before = schedule.period_at(firing_s - 1)
        (mark,) = yield from self._read([op.get(self.job.marks + before.encode())], tries_once)
        if records.decode(mark.kvs) and period_marks.is_by_older_release(mark.kvs[0], firing_s):
            self._versions = self._versions.with_older(schedule, firing_s)

    def _check_due(self, skew: Skew, tries_once: bool) -> Steps[int]:
        """Return the revision of its mark, if it has to run. Raises `AlreadyDone` or `RunFailed` otherwise."""
        job = self.job
        known = self._versions
        try:
            last, revision = yield from self._read_mark(skew, tries_once)
            self._refuse_repeat(last)
            if job.schedule and (why := (yield from self._why_skipped(job.schedule, last is None, skew, tries_once))):
                self._warn(f"skips {job.id} of {job.title}: {why}")
                raise AlreadyDone
        except AlreadyDone:
            if job.schedule is not None and (known.others(job.schedule) or self._names_zone):
                yield from self._note_skip(job.schedule, skew, tries_once)
            raise
        if job.schedule is not None and job.at_most_once:
            yield from self._refuse_lost_period(job.schedule, skew, tries_once)
        return revision

    def _refuse_lost_period(self, schedule: Schedule, skew: Skew, tries_once: bool) -> Steps[None]:
        """Raise `RunFailed` if its period began before a restore. It must have the lock, which a restore would end."""
        job = self.job
        key = self.job.prefix + restores.KEY
        try:
            of_leader = yield from self._ask(tries_once, locks.locks(job.prefix))
        except Unimplemented:
            return
        now_s = job.unix_time()
        if not of_leader.restored_ms:
            return
        (noted,) = yield from self._read([op.get(key)], tries_once)
        until_s, correction = restores.unknown_until(of_leader, restores.decode(noted.kvs), schedule, now_s, skew)
        if correction is not None:
            yield from self._ask(tries_once, requests.txn([], [op.put(key, correction.encode())], [], fence=self.guard))
        firing_s = start_of(job.id, schedule.zone)
        own = self._versions.version_of(schedule, job.called_s)
        # During a deploy, an earlier firing of another schedule may have done this work.
        others = self._versions.others(schedule)
        theirs = (own.counterpart(firing_s, other, is_supervised=job.is_supervised) for other in others)
        if min([firing_s, *filter(None, theirs)]) <= until_s:
            raise RunFailed(
                f"{self.name} may have run for {job.id} already, because the cluster was restored, recovered or "
                "resumed since that period began: check its work by hand, and to run it, call it once without "
                "--at-most-once or at_most_once=True"
            )

    def _read_mark(self, skew: Skew, tries_once: bool) -> Steps[tuple[RunRecord | None, int]]:
        """Return the mark and its revision. Raises `AlreadyDone`."""
        job = self.job
        found = (yield from self.send(requests.range_(job.mark, {}, 0), tries_once)).answer.kvs
        last = next(iter(records.decode(found)), None)
        if last is not None and self._has_succeeded(last, skew):
            if job.fits_no_firing(last):
                self._warn(
                    f"has run for {job.id} already, and this call fits no firing of {job.title}: "
                    "if cron made the call, give the schedule and the time zone by which cron fires"
                )
            raise AlreadyDone
        return last, found[0].mod_revision if found else 0

    def _has_succeeded(self, last: RunRecord, skew: Skew) -> bool:
        # A run under a wrong date must not take the place of the real one.
        is_void = last.is_early and skew.repeats_early_runs
        if last.status == SUCCEEDED and is_void and self.job.at_most_once:
            raise RunFailed(
                f"{self.name} ran for {last.id} too early, on {last.client}, whose clock was ahead: "
                "it runs at most once, so check its work by hand"
            )
        return last.status == SUCCEEDED and not is_void

    def _refuse_repeat(self, last: RunRecord | None) -> None:
        if last is not None and self.job.at_most_once:
            raise RunFailed(
                f"{self.name} began for {last.id} on {last.client} and has not succeeded "
                f"({last.error or 'its end is unknown'}): it runs at most once, so check its work by hand"
            )

    def _why_skipped(self, schedule: Schedule, is_first_try: bool, skew: Skew, tries_once: bool) -> Steps[str]:
        """Return why another schedule of the job takes this firing away. Return an empty text if none does."""
        job = self.job
        known = self._versions
        own = known.version_of(schedule, job.called_s)
        firing_s = start_of(job.id, schedule.zone)
        waits_until_s = 0.0
        why = ""
        for other in known.others(schedule):
            if (theirs_s := own.counterpart(firing_s, other, is_supervised=job.is_supervised)) is None:
                continue
            period = other.schedule.period_at(theirs_s)
            gets = [op.get(job.marks + period.encode()), op.get(job.prefix + forgotten.PERIODS)]
            mark, spans = yield from self._read(gets, tries_once)
            if last := _run_of_other(mark.kvs, schedule):
                if self._has_succeeded(last, skew):
                    return f"it has run for {period} of {other.schedule.title} in its place"
                self._refuse_repeat(last)
            elif forgotten.has_period(forgotten.spans_in(spans.kvs), period_marks.end_of(period, other.schedule), 0):
                return f"it may have run for {period} of {other.schedule.title} in its place"
            elif period != job.id and (until_s := other.goes_first_until(theirs_s, own)) > job.unix_time():
                waits_until_s = max(waits_until_s, until_s)
                why = f"its schedule has changed to {other.schedule.title}, which begins with {period}"
        # Only a supervisor calls again, so only it can run the firing after all if the deploy is rolled back.
        if why and job.is_supervised:
            job.again_at_s = waits_until_s
            return why
        now_s = job.unix_time()
        if is_first_try and known.is_over(own, firing_s, job.called_s, now_s, is_supervised=job.is_supervised):
            begins = schedule.period_at(schedule.next_start(job.called_s))
            return f"its last run had another schedule or zone, and a changed one begins with {begins}"
        return ""

    def _note_skip(self, schedule: Schedule, skew: Skew, tries_once: bool) -> Steps[None]:
        """Store that a schedule has a caller. Else it would never reach its next firing."""
        job = self.job
        due = self._versions.due
        known = self._versions.after_call(schedule, job.called_s, has_run=False)
        if known.version_of(schedule, 0) in self._versions.every and not self._names_zone:
            return
        writes = [op.put(job.prefix + versions.KEY, known.encode())]
        if due is not None:
            overdue_ms = int(schedule.overdue_at(job.unix_time() - skew.ahead_s + skew.behind_s) * 1000)
            due = evolve(due, overdue_ms=max(due.overdue_ms, overdue_ms))
            writes.append(op.put(job.prefix + records.SCHEDULE, due.encode()))
        yield from self.send(requests.txn([], writes, [], fence=self.guard), tries_once)

    def _begin(self, mark_revision: int, skew: Skew, tries_once: bool) -> Steps[None]:
        job = self.job
        if job.schedule is None:
            writes = [] if mark_revision else (yield from self._forget_id(tries_once))
        else:
            writes = yield from self._forget_periods(job.schedule, bool(mark_revision), skew, tries_once)
        (runs,) = yield from self._read([op.get(job.prefix + records.RUNS)], tries_once)
        earlier = [records.ended(run) for run in records.decode(runs.kvs)]
        if job.retries is not None:
            now_s = job.unix_time()
            if (due_s := job.retries.due_at_s([run for run in earlier if run.id == job.id], now_s)) > now_s:
                job.again_at_s = due_s
                raise AlreadyDone
        holder = (
            yield from self._ask(tries_once, requests.lease_time_to_live(self.lease_deadline.lease, False))
        ).holder
        if not earlier:
            # A full prefix has refused the marker, but takes the records. Without it, a revert would repeat the job.
            yield from catalog.declare_job(job.prefix, partial(self._ask, tries_once), self.guard)
            yield from catalog.index_job(job.name, holder.user if holder else "", partial(self._ask, tries_once))
        who = client_name(holder.name if holder else "")
        now_s = job.unix_time()
        is_early = job.is_early(skew.ahead_s)
        if is_early:
            WAIT_LOG.warning("%s runs early: this clock is %d s ahead of the cluster's", self.name, skew.ahead_s)
        own = RunRecord(job.id, who, self.create_revision, int(now_s * 1000), 0, RUNNING, "", is_early)
        self._runs = [own, *earlier][:RUNS_KEPT]
        writes += self._puts()
        if job.schedule is not None:
            cluster_s = now_s - skew.ahead_s + skew.behind_s
            known = self._versions.after_call(job.schedule, job.called_s, has_run=True)
            next_s = job.schedule.next_start(cluster_s)
            overdue_s = known.overdue_at(job.schedule, cluster_s)
            zone = job.schedule.zone.name
            due = Due(str(job.schedule), int(next_s * 1000), int(overdue_s * 1000), own.began_ms, zone)
            writes.append(op.put(job.prefix + records.SCHEDULE, due.encode()))
            writes.append(op.put(job.prefix + versions.KEY, known.encode()))
        # Without the compare, a late copy of this write could replace the record of the success.
        is_first = mod_revision(job.mark) < mark_revision + 1
        self.withdraw()  # in case it is cancelled before the answer
        reply = yield from self.send(requests.txn([is_first], writes, [], fence=self.guard), tries_once)
        self.completion.began = reply.answer.header
        self.unrecorded = None
        self._began_at = self.lease_deadline.clock()

    def _forget_periods(
        self, schedule: Schedule, has_mark: bool, skew: Skew, tries_once: bool
    ) -> Steps[list[Operation]]:
        """Return the writes that drop old marks. Raises `RunFailed` if its own period is as old."""
        job = self.job
        key = self.job.prefix + forgotten.PERIODS
        all_marks = op.get(job.marks, prefix=True, limit=2 * (PERIODS_KEPT + EARLY_PERIODS_KEPT))
        marks, stored = yield from self._read([all_marks, op.get(key)], tries_once)
        starts = {job.mark: start_of(job.id, schedule.zone)}
        ends = {job.mark: period_marks.end_of(job.id, schedule)}
        for kv in marks.kvs:
            with suppress(ValueError, OverflowError, OSError):
                period = kv.key.removeprefix(job.marks).decode()
                starts[kv.key], ends[kv.key] = start_of(period, schedule.zone), period_marks.period_end_of(kv, schedule)
        # If one member alone disagrees with this clock, the earlier time counts: it forgets less.
        now_s = job.unix_time() - skew.ahead_s + skew.behind_s * skew.is_certain
        by_end = sorted(ends, key=ends.__getitem__)
        begun = [mark for mark in by_end if starts[mark] <= now_s]
        old = [mark for mark in begun[:-PERIODS_KEPT] if ends[mark] <= now_s]
        spans = forgotten.with_periods(forgotten.spans_in(stored.kvs), (ends[mark] for mark in old[:_DROPS_MAX]))
        # 0.4 has stored no spans, and to a clock that is behind none of its marks looks old.
        is_old = job.mark in old or (skew.behind_s and job.mark in by_end[:-PERIODS_KEPT][:1])
        if not has_mark and (is_old or forgotten.has_period(spans, ends[job.mark], now_s)):
            why = f"this clock is {skew.behind_s:.0f} s behind the cluster's, so correct it"
            if not skew.behind_s:
                why = (
                    "it has forgotten such old periods. If a wrong date caused that, and old periods may run a second "
                    f"time, delete {key.decode()}"
                )
            raise RunFailed(f"{self.name} may have run for {job.id} already: {why}")
        writes = [op.put(key, forgotten.encode(spans))] if old else []
        early = sorted(starts.keys() - {*begun, job.mark})
        if starts[job.mark] > now_s and len(early) >= EARLY_PERIODS_KEPT:
            if job.at_most_once:
                raise self._too_early(skew)
            old.append(early[0])
        return writes + [op.delete(mark) for mark in old[:_DROPS_MAX] if mark != job.mark]

    def _forget_id(self, tries_once: bool) -> Steps[list[Operation]]:
        """Return the writes that make room for a new mark. Raises `RunFailed` if its own id had one."""
        job = self.job
        own = self.job.id.encode()
        oldest = op.get(
            job.marks, prefix=True, keys_only=True, limit=1, sort_target=SortTarget.MOD, sort_order=SortOrder.ASCEND
        )
        marks, digests = yield from self._read([oldest, op.get(job.prefix + forgotten.key_of_id(own))], tries_once)
        if forgotten.has_id(digests.kvs, own):
            raise RunFailed(
                f"{self.name} has run for {job.id} long ago, and has forgotten how that ended: "
                "to run it again, give another id"
            )
        if marks.count < IDS_KEPT:
            return []
        dropped = marks.kvs[0].key.removeprefix(job.marks)
        key = job.prefix + forgotten.key_of_id(dropped)
        (digests,) = yield from self._read([op.get(key)], tries_once)
        return [op.delete(job.marks + dropped), op.put(key, forgotten.with_id(digests.kvs, dropped))]

    def _too_early(self, skew: Skew) -> RunFailed:
        return RunFailed(
            f"{self.name} would use up {self.job.id} before its time: "
            f"this clock is {skew.ahead_s:.0f} s ahead of the cluster's, so correct it"
        )

    def _read(self, gets: list[Operation], tries_once: bool) -> Steps[list[RangeResponse]]:
        return ranges_of((yield from self.send(requests.txn([], gets, []), tries_once)).answer)

    def _puts(self) -> list[Operation]:
        job = self.job
        runs = self._runs
        mark = period_marks.encode(runs[:1], job.schedule)
        return [op.put(job.mark, mark), op.put(job.prefix + records.RUNS, period_marks.encode(runs))]


def _run_of_other(found: list[KeyValue], schedule: Schedule) -> RunRecord | None:
    """09:00 in London is 11:00 in Athens. So the mark of a counterpart may be that of an earlier firing of its own."""
    last = next(iter(records.decode(found)), None)
    return None if last is None or period_marks.is_by(found[0], schedule) else last


def class_name(error: BaseException) -> str:
    """Describe an error without its message, which may hold secrets."""
    return type(error).__name__


def caller_of(lease_deadline: LeaseDeadline, job: Job, describe_error: Callable[[BaseException], str]) -> Caller:
    """Return a contender for a run."""
    title = f"job {job.name!r}"
    prefix = job.prefix + records.LOCK
    kind = int(LockKind.PLAIN)
    return Caller(lease_deadline, title, prefix, kind, job.id.encode(), job=job, describe_error=describe_error)
