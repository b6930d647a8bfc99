"""Reads a line that a node wrote with `--log-format=console`. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from coord.explain.fields import COMMON
from coord.observe.event_spec import Kind
from coord.observe.events import CATALOGUE

HEAD: Final = re.compile(r"(\d{4}-\d\d-\d\dT[\d:.]{8,15}Z) \[(debug|info|warn|error) *\] ([a-z0-9_.]+)")
"""Matches the start of a console log line, and captures its time, level and event name."""

_QUOTED: Final = r"""'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+\""""
_FIELD: Final = re.compile(rf" (\w++)=({_QUOTED}|\[(?:(?:{_QUOTED})(?:, )?)*+\](?!\S)|\S*)")
_ITEM: Final = re.compile(_QUOTED)
_ESCAPE: Final = re.compile(r"\\(.)")


def _text(shown: str) -> str:
    # The logger had already escaped unprintable characters before it quoted the value, so the quoting only added
    # escapes for quotes and backslashes.
    return _ESCAPE.sub(r"\1", shown[1:-1]) if shown.startswith(("'", '"')) else shown


def _texts(shown: str) -> list[str]:
    return [_text(item) for item in _ITEM.findall(shown)]


_READERS: Final[Mapping[Kind, Callable[[str], object]]] = {
    Kind.INT: int,
    Kind.FLOAT: float,
    Kind.BOOL: "True".__eq__,
    Kind.TEXTS: _texts,
    Kind.IDS: _texts,
}


def parse_console(head: re.Match[str]) -> dict[str, Any] | None:
    """Parse a console log line into the dict that the JSON format would give, or None if the line is truncated.

    `head` is a match of `HEAD`. Field types come from the event catalogue, because a hex member id can look like a
    number.
    """
    time, level, name = head.groups()
    kinds = spec.fields if (spec := CATALOGUE.get(name)) else {}
    event: dict[str, Any] = {"ts": time, "level": level, "event": name}
    try:
        for field, shown in _FIELD.findall(head.string, head.end()):
            event[field] = _READERS.get(kinds.get(field) or COMMON.get(field, Kind.TEXT), _text)(shown)
            if field == "condition" and (start := CATALOGUE.get(shown)):
                # A log event with a `condition` field says that a repeated warning has ended. The field names that
                # warning, whose fields the event repeats, so use the warning's field types too.
                kinds = start.fields | kinds
    except ValueError:
        return None
    return event if "seq" in event else None
