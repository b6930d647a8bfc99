"""Reads what `coord export` has printed, also after an editor or a shell has saved it in its own way."""

from __future__ import annotations

import codecs
import json
import re
from base64 import b64decode
from collections.abc import Iterator
from typing import Any, Final

from coord.cli.failure import EXIT_INPUT, CommandError

HEAD_BYTES: Final = 16
_OF_COORD: Final = b"coord-snapshot\r\n"
"""How a file of `coord snapshot save` begins."""
_OF_UTF16: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
"""PowerShell writes this encoding with `>`."""
_GAP: Final = re.compile("[ \t\r\n\ufeff]*")
"""What stands between objects. Files that were joined have the mark of their encoding there."""
_EXAMPLE: Final = '{"key":"cfg/color","value":"blue"}'


def is_binary(data: bytes) -> bool:
    """Tell whether a file that begins like this is no text."""
    start = data[:HEAD_BYTES]
    return start == _OF_COORD or (b"\0" in start and not start.startswith(_OF_UTF16))


def read_pairs(data: bytes, name: str) -> tuple[dict[bytes, bytes], int]:
    """Return the pairs in a file of `coord export`, and how many were left out because they had a lease.

    Raises `CommandError`, which names the first wrong line. `name` is that of the file.
    """
    text = _decoded(data, name)
    pairs: dict[bytes, bytes] = {}
    leased = 0
    for place, item in _objects(text, name):
        if not isinstance(item, dict):
            hint = (
                f"jq -c '.[]' makes lines of a list. A line is like {_EXAMPLE}" if isinstance(item, list) else _EXAMPLE
            )
            raise _wrong(name, text[:place], "is not an object with key and value", hint)
        try:
            key, value = _bytes_of(item, "key"), _bytes_of(item, "value")
        except ValueError as error:
            raise _wrong(name, text[:place], str(error), _EXAMPLE) from None
        if not key or key in pairs:
            raise _wrong(name, text[:place], "has a key for the second time" if key else "has an empty key")
        if str(item.get("lease") or "").strip("0"):
            leased += 1
        else:
            pairs[key] = value
    return pairs, leased


def _decoded(data: bytes, name: str) -> str:
    if is_binary(data):
        hint = "unpack a compressed file first. A snapshot of etcd cannot be imported from a pipe"
        raise CommandError(f"{name} is no text: nothing was written", status=EXIT_INPUT, hint=hint)
    encoding = "UTF-16" if data.startswith(_OF_UTF16) else "UTF-8"
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        before = data[: error.start].decode(encoding, "replace")
        raise _wrong(name, before, f"is not in {encoding}", "save the file as UTF-8") from None


def _objects(text: str, name: str) -> Iterator[tuple[int, Any]]:
    """Yield where each object begins, and the object. One may take several lines, as `jq` prints it."""
    decoder, end = json.JSONDecoder(), 0
    while (gap := _GAP.match(text, end)) and gap.end() < len(text):
        try:
            item, end = decoder.raw_decode(text, gap.end())
        except json.JSONDecodeError as error:
            raise _wrong(name, text[: error.pos], f"is no JSON at column {error.colno}", _EXAMPLE) from None
        except (ValueError, RecursionError):
            raise _wrong(name, text[: gap.end()], "is no JSON", _EXAMPLE) from None
        yield gap.end(), item


def _bytes_of(item: dict[str, Any], name: str) -> bytes:
    """Return the key or the value. Raises `ValueError`, which says what the line has instead."""
    field = name if name in item else f"{name}_base64"
    if field not in item:
        raise ValueError(f"has no {name}")
    text = item[field]
    if not isinstance(text, str):
        raise ValueError(f"has a {field} that is not in quotes")
    try:
        return text.encode() if field == name else b64decode(text, validate=True)
    except ValueError:
        raise ValueError(f"has a {field} that is no {'Unicode' if field == name else 'Base64'}") from None


def _wrong(name: str, before: str, why: str, hint: str = "") -> CommandError:
    """Return the error for the line that goes on after the text `before`."""
    number = before.count("\n") + 1
    return CommandError(f"{name}, line {number} {why}: nothing was written", status=EXIT_INPUT, hint=hint)
