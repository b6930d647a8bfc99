"""Parses the journal lines in which systemd and the kernel report that a node's process has ended. Pure.

Those lines do not name a member, and often lack the year or time zone. These are taken from the node's own last log
line in the same file.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

from attrs import define, field, frozen

from coord.explain.event import HOST_ENDED, show_time
from coord.observe.event_spec import parse_time

_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_PREFIX: Final = re.compile(r"([^{]{6,48}?\d(?:Z|\]| [A-Z]{3,5})?) (?:(\S+) )??([\w@.()-]+)(?:\[(\d+)\])?: ")
_STAMP: Final = re.compile(
    r"(?:(\d{4}-\d\d-\d\d)|([A-Z][a-z]{2}) +(\d\d?))[ T](\d\d:\d\d:\d\d(?:\.\d+)?(?:[+-][\d:]+)?)"
)
_ABOUT_UNIT: Final = re.compile(r"(?:(Starting|Started|Stopping) )?(\S+)\.service\b")
_KILLED: Final = re.compile(r"[Oo]ut of memory: Killed process (\d+)")
_CAUSES: Final = {
    "watchdog": re.compile(r": Watchdog timeout|result 'watchdog'"),
    "memory": re.compile(r"OOM killer|result 'oom-kill'|systemd-oomd killed|[Oo]ut of memory: Killed"),
    "timeout": re.compile(r"timed out\. (?:Terminating|Killing|Aborting)|result 'timeout'"),
    "exit": re.compile(r": Main process exited, (?!code=exited, status=0/|code=killed, status=15/)"),
    "stop": re.compile(r"^Stopping "),
}
_ZONE_STEP_S: Final = 900
_SOURCES_MAX: Final = 64
_HELD_MAX: Final = 1_000
_MESSAGE_MAX: Final = 2_000


@frozen
class Entry:
    """One parsed line of journald or syslog output. Fields that the line's format lacks are empty."""

    message: str
    stamp: str = ""
    host: str = ""
    program: str = ""
    pid: str = ""
    unit: str = ""
    is_failure: bool = field(default=False, kw_only=True)
    """True if `message` is the error of a node that could not read its settings, and so does not know its name."""


def entry_of(line: str | Mapping[str, Any]) -> Entry:
    """Return the parts of a line of `journalctl` or syslog, as text or as JSON."""
    if isinstance(line, str):
        prefix = _PREFIX.match(line := line[:_MESSAGE_MAX])
        return Entry(line[prefix.end() :], *prefix.groups("")) if prefix else Entry(line)
    names = ("MESSAGE", "__REALTIME_TIMESTAMP", "_HOSTNAME", "SYSLOG_IDENTIFIER", "_PID", "_SYSTEMD_UNIT")
    message, time_us, *rest = (str(line.get(name, ""))[:_MESSAGE_MAX] for name in names)
    return Entry(message, show_time(int(time_us) / 1e6) if re.fullmatch(r"[0-9]{1,16}", time_us) else "", *rest)


@define
class _Source:
    """A node seen in the file, with its last log `event` and the raw `line` that contained it.

    `at_s` is the time of the last event that was derived for it from systemd's or the kernel's lines.
    """

    event: Mapping[str, Any]
    line: str | Mapping[str, Any]
    unit: str = ""
    pid: str = ""
    at_s: float = 0.0
    has_ended: bool = False
    is_restarting: bool = False
    """True if a new process was started for this node, but has not logged anything yet."""
    is_later: bool = False
    """True if the node's log line `event` is later than the systemd or kernel lines that are being attributed to the
    node. That happens for lines that came before the node had logged anything."""


@define
class Journal:
    """Tracks the nodes in one log file, and turns systemd's and the kernel's lines about them into events.

    `now_s` supplies the year for timestamps if no node's line does.
    """

    now_s: float
    _sources: dict[str, _Source] = field(factory=dict)
    _starting: str = ""
    _is_awaited: bool = False
    _error: str = ""
    _held: deque[Entry] = field(factory=lambda: deque(maxlen=_HELD_MAX))
    """Journal lines that came before the first line of any node. They are held until the node's name is known."""

    def note(self, event: Mapping[str, Any], line: str | Mapping[str, Any]) -> list[dict[str, Any]]:
        """Record a node's log event and its raw line, and return events for any systemd or kernel lines before it.

        Such lines do not name the node, so they are held back until the first log event in the file reveals its name.
        """
        earlier = self._release(_Source(event, line, is_later=True)) if self._held else []
        known = self._sources.pop(node := str(event.get("node")), None)
        unit, pid = (known.unit, known.pid) if known else ("", "")
        if event.get("event") == "node.process.started":
            unit = unit or self._starting
            pid = str(event.get("pid"))
        if len(self._sources) < _SOURCES_MAX:
            self._sources[node] = _Source(
                event, line, unit, pid, has_ended=event.get("event") == "node.shutdown.finished"
            )
        self._starting = self._error = ""
        return earlier

    def end(self) -> list[dict[str, Any]]:
        """At the end of a file in which no node has logged, return the events for systemd's and the kernel's lines.

        Those lines were held back until a node's name was known. The host name is used in its place.
        """
        host = self._held[0].host if self._held else ""
        event = {"node": host or "coord", "ts": show_time(self.now_s)}
        return self._release(_Source(event, {"_HOSTNAME": host}, is_later=True))

    def _hold(self, entry: Entry) -> list[dict[str, Any]] | None:
        if self._sources:
            return None
        self._held.append(entry)
        return []

    def _release(self, source: _Source) -> list[dict[str, Any]]:
        earlier = Journal(self.now_s, {"": source})
        events = [event for entry in self._held for event in earlier.read(entry) or ()]
        self._held.clear()
        return events

    def read(self, entry: Entry) -> list[dict[str, Any]] | None:
        """Return the events for a line from systemd, the kernel or a failed start, or None if it concerns no node."""
        if entry.is_failure:
            if (source := self._source(entry, entry.unit.removesuffix(".service") or "coord", "")) is None:
                return self._hold(entry)
            source.is_restarting = True
            self._error = entry.message
            return [self._event(source, entry, "refused")]
        if entry.message.startswith("Error: ") and entry.program in ("coord", ""):
            return self._refused_start(entry) if self._sources or not entry.program else self._hold(entry)
        about = _ABOUT_UNIT.match(entry.message)
        killed = _KILLED.search(entry.message)
        if entry.program not in ("systemd", "kernel", "(coord)", "") or not (about or killed):
            return None
        is_start = bool(about and about[1] in ("Starting", "Started"))
        self._starting = about[2] if about and is_start else ""
        source = self._source(entry, about[2] if about else "", killed[1] if killed else "")
        if source is None:
            return self._hold(entry) if about and about[2] == "coord" else None
        if about and about[1] == "Started" and self._is_awaited and source.event.get("level") != "info":
            # systemd reports "Started" once the node is serving. At the log level warn, the node does not log that
            # itself, so generate the event here.
            source.has_ended = source.is_restarting = self._is_awaited = False
            return [self._event(source, entry, "") | {"event": "node.service.ready"}]
        self._is_awaited = bool(about and about[1] == "Starting")
        if "Failed at step" in entry.message:
            self._error = entry.message
        cause = next((name for name, words in _CAUSES.items() if words.search(entry.message)), "")
        source.is_restarting |= source.has_ended and (is_start or bool(self._error))
        source.has_ended |= cause == "exit"
        return [self._event(source, entry, cause)] if cause else []

    def _refused_start(self, entry: Entry) -> list[dict[str, Any]] | None:
        """Handle the plain-text "Error: ..." line that a node prints when its settings are invalid.

        Under systemd, the error is attached to the exit line that follows. Without systemd there is no such line, so
        the event is generated here, but only if the file has just one node and its previous process has ended.
        Otherwise the error cannot be attributed to a node, and None is returned.
        """
        self._error = entry.message.removeprefix("Error: ")
        sources = list(self._sources.values())
        if entry.program or len(sources) != 1 or not sources[0].has_ended:
            return [] if entry.program else None
        sources[0].is_restarting = True
        return [self._event(sources[0], entry, "refused")]

    def _source(self, entry: Entry, unit: str, pid: str) -> _Source | None:
        """Return the node with this systemd unit or pid, or None.

        If several nodes could be meant, it does not guess.
        """
        here = {
            node: (one, own) for node, one in self._sources.items() if (own := entry_of(one.line)).host == entry.host
        }
        for node, (source, own) in reversed(here.items()):
            units = (own.unit.removesuffix(".service") or source.unit, f"coord@{node}", f"coord-{node}")
            if (pid and pid == (own.pid or source.pid)) or (unit and unit in units):
                return source
        return next(iter(here.values()))[0] if unit == "coord" and len(here) == 1 else None

    def _event(self, source: _Source, entry: Entry, cause: str) -> dict[str, Any]:
        near_s = parse_time(source.event.get("ts")) or self.now_s
        at_s = _time_of(entry.stamp, near_s)
        own_s = _time_of(entry_of(source.line).stamp, near_s)
        if at_s is not None and own_s is not None:
            at_s -= round((own_s - near_s) / _ZONE_STEP_S) * _ZONE_STEP_S
        # A timestamp in whole seconds can seem up to a second earlier than the previous line, so move it just after
        # that line. A larger step back is kept, since it comes from reversed output (`journalctl -r`).
        after_s = max(source.at_s, (at_s or near_s - 1) if source.is_later else near_s) + 1e-5
        source.at_s = after_s if at_s is None or after_s - 1 < at_s < after_s else at_s
        error, self._error = self._error, ""
        return {
            "ts": show_time(source.at_s), "event": HOST_ENDED, "cause": cause, "text": entry.message, "error": error,
            "is_start": source.is_restarting or (source.is_later and bool(error)),
            "node": source.event.get("node"), "cluster": source.event.get("cluster"),
        }  # fmt: skip


def _time_of(stamp: str, near_s: float) -> float | None:
    """Parse a journal timestamp.

    Without a zone it is taken as UTC, and without a year it is placed nearest `near_s`.
    """
    if (found := _STAMP.search(stamp)) is None:
        return None
    date, month, day, time = found.groups()
    year = datetime.fromtimestamp(near_s, UTC).year
    dates = (
        [f"{year + step}-{_MONTHS.index(month) + 1:02}-{day:0>2}" for step in (-1, 0, 1)]
        if month in _MONTHS
        else [date]
    )
    times = filter(None, (parse_time(f"{one}T{time}") for one in dates))
    return min(times, key=lambda at_s: abs(at_s - near_s), default=None)
