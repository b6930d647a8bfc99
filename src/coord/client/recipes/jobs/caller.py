"""The protocol of a job that runs once for each period or id. It does no I/O, and gets its clock as an argument.

Each period or id has a key, called its mark, which holds the record of the last run for it. A caller takes the job's
lock, reads the mark, and runs the work unless the mark shows a success. A mark only ever stands for its own period, and
never for earlier ones, so a run under a wrong date does not suppress other periods. Old marks are pruned, and
`marks.py` remembers enough about them to refuse a caller that is that late.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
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
from coord.client.recipes.jobs import clocks, marks, versions
from coord.client.recipes.jobs.clocks import Skew, skew_of
from coord.client.recipes.jobs.periods import Cron, Schedule, firing_at, schedule_of, start_of, start_within_s
from coord.client.recipes.jobs.run import Completion
from coord.client.recipes.jobs.versions import ON_TIME_S, Versions
from coord.client.recipes.jobs.zones import Zone, have_same_offsets, host_zone, zone_of
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.outages import WAIT_LOG
from coord.client.recipes.work import Work
from coord.client.requests import Request
from coord.client.responses import RangeResponse, ranges_of
from coord.client.steps import Pause, Steps, call
from coord.client.txn import Key, Operation, create_revision, mod_revision
from coord.client.work_keys import catalog, records
from coord.client.work_keys.records import FAILED, MISSED, RUNNING, SUCCEEDED, Due, RunRecord, checked_name
from coord.errors import CoordError, FenceLost, OutOfRange, PermissionDenied, ResourceExhausted, RunFailed
from coord.protocol.locks import LockKind
from coord.types import KeyValue, SortOrder, SortTarget

NOT_STARTED: Final = "not started"
"""The error of a run whose work never began."""
RUNS_KEPT: Final = 20
PERIODS_KEPT: Final = 100
IDS_KEPT: Final = 10_000
EARLY_PERIODS_KEPT: Final = 500
"""At most this many run records (marks) are kept for periods that have not begun yet. They have a separate limit, so
that runs under a wrong date do not evict the marks of real periods."""
_DROPS_MAX: Final = 16
"""At most this many old run records (marks) are deleted in one transaction."""
_WAIT_PERIODS: Final = 10
"""By default, a caller waits this many periods for the job's lock. cron starts a new caller in each period, so this
also bounds how many pile up on a host while a run hangs or the cluster is down."""
_WAIT_S_MIN: Final = 20
"""The default wait for the job's lock is at least this long, which outlasts a failover, and the default session TTL of
a holder that has died."""
_WAIT_S_FOR_ID: Final = 24 * 3600
_SKEW_AGE_S_MAX: Final = 5
_RETRY_PAUSE_S_MAX: Final = 600.0
_BUSY_PAUSE_S: Final = 0.2
_WARNINGS_KEPT: Final = 256
_WARNED: Final[WeakKeyDictionary[LeaseDeadline, deque[str]]] = WeakKeyDictionary()
"""The warnings that were recently logged for each session. They are not repeated, because a program may call its job
every second."""


class AlreadyDone(Exception):
    """Raised internally when the caller has nothing to run.

    The period or id has already succeeded, is left to another schedule of the job, is not due for a retry yet, or is
    past the deadline for its start.
    """


@define(eq=False)
class Retries:
    """The retry backoff of one job in one supervisor.

    S50: the backoff is derived from the run records in the cluster, not from a local counter. So it also grows if each
    run kills its process, or if many supervisors take turns.
    """

    _fence: int = 0
    _ended_s: float = 0.0
    """The latest time, on this host's clock, at which the job's last unsuccessful run can have ended. The backoff
    counts from this time. `_fence` is that run's fencing token, which identifies it."""

    def due_at_s(self, runs: Sequence[RunRecord], now_s: float) -> float:
        """Return the Unix time from which the job may be retried.

        `runs` are the runs of the current period that have ended, the newest first.
        """
        if len(runs) < 2:
            # The first retry of a failed job has no backoff, so that a takeover after a crash or a deploy is fast.
            return 0.0
        last = runs[0]
        if last.fence != self._fence:
            self._fence = last.fence
            # A run that lost its lock has no recorded end, so its backoff starts now.
            self._ended_s = (last.began_ms + last.took_ms) / 1000 if last.status == FAILED else now_s
        # A wrong clock may have recorded the end of the failed run in the future. Cap it at the current time, so that
        # it does not lengthen the backoff.
        self._ended_s = min(self._ended_s, now_s)
        return self._ended_s + min(2.0 ** (len(runs) - 1), _RETRY_PAUSE_S_MAX)


@define(eq=False)
class Job:
    """The arguments of one call of a job, such as `session.once(...)`.

    `id` is the caller's id or the current period, and `schedule` is None for an explicit id. `follow` changes both if
    the job has another time zone stored.
    """

    name: str
    id: str
    schedule: Schedule | None
    at_most_once: bool
    unix_time: Clock
    default_wait_s: int
    """How many seconds the caller waits for the job's lock if it passed no `wait`."""
    called_s: float = 0.0
    has_given_zone: bool = False
    start_within_s: float = math.inf
    """How many seconds after its firing a run may still begin."""
    is_supervised: bool = False
    """True if a supervisor makes the call. A supervisor also calls when it starts up, so unlike with cron, the time of
    its call does not show that the schedule has just fired."""
    again_at_s: float = 0.0
    """The Unix time at which a supervisor should call again within this period, or 0. It is set if the call came too
    soon after a failed run, or skipped the period in favour of a newer schedule. The later call then runs the period,
    unless its work has been done meanwhile."""
    retries: Retries | None = None
    """The retry backoff, only for calls by a supervisor. A call that comes too soon after a failure runs nothing, and
    sets `again_at_s` to the end of the backoff."""

    def follow(self, zone: Zone) -> None:
        """Switch the schedule to the time zone `zone`, and recompute which period the call falls into."""
        if self.schedule is not None:
            self.schedule = evolve(self.schedule, zone=zone)
            self.id = self.schedule.period_at(self.called_s)

    @property
    def prefix(self) -> bytes:
        """The prefix of all keys of this job."""
        return records.prefix_of(self.name)

    @property
    def marks(self) -> bytes:
        """The prefix of the job's marks: the keys that record the last run of each period or id."""
        return self.prefix + (b"period/" if self.schedule else b"id/")

    @property
    def mark(self) -> bytes:
        """The key that records the last run for this call's period or id."""
        return self.marks + self.id.encode()

    @property
    def title(self) -> str:
        """The schedule and its time zone, or the explicit id, as messages show them."""
        return self.schedule.title if self.schedule else self.id

    def fits_no_firing(self, last: RunRecord) -> bool:
        """Return whether this call came too long after both the last firing and the last run to match the schedule.

        That suggests that the crontab uses another expression or time zone than the job was given, so that several of
        cron's calls fall into one period, and all but the first are skipped.
        """
        if self.is_supervised or not isinstance(self.schedule, Cron):
            return False
        return self.called_s >= max(firing_at(self.schedule, self.called_s), last.began_ms // 1000) + ON_TIME_S

    def is_early(self, ahead_s: float) -> bool:
        """Return whether the call's period has not really begun, given that this clock is `ahead_s` seconds fast."""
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
    start_within: float | str | timedelta | None = None,
) -> Job:
    """Validate the arguments of a job call, and return them as a `Job`. Raises `ValueError`.

    The period is determined now, so that waiting for the lock cannot move the call into a later period.
    """
    name = checked_name(name, "the name of a job")
    if [every, run_id, cron].count(None) != 2:
        raise ValueError("pass exactly one of every=, id= and cron=")
    if run_id is not None:
        if timezone is not None:
            raise ValueError(
                "a time zone cannot be used with an id: leave the time zone out, or give the job a schedule instead of "
                "an id"
            )
        if start_within is not None:
            raise ValueError(
                "start_within= or --start-within cannot be used with an id, which has no scheduled time: leave it out, "
                "or give the job a schedule instead of an id"
            )
        return Job(name, checked_name(run_id, "an id"), None, at_most_once, unix_time, _WAIT_S_FOR_ID)
    until_s = now_s = unix_time()
    schedule = schedule_of(every, cron, host_zone(now_s) if timezone is None else zone_of(timezone))
    for _ in range(_WAIT_PERIODS):
        until_s = schedule.next_start(until_s)
    wait_s = max(round(until_s - now_s), _WAIT_S_MIN)
    period = schedule.period_at(now_s)
    within_s = start_within_s(start_within)
    return Job(name, period, schedule, at_most_once, unix_time, wait_s, now_s, timezone is not None, within_s)


@define(eq=False)
class Caller(Work):
    """One call of a job: a lock contender that also decides whether the job must run, and records the run."""

    job: Job = field(kw_only=True)
    describe_error: Callable[[BaseException], str] = field(kw_only=True)
    completion: Completion = field(factory=Completion, init=False)
    _runs: list[RunRecord] = field(factory=list, init=False)
    """The job's most recent run records, newest first. The first is this caller's own run."""
    _began_at: float = field(default=0.0, init=False)
    _start_by: float = field(default=math.inf, init=False)
    """The deadline for the start of the run, on the session's clock."""
    _versions: Versions = field(factory=Versions, init=False)
    _names_zone: bool = field(default=False, init=False)
    """True if this caller passed a time zone that no earlier caller passed explicitly. It stores that fact even if it
    has nothing to run, so that hosts in other zones stop warning about the job's zone."""

    @property
    def fences_by_default(self) -> bool:
        """False for an at-most-once job. Nobody repeats its run, so a refused write would be lost for good."""
        return not self.job.at_most_once

    def enter(self, *, tries_once: bool = False) -> Steps[bool]:
        """Take the job's lock, record the start of a run, and return True.

        Return False if `tries_once` is set and the lock is taken. Raises `AlreadyDone` if there is nothing to run, and
        `RunFailed` if running would not be safe.
        """
        yield from catalog.declare_job(self.job.prefix, partial(self._ask, tries_once))
        if isinstance(self.job.schedule, Cron) and self.job.schedule.has_seconds:
            self._warn(
                f"has a cron schedule with six fields, {self.job.schedule.expression!r}: the first field is read as "
                "seconds, not minutes"
            )
        yield from self._read_versions(tries_once)
        skew = yield from self._skew(tries_once)
        compared_s = self.job.unix_time()
        if self.job.at_most_once and skew.is_certain and self.job.is_early(skew.ahead_s):
            raise self._too_early(skew)
        # Check for an earlier success before taking the lock, so that a late caller does not wait behind the run of
        # another period or id. Skip that shortcut if the schedule or zone is new, because storing it needs the lock.
        if self.job.schedule is None or (self._versions.has(self.job.schedule) and not self._names_zone):
            yield from self._read_mark(skew, tries_once)
        yield from self._read_deadline(tries_once)
        # A late caller needs the lock only to record that the period was missed, so it waits behind no run.
        is_late = self._is_late
        if not (yield from super().enter(tries_once=tries_once or is_late)):
            if is_late:
                raise AlreadyDone
            return False
        # Measure this host's clock skew against the cluster again if the last measurement is outdated, because the wait
        # for the job's lock was long or the clock was set meanwhile.
        if abs(self.job.unix_time() - compared_s) > _SKEW_AGE_S_MAX:
            skew = yield from self._skew(tries_once)
        # Read the job's stored schedules again, now that this caller holds the job's lock. The first callers of a new
        # job may arrive together from different time zones, and the first to get the lock decides the job's zone.
        yield from self._read_versions(tries_once)
        yield from self._read_deadline(tries_once)
        try:
            revision = yield from self._check_due(skew, tries_once)
            yield from self._begin(revision, skew, tries_once)
        except FenceLost:
            raise self.key_deleted() from None
        except RunFailed:
            if not self._is_late:
                raise
            raise AlreadyDone from None
        if self._is_late:
            # An outage or a pause has delayed the record of the start beyond the deadline.
            self._runs[0] = evolve(self._runs[0], status=FAILED, error=NOT_STARTED)
            self.unrecorded = self._puts()
            self.withdraw()
            raise AlreadyDone
        return True

    def withdraw(self) -> None:
        """For an at-most-once job, make `leave` delete the mark of this run, so that another caller can run it.

        Call this only while the work has not started.
        """
        if not self.job.at_most_once:
            return
        # Delete this caller's lock key in the same transaction as the run's record (`mark`). A delayed write of that
        # record is fenced by the lock key, and so cannot re-create it afterwards.
        self.unrecorded = [op.delete(self.job.mark), op.delete(self.key)]
        # The list of runs would show this one as lost, as if its work might have been done. Correct that only once the
        # start is recorded: a full store that has refused the start would refuse this put too, but never a delete.
        if self.completion.began is not None:
            self._runs[0] = evolve(self._runs[0], status=FAILED, error=NOT_STARTED)
            self.unrecorded.append(op.put(self.job.prefix + records.RUNS, marks.encode_runs(self._runs)))

    def note_outcome(self, error: BaseException | None) -> None:
        """Prepare the writes that record how the run ended, unless the run was withdrawn or already has an outcome."""
        if self.unrecorded is None:
            self.unrecorded = self.outcome_writes(error)

    def outcome_writes(self, error: BaseException | None) -> list[Operation]:
        """Return the writes that record the run as succeeded, or as failed with `error`."""
        status, text = (SUCCEEDED, "") if error is None else (FAILED, self.describe_error(error))
        took_ms = round((self.lease_deadline.clock() - self._began_at) * 1000)
        self._runs[0] = evolve(self._runs[0], status=status, error=text, took_ms=took_ms)
        return self._puts()

    def _ask[Answer](self, tries_once: bool, request: Request[Answer]) -> Steps[Answer]:
        return (yield from self.send(request, tries_once)).answer

    @property
    def _is_late(self) -> bool:
        return self.lease_deadline.clock() > self._start_by

    def _read_deadline(self, tries_once: bool) -> Steps[None]:
        """Find the deadline for the start by the leader's clock, so that a host whose clock is behind is late too.

        A user who may not list the job's lock cannot read that clock, and relies on its own.
        """
        job = self.job
        if job.schedule is None or job.start_within_s == math.inf:
            return
        try:
            now_s = (yield from self._ask(tries_once, locks.locks(job.prefix))).now_ms / 1000
        except PermissionDenied:
            now_s = job.unix_time()
        self._start_by = self.lease_deadline.clock() + start_of(job.id, job.schedule.zone) + job.start_within_s - now_s

    def _skew(self, tries_once: bool) -> Steps[Skew]:
        if schedule := self.job.schedule:
            now_s = self.job.unix_time()
            with suppress(PermissionDenied):
                of_leader = yield from self.send(locks.locks(self.job.prefix), tries_once)
                ahead_s = now_s - of_leader.answer.now_ms / 1000
                took_s = self.job.unix_time() - now_s
                return skew_of(ahead_s, took_s, (yield from self._overview(tries_once)), schedule.length_s(now_s))
        return Skew()

    def _overview(self, tries_once: bool) -> Steps[overview.OverviewResponse]:
        """Fetch the cluster overview, retrying quietly while the node is too busy, even with `tries_once`.

        cron starts all callers at the same moment, and a node computes only a few overviews at a time. That rejection
        must not be treated as an outage.
        """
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
        """Read the schedules that the job has stored, and adopt its stored time zone unless the caller gave one."""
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
                        f"uses the time zone {zone.name} of the host that first ran it, but this host is in "
                        f"{host.name}: specify the intended time zone with timezone= or --timezone"
                    )
            if not self._versions.has(job.schedule):
                yield from self._find_in_older_marks(job.schedule, tries_once)

    def _find_in_older_marks(self, schedule: Schedule, tries_once: bool) -> Steps[None]:
        """Recognize `schedule` as already in use if 0.5 ran the previous period under it.

        0.5 stores only the schedule of the last run. For a job with two schedules, the other one would otherwise look
        like a change of schedule.
        """
        firing_s = start_of(self.job.id, schedule.zone)
        before = schedule.period_at(firing_s - 1)
        (mark,) = yield from self._read([op.get(self.job.marks + before.encode())], tries_once)
        if records.decode(mark.kvs) and marks.is_by_older_release(mark.kvs[0], firing_s):
            self._versions = self._versions.with_older(schedule, firing_s)

    def _check_due(self, skew: Skew, tries_once: bool) -> Steps[int]:
        """Check that the job must run for this period or id, and return the mod revision of its run record, or 0.

        Raises `AlreadyDone` if there is nothing to run, and `RunFailed` if an at-most-once job may already have run.
        """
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
        if job.schedule is not None and self._is_late:
            if last is None:  # otherwise the job's runs already show how the period ended
                yield from self._note_miss(job.schedule, skew, tries_once)
            raise AlreadyDone
        if job.schedule is not None and job.at_most_once:
            yield from self._refuse_lost_period(job.schedule, skew, tries_once)
        return revision

    def _refuse_lost_period(self, schedule: Schedule, skew: Skew, tries_once: bool) -> Steps[None]:
        """Raise `RunFailed` if the period began before the cluster was restored, so that a run may be unrecorded.

        The caller must hold the job's lock. A restore after this check then ends the session, and cannot go unnoticed.
        """
        job = self.job
        key = self.job.prefix + clocks.RESTORED
        of_leader = yield from self._ask(tries_once, locks.locks(job.prefix))
        now_s = job.unix_time()
        if not of_leader.restored_ms:
            return
        (noted,) = yield from self._read([op.get(key)], tries_once)
        until_s, correction = clocks.unknown_until(
            of_leader, clocks.decode_correction(noted.kvs), schedule, now_s, skew
        )
        if correction is not None:
            yield from self._ask(tries_once, requests.txn([], [op.put(key, correction.encode())], [], fence=self.guard))
        firing_s = start_of(job.id, schedule.zone)
        own = self._versions.version_of(schedule, job.called_s)
        # While a deploy changes the job's schedule, this period's work may have been done by an earlier firing of
        # another schedule. If that firing came before the cluster was restored, its record may be lost too. So check
        # the matching firings of all other schedules as well.
        others = self._versions.others(schedule)
        theirs = (own.counterpart(firing_s, other, is_supervised=job.is_supervised) for other in others)
        if min([firing_s, *filter(None, theirs)]) <= until_s:
            raise RunFailed(
                f"{self.name} may have run for {job.id} already, because the cluster was restored, recovered or "
                "resumed since that period began: check by hand whether the work was done; to run the job anyway, call "
                "it once without --at-most-once or at_most_once=True"
            )

    def _read_mark(self, skew: Skew, tries_once: bool) -> Steps[tuple[RunRecord | None, int]]:
        """Return the record of the last run for this period or id and its mod revision, or `(None, 0)`.

        Raises `AlreadyDone` if that run succeeded.
        """
        job = self.job
        found = (yield from self.send(requests.range_(job.mark, {}, 0), tries_once)).answer.kvs
        last = next(iter(records.decode(found)), None)
        if last is not None and self._has_succeeded(last, skew):
            if job.fits_no_firing(last):
                self._warn(
                    f"has run for {job.id} already, and this call does not match any scheduled time of {job.title}: if "
                    "cron started this call, give the job the same schedule and time zone that cron uses"
                )
            raise AlreadyDone
        return last, found[0].mod_revision if found else 0

    def _has_succeeded(self, last: RunRecord, skew: Skew) -> bool:
        # A run that happened before its period began, on a host whose clock was ahead, does not count as that period's
        # run. That holds only if the clocks now agree well enough to trust the run's `is_early` flag.
        is_void = last.is_early and skew.repeats_early_runs
        if last.status == SUCCEEDED and is_void and self.job.at_most_once:
            raise RunFailed(
                f"{self.name} ran for {last.id} too early, on {last.client}, whose clock was ahead: the job is set to "
                "run at most once and will not be repeated, so check its work by hand"
            )
        return last.status == SUCCEEDED and not is_void

    def _refuse_repeat(self, last: RunRecord | None) -> None:
        if last is not None and self.job.at_most_once:
            raise RunFailed(
                f"{self.name} was started for {last.id} on {last.client} and has not succeeded "
                f"({last.error or 'its outcome is unknown'}): the job is set to run at most once and will not be "
                "repeated, so check its work by hand"
            )

    def _why_skipped(self, schedule: Schedule, is_first_try: bool, skew: Skew, tries_once: bool) -> Steps[str]:
        """Return why this period is skipped in favour of another schedule of the job, or an empty string to run it."""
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
            gets = [op.get(job.marks + period.encode()), op.get(job.prefix + marks.FORGOTTEN_PERIODS)]
            mark, spans = yield from self._read(gets, tries_once)
            if last := _run_of_other(mark.kvs, schedule):
                if self._has_succeeded(last, skew):
                    return f"it has already run instead for {period} of its other schedule, {other.schedule.title}"
                self._refuse_repeat(last)
            elif marks.has_period(marks.spans_in(spans.kvs), marks.end_of(period, other.schedule), 0):
                return f"it may already have run instead for {period} of its other schedule, {other.schedule.title}"
            elif period != job.id and (until_s := other.goes_first_until(theirs_s, own)) > job.unix_time():
                waits_until_s = max(waits_until_s, until_s)
                why = f"its schedule has changed to {other.schedule.title}, whose first run is for {period}"
        # `why` is set if a deploy has changed the job's schedule, and the new schedule's first firing is about to do
        # this period's work. Skip the period in its favour only under a supervisor, which calls again later, and so can
        # still run the period if the deploy is rolled back. A caller that cron started has no second chance.
        if why and job.is_supervised:
            job.again_at_s = waits_until_s
            return why
        now_s = job.unix_time()
        if is_first_try and known.is_over(own, firing_s, job.called_s, now_s, is_supervised=job.is_supervised):
            begins = schedule.period_at(schedule.next_start(job.called_s))
            return (
                "its schedule or time zone has changed since its last run, and the first run under the new one is for "
                f"{begins}"
            )
        return ""

    def _note_skip(self, schedule: Schedule, skew: Skew, tries_once: bool) -> Steps[None]:
        """Store the caller's schedule although this call runs nothing.

        Otherwise a new schedule would look new on every call, and would always be postponed to its next firing.
        """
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

    def _note_miss(self, schedule: Schedule, skew: Skew, tries_once: bool) -> Steps[None]:
        """Add the period to the job's runs as missed, unless it fired before the job had this schedule.

        The period gets no mark, so a caller without a deadline can still run it, even at most once.
        """
        job = self.job
        known = self._versions.after_call(schedule, job.called_s, has_run=False)
        firing_s = start_of(job.id, schedule.zone)
        writes = [op.put(job.prefix + versions.KEY, known.encode())]
        earlier = yield from self._earlier_runs(tries_once)
        if known.version_of(schedule, 0).since_s < firing_s:
            # A clock that is far behind asks for an old period, which may have succeeded and been pruned.
            if skew.behind_s or any(run.id == job.id for run in earlier):
                return
            who = yield from self._own_name(tries_once)
            missed = RunRecord(job.id, who, 0, firing_s * 1000, 0, FAILED, MISSED, is_early=False)
            writes.append(op.put(job.prefix + records.RUNS, marks.encode_runs([missed, *earlier][:RUNS_KEPT])))
        elif not earlier:
            # A new job has missed nothing yet. Store when it is due, so that a miss of its next period shows even if
            # nobody calls then.
            writes.append(self._put_due(schedule, known, job.called_s - skew.ahead_s + skew.behind_s, 0))
        yield from self.send(requests.txn([], writes, [], fence=self.guard), tries_once)

    def _earlier_runs(self, tries_once: bool) -> Steps[list[RunRecord]]:
        (runs,) = yield from self._read([op.get(self.job.prefix + records.RUNS)], tries_once)
        return [records.ended(run) for run in records.decode(runs.kvs)]

    def _own_name(self, tries_once: bool) -> Steps[str]:
        lease = yield from self._ask(tries_once, requests.lease_time_to_live(self.lease_deadline.lease, keys=False))
        return client_name(lease.holder.name if lease.holder else "")

    def _put_due(self, schedule: Schedule, known: Versions, cluster_s: float, written_ms: int) -> Operation:
        next_ms = int(schedule.next_start(cluster_s) * 1000)
        overdue_ms = int(known.overdue_at(schedule, cluster_s, self.job.start_within_s) * 1000)
        due = Due(str(schedule), next_ms, overdue_ms, written_ms, schedule.zone.name)
        return op.put(self.job.prefix + records.SCHEDULE, due.encode())

    def _begin(self, mark_revision: int, skew: Skew, tries_once: bool) -> Steps[None]:
        job = self.job
        if job.schedule is None:
            writes = [] if mark_revision else (yield from self._forget_id(tries_once))
        else:
            writes = yield from self._forget_periods(job.schedule, bool(mark_revision), skew, tries_once)
        earlier = yield from self._earlier_runs(tries_once)
        if job.retries is not None:
            now_s = job.unix_time()
            if (due_s := job.retries.due_at_s([run for run in earlier if run.id == job.id], now_s)) > now_s:
                job.again_at_s = due_s
                raise AlreadyDone
        who = yield from self._own_name(tries_once)
        if not earlier:
            # On the job's first run, write its catalog marker again, now with the fence. An exhausted quota rejects the
            # unfenced write, but accepts the run's records. Without the marker, a revert of the prefix would undo those
            # records, and the job would run again.
            yield from catalog.declare_job(job.prefix, partial(self._ask, tries_once), self.guard)
        now_s = job.unix_time()
        is_early = job.is_early(skew.ahead_s)
        if is_early:
            WAIT_LOG.warning(
                "%s is running early: this host's clock is %d s ahead of the cluster's", self.name, skew.ahead_s
            )
        own = RunRecord(job.id, who, self.create_revision, int(now_s * 1000), 0, RUNNING, "", is_early)
        self._runs = [own, *earlier][:RUNS_KEPT]
        writes += self._puts()
        if job.schedule is not None:
            cluster_s = now_s - skew.ahead_s + skew.behind_s
            known = self._versions.after_call(job.schedule, job.called_s, has_run=True)
            writes.append(self._put_due(job.schedule, known, cluster_s, own.began_ms))
            writes.append(op.put(job.prefix + versions.KEY, known.encode()))
        # Record the start of the run only if the record of this period or id (`job.mark`) has not changed since it was
        # read. Otherwise a delayed duplicate of this request could overwrite the record of the run's success.
        is_first = mod_revision(job.mark) < mark_revision + 1
        # Prepare the writes that undo the start of an at-most-once run, in case the caller is cancelled while the
        # request that records the start is in flight. They are discarded once the response arrives.
        self.withdraw()
        reply = yield from self.send(requests.txn([is_first], writes, [], fence=self.guard), tries_once)
        self.completion.began = reply.answer.header
        self.unrecorded = None
        self._began_at = self.lease_deadline.clock()

    def _forget_periods(
        self, schedule: Schedule, has_mark: bool, skew: Skew, tries_once: bool
    ) -> Steps[list[Operation]]:
        """Return the writes that delete the run records of the job's old periods, and remember them as pruned.

        Raises `RunFailed` if this call's period is so old that its own record may have been pruned already.
        """
        job = self.job
        key = self.job.prefix + marks.FORGOTTEN_PERIODS
        all_marks = op.get(job.marks, prefix=True, limit=2 * (PERIODS_KEPT + EARLY_PERIODS_KEPT))
        found, stored = yield from self._read([all_marks, op.get(key)], tries_once)
        starts = {job.mark: start_of(job.id, schedule.zone)}
        ends = {job.mark: marks.end_of(job.id, schedule)}
        for kv in found.kvs:
            with suppress(ValueError, OverflowError, OSError):
                period = kv.key.removeprefix(job.marks).decode()
                starts[kv.key], ends[kv.key] = start_of(period, schedule.zone), marks.period_end_of(kv, schedule)
        # Estimate the cluster's time by correcting this host's clock for its skew. If only one member disagrees with
        # this clock, either may be wrong. Then use the earlier of the two times, because that prunes fewer run records.
        now_s = job.unix_time() - skew.ahead_s + skew.behind_s * skew.is_certain
        by_end = sorted(ends, key=ends.__getitem__)
        begun = [mark for mark in by_end if starts[mark] <= now_s]
        old = [mark for mark in begun[:-PERIODS_KEPT] if ends[mark] <= now_s]
        spans = marks.with_periods(marks.spans_in(stored.kvs), (ends[mark] for mark in old[:_DROPS_MAX]))
        # Check whether the run record (`mark`) of this call's period is old enough to have been pruned. Assume so too
        # if this host's clock is behind and the period is older than all kept records. Release 0.4 did not record what
        # it pruned, and to a clock that is behind, none of the existing records looks old.
        is_old = job.mark in old or (skew.behind_s and job.mark in by_end[:-PERIODS_KEPT][:1])
        if not has_mark and (is_old or marks.has_period(spans, ends[job.mark], now_s)):
            why = f"this host's clock is {skew.behind_s:.0f} s behind the cluster's; correct the clock"
            if not skew.behind_s:
                why = (
                    "the records of periods this old have been pruned. If a wrong date caused that, and it is "
                    f"acceptable for old periods to run a second time, delete the key {key.decode()}"
                )
            raise RunFailed(f"{self.name} may have run for {job.id} already: {why}")
        writes = [op.put(key, marks.encode_spans(spans))] if old else []
        early = sorted(starts.keys() - {*begun, job.mark})
        if starts[job.mark] > now_s and len(early) >= EARLY_PERIODS_KEPT:
            if job.at_most_once:
                raise self._too_early(skew)
            old.append(early[0])
        return writes + [op.delete(mark) for mark in old[:_DROPS_MAX] if mark != job.mark]

    def _forget_id(self, tries_once: bool) -> Steps[list[Operation]]:
        """Return the writes that prune the run record of the oldest id, if the job has reached `IDS_KEPT` ids.

        Raises `RunFailed` if the job has already run for this call's id, and that record was pruned.
        """
        job = self.job
        own = self.job.id.encode()
        oldest = op.get(
            job.marks, prefix=True, keys_only=True, limit=1, sort_target=SortTarget.MOD, sort_order=SortOrder.ASCEND
        )
        found, digests = yield from self._read([oldest, op.get(job.prefix + marks.key_of_id(own))], tries_once)
        if marks.has_id(digests.kvs, own):
            raise RunFailed(
                f"{self.name} has run for {job.id} long ago, and the record of its outcome has been pruned: to run it "
                "again, use a different id"
            )
        if found.count < IDS_KEPT:
            return []
        dropped = found.kvs[0].key.removeprefix(job.marks)
        key = job.prefix + marks.key_of_id(dropped)
        (digests,) = yield from self._read([op.get(key)], tries_once)
        return [op.delete(job.marks + dropped), op.put(key, marks.with_id(digests.kvs, dropped))]

    def _too_early(self, skew: Skew) -> RunFailed:
        return RunFailed(
            f"{self.name} was not started, because its only run for {self.job.id} would happen before that period "
            f"begins: this host's clock is {skew.ahead_s:.0f} s ahead of the cluster's; correct the clock"
        )

    def _read(self, gets: list[Operation], tries_once: bool) -> Steps[list[RangeResponse]]:
        return ranges_of((yield from self.send(requests.txn([], gets, []), tries_once)).answer)

    def _puts(self) -> list[Operation]:
        job = self.job
        runs = self._runs
        mark = marks.encode_runs(runs[:1], job.schedule)
        return [op.put(job.mark, mark), op.put(job.prefix + records.RUNS, marks.encode_runs(runs))]


def _run_of_other(found: list[KeyValue], schedule: Schedule) -> RunRecord | None:
    """Return the run record in `found`, or None if there is none or it was written under `schedule` itself.

    `found` is the key that was read for a firing of another schedule. These keys are named by time, so schedules can
    share one: 09:00 in London is 11:00 in Athens. The record may therefore belong to an earlier firing of `schedule`.
    """
    last = next(iter(records.decode(found)), None)
    return None if last is None or marks.is_by(found[0], schedule) else last


def class_name(error: BaseException) -> str:
    """Describe an error only by its class name, because its message may contain secrets."""
    return type(error).__name__


def caller_of(lease_deadline: LeaseDeadline, job: Job, describe_error: Callable[[BaseException], str]) -> Caller:
    """Create the `Caller` for one call of `job`. It takes the job's lock, checks if a run is due, and records the run.

    Its lock key is attached to the lease that `lease_deadline` tracks.
    """
    title = f"job {job.name!r}"
    prefix = job.prefix + records.LOCK
    kind = int(LockKind.PLAIN)
    return Caller(lease_deadline, title, prefix, kind, job.id.encode(), job=job, describe_error=describe_error)


def record_late(caller: Caller) -> Steps[bool]:
    """Record a run that lost its lock as a success, if its work was complete and no other run has started since.

    Return whether the success was recorded. This is safe to retry.
    """
    job = caller.job
    began = caller.completion.began
    if began is None or not caller.completion.is_complete:
        return False
    # Every run, in every release, writes the job's list of recent runs when it starts. So if that list and the record
    # of this period or id (`job.mark`) were last written when this run started, no other run has started since.
    keys = (job.prefix + records.RUNS, job.mark)
    is_last = [mod_revision(key) > caller.create_revision for key in keys]
    is_last += [mod_revision(key) < began.revision + 1 for key in keys]
    # The job's lock must still belong to this run, or be free. Otherwise this race is possible:
    # 1. Another caller gets the lock, and reads that this run has not succeeded.
    # 2. This run is recorded as a success.
    # 3. The other caller runs the job anyway, because no version of coord checks again before it starts.
    is_own = create_revision(caller.key) == caller.create_revision
    is_free = create_revision(job.prefix + records.LOCK, prefix=True) == 0
    writes = [*caller.outcome_writes(None), op.delete(caller.key)]
    while True:
        # Do not record the success if the cluster was restored since the run began. A backup from the middle of the run
        # would pass all compares of the transaction, although it may lack the run's later writes.
        now = (yield from call(requests.range_(job.mark, {}, 0))).answer.header
        if now.cluster_id != began.cluster_id or now.revision < began.revision:
            return False
        # The client could still switch to a restored cluster between the check for a restore and the write. So the
        # write's transaction includes a read at the checked revision. S27: a restore compacts earlier revisions, so on
        # a restored cluster that read fails the whole transaction with `OutOfRange`.
        same_cluster = op.get(job.mark, count_only=True, revision=now.revision)
        with suppress(OutOfRange):
            for lock in (is_own, is_free):
                if (yield from call(requests.txn([*is_last, lock], [same_cluster, *writes], []))).answer.succeeded:
                    return True
            return False
