"""One line of a log, as the rules read it. Any field may be missing or of the wrong type."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Final

from attrs import define

from coord.explain.keys import readable
from coord.observe.events import CATALOGUE
from coord.text.printable import printable
from coord.types import host_of

CONDITION_ENDED: Final = "log.condition.ended"
HOST_ENDED: Final = "host.process.ended"
"""The name of a synthetic event, which represents a message from systemd or the kernel that a node's process has
ended."""
STARTED: Final = "node.identity.loaded"
DOWNTIME: Final = "node.downtime.measured"
LINK_UP: Final = ("peer.link.opened", "peer.link.accepted")
ROLLBACK_CODES: Final = ("lost-entries", "old-boot", "returning")
"""The codes with which a member is refused after its disk was rolled back."""
ERRORS: Final = ("node.process.failed", "wal.sync.failed", "store.flush.failed")
"""The fatal error events: a process exits after logging any of them."""
_LAST_WORDS: Final = frozenset({*ERRORS, "node.shutdown.started", "node.shutdown.finished"})
_LEVELS: Final = {"warn": "warning", "warning": "warning", "error": "error"}
_KNOWN_LEVELS: Final = {name: _LEVELS.get(spec.level.name.lower(), "") for name, spec in CATALOGUE.items()}
_LISTED_MAX: Final = 5
_NUMBER_MAX: Final = 2**63
"""Numeric fields at or above this value are treated as invalid. The bound must be high, because a revision can have 16
digits after a restore (S55)."""
_DURATION_MS_MAX: Final = 10**12


@define(eq=False)
class Event:
    """One log line of a node, with accessors that tolerate missing or mistyped fields.

    `logged_s` is its time on the node's own clock, and `at_s` is the same moment on the cluster's common clock. For a
    `log.condition.ended` line, `name` is the name of the repeated event, and `at_s` is the time of its last repeat.
    """

    name: str
    node: str
    logged_s: float
    at_s: float
    line: Mapping[str, object]
    cluster: str
    seq: int

    def text(self, field: str) -> str:
        """Return a text field, or an empty string if it is missing or not text."""
        value = self.line.get(field)
        return printable(value) if isinstance(value, str) else ""

    def key(self, field: str, *, is_beginning: bool = False) -> str:
        """Return a field that holds a store key, decoded to the text that the application wrote.

        `text` would return the key as the log has it, with its non-ASCII bytes escaped.
        """
        return readable(self.text(field), is_beginning=is_beginning)

    def texts(self, field: str) -> list[str]:
        """Return the texts in a field that is a list."""
        values = self.line.get(field)
        return [printable(one) for one in values if isinstance(one, str)] if isinstance(values, list) else []

    def number(self, field: str) -> float:
        """Return a field that is a count, a revision or a duration, or 0."""
        value = self.line.get(field)
        return value if isinstance(value, int | float) and 0 <= value < _NUMBER_MAX else 0

    def seconds(self, field: str = "ms") -> float:
        """Return a field that holds milliseconds, converted to seconds, or 0 if it is missing or invalid."""
        duration_ms = self.number(field)
        return duration_ms / 1000 if duration_ms < _DURATION_MS_MAX else 0

    @property
    def host(self) -> str:
        """The host of the client that the line is about, or an empty text."""
        return host_of(self.text("peer"))

    @property
    def reason_code(self) -> str:
        """The line's `ReasonCode` value, or an empty string if it has none."""
        return self.text("reason_code")

    @property
    def term(self) -> int:
        """The Raft term of the node."""
        return int(self.number("term"))

    @property
    def order(self) -> tuple[float, bool, int]:
        """The sort key of the event: by time, then a process's final lines first, then by `seq`.

        The middle part is needed because, with a coarse clock, the last lines of one process can have the same
        timestamp as the first lines of the next.
        """
        return self.at_s, self.name not in _LAST_WORDS or not self.line.get("role"), self.seq

    @property
    def is_end(self) -> bool:
        """True for a `log.condition.ended` line, which summarizes the repeats of an event."""
        return self.line.get("event") == CONDITION_ENDED


def level_of(name: str, line: Mapping[str, object]) -> str:
    """Return the level of a line: `warning`, `error`, or an empty string for lower levels.

    The level comes from the event catalogue, or from the line itself for an unknown event, which a newer release may
    have logged.
    """
    known = _KNOWN_LEVELS.get(str(line.get("condition")) if name == CONDITION_ENDED else name)
    return _LEVELS.get(str(line.get("level")).lower(), "") if known is None else known


def counted(count: int, noun: str) -> str:
    """Return "1 line" or "2 lines"."""
    return f"{count} {noun}{'s' if count != 1 else ''}"


def span(seconds: float) -> str:
    """Format a duration for use in a sentence, such as "250 ms" or "3 min"."""
    if round(seconds, 3) < 1:
        return f"{max(seconds, 0.001) * 1000:.0f} ms"
    if seconds < 120:
        return f"{seconds:.1f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"


def listed(names: Iterable[str]) -> str:
    """Format names as "a, b and c", without duplicates. A long list is cut short with "and 3 more"."""
    *most, last = list(dict.fromkeys(names)) or ["nobody"]
    if len(most) >= _LISTED_MAX:
        return f"{', '.join(most[:_LISTED_MAX])} and {len(most) + 1 - _LISTED_MAX} more"
    return f"{', '.join(most)} and {last}" if most else last


def show_time(at_s: float) -> str:
    """Return a time as the log writes it."""
    return datetime.fromtimestamp(max(at_s, 0), UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def show_second(at_s: float) -> str:
    """Format a time for use in a sentence, as RFC 3339 in whole seconds."""
    return f"{show_time(at_s)[:19]}Z"
