"""Restores the types of a log line's fields, and limits their sizes to what a node could have written.

This is needed because some log collectors turn every value into a string.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import islice
from math import isfinite
from typing import Final

from coord.observe.event_spec import LIST_ITEMS_SHOWN, Kind
from coord.observe.events import CATALOGUE, ENTRY_FIELDS

TEXT_MAX: Final = 1_100
COMMON: Final = {
    **dict.fromkeys(("term", "seq", "debug_lines", "suppressed"), Kind.INT),
    "began": Kind.BOOL,
    **ENTRY_FIELDS,
}
"""The types of the non-text fields that any event can have."""
_FIELDS_MAX: Final = 40
_INT_MAX: Final = 2**63
_NUMBER: Final = re.compile(r"-?[0-9]{1,18}(\.[0-9]{1,20})?")
_ITEM: Final = re.compile(r"""(["'])(.*?)\1""")
_KINDS: Final = {
    name: COMMON | {field: kind for field, kind in spec.fields.items() if kind not in (Kind.TEXT, Kind.ID, Kind.KEY)}
    for name, spec in CATALOGUE.items()
}


def read_fields(name: str, line: Mapping[str, object]) -> dict[str, object]:
    """Return the fields of a log line of the event `name`, converted to their types and limited in size."""
    kinds = _KINDS.get(name, COMMON)
    if isinstance(condition := line.get("condition"), str):
        kinds = _KINDS.get(condition, COMMON) | kinds
    return {
        key: _typed(value[:TEXT_MAX], kinds.get(key)) if type(value) is str else _bounded(value)
        for key, value in islice(line.items(), _FIELDS_MAX)
        if type(key) is str and len(key) <= TEXT_MAX
    }


def read_seq(value: object) -> int:
    """Parse a line's sequence number, or return 0 if it is missing or invalid."""
    if isinstance(value, str):
        value = _typed(value, Kind.INT)
    return int(value) if isinstance(value, int | float) and 0 < value < _INT_MAX else 0


def read_run(value: object) -> str:
    """Return the id of a line's process, or an empty text if the line does not name it."""
    return value[:32] if isinstance(value, str) else ""


def _typed(text: str, kind: Kind | None) -> object:
    if kind is None:
        return text
    if kind is Kind.BOOL:
        return text.lower() in ("true", "1")
    if kind in (Kind.TEXTS, Kind.IDS):
        return [item for _, item in _ITEM.findall(text)]
    number = _NUMBER.fullmatch(text)
    return None if number is None else float(text) if number[1] else int(text)


def _bounded(value: object, is_item: bool = False) -> object:
    if isinstance(value, int):
        return value if -_INT_MAX < value < _INT_MAX else None
    if isinstance(value, str):
        return value[:TEXT_MAX]
    if isinstance(value, list) and not is_item:
        return [_bounded(item, is_item=True) for item in value[: LIST_ITEMS_SHOWN + 1]]
    return value if isinstance(value, float) and isfinite(value) else None
