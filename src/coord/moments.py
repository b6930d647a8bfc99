"""Points in time as people write them: `10m ago`, `14:02`, `2027-01-31T09:55:00Z`."""

from __future__ import annotations

import re
from datetime import UTC, datetime, time, timedelta
from typing import Final

from coord.durations import UNITS_NS, duration_ns

TIME_EXAMPLES: Final = '"10m ago", 14:02 or 2027-01-31T09:55:00Z'

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_UNITS_S: Final = {"second": 1, "sec": 1, "minute": 60, "min": 60, "hour": 3600, "day": 86_400, "week": 604_800}
_UNITS_S_BY_NAME: Final = {
    "d": _UNITS_S["day"],
    "w": _UNITS_S["week"],
    **{name + plural: seconds for name, seconds in _UNITS_S.items() for plural in ("", "s")},
}
_PART: Final = re.compile(r"([0-9.]{1,18}) ?([^0-9. ]+) ?")
_TIME_OF_DAY: Final = re.compile(r"[0-9]{1,2}:[0-9]{2}")
_DATE: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")


def parse_time_ms(text: str, now_ms: int) -> int:
    """Return the Unix time that a text names. Raises `ValueError`, which says what is allowed.

    A time without a zone is one of this host. A time without a date is the last such one. `ago` may be left out.
    A plain number is no time, so that callers can take it for a revision.
    """
    words = " ".join(text.lower().split())
    try:
        if words == "now":
            return now_ms
        if _DATE.match(words):
            return _unix_ms(datetime.fromisoformat(words.upper()))
        if _TIME_OF_DAY.match(words):
            return _last_time_ms(time.fromisoformat(("0" * (words[1] == ":") + words).upper()), now_ms)
        return now_ms - _age_ms(words.removesuffix("ago"))
    except (ValueError, OverflowError, OSError):
        raise ValueError(f"allowed is a time such as {TIME_EXAMPLES}") from None


def rfc3339(time_ms: int) -> str:
    """Return a Unix time in UTC, to the second."""
    return (_EPOCH + timedelta(seconds=time_ms // 1000)).isoformat().replace("+00:00", "Z")


def _unix_ms(moment: datetime) -> int:
    return (moment.astimezone(UTC) - _EPOCH) // timedelta(milliseconds=1)


def _last_time_ms(of_day: time, now_ms: int) -> int:
    today = datetime.combine(datetime.fromtimestamp(now_ms / 1000, of_day.tzinfo), of_day)
    return _unix_ms(today if _unix_ms(today) <= now_ms else today - timedelta(days=1))


def _age_ms(words: str) -> int:
    if not words or _PART.sub("", words):
        raise ValueError(words)
    age_ns = sum(
        duration_ns(f"{number}s") * _UNITS_S_BY_NAME[unit] if unit in _UNITS_S_BY_NAME else duration_ns(number + unit)
        for number, unit in _PART.findall(words)
    )
    return age_ns // UNITS_NS["ms"]
