"""What log events are made of: levels, kinds of fields, and how each kind is written into a line."""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum, StrEnum
from typing import Any, Final

from attrs import frozen

from coord.helpers.printable import printable
from coord.helpers.redaction import redact

LIMITED_PER_S: Final = 10
"""How many lines a second a limited event may write."""
TEXT_CHARACTERS_MAX: Final = 1_000
"""Longer texts are cut, so that a line stays within what a pipe takes at once."""
KEY_BYTES_SHOWN: Final = 128
LIST_ITEMS_SHOWN: Final = 64


class Level(IntEnum):
    """The severity of an event. The numbers are those of Python's `logging`."""

    DEBUG = 10
    INFO = 20
    WARN = 30
    ERROR = 40


class Kind(StrEnum):
    """What a field holds, and so how it is written; a field that does not apply is None, and left out."""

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
"""A clock that is set by less has not jumped."""
LONG_STALL_S: Final = 0.8
"""A shorter stall costs no leader, and is common on a busy machine."""
LONG_STALL_QUIET_S: Final = 5.0
"""Long stalls that end so far apart are two faults."""


@frozen
class Condition:
    """How the repeats of an event are recognized as one condition, and when that has ended."""

    by: tuple[str, ...] = ()
    """Events that differ in these fields are different conditions. Of `peer`, only the host counts, and of `error`
    and `reason` only the words."""
    until: tuple[str, ...] = ()
    """These events end it at once."""
    quiet_s: float = 10.0
    """It has ended after this time without a repeat."""
    is_timed: bool = False
    """True if `ms` is the time of each single repeat."""
    is_stall: bool = False
    """True if repeats of `LONG_STALL_S` are a condition of their own. Else short ones would keep it going, and hide
    the times of the long ones."""
    is_decision: bool = False
    """True if the event usually comes once. It has an end only if it repeats. An empty `by` means all fields."""


def clip(text: str | BaseException) -> str:
    """Return `text` fit for a log line: without secrets or control characters, at most `TEXT_CHARACTERS_MAX` long.

    An exception becomes its type and message. Untrusted input may hold line ends or escape sequences,
    which would forge lines on a console.
    """
    if isinstance(text, BaseException):
        text = f"{type(text).__name__}: {text}"
    # The end of a secret can be what tells it, so more is searched than is kept.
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
"""How a value of each kind is written into a line."""
