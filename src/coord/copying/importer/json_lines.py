"""Parses keys and values from the output of `coord export`, `consul kv export` and `etcdctl get -w json`.

Consul and etcd put Base64 in the same fields in which coord puts plain text. Only their whole output shows that, so a
single record is never decoded.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable
from typing import Any, BinaryIO, Final

from attrs import define, field, frozen

from coord.command_base.errors import EXIT_INPUT, CommandError
from coord.copying.importer.json_text import EXAMPLE, JsonText, too_large
from coord.limits import IMPORT_BYTES_MAX
from coord.text.quoting import quote

_FIELDS: Final = ("key", "key_base64", "value", "value_base64", "lease", "create_revision", "mod_revision", "version")
"""The fields of a record that `coord export` prints."""
_EXPORTED: Final = ("key", "value", "create_revision", "mod_revision", "version")
"""The fields that `coord export` prints for every key and value that are text, in its order."""
_FIELDS_MAX: Final = 100
_SHOWN_MAX: Final = 100
_ANSWER_FIELDS: Final = ("header", "kvs", "more", "count")
_ANSWER: Final = re.compile(rf'{{\s*"({"|".join(_ANSWER_FIELDS)})"')
_BASE64: Final = re.compile(r"[A-Za-z0-9+/]*={0,2}")
_NO_OBJECT: Final = "is not a JSON object with the fields key and value"
_Item = dict[str, Any]


@frozen
class _Tool:
    """Another program whose JSON output can be imported. `encoded` names the fields that it encodes in Base64."""

    name: str
    encoded: tuple[str, ...]


_ETCD: Final = _Tool("'etcdctl get -w json'", ("key", "value"))
_CONSUL: Final = _Tool("'consul kv export'", ("value",))


def read_pairs(file: BinaryIO, name: str, warn: Callable[[list[str]], None]) -> tuple[dict[bytes, bytes], int]:
    """Return the keys and values in a file, and the number of keys that were left out because they had a lease.

    Raises `CommandError`, which names the first invalid line. `name` is the file's name for messages, and `warn` is
    called with warnings, such as about ignored fields.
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
    _known: set[str] = field(factory=lambda: set(_FIELDS))
    _size_bytes: int = 0
    _has_values: bool = False
    """True once any record has had a value. An etcd record without a `value` field does not count: etcd omits empty
    values, but so does `--keys-only`. A Consul record always counts."""

    def read(self) -> None:
        while ahead := self.text.peek():
            if ahead.startswith("["):
                self._read_list()
            elif _ANSWER.match(ahead):
                self._read_answer()
            else:
                self._add_single(self._item(self.text.value()))
        if self.pairs and not self._has_values:
            raise CommandError(
                f"{self.text.name} has keys, but no values: nothing was written",
                status=EXIT_INPUT,
                hint="export the keys without --keys-only. "
                """If all values really are empty, add them to the file with: jq '.kvs[].value = ""'""",
            )

    def _read_list(self) -> None:
        for _ in self.text.items():
            item = self._item(self.text.value())
            if (tool := _tool_of(item)) is _CONSUL and type(item["flags"]) in (int, float):
                self._add(item, tool)
            elif tool is None and item.keys() == {"key", "value"}:
                hint = (
                    "if the values are text, convert the list to JSON lines with jq -c '.[]'. "
                    "If they are Base64, rename the field to value_base64"
                )
                raise self.text.wrong("is in a list, and does not show whether its value is text or Base64", hint)
            else:
                self._add_single(item, is_in_list=True)

    def _read_answer(self) -> None:
        """Read a whole range response from `etcdctl get -w json`, record by record, since they are all on one line."""
        fields: list[tuple[str, Any]] = []
        count = 0
        for name in self.text.fields():
            if name == "kvs" and self.text.peek().startswith("["):
                for _ in self.text.items():
                    self._add(self._item(self.text.value()), _ETCD)
                    count += 1
            elif len(fields) == _FIELDS_MAX:
                raise self.text.wrong(f"has an object with more than {_FIELDS_MAX} fields", EXAMPLE)
            else:
                fields.append((name, self.text.value()))
        item = self._item(tuple(fields))
        if item.keys() - _ANSWER_FIELDS or item.get("kvs"):
            # The object is not an etcd range response after all, but a single key's record that has a similar field.
            self._add_single(item)
        elif not count and _is_set(item.get("count")):
            raise self.text.wrong("has a count of keys, but not the keys", "export the keys without --count-only")
        elif item.get("more"):
            remedy = "export it without --limit to get all keys"
            self.warn([f"{self.text.name} has only the first {count} keys of a range: {remedy}"])

    def _item(self, fields: object) -> _Item:
        if not isinstance(fields, tuple):
            raise self.text.wrong(_NO_OBJECT, EXAMPLE)
        if len(item := dict(fields)) < len(fields):
            raise self.text.wrong("has a duplicate field", EXAMPLE)
        return item

    def _add(self, item: _Item, tool: _Tool | None) -> None:
        """Add a record whose encoding is known: Base64 as `tool` writes it, or coord's format if `tool` is None."""
        self._keep(item, *self._pair(item, tool))

    def _add_single(self, item: _Item, *, is_in_list: bool = False) -> None:
        """Add a record as text, unless it could be one of etcd or Consul that is still in Base64.

        Nothing shows whether jq has decoded such a record, because `true` and `5432` are valid Base64 too.
        """
        tool = _tool_of(item)
        if tool is _CONSUL and item.get("value") is None:
            item["value"] = ""  # a folder
        if tool is not None and _may_be_encoded(item, tool):
            each = ".[] | " if is_in_list else ""
            hint = (
                f"if the records are in Base64, import the whole output of {tool.name} without editing it. If they "
                f"are text, as from 'coord export', first pipe them through jq -c '{each}{{key, value, lease, "
                "key_base64, value_base64} | del(.[] | nulls)'"
            )
            raise self.text.wrong(f"looks like a single record of {tool.name}, and may be text or Base64", hint)
        self._add(item, None)

    def _pair(self, item: _Item, tool: _Tool | None) -> tuple[bytes, bytes]:
        encoded = tool.encoded if tool else ()
        is_empty = tool is not None and item.get("value") is None
        self._has_values |= not is_empty or tool is _CONSUL
        try:
            return _bytes_of(item, "key", encoded), b"" if is_empty else _bytes_of(item, "value", encoded)
        except ValueError as error:
            hint = f"import the output of {tool.name} without editing it" if tool else EXAMPLE
            raise self.text.wrong(str(error), hint) from None

    def _keep(self, item: _Item, key: bytes, value: bytes) -> None:
        text = self.text
        if not key:
            raise text.wrong("has an empty key")
        if key in self.pairs:
            raise text.wrong("has a duplicate key", f"the key is {quote(key[:_SHOWN_MAX])}")
        # S42: nothing is dropped silently, so warn once about each unknown field of the records.
        for unknown in sorted(item.keys() - self._known):
            if unknown == "flags" and not _is_set(item[unknown]):
                continue  # Consul prints zero flags for every key, and ignoring them loses nothing
            if len(self._known) == _FIELDS_MAX:
                most = _FIELDS_MAX - len(_FIELDS)
                raise text.wrong(f"exceeds the limit of {most} different unknown field names per file", EXAMPLE)
            self._known.add(unknown)
            self.warn([f"{text.name}, from line {text.line} on: ignoring the unknown field {unknown[:_SHOWN_MAX]!r}"])
        if _is_set(item.get("lease")):
            self.leased += 1
            return
        self.pairs[key] = value
        self._size_bytes += len(key) + len(value)
        if self._size_bytes > IMPORT_BYTES_MAX:
            raise too_large(text.name)


def _tool_of(item: _Item) -> _Tool | None:
    """Return the tool (etcdctl or Consul) that seems to have printed a record, or None for coord's own format."""
    if "key_base64" in item or "value_base64" in item:
        return None
    if "mod_revision" in item or "create_revision" in item:
        # coord and etcd use the same field names. Only a line that begins as `coord export` prints it is surely text.
        return None if tuple(item)[: len(_EXPORTED)] == _EXPORTED else _ETCD
    # Consul's records have a numeric `flags` field. A converter or a spreadsheet may have quoted that number, or left a
    # zero empty.
    flags = item.get("flags") or 0
    return _CONSUL if "flags" in item and (type(flags) in (int, float) or str(flags).isdecimal()) else None


def _is_set(number: object) -> bool:
    """Return False for a missing or zero number, including zero in quotes, as etcd's gateway and coord print it."""
    return bool(str(number or "").strip("0"))


def _may_be_encoded(item: _Item, tool: _Tool) -> bool:
    """Return True if the fields that `tool` encodes are all valid Base64, and not all empty."""
    texts = [item.get(name) or "" for name in tool.encoded]
    return any(texts) and all(isinstance(one, str) and not len(one) % 4 and _BASE64.fullmatch(one) for one in texts)


def _bytes_of(item: _Item, name: str, encoded: tuple[str, ...]) -> bytes:
    """Return the decoded `key` or `value` field of a record. Raises `ValueError`, which says what is wrong with it."""
    field = name if name in item else f"{name}_base64"
    if field not in item:
        raise ValueError(f"has no {name}")
    if field == name and f"{name}_base64" in item:
        raise ValueError(f"has both {name} and {name}_base64")
    text = item[field]
    if not isinstance(text, str):
        raise ValueError(f"has a {field} that is not a JSON string")
    is_text = field == name and name not in encoded
    try:
        return text.encode() if is_text else b64decode(text, validate=True)
    except ValueError:
        raise ValueError(f"has a {field} that is not valid {'Unicode' if is_text else 'Base64'}") from None
