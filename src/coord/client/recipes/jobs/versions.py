"""Tracks the schedules that a job has been called with, so that changing one runs no work twice (S50). No I/O.

During a deploy, callers with the old and the new schedule alternate. An old caller that is about to disappear cannot be
distinguished from one that a rollback has brought back, so no schedule is ever retired. Instead, a firing of one
schedule can have a *counterpart* in another, such as 03:00 and 04:00 of the same day, and only one of the two runs.

A job may also have two schedules permanently, such as 09:00 and 17:00, or daily and every minute. Their callers
alternate just as in a deploy. Only the firing times tell the cases apart: permanent schedules fire far apart, or at
different rates.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from typing import Final

from attrs import evolve, frozen

from coord.client.recipes.jobs.periods import Cron, Schedule, firing_at, parse_schedule
from coord.client.recipes.jobs.zones import Zone, stored_zone
from coord.client.work_keys.records import Due, unreadable
from coord.types import KeyValue

KEY: Final = b"schedules"
"""The key, under the job's prefix, that lists its schedules. The key `schedule` has only the one of the last run."""
ON_TIME_S: Final = 60
"""A call counts as triggered by a firing of the schedule only if it comes within this many seconds, which is cron's
resolution."""
_KEPT: Final = 8
_NEAR_PERIODS: Final = 1 / 8
"""Firings of two different cron expressions count as the same work only if they are closer than this fraction of a
period. For a daily job, that is three hours. This limit does not apply to the calls of a supervisor."""


@frozen
class Version:
    """One schedule, including its time zone, that the job has been called with."""

    schedule: Schedule
    since_s: float
    """The Unix time of the first call with this schedule, or 0 if that call came from an older release."""
    next_s: float = 0.0
    """The Unix time of the schedule's next firing after its most recent recorded call."""
    has_run: bool = False

    def counterpart(self, firing_s: float, other: Version, *, is_supervised: bool = False) -> float | None:
        """Return the time of the firing of `other` that does the same work as this schedule's firing at `firing_s`.

        For example, 04:00 under a new daily schedule replaces 03:00 of the same day. Return None if there is no such
        firing.
        """
        own = self.schedule
        theirs = other.schedule
        is_changed = str(own) != str(theirs)
        if not is_changed and own.names_hours:
            local = datetime.fromtimestamp(firing_s, own.zone.info)
            return firing_at(theirs, local.replace(tzinfo=theirs.zone.info).timestamp())
        if own.period_at(firing_s) == theirs.period_at(firing_s):
            return firing_s
        # Two cron expressions may be two permanent crontab lines for the same job, rather than a changed schedule. That
        # is impossible under a supervisor, which allows only one schedule per job name.
        may_be_two_lines = is_changed and isinstance(own, Cron) and isinstance(theirs, Cron) and not is_supervised
        for found_s in (firing_at(theirs, firing_s), theirs.next_start(firing_s)):
            old_s, new_s = (found_s, firing_s) if self._order > other._order else (firing_s, found_s)
            length_s = min(own.length_s(firing_s), theirs.length_s(found_s))
            # Firings of the old and the new schedule count as the same work only if they are within half a period of
            # each other. Then each firing matches at most one of the other schedule, and the relation is symmetric.
            is_nearest = -length_s / 2 < new_s - old_s <= length_s / 2
            is_far = may_be_two_lines and abs(new_s - old_s) >= length_s * _NEAR_PERIODS
            # If the job's schedule was changed between the old schedule's firing and the new one's, the two do not
            # count as the same work. A changed schedule always starts with its next firing, whatever ran before the
            # change.
            spans_change = is_changed and old_s <= max(self.since_s, other.since_s) < new_s
            if is_nearest and not (is_far or spans_change or self.runs_beside(firing_s, other, found_s)):
                return found_s
        return None

    def runs_beside(self, firing_s: float, other: Version, theirs_s: float) -> bool:
        """Return whether a job runs on both this schedule and `other`, instead of one having replaced the other.

        Nothing records which is meant, so this is a heuristic. Schedules with very different rates, such as daily and
        hourly, are taken to be separate: one period must be at least twice the other. So are two schedules that were
        both first used by an older release of coord. The periods are measured at `firing_s` for this schedule, and at
        `theirs_s` for `other`.
        """
        shorter_s, longer_s = sorted((self.schedule.length_s(firing_s), other.schedule.length_s(theirs_s)))
        return longer_s >= 2 * shorter_s or self.since_s == other.since_s == 0

    def goes_first_until(self, firing_s: float, other: Version) -> float:
        """Return until when callers with the job's old schedule `other` should leave the work to this new schedule.

        The result is a Unix time shortly after `firing_s`, if that is the new schedule's very first firing and it has
        not run yet. In all other cases it is 0.
        """
        is_change = self._order > other._order and str(self.schedule) != str(other.schedule)
        if not is_change or self.has_run or firing_s != self.schedule.next_start(self.since_s):
            return 0.0
        length_s = min(self.schedule.length_s(firing_s), other.schedule.length_s(firing_s))
        return firing_s + min(ON_TIME_S, length_s / 4)

    @property
    def _order(self) -> tuple[float, str]:
        return self.since_s, self.schedule.title


@frozen
class Versions:
    """The schedules that a job has been called with, the most recently used first."""

    every: Sequence[Version] = ()
    due: Due | None = None
    named_zones: frozenset[str] = frozenset()
    """The names of the time zones that a caller passed explicitly. Any other stored zone is just the local zone of the
    host that happened to call first."""

    def zone_for(self, schedule: Schedule) -> Zone:
        """Return the time zone to use for a caller that did not pass one.

        That is the zone stored with the same schedule, so that old callers keep their zone during a deploy. Failing
        that, it is the job's most recently used zone, or for a new job the caller's own.
        """
        alike = [one for one in self.every if str(one.schedule) == str(schedule)]
        return next((one.schedule for one in (*alike, *self.every)), schedule).zone

    def has(self, schedule: Schedule) -> bool:
        """Return whether `schedule` is already stored, or the job has none yet. False means a change of schedule."""
        return not self.every or any(one.schedule == schedule for one in self.every)

    def version_of(self, schedule: Schedule, called_s: float) -> Version:
        """Return the stored `Version` for `schedule`, or a new one that starts at `called_s`."""
        return next((one for one in self.every if one.schedule == schedule), Version(schedule, called_s))

    def others(self, schedule: Schedule) -> list[Version]:
        """Return the stored versions of all schedules other than `schedule`."""
        return [one for one in self.every if one.schedule != schedule]

    @property
    def of_last_run(self) -> Version | None:
        """The version of the schedule under which the job last ran, if that is known."""
        due = self.due
        alike = (one for one in self.every if due and str(one.schedule) == due.schedule)
        return next((one for one in alike if due and due.zone in ("", one.schedule.zone.name)), None)

    def is_over(self, own: Version, firing_s: float, called_s: float, now_s: float, *, is_supervised: bool) -> bool:
        """Return whether to skip the firing at `firing_s` of schedule `own`, because the job had another one then.

        The caller must already have checked that the other schedule's firing for the same work has not succeeded.
        """
        if self.due is None or (last := self.of_last_run) is None or last == own:
            return False
        began_s = self.due.written_ms / 1000
        # Check whether the job has run since this firing. Ignore a last run in the future, which had a wrong date.
        has_run_since = firing_s <= began_s <= now_s + ON_TIME_S
        is_on_time = called_s < firing_s + ON_TIME_S
        if own.next_s == firing_s and (is_on_time or not has_run_since):
            return False
        if not is_supervised:
            # A newly added crontab line makes its first call right at a firing. So if this call is punctual and the job
            # has not run since the firing, it must run, although the job's last run had another schedule.
            is_first_firing = is_on_time and not has_run_since
            if is_first_firing or (own.since_s < firing_s and own.runs_beside(firing_s, last, firing_s)):
                return False
        if (theirs_s := own.counterpart(firing_s, last)) is None:
            # The job's last run had another schedule, and no firing of that one does the same work as this firing. A
            # new schedule then waits for its next firing. One that has run before skips only if the job ran recently:
            # otherwise a rollback at noon from a 17:00 schedule to a 09:00 one would leave that day without a run.
            return not own.has_run or began_s >= firing_s - own.schedule.length_s(firing_s) / 2
        # The job's last run had another schedule, whose firing at `theirs_s` stands for the same work as this one, but
        # has not done it. Usually run this firing, because the other schedule's callers may be gone: its run failed, or
        # a deploy at 03:30 moved the job from 04:00 to 03:00. Skip only if the other schedule has already run a later
        # period, or has run between this firing and `theirs_s`.
        return began_s >= last.schedule.next_start(theirs_s) or (has_run_since and began_s < theirs_s)

    def with_older(self, schedule: Schedule, next_s: float) -> Versions:
        """Return a copy of the job's list of schedules with `schedule` added, as one that has already run.

        This is for a schedule that was used by an older release of coord, which did not maintain the list.
        """
        return evolve(self, every=[*self.every[: _KEPT - 1], Version(schedule, 0.0, next_s, has_run=True)])

    def after_call(self, schedule: Schedule, called_s: float, *, has_run: bool) -> Versions:
        """Return the updated list of schedules to store after a call with `schedule` at `called_s`."""
        own = self.version_of(schedule, called_s)
        own = Version(schedule, own.since_s, schedule.next_start(called_s), own.has_run or has_run)
        others = self.others(schedule)
        # A job remembers at most `_KEPT` schedules. To make room, forget the least recently used one, but never the one
        # under which the job last ran. `is_over` needs that one to decide whether a caller with another schedule must
        # skip its run.
        dropped = [one for one in others if one != self.of_last_run][-1:] if len(others) >= _KEPT else []
        return evolve(self, every=[own, *(one for one in others if one not in dropped)])

    def overdue_at(self, schedule: Schedule, now_s: float, start_within_s: float) -> float:
        """Return the Unix time at which the job counts as overdue if no further run has started.

        If a new schedule is still waiting for its first firing, the callers with the old one may disappear. So the
        latest of their deadlines is used. No run can start more than `start_within_s` after its firing.
        """
        new = [one.schedule for one in self.every if not one.has_run and one.since_s <= now_s < one.next_s]
        return max(min(one.overdue_at(now_s), one.next_start(now_s) + start_within_s) for one in (schedule, *new))

    def encode(self) -> bytes:
        """Encode the schedules as JSON, for storing in the job's key `KEY`."""
        rows = [
            {"schedule": str(one.schedule), "zone": one.schedule.zone.name, "zone_rule": one.schedule.zone.rule}
            | {"since_s": one.since_s, "next_s": one.next_s, "has_run": one.has_run}
            | ({"is_zone_named": True} if one.schedule.zone.name in self.named_zones else {})
            for one in self.every
        ]
        return json.dumps(rows, separators=(",", ":")).encode()


def decode(found: Sequence[KeyValue], due: Due | None, host: Zone) -> Versions:
    """Decode the job's stored list of schedules, and add the schedule of its last run (`due`) if that is missing.

    It is missing if release 0.5, which does not maintain the list, made that run. Raises `ValueError` if the value is
    malformed, because guessing could make the job run twice.
    """
    try:
        rows = [row for kv in found for row in json.loads(kv.value)[:_KEPT]]
        every = [
            Version(
                parse_schedule(row["schedule"], stored_zone(row["zone"], row["zone_rule"], host)),
                _unix_s(row["since_s"]),
                _unix_s(row["next_s"]),
                bool(row["has_run"]),
            )
            for row in rows
        ]
    except ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError:
        raise unreadable(found[0], "schedules") from None
    named = (one.schedule.zone.name for one, row in zip(every, rows, strict=True) if row.get("is_zone_named"))
    known = Versions(every, due, frozenset(named))
    if due is not None and all(str(one.schedule) != due.schedule for one in every):
        with suppress(ValueError):
            return known.with_older(parse_schedule(due.schedule, host), due.next_ms / 1000)
    return known


def _unix_s(stored: float) -> float:
    if not 0 <= stored < 2**37:
        raise ValueError("no date")
    return stored
