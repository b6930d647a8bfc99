"""The schedules that a job's callers have had, and how the firings of one relate to those of another (S50). Pure.

During a deploy, callers with the old and the new schedule alternate. Nothing tells an old caller that is about to go
from one that a rollback has brought back. So no schedule is ever retired. Instead, a firing has a *counterpart* in
another schedule, as 03:00 has in 04:00 of the same day, and only one of the two runs.

A job may also have two schedules for good, such as 09:00 and 17:00, or daily and by the minute. Their callers alternate
just as well. So only the firings themselves tell that from a deploy: they are far apart, or come at another rate.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from typing import Final

from attrs import evolve, frozen

from coord.client.layout.records import Due, unreadable
from coord.client.recipes.workers.once.periods import Cron, Schedule, firing_at, parse_schedule
from coord.client.recipes.workers.once.zones import Zone, stored_zone
from coord.types import KeyValue

KEY: Final = b"schedules"
"""Callers of 0.5 replace all that the key `schedule` holds."""
ON_TIME_S: Final = 60
"""cron's resolution. A call that comes so long after a firing was not started by it."""
_KEPT: Final = 8
_NEAR_PERIODS: Final = 1 / 8
"""Three hours of a day."""


@frozen
class Version:
    """A schedule in a time zone, with which the job has been called."""

    schedule: Schedule
    since_s: float
    """When its first caller came, or 0 if that was one of an older release."""
    next_s: float = 0.0
    """The firing after its last call."""
    has_run: bool = False

    def counterpart(self, firing_s: float, other: Version, *, is_supervised: bool = False) -> float | None:
        """Return the firing of another version that stands for the same work as one of this version."""
        own = self.schedule
        theirs = other.schedule
        is_changed = str(own) != str(theirs)
        if not is_changed and own.names_hours:
            local = datetime.fromtimestamp(firing_s, own.zone.info)
            return firing_at(theirs, local.replace(tzinfo=theirs.zone.info).timestamp())
        if own.period_at(firing_s) == theirs.period_at(firing_s):
            return firing_s
        # A supervisor takes one schedule for a name, so it has no second line.
        may_be_two_lines = is_changed and isinstance(own, Cron) and isinstance(theirs, Cron) and not is_supervised
        for found_s in (firing_at(theirs, firing_s), theirs.next_start(firing_s)):
            old_s, new_s = (found_s, firing_s) if self._order > other._order else (firing_s, found_s)
            length_s = min(own.length_s(firing_s), theirs.length_s(found_s))
            # Within half a period, a firing has at most one counterpart, and is the counterpart of that.
            is_nearest = -length_s / 2 < new_s - old_s <= length_s / 2
            is_far = may_be_two_lines and abs(new_s - old_s) >= length_s * _NEAR_PERIODS
            # A changed schedule begins at its next firing, whatever has run before the change.
            spans_change = is_changed and old_s <= max(self.since_s, other.since_s) < new_s
            if is_nearest and not (is_far or spans_change or self.runs_beside(firing_s, other, found_s)):
                return found_s
        return None

    def runs_beside(self, firing_s: float, other: Version, theirs_s: float) -> bool:
        """Return whether two versions share no work: they have different rates, or an older release has run both."""
        shorter_s, longer_s = sorted((self.schedule.length_s(firing_s), other.schedule.length_s(theirs_s)))
        return longer_s >= 2 * shorter_s or self.since_s == other.since_s == 0

    def goes_first_until(self, firing_s: float, other: Version) -> float:
        """Return until when an older version leaves a firing to this one. Only the first firing is left to it."""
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
    """The versions of a job, the last one that was used first."""

    every: Sequence[Version] = ()
    due: Due | None = None
    named_zones: frozenset[str] = frozenset()
    """The zones that a caller has given. Any other one is only that of the host that came first."""

    def zone_for(self, schedule: Schedule) -> Zone:
        """Return the zone for a caller that has given none. An old caller keeps the zone of its old schedule."""
        alike = [one for one in self.every if str(one.schedule) == str(schedule)]
        return next((one.schedule for one in (*alike, *self.every)), schedule).zone

    def has(self, schedule: Schedule) -> bool:
        """Return whether a schedule is no change."""
        return not self.every or any(one.schedule == schedule for one in self.every)

    def version_of(self, schedule: Schedule, called_s: float) -> Version:
        """Return a caller's version."""
        return next((one for one in self.every if one.schedule == schedule), Version(schedule, called_s))

    def others(self, schedule: Schedule) -> list[Version]:
        """Return all versions but a caller's."""
        return [one for one in self.every if one.schedule != schedule]

    @property
    def of_last_run(self) -> Version | None:
        """The version of the last run."""
        due = self.due
        alike = (one for one in self.every if due and str(one.schedule) == due.schedule)
        return next((one for one in alike if due and due.zone in ("", one.schedule.zone.name)), None)

    def is_over(self, own: Version, firing_s: float, called_s: float, now_s: float, *, is_supervised: bool) -> bool:
        """Return whether a firing came while another version was in force. Its counterpart must not have succeeded."""
        if self.due is None or (last := self.of_last_run) is None or last == own:
            return False
        began_s = self.due.written_ms / 1000
        # A last run in the future had a wrong date.
        has_run_since = firing_s <= began_s <= now_s + ON_TIME_S
        is_on_time = called_s < firing_s + ON_TIME_S
        if own.next_s == firing_s and (is_on_time or not has_run_since):
            return False
        if not is_supervised:
            # The first call that cron makes for a new line is at its first firing.
            is_first_firing = is_on_time and not has_run_since
            if is_first_firing or (own.since_s < firing_s and own.runs_beside(firing_s, last, firing_s)):
                return False
        if (theirs_s := own.counterpart(firing_s, last)) is None:
            # A rollback at noon from 17:00 to 09:00 would leave that day without a run.
            return not own.has_run or began_s >= firing_s - own.schedule.length_s(firing_s) / 2
        # The other version still owes this work, and its callers may be gone. Its run has failed, or a deploy at 03:30
        # has moved the job from 04:00 to 03:00.
        return began_s >= last.schedule.next_start(theirs_s) or (has_run_since and began_s < theirs_s)

    def with_older(self, schedule: Schedule, next_s: float) -> Versions:
        """Add a schedule that an older release has run."""
        return evolve(self, every=[*self.every[: _KEPT - 1], Version(schedule, 0.0, next_s, has_run=True)])

    def after_call(self, schedule: Schedule, called_s: float, *, has_run: bool) -> Versions:
        """Return what a call leaves behind."""
        own = self.version_of(schedule, called_s)
        own = Version(schedule, own.since_s, schedule.next_start(called_s), own.has_run or has_run)
        others = self.others(schedule)
        # Callers that only skip must not push out the version whose run they skip for.
        dropped = [one for one in others if one != self.of_last_run][-1:] if len(others) >= _KEPT else []
        return evolve(self, every=[own, *(one for one in others if one not in dropped)])

    def overdue_at(self, schedule: Schedule, now_s: float) -> float:
        """Return when the next run is late. If a new version waits for its first firing, the old callers may go."""
        new = [one.schedule for one in self.every if not one.has_run and one.since_s <= now_s < one.next_s]
        return max(one.overdue_at(now_s) for one in (schedule, *new))

    def encode(self) -> bytes:
        """Return the value of `KEY`."""
        rows = [
            {"schedule": str(one.schedule), "zone": one.schedule.zone.name, "zone_rule": one.schedule.zone.rule}
            | {"since_s": one.since_s, "next_s": one.next_s, "has_run": one.has_run}
            | ({"is_zone_named": True} if one.schedule.zone.name in self.named_zones else {})
            for one in self.every
        ]
        return json.dumps(rows, separators=(",", ":")).encode()


def decode(found: Sequence[KeyValue], due: Due | None, host: Zone) -> Versions:
    """Return the versions in `KEY`, and that of a last run by 0.5. Raises `ValueError`: a guess could repeat a job."""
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
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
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
