"""Finds the keys and values in what `coord export`, `consul kv export` and `etcdctl get -w json` have printed.

The last two have Base64 under the names under which the first has text. So the fields around them decide.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable
from typing import Any, BinaryIO, Final

from attrs import define, field, frozen

from coord.limits import IMPORT_BYTES_MAX
from coord.tools.errors import EXIT_INPUT, CommandError
from coord.tools.importer.json_text import EXAMPLE, JsonText, too_large
from coord.tools.quoting import quote

_FIELDS: Final = ("key", "key_base64", "value", "value_base64", "lease", "create_revision", "mod_revision", "version")
"""What `coord export` prints."""
_FIELDS_MAX: Final = 100
_SHOWN_MAX: Final = 100
_ANSWER_FIELDS: Final = ("header", "kvs", "more", "count")
_ANSWER: Final = re.compile(rf'{{\s*"({"|".join(_ANSWER_FIELDS)})"')
_BASE64: Final = re.compile(rb"[A-Za-z0-9+/]*={0,2}")
_NO_OBJECT: Final = "is not an object with key and value"
_Item = dict[str, Any]


@frozen
class _Tool:
    """A program whose records have the fields `encoded` in Base64."""

    name: str
    encoded: tuple[str, ...]


_ETCD: Final = _Tool("'etcdctl get -w json'", ("key", "value"))
_CONSUL: Final = _Tool("'consul kv export'", ("value",))


@define
class _CutOut:
    """The records of a tool that jq has cut out. jq may have decoded them too, and earlier releases took them as text.

    One record cannot tell, because `true` and `5432` are Base64 as well. So all are kept as they are until the end.
    """

    pairs: dict[bytes, bytes] = field(factory=dict)
    text_line: int = 0
    """The first one that is no Base64."""
    valueless_line: int = 0
    has_base64: bool = False
    is_convincing: bool = False
    """A record is Base64 in a way in which text hardly is."""
    is_in_list: bool = False

    def note(self, encoded: list[bytes], line: int, *, has_value: bool) -> None:
        """Take in what a record shows."""
        if not has_value:
            self.valueless_line = self.valueless_line or line
        if not all(len(one) % 4 == 0 and _BASE64.fullmatch(one) for one in encoded):
            self.text_line = self.text_line or line
            return
        self.has_base64 |= any(encoded)
        self.is_convincing = self.is_convincing or not has_value or any(map(_is_hardly_text, encoded))


def read_pairs(file: BinaryIO, name: str, warn: Callable[[list[str]], None]) -> tuple[dict[bytes, bytes], int]:
    """Return the pairs in a file, and how many were left out because they had a lease.

    Raises `CommandError`, which names the first wrong line. `name` is that of the file. `warn` gets what is ignored.
    """
    reader = _Reader(JsonText(file, name), warn)
    reader.read()
    return reader.pairs, reader.leased


@define
class _Reader:
    text: JsonText
    warn: Callable[[list[str]], None]
    pairs: dict[bytes, bytes] = field(factory=dict)
    leased: int = 0
    _cut_out: dict[_Tool, _CutOut] = field(factory=dict)
    _known: set[str] = field(factory=lambda: set(_FIELDS))
    _size_bytes: int = 0
    _has_values: bool = False
    """A record has a value, or an empty one that is not etcd's. etcd prints none for that, as with `--keys-only`."""

    def read(self) -> None:
        while ahead := self.text.peek():
            if ahead.startswith("["):
                self._read_list()
            elif _ANSWER.match(ahead):
                self._read_answer()
            else:
                item = self._item(self.text.value())
                self._add_single(item, _tool_of(item))
        for tool, records in self._cut_out.items():
            self._settle(tool, records)
        if self.pairs and not self._has_values:
            raise CommandError(
                f"{self.text.name} has keys, but no values: nothing was written",
                status=EXIT_INPUT,
                hint="""get them without --keys-only. If all values are empty, say so: jq '.kvs[].value = ""'""",
            )

    def _read_list(self) -> None:
        for _ in self.text.items():
            item = self._item(self.text.value())
            if (tool := _tool_of(item)) is _CONSUL and type(item["flags"]) in (int, float):
                self._add(item, tool)
            elif tool is None and item.keys() == {"key", "value"}:
                hint = "if it is text, jq -c '.[]' makes lines of the list. If it is Base64, name it value_base64"
                raise self.text.wrong("is in a list, and does not show whether its value is text or Base64", hint)
            else:
                self._add_single(item, tool)
                if tool:
                    self._cut_out[tool].is_in_list = True

    def _read_answer(self) -> None:
        """Read an answer of etcd, which has all its records in one line."""
        fields: list[tuple[str, Any]] = []
        count = 0
        for name in self.text.fields():
            if name == "kvs" and self.text.peek().startswith("["):
                for _ in self.text.items():
                    self._add(self._item(self.text.value()), _ETCD)
                    count += 1
            elif len(fields) == _FIELDS_MAX:
                raise self.text.wrong("has too many fields that an import does not know", EXAMPLE)
            else:
                fields.append((name, self.text.value()))
        item = self._item(tuple(fields))
        if item.keys() - _ANSWER_FIELDS or item.get("kvs"):
            self._add_single(item, _tool_of(item))  # a record whose first field only has such a name
        elif not count and _is_set(item.get("count")):
            raise self.text.wrong("counts keys, but has none", "get them without --count-only")
        elif item.get("more"):
            self.warn([f"{self.text.name} has only the first {count} keys of a range: get it without --limit for all"])

    def _item(self, fields: object) -> _Item:
        if not isinstance(fields, tuple):
            raise self.text.wrong(_NO_OBJECT, EXAMPLE)
        if len(item := dict(fields)) < len(fields):
            raise self.text.wrong("has a field for the second time", EXAMPLE)
        return item

    def _add(self, item: _Item, tool: _Tool | None) -> None:
        """Add a record of which it is known what it has in Base64."""
        self._keep(self.pairs, item, *self._pair(item, tool, tool.encoded if tool else ()))

    def _add_single(self, item: _Item, tool: _Tool | None) -> None:
        if tool is None:
            self._add(item, None)
            return
        records = self._cut_out.setdefault(tool, _CutOut())
        key, value = self._pair(item, tool, ())
        encoded = [key, value] if "key" in tool.encoded else [value]
        records.note(encoded, self.text.line, has_value=item.get("value") is not None)
        self._keep(records.pairs, item, key, value)

    def _pair(self, item: _Item, tool: _Tool | None, encoded: tuple[str, ...]) -> tuple[bytes, bytes]:
        is_empty = tool is not None and item.get("value") is None
        self._has_values |= not is_empty or tool is _CONSUL
        try:
            return _bytes_of(item, "key", encoded), b"" if is_empty else _bytes_of(item, "value", encoded)
        except ValueError as error:
            hint = f"import what {tool.name} prints as it is" if tool and encoded else EXAMPLE
            raise self.text.wrong(str(error), hint) from None

    def _keep(self, pairs: dict[bytes, bytes], item: _Item, key: bytes, value: bytes) -> None:
        text = self.text
        if not key:
            raise text.wrong("has an empty key")
        if key in pairs:
            raise text.wrong("has a key for the second time", f"it is {quote(key[:_SHOWN_MAX])}")
        for unknown in sorted(item.keys() - self._known):  # S42
            if unknown == "flags" and not _is_set(item[unknown]):
                continue  # Consul prints it for each key, and nothing is lost
            if len(self._known) == _FIELDS_MAX:
                raise text.wrong("has too many fields that an import does not know", EXAMPLE)
            self._known.add(unknown)
            self.warn([f"{text.name}, from line {text.line} on: the field {unknown[:_SHOWN_MAX]!r} is ignored"])
        if _is_set(item.get("lease")):
            self.leased += 1
            return
        pairs[key] = value
        self._size_bytes += len(key) + len(value)
        if self._size_bytes > IMPORT_BYTES_MAX:
            raise too_large(text.name)

    def _settle(self, tool: _Tool, records: _CutOut) -> None:
        """Decide whether the records are in Base64, and say so wherever the other answer is possible."""
        about = f"{self.text.name} has single records of {tool.name}"
        each = ".[] | " * records.is_in_list
        remedy = "import the whole output"
        if records.is_in_list and tool is _CONSUL:
            about = f"{self.text.name} has edited records of {tool.name} (flags is no number)"
            remedy = "use jq '.[].flags = 0'"
        if is_encoded := records.is_convincing and not records.text_line:
            as_text = f"jq -c '{each}{{key, value, lease}}'"
            self.warn([f"{about}, and their Base64 is decoded. To take them as text: {as_text}"])
        elif records.valueless_line:
            raise self.text.wrong("has no value", EXAMPLE, records.valueless_line)
        elif records.has_base64:
            why = f", because line {records.text_line} is no Base64" if records.text_line else ""
            self.warn([f"{about}, which are taken as text{why}. To have Base64 decoded, {remedy}"])
        for key, value in records.pairs.items():
            name = b64decode(key) if is_encoded and "key" in tool.encoded else key
            if name in self.pairs:
                text = f"{self.text.name} has the key {quote(name[:_SHOWN_MAX])} twice: nothing was written"
                raise CommandError(text, status=EXIT_INPUT)
            self.pairs[name] = b64decode(value) if is_encoded else value


def _tool_of(item: _Item) -> _Tool | None:
    """Return the other program that may have printed a record."""
    if "key_base64" in item or "value_base64" in item:
        return None
    if "mod_revision" in item:
        # Only their order tells coord's fields from etcd's.
        first = next(name for name in item if name in ("value", "mod_revision"))
        return None if first == "value" else _ETCD
    # A converter or a spreadsheet may have quoted Consul's number, or left its zero out.
    flags = item.get("flags") or 0
    return _CONSUL if "flags" in item and (type(flags) in (int, float) or str(flags).isdecimal()) else None


def _is_set(number: object) -> bool:
    """Return False for zero, which etcd's gateway and coord put in quotes."""
    return bool(str(number or "").strip("0"))


def _is_hardly_text(base64: bytes) -> bool:
    """Return True if it is padded, or stands for text. A word that happens to be Base64 stands for random bytes."""
    decoded = b64decode(base64).decode("utf-8", "surrogateescape")
    return base64.endswith(b"=") or (bool(decoded) and "".join(decoded.split()).isprintable())


def _bytes_of(item: _Item, name: str, encoded: tuple[str, ...]) -> bytes:
    """Return the key or the value. Raises `ValueError`, which says what the line has instead."""
    field = name if name in item else f"{name}_base64"
    if field not in item:
        raise ValueError(f"has no {name}")
    if field == name and f"{name}_base64" in item:
        raise ValueError(f"has both {name} and {name}_base64")
    text = item[field]
    if not isinstance(text, str):
        raise ValueError(f"has a {field} that is not in quotes")
    is_text = field == name and name not in encoded
    try:
        return text.encode() if is_text else b64decode(text, validate=True)
    except ValueError:
        raise ValueError(f"has a {field} that is no {'Unicode' if is_text else 'Base64'}") from None
