"""Points in time as people write them and as coord prints them: `10m ago`, `08:05 UTC`, `2027-01-31T09:55:00Z`."""

from __future__ import annotations

import re
import time
from datetime import UTC, datetime, timedelta, timezone
from typing import Final

from coord.text.durations import UNITS_NS, age_text, duration_ns

TIME_EXAMPLES: Final = '"10m ago", 14:02 or 2027-01-31T09:55:00Z'

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_DAYS_AGO: Final = {"TODAY": 0, "YESTERDAY": 1}
_ZONE_NAME: Final = re.compile(r"(?<=[0-9]) ?\(?([A-Z]{3,5})\)?(?= |\Z)")
_TIME_OF_DAY: Final = re.compile(r"(?:(TODAY|YESTERDAY) )?([0-9]{2}:[0-9]{2}.*)")
_DATE: Final = re.compile(r"[0-9]{4}-?(?:[0-9]{2}-[0-9]{2}|[0-9]{4}[T ][0-9]|W[0-9]{2}-)")
_SHORT_HOUR: Final = re.compile(r"(?<![^ T])(?=[0-9]:)")


def parse_time_ms(text: str, now_ms: int) -> int:
    """Parse a point in time, and return it in Unix milliseconds. Raises `ValueError`, with examples of valid input.

    A time without a zone is in this host's zone. A time without a date means its most recent occurrence. A duration
    such as `10m` means that long ago, even without `ago`. A plain number is rejected, so that callers can treat it as a
    revision.
    """
    try:
        time_ms = _parse(_SHORT_HOUR.sub("0", " ".join(text.upper().split())), now_ms)
        local_time(time_ms)  # raises if the time is out of range: callers must be able to print it
    except ValueError, OverflowError, OSError:
        raise ValueError(f"expected a time such as {TIME_EXAMPLES}") from None
    return time_ms


def end_of_second_ms(time_ms: int) -> int:
    """Move a time that is on a whole second to that second's last millisecond. Return other times unchanged.

    coord prints times to the second. If a user passes a printed time back as an upper bound, the bound then includes
    the event that it was printed for.
    """
    return time_ms if time_ms % 1000 else time_ms + 999


def rfc3339(time_ms: int) -> str:
    """Format Unix milliseconds as an RFC 3339 timestamp in UTC, to the second."""
    return _moment(time_ms).isoformat("T", "seconds").replace("+00:00", "Z")


def local_time(time_ms: int) -> str:
    """Format Unix milliseconds as an ISO 8601 timestamp in this host's zone, to the second.

    Using the local zone lets a user pass just the printed time of day to another command.
    """
    return _moment(time_ms).astimezone().isoformat("T", "seconds").replace("+00:00", "Z")


def short_time(time_ms: int, now_ms: int) -> str:
    """Format a time as `HH:MM:SS` if `parse_time_ms` would read that back as the same second, or else in full."""
    of_day = f"{_moment(time_ms).astimezone():%H:%M:%S}"
    return of_day if parse_time_ms(of_day, now_ms) // 1000 == time_ms // 1000 else local_time(time_ms)


def understood(flag: str, time_ms: int, now_ms: int) -> str:
    """Return a sentence that tells the user which point in time the value of `--<flag>` was understood as."""
    distance = f"{age_text(now_ms - time_ms)} ago" if time_ms < now_ms + 1000 else "which is in the future"
    return f"--{flag} is {local_time(time_ms)}, {distance}."


def _parse(words: str, now_ms: int) -> int:
    if words == "NOW":
        return now_ms
    if _DATE.match(words):
        return _unix_ms(_dated(words))
    if match := _TIME_OF_DAY.fullmatch(words):
        of_day = _dated(f"{_EPOCH.date()} {match[2]}").timetz()
        today = datetime.combine(_moment(now_ms).astimezone(of_day.tzinfo), of_day)
        return _unix_ms(today - timedelta(days=_DAYS_AGO.get(match[1], _unix_ms(today) > now_ms)))
    age = words.lower().removesuffix("ago")
    if age.isdigit() or age.startswith(("-", "+")):
        raise ValueError(words)
    return now_ms - duration_ns(age) // UNITS_NS["ms"]


def _dated(words: str) -> datetime:
    """Parse an ISO 8601 date and time, which may have a zone abbreviation such as CET.

    Abbreviations are ambiguous worldwide, so only UTC, GMT and those of this host's zone are accepted.
    """
    moment = datetime.fromisoformat(re.sub(r" (?=[-+Z])", "", _ZONE_NAME.sub("", words, 1)))
    if (name := _ZONE_NAME.search(words)) is None:
        return moment
    west_s = {time.tzname[1].upper(): time.altzone, time.tzname[0].upper(): time.timezone, "UTC": 0, "GMT": 0}
    if moment.tzinfo or name[1] not in west_s:
        raise ValueError(words)
    return moment.replace(tzinfo=timezone(timedelta(seconds=-west_s[name[1]])))


def _moment(time_ms: int) -> datetime:
    return _EPOCH + timedelta(milliseconds=time_ms)


def _unix_ms(moment: datetime) -> int:
    return (moment.astimezone(UTC) - _EPOCH) // timedelta(milliseconds=1)
