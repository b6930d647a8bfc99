"""Reads a line that a node wrote with `--log-format=console`. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from coord.observe.event_spec import Kind
from coord.observe.events import CATALOGUE
from coord.observe.explain.fields import COMMON

HEAD: Final = re.compile(r"(\d{4}-\d\d-\d\dT[\d:.]{8,15}Z) \[(debug|info|warn|error) *\] ([a-z0-9_.]+)")
"""The time, the level and the event."""

_QUOTED: Final = r"""'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+\""""
_FIELD: Final = re.compile(rf" (\w++)=({_QUOTED}|\[(?:(?:{_QUOTED})(?:, )?)*+\](?!\S)|\S*)")
_ITEM: Final = re.compile(_QUOTED)
_ESCAPE: Final = re.compile(r"\\(.)")


def _text(shown: str) -> str:
    # The log has escaped all that is not printable. So only quotes and backslashes are escaped again.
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
    """Return the line as its JSON form has it, or None if it is cut. `head` is a match of `HEAD`.

    The catalogue gives the types, because a member's id can look like a number.
    """
    time, level, name = head.groups()
    kinds = spec.fields if (spec := CATALOGUE.get(name)) else {}
    event: dict[str, Any] = {"ts": time, "level": level, "event": name}
    try:
        for field, shown in _FIELD.findall(head.string, head.end()):
            event[field] = _READERS.get(kinds.get(field) or COMMON.get(field, Kind.TEXT), _text)(shown)
            if field == "condition" and (start := CATALOGUE.get(shown)):
                # The end of a condition repeats the fields of its start.
                kinds = start.fields | kinds
    except ValueError:
        return None
    return event if "seq" in event else None
