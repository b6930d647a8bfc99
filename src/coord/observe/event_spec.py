"""What log events are made of: levels, kinds of fields, and how each kind is written into a line or read from one."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from enum import IntEnum, StrEnum
from typing import Any, Final

from attrs import frozen

from coord.text.printable import printable
from coord.text.redaction import redact

LIMITED_PER_S: Final = 10
"""A rate-limited event is written to the log at most this many times per second."""
TEXT_CHARACTERS_MAX: Final = 1_000
"""Longer text fields are truncated, so that a log line stays small enough to be written to a pipe atomically."""
KEY_BYTES_SHOWN: Final = 128
LIST_ITEMS_SHOWN: Final = 64
WITHOUT_LOCKS: Final = " without locks"
"""Ends the `kind` of suppressed lines about leases that held no lock. `coord explain` looks for these words."""
_YEAR_3000_S: Final = 32_503_680_000


class Level(IntEnum):
    """The severity of an event. The numbers are those of Python's `logging`."""

    DEBUG = 10
    INFO = 20
    WARN = 30
    ERROR = 40


class Kind(StrEnum):
    """The type of a log event's field, which decides how its value is formatted.

    A field that does not apply is passed as None, and is omitted from the line.
    """

    INT = "integer"
    FLOAT = "number"
    BOOL = "true or false"
    TEXT = "text"
    TEXTS = "list of texts"
    ID = "hexadecimal id"
    IDS = "list of hexadecimal ids"
    KEY = "key, escaped and cut"


@frozen
class EventSpec:
    """One event of the catalogue: `fields` maps each field's name to its kind."""

    name: str
    level: Level
    meaning: str
    fields: dict[str, Kind]
    limited: bool = False


CLOCK_JUMP_S: Final = 1.0
"""A change of the wall clock is reported as a jump only if it is at least this large."""
LONG_STALL_S: Final = 0.8
"""A stall of at least this duration counts as long. Shorter stalls do not normally cause a leader change, and are
common on a busy machine."""
LONG_STALL_QUIET_S: Final = 5.0
"""Two long stalls that end at least this far apart are reported as separate faults, and not as repeats of one."""


@frozen
class Condition:
    """Describes which repeats of a log event are collapsed into one ongoing condition, and when that condition ends."""

    by: tuple[str, ...] = ()
    """The names of the fields that identify a condition: occurrences that differ in one of them are tracked separately.
    The port in `peer`, and any numbers in `error` and `reason`, are ignored in that comparison."""
    until: tuple[str, ...] = ()
    """The names of the events that end the condition as soon as they are logged."""
    quiet_s: float = 10.0
    """The condition ends when its event has not repeated for this long."""
    is_timed: bool = False
    """True if the event's field `ms` is the duration of that single occurrence, so that the durations can be added
    up."""
    is_stall: bool = False
    """True if occurrences that last `LONG_STALL_S` or longer are tracked as a separate condition. Otherwise frequent
    short stalls would keep one condition open, and the log would not show when the long stalls happened."""
    is_decision: bool = False
    """True if the event normally occurs only once, like a vote. `log.condition.ended` is then written only if the event
    did repeat. For such an event, an empty `by` means that all fields must be equal to count as a repeat."""


def clip(text: str | BaseException) -> str:
    """Return `text` fit for a log line: without secrets or control characters, and cut at `TEXT_CHARACTERS_MAX`.

    A text that was cut ends with its original length. An exception becomes its type and message. Untrusted input may
    hold line ends or escape sequences, which would forge lines on a console.
    """
    if isinstance(text, BaseException):
        text = f"{type(text).__name__}: {text}"
    # Redact more text than will be kept, because a secret that straddles the cut may be recognizable only by its end.
    shown = redact(text[: 2 * TEXT_CHARACTERS_MAX])
    if len(text) > TEXT_CHARACTERS_MAX:
        shown = f"{shown[:TEXT_CHARACTERS_MAX]}… ({len(text)} characters)"
    return printable(shown)


def show_key(key: bytes) -> str:
    r"""Return a key as text: printable ASCII as it is, other bytes as `\x..`, cut at `KEY_BYTES_SHOWN`."""
    shown = repr(bytes(key[:KEY_BYTES_SHOWN]))[2:-1]
    return shown if len(key) <= KEY_BYTES_SHOWN else f"{shown}… ({len(key)} bytes)"


def show_id(number: int) -> str:
    """Return an id as hexadecimal text: JSON readers lose digits of integers above 2⁵³."""
    return f"{number:x}"


def parse_time(text: object) -> float | None:
    """Convert an RFC 3339 timestamp to Unix time, or return None if it is invalid."""
    if not isinstance(text, str):
        return None
    try:
        moment = datetime.fromisoformat(text)
        at_s = (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
    except ValueError, OverflowError:
        return None
    return at_s if 0 <= at_s < _YEAR_3000_S else None


def read_cluster(value: object) -> str:
    """Return the id of a line's cluster, or an empty text if the node did not know it yet."""
    return value[:16] if isinstance(value, str) and value != "0" and value.isalnum() else ""


def _items(show: Callable[[Any], str]) -> Callable[[Any], list[str]]:
    def render(values: Any) -> list[str]:
        shown = [show(value) for value in list(values)[:LIST_ITEMS_SHOWN]]
        return shown if len(values) <= LIST_ITEMS_SHOWN else [*shown, f"… ({len(values)})"]

    return render


RENDER: Final[dict[Kind, Callable[[Any], object]]] = {
    Kind.INT: int,
    Kind.FLOAT: lambda value: round(float(value), 3),
    Kind.BOOL: bool,
    Kind.TEXT: clip,
    Kind.TEXTS: _items(clip),
    Kind.ID: show_id,
    Kind.IDS: _items(show_id),
    Kind.KEY: show_key,
}
"""For each kind of field, the function that formats its value for a log line."""
