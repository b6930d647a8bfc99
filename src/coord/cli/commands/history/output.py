"""Formats versions and changes of keys as text lines and as JSON.

In text lines, unprintable bytes are escaped and long values are shortened.
"""

from __future__ import annotations

import sys
from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final

from coord.cli.global_flags import Settings
from coord.cli.output.jsonl import text_field
from coord.cli.output.printer import Report, text_lines
from coord.cli.stdio import report_ignored, show
from coord.cli.terminal import CHANGE_TONES, toned
from coord.client.admin.history import KeyChange
from coord.text.printable import printable
from coord.text.quoting import quote
from coord.types import KeyValue

_SHOWN_BYTES: Final = 80
_CONTEXT_BYTES: Final = 20


class Output:
    """Prints each row as it is added. With `-w json`, it collects the rows and prints one document at the end."""

    def __init__(self, settings: Settings, name: str) -> None:
        self._printer = settings.printer("report")
        self._is_json = settings.format == "json"
        self.is_text = settings.format in ("simple", "table")
        self.is_on_screen = self.is_text and sys.stdout.isatty()
        """True if the rows are printed as text to a terminal, so that the user can be assumed to have seen them."""
        self.has_rows = False
        self._is_for_person = settings.is_for_person
        self._name = name
        self._objects: list[dict[str, Any]] = []
        if settings.hex:
            report_ignored(["--hex has no effect on this command: unprintable bytes are always escaped"])

    def row(self, line: str, fields: dict[str, Any]) -> None:
        """Add one row: `line` is its text form and `fields` its JSON form, in which keys and values are still bytes."""
        self.rows([None], lambda _: line, lambda _: fields)

    def rows[Item](
        self, items: Sequence[Item], line_of: Callable[[Item], str], fields_of: Callable[[Item], dict[str, Any]]
    ) -> None:
        """Add a row for each item, and compute only the form that is printed."""
        self.has_rows |= bool(items)
        if self.is_text:
            show(text_lines(map(line_of, items)))
        elif self._is_json:
            self._objects += (self._encoded(fields_of(item)) for item in items)
        else:
            for item in items:
                self._show(fields_of(item), [])

    def table(self, header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
        """Show a person one page of rows, as a table."""
        show(self._printer.report(Report(self._name, header, rows, {}, ())))

    def changes(self, changes: Sequence[KeyChange]) -> None:
        """Add a row for each change of a key. A person sees each row in the colour of its kind."""
        if not self._is_for_person:
            self.rows(changes, change_line, change_object)
            return
        self.has_rows |= bool(changes)
        lines = (toned(printable(change_line(one)), CHANGE_TONES[kind_of(one)], sys.stdout) for one in changes)
        show("".join(f"{line}\n" for line in lines).encode())

    def end(self, words: list[str], **summary: Any) -> None:
        """Finish the output with the sentences `words`, or in JSON with `summary` and any buffered rows."""
        self._show({self._name: self._objects, **summary} if self._is_json else summary, words)

    def _show(self, fields: dict[str, Any], words: list[str]) -> None:
        show(self._printer.report(Report(self._name, (), (), self._encoded(fields), words)))

    def _encoded(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Return `fields` with bytes encoded as in `coord get`: base64 for `json`, else text if possible."""
        encoded: dict[str, Any] = {}
        for name, value in fields.items():
            if isinstance(value, bytes):
                encoded |= {name: b64encode(value).decode()} if self._is_json else text_field(name, value)
            elif isinstance(value, list):
                encoded[name] = [self._encoded(one) if isinstance(one, dict) else one for one in value]
            else:
                encoded[name] = self._encoded(value) if isinstance(value, dict) else value
        return encoded


def value_text(value: bytes, other: bytes = b"") -> str:
    """Return a value in quotes. A long value is cut to an excerpt around its first difference from `other`."""
    if len(value) <= _SHOWN_BYTES:
        return quote(value)
    begin = max(0, _equal_bytes(value, other) - _CONTEXT_BYTES)
    end = begin + _SHOWN_BYTES
    return f"{'…' if begin else ''}{quote(value[begin:end])}{'…' if end < len(value) else ''} ({len(value)} bytes)"


def _equal_bytes(one: bytes, other: bytes) -> int:
    """Return the length of the common prefix. A loop over the bytes would take most of the command's time."""
    size = min(len(one), len(other))
    if one[:size] == other[:size]:
        return size
    difference = int.from_bytes(one[:size]) ^ int.from_bytes(other[:size])
    return size - (difference.bit_length() + 7) // 8


def kind_of(change: KeyChange) -> str:
    """Return whether the key was "added", "removed" or "changed"."""
    return "added" if change.before is None else "removed" if change.after is None else "changed"


def change_line(change: KeyChange) -> str:
    """Return a change as one line of text: its kind, the key, and the old and new value."""
    pairs = [pair for pair in (change.before, change.after) if pair is not None]
    others = [pair.value for pair in reversed(pairs)] if len(pairs) == 2 else [b""]
    texts = [value_text(pair.value, other) + lease_text(pair.lease) for pair, other in zip(pairs, others, strict=True)]
    return f"{kind_of(change):<7}  {quote(change.key)}  {' -> '.join(texts)}"


def lease_text(lease: int) -> str:
    """Return the suffix " (lease ID)" that is printed after a value, or an empty string if there is no lease."""
    return f" (lease {lease:016x})" if lease else ""


def change_object(change: KeyChange) -> dict[str, Any]:
    """Return a change as an object for JSON output."""
    before = _pair_object(change.before)
    after = _pair_object(change.after)
    return {"change": kind_of(change), "key": change.key, "before": before, "after": after}


def _pair_object(pair: KeyValue | None) -> dict[str, Any] | None:
    return None if pair is None else {"value": pair.value, "revision": pair.mod_revision, "lease": pair.lease}


def counts_text(counts: Counter[str]) -> str:
    """Return how many changes of each kind there are."""
    return ", ".join(f"{count} {kind}" for kind, count in sorted(counts.items()))
