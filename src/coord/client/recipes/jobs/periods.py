"""Job schedules: which period a time falls into, and when the next period begins. This module does no I/O."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import takewhile
from typing import Final

from attrs import frozen

from coord.client.recipes.jobs.zones import Zone, offset_s, unix_times
from coord.text.durations import duration_ns

_HOUR_S: Final = 3600
_DAY_S: Final = 24 * _HOUR_S
_FIRST_MONDAY_S: Final = 4 * _DAY_S
_EXPRESSION_CHARACTERS_MAX: Final = 1000
_SEARCHED_YEARS: Final = 50
"""Ends the search for a firing of an expression that matches only times which the clock skips."""
_UNTIL_SUNDAY: Final = re.compile(r"\b([1-6]|mon|tue|wed|thu|fri|sat)-(?:sun|0)\b(?=\S*$)", re.IGNORECASE)
"""Matches a weekday range that ends on Sunday, such as `sat-sun`, in the last field of a cron expression. cronie
accepts that, but the cronsim library needs this Sunday written as 7."""
_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


@frozen
class Every:
    """A schedule with periods of a fixed length, as in `every="1h"`.

    Periods longer than an hour follow local time, as cron does. In UTC, two daily runs that are 23 hours apart, at a
    daylight saving change, could fall into the same day. Shorter periods follow UTC, because cron also fires during the
    hour that local time repeats.
    """

    seconds: int
    zone: Zone

    def __str__(self) -> str:
        return f"every {self.seconds}s"

    @property
    def title(self) -> str:
        """The schedule and its time zone as text, such as `'every 3600s' in UTC`."""
        return f"'{self}' in {self.zone.name}"

    @property
    def names_hours(self) -> bool:
        """True if the periods begin at particular local times of day, and so depend on the time zone."""
        return self._is_local

    @property
    def can_match_cron(self) -> bool:
        """True if a crontab line can fire evenly with these periods, so that no period gets two firings.

        That fails for lengths such as 7 minutes: `*/7` starts counting again in each hour, day or month, and so fires
        twice in some periods.
        """
        whole_s = _DAY_S if self._is_local else _HOUR_S
        return self.seconds < 60 or self.seconds == 7 * _DAY_S or whole_s % self.seconds == 0

    def period_at(self, unix_s: float) -> str:
        """Return the start of the period that contains `unix_s`, as the text that identifies that period."""
        form = "%Y-%m-%dT%H:%M:%S" if self.seconds % _DAY_S else "%Y-%m-%d"
        return time.strftime(form, time.gmtime(self._start(unix_s))) + ("" if self._is_local else "Z")

    def next_start(self, unix_s: float) -> float:
        """Return the Unix time at which the next period begins."""
        start = self._start(unix_s) + self.seconds
        if not self._is_local:
            return start
        local = datetime.fromtimestamp(start, UTC).replace(tzinfo=self.zone.info)
        return first if (first := local.timestamp()) > unix_s else local.replace(fold=1).timestamp()

    def length_s(self, _unix_s: float) -> float:
        """Return how long a period lasts."""
        return self.seconds

    def overdue_at(self, unix_s: float) -> float:
        """Return when the job becomes overdue if the next period has no run.

        That is the end of the next period, because its run may start at any time within it.
        """
        return self.next_start(self.next_start(unix_s))

    @property
    def _is_local(self) -> bool:
        return self.seconds > _HOUR_S

    def _start(self, unix_s: float) -> int:
        seconds = int(unix_s) + (offset_s(self.zone.info, unix_s) if self._is_local else 0)
        return seconds - (seconds - _FIRST_MONDAY_S) % self.seconds


@frozen
class Cron:
    """A schedule given by a cron expression in local time. A period lasts from one firing to the next."""

    expression: str
    zone: Zone

    def __str__(self) -> str:
        return f"cron {self.expression}"

    @property
    def title(self) -> str:
        """The cron expression and its time zone as text, such as `'0 3 * * *' in UTC`."""
        return f"'{self.expression}' in {self.zone.name}"

    @property
    def names_hours(self) -> bool:
        """True if the expression restricts the hour, so that its periods depend on the time zone."""
        return self.expression.split()[-4] != "*"

    @property
    def has_seconds(self) -> bool:
        """True if the expression has six fields. The cronsim library then reads the first field as seconds."""
        return len(self.expression.split()) > 5

    def period_at(self, unix_s: float) -> str:
        """Return the last firing at or before `unix_s`, as the text that identifies its period.

        The text is in UTC, because local time is ambiguous when daylight saving time ends.
        """
        return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(max(self._nearest(unix_s, reverse=True))))

    def next_start(self, unix_s: float) -> float:
        """Return the Unix time of the next firing."""
        return min(self._nearest(unix_s, reverse=False))

    def length_s(self, unix_s: float) -> float:
        """Return the length of the shortest of three periods: the one containing `unix_s`, and its two neighbours."""
        start = firing_at(self, unix_s)
        end = self.next_start(unix_s)
        return min(start - firing_at(self, start - 1), end - start, self.next_start(end) - end)

    def overdue_at(self, unix_s: float) -> float:
        """Return when the job becomes overdue if the next firing has no run.

        That is an hour after the firing, or at the end of its period if that comes sooner.
        """
        start = self.next_start(unix_s)
        return min(self.next_start(start), start + _HOUR_S)

    def _nearest(self, unix_s: float, *, reverse: bool) -> Iterator[float]:
        """Yield a few firings after `unix_s`, among them the first. With `reverse`, look at and before `unix_s`."""
        now = datetime.fromtimestamp(int(unix_s), self.zone.info)
        # While the clock shows a time that it repeats, the nearest firing may be in the other pass through that time,
        # where the order of local times is misleading. So also search from the time that the other offset gives.
        repeat_s = now.replace(fold=1 - now.fold).timestamp() - int(unix_s)
        for shift_s in {0, repeat_s}:
            # cronsim leaves out the time at which it starts, but a period includes its first second.
            start = now.replace(tzinfo=None) + timedelta(seconds=reverse - shift_s)
            for local in self._matches(start, reverse=reverse):
                if found := [one for one in self._firings(local) if (one <= unix_s) == reverse]:
                    yield from found
                    break

    def _firings(self, local: datetime) -> list[float]:
        """Return the Unix times at which a matching local time fires, by the rules of Debian's cron."""
        shown = unix_times(self.zone.info, local)
        if self.has_seconds or any(one.startswith("*") for one in self.expression.split()[:2]):
            return shown
        # A fixed time fires once. If the clock skips that time, the firing comes as soon as the clock has jumped.
        while not shown:
            local += timedelta(minutes=1)
            shown = unix_times(self.zone.info, local)
        return shown[:1]

    def _matches(self, start: datetime, *, reverse: bool) -> Iterator[datetime]:
        """Yield the local times that match the expression, whether or not the clock ever shows them.

        cronsim gets no time zone, because it assumes that clocks change by a whole hour, on the hour, and within one
        day. Elsewhere it misses firings, or searches in a circle for ever.
        """
        # Imported lazily, because cronsim is only needed for jobs with a cron schedule.
        from cronsim import CronSim, CronSimError

        expression = _UNTIL_SUNDAY.sub(r"\1-7", self.expression)
        try:
            matches = CronSim(expression, start, reverse=reverse)
            yield from takewhile(lambda one: abs(one.year - start.year) <= _SEARCHED_YEARS, matches)
        except CronSimError as error:
            why = str(error).lower()
        else:
            why = "it never fires"
        raise ValueError(
            f"{self.expression!r:.60} is not a valid cron schedule ({why}): give five fields, such as '0 3 * * 1-5'"
        )


Schedule = Every | Cron


def schedule_of(every: float | str | timedelta | None, cron: str | None, zone: Zone) -> Schedule:
    """Build the schedule from a caller's `every` or `cron` argument. Raises `ValueError` if it is invalid."""
    if every is not None and cron is None:
        return Every(_period_s(every), zone)
    if every is not None or cron is None:
        raise ValueError("pass exactly one of every= and cron=")
    if type(cron) is not str or len(cron) > _EXPRESSION_CHARACTERS_MAX:
        raise ValueError(
            "a cron schedule must be a string with the five time fields of a crontab line, such as '0 3 * * 1-5', not "
            f"{cron!r:.40}"
        )
    expression = " ".join(cron.split())
    schedule = Cron(_NICKNAMES.get(expression, expression), zone)
    # Validate the expression by evaluating it once. Any time would do, except that Windows has no local times near 0.
    schedule.next_start(100 * _HOUR_S)
    return schedule


def parse_schedule(text: str, zone: Zone) -> Schedule:
    """Parse a schedule from the text that `str(schedule)` produces. Raises `ValueError`."""
    kind, _, rest = text.partition(" ")
    return schedule_of(rest, None, zone) if kind == "every" else schedule_of(None, rest, zone)


def start_of(period: str, zone: Zone) -> int:
    """Return the Unix time at which the period with this id began. Raises `ValueError` if the id is not a date."""
    start = datetime.fromisoformat(period)
    return int(start.replace(tzinfo=start.tzinfo or zone.info).timestamp())


def firing_at(schedule: Schedule, unix_s: float) -> int:
    """Return the Unix time at which the period that contains `unix_s` began."""
    return start_of(schedule.period_at(unix_s), schedule.zone)


def start_within_s(start_within: float | str | timedelta | None) -> float:
    """Return a caller's `start_within` in seconds, which is infinite for None. Raises `ValueError` if it is invalid."""
    if start_within is None:
        return math.inf
    if not 0 < (seconds := _seconds(start_within)) <= 366 * _DAY_S:
        raise ValueError(
            "start_within= or --start-within must be longer than 0s and at most 366d, such as 90s, 30m or 2h, not "
            f"{start_within!r:.40}"
        )
    return seconds


def _seconds(duration: float | str | timedelta) -> float:
    """Return a duration in seconds, or NaN if it is invalid, which is in no range."""
    if isinstance(duration, str):
        with suppress(ValueError, OverflowError):
            return duration_ns(duration) / 10**9
    if isinstance(duration, str | bool):
        return math.nan
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def _period_s(every: float | str | timedelta) -> int:
    seconds = _seconds(every)
    if not 1 <= seconds <= 366 * _DAY_S or seconds % 1:
        raise ValueError(
            f"a period must be a whole number of seconds from 1s to 366d, such as 15m, 1h or 1d, not {every!r:.40}"
        )
    return int(seconds)
