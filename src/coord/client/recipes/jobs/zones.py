"""Time zones in a form that a job can store, and that also works on a host without that zone's tzdata file.

All callers of a job must agree on its periods, and small container images have no time zone files. So a job stores its
zone's POSIX rule beside the name. `zoneinfo` neither reveals the rule of a zone nor accepts one. That is why this
module looks for a zone's file itself, to read the rule from its last line, and wraps a stored rule in an empty file.
"""

from __future__ import annotations

import os
import re
import struct
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta, tzinfo
from io import BytesIO
from pathlib import Path
from typing import Final

from attrs import field, frozen

_NAME: Final = re.compile(r"[A-Z][\w+-]{0,30}(/[\w+-]{1,30}){0,2}", re.ASCII)
"""Matches a time zone name such as `Europe/Berlin`. Requiring a capital first letter excludes `localtime`, which means
a different zone on each host."""
_RULE: Final = re.compile(r"([A-Za-z]{3,10}|<[\w+-]{3,10}>)[+-]?\d[\w<>+:,./-]{0,100}", re.ASCII)
_HALF_YEAR_S: Final = 183 * 86400
_EMPTY_TZIF: Final = 2 * (b"TZif2" + bytes(15) + struct.pack(">6l", 0, 0, 0, 0, 1, 4) + bytes(6) + b"UTC\0")
"""A TZif time zone file without transitions (RFC 8536). `zoneinfo` can parse a POSIX `TZ` rule only as the footer of
such a file, so rules are appended to this."""


@frozen
class Zone:
    """A time zone."""

    name: str
    """The zone's name, such as `Europe/Berlin`. A zone that has no name uses its POSIX rule here."""
    rule: str = field(eq=False)
    """The zone's UTC offsets as a POSIX `TZ` rule, such as `CET-1CEST,M3.5.0,M10.5.0/3`."""
    info: tzinfo = field(eq=False)


def zone_of(timezone: object) -> Zone:
    """Return the zone for a caller's `timezone` argument, which is a name or a POSIX rule. Raises `ValueError`."""
    # Reject names like `UTC+2`. As a POSIX rule, that means two hours west of UTC, but nearly everybody means east.
    name = timezone if isinstance(timezone, str) and not re.match(r"(?i)(UTC|GMT)[+-]", timezone) else ""
    if zone := _by_name(name) or _by_rule(name, name):
        return zone
    raise ValueError(
        f"time zone {timezone!r:.60} was not found on this host: use a name such as 'Europe/Berlin' or 'UTC', or "
        "install the package tzdata"
    )


def stored_zone(name: str, rule: str, host: Zone) -> Zone:
    """Return the zone for the name and POSIX rule that a job has stored. Raises `ValueError` if neither is usable."""
    if zone := host if name == host.name else _by_name(name) or _by_rule(name, rule):
        return zone
    raise ValueError("no time zone")


def host_zone(now_s: float) -> Zone:
    """Return this host's local time zone as the C library sees it, which is also the zone that cron uses."""
    setting = os.environ.get("TZ", "/etc/localtime").removeprefix(":")
    if setting.startswith("/"):
        zone = _by_name(os.path.realpath(setting).rpartition("/zoneinfo/")[2]) or _in_file(Path(setting))
    else:
        zone = _by_name(setting) or _by_rule(setting, setting)
    # Check the zone against the offsets that the C library really uses, and fall back to its current offset. The
    # library ignores a `TZ` setting that it cannot parse, or that was changed after the process started.
    offsets_s = {at: time.localtime(at).tm_gmtoff for at in (int(now_s), int(now_s) + _HALF_YEAR_S)}
    if zone is None or any(offset_s(zone.info, at) != one for at, one in offsets_s.items()):
        east_s = offsets_s[int(now_s)]
        rule = f"LOCAL{'-' if east_s > 0 else '+'}{timedelta(seconds=abs(east_s))}" if east_s else "UTC0"
        zone = _zone(rule, rule, LOCAL)
    return Zone(zone.name, zone.rule, LOCAL)


def have_same_offsets(one: Zone, other: Zone, now_s: float) -> bool:
    """Return whether two zones agree in summer and in winter, whatever their names."""
    return all(offset_s(one.info, at) == offset_s(other.info, at) for at in (now_s, now_s + _HALF_YEAR_S))


def offset_s(info: tzinfo, unix_s: float) -> int:
    """Return how many seconds the zone `info` is ahead of UTC at the time `unix_s`."""
    return int(datetime.fromtimestamp(int(unix_s), info).replace(tzinfo=UTC).timestamp()) - int(unix_s)


def unix_times(info: tzinfo, local: datetime) -> list[float]:
    """Return when the zone's clock shows the time `local`: never if it skips that time, and twice if it repeats it."""
    first, second = (local.replace(tzinfo=info, fold=fold).timestamp() for fold in (0, 1))
    # For a skipped time, PEP 495 gives the two results in reverse order.
    return [] if first > second else sorted({first, second})


def _by_name(name: str) -> Zone | None:
    import zoneinfo  # imported lazily: not every program that loads this module needs zoneinfo
    from importlib.util import find_spec

    if name == "UTC":
        return _zone(name, "UTC0", UTC)
    if not _NAME.fullmatch(name):
        return None
    package = find_spec("tzdata")
    folders = [Path(folder) for folder in zoneinfo.TZPATH]
    if package and package.origin:
        folders.append(Path(package.origin).with_name("zoneinfo"))
    return next(filter(None, (_in_file(folder / name, name) for folder in folders)), None)


def _in_file(path: Path, name: str = "") -> Zone | None:
    with suppress(OSError):
        return _parse(path.read_bytes(), name) if path.is_file() else None
    return None


def _by_rule(name: str, rule: str) -> Zone | None:
    return _parse(b"%s\n%s\n" % (_EMPTY_TZIF, rule.encode()), name) if _RULE.fullmatch(rule) else None


def _parse(tzif: bytes, name: str) -> Zone | None:
    from zoneinfo import ZoneInfo

    with suppress(ValueError, IndexError, struct.error):
        rule = tzif.split(b"\n")[-2].decode()
        if tzif.endswith(b"\n") and _RULE.fullmatch(rule):
            info = ZoneInfo.from_file(BytesIO(tzif))
            for at in (0, _HALF_YEAR_S):
                datetime.fromtimestamp(at, info).utcoffset()  # raises ValueError for an offset of a day or more
            return _zone(name or rule, rule, info)
    return None


def _zone(name: str, rule: str, info: tzinfo) -> Zone:
    return Zone("UTC" if rule == "UTC0" else name, rule, info)


class _LocalZone(tzinfo):
    """The host's local time zone, computed by the C library and not by `zoneinfo`.

    The periods then agree with the local time that cron and other programs on this host see. `zoneinfo` cannot tell
    which zone that is. On Windows, or if `TZ` has changed since the process started, no file or rule describes the
    zone, and only the C library knows when daylight saving time begins.
    """

    def utcoffset(self, local: datetime | None) -> timedelta | None:
        if local is None:
            return None
        return timedelta(seconds=local.replace(tzinfo=UTC).timestamp() - local.replace(tzinfo=None).timestamp())

    def fromutc(self, utc: datetime) -> datetime:
        return datetime.fromtimestamp(utc.replace(tzinfo=UTC).timestamp()).replace(tzinfo=self)

    def dst(self, _: datetime | None) -> None:
        return None

    def tzname(self, _: datetime | None) -> None:
        return None


LOCAL: Final = _LocalZone()
