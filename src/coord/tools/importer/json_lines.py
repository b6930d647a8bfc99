"""Reads what `coord export` has printed, also after an editor or a shell has saved it in its own way."""

from __future__ import annotations

import codecs
import json
import re
from base64 import b64decode
from collections.abc import Callable, Iterator
from typing import Any, BinaryIO, Final

from attrs import define

from coord.limits import IMPORT_BYTES_MAX, MIB
from coord.tools.errors import EXIT_INPUT, CommandError

HEAD_BYTES: Final = 16
TEXT_BYTES_MAX: Final = 2 * IMPORT_BYTES_MAX
_CHUNK_BYTES: Final = MIB
_OBJECT_CHARACTERS_MAX: Final = 48 * MIB
"""The largest request, with six characters for each byte."""
_FIELDS: Final = ("key", "key_base64", "value", "value_base64", "lease", "create_revision", "mod_revision", "version")
"""What `coord export` prints."""
_FIELDS_MAX: Final = 100
_BEGINNING: Final = re.compile(r'(?s)(?:[^"]{0,4096}+"(?:[^"\\]++|\\.?)*+"?){0,400}+[^"]{0,4096}+')
"""What an object can begin with. Only its strings may be long: a long list would take twenty times its size."""
_NO_OBJECT: Final = "is not an object with key and value"
_OF_COORD: Final = b"coord-snapshot\r\n"
"""How a file of `coord snapshot save` begins."""
_OF_UTF16: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
"""PowerShell writes this encoding with `>`."""
_GAP: Final = re.compile("[ \t\r\n\ufeff]*")
"""What stands between objects. Files that were joined have a byte order mark there."""
_EXAMPLE: Final = '{"key":"cfg/color","value":"blue"}'


def is_binary(data: bytes) -> bool:
    """Return True if a file that begins like this is not text."""
    start = data[:HEAD_BYTES]
    return start == _OF_COORD or (b"\0" in start and not start.startswith(_OF_UTF16))


def read_pairs(file: BinaryIO, name: str, warn: Callable[[list[str]], None]) -> tuple[dict[bytes, bytes], int]:
    """Return the pairs in a file of `coord export`, and how many were left out because they had a lease.

    Raises `CommandError`, which names the first wrong line. `name` is that of the file. `warn` gets what is ignored.
    """
    text = _Text(file, name)
    pairs: dict[bytes, bytes] = {}
    known, leased, size_bytes = set(_FIELDS), 0, 0
    for fields in text.objects():
        item = dict(fields)
        try:
            if len(item) < len(fields):
                raise ValueError("has a field for the second time")
            key, value = _bytes_of(item, "key"), _bytes_of(item, "value")
        except ValueError as error:
            raise text.wrong(str(error), _EXAMPLE) from None
        if not key or key in pairs:
            raise text.wrong("has a key for the second time" if key else "has an empty key")
        for unknown in sorted(item.keys() - known):  # S42
            if len(known) == _FIELDS_MAX:
                raise text.wrong("has too many fields that an import does not know", _EXAMPLE)
            known.add(unknown)
            warn([f"{name}, from line {text.line()} on: the field {unknown[:_FIELDS_MAX]!r} is ignored"])
        if str(item.get("lease") or "").strip("0"):
            leased += 1
            continue
        pairs[key] = value
        if (size_bytes := size_bytes + len(key) + len(value)) > IMPORT_BYTES_MAX:
            raise _too_large(name)
    return pairs, leased


@define
class _Text:
    """The text of a file, chunk by chunk. So a wrong line is found without reading all behind it."""

    file: BinaryIO
    name: str
    _text: str = ""
    _at: int = 0
    """Where the current object begins."""
    _lines: int = 0
    _columns: int = 0
    """How many lines ended before `_text`, and how many characters came after them."""

    def objects(self) -> Iterator[tuple[tuple[str, Any], ...]]:
        """Yield the fields of each object. One may take several lines, as `jq` prints it."""
        decoder = json.JSONDecoder(object_pairs_hook=tuple)
        for is_last in self._fill():
            while (gap := _GAP.match(self._text, self._at)) and gap.end() < len(self._text):
                self._at = gap.end()
                if self._text[self._at] == "[":
                    raise self.wrong(_NO_OBJECT, f"jq -c '.[]' makes lines of a list. A line is like {_EXAMPLE}")
                try:
                    item, end = decoder.raw_decode(self._text, self._at)
                except (ValueError, RecursionError) as error:
                    if not is_last and _BEGINNING.fullmatch(self._text, self._at):
                        break
                    raise self._no_json(error) from None
                if not isinstance(item, tuple):
                    raise self.wrong(_NO_OBJECT, _EXAMPLE)
                yield item
                self._at = end
            else:
                self._at = len(self._text)

    def line(self) -> int:
        """Return the number of the line in which the current object begins."""
        return self._lines + self._text.count("\n", 0, self._at) + 1

    def wrong(self, why: str, hint: str = "") -> CommandError:
        """Return the error for the current object."""
        return CommandError(f"{self.name}, line {self.line()} {why}: nothing was written", status=EXIT_INPUT, hint=hint)

    def _no_json(self, error: Exception) -> CommandError:
        if not isinstance(error, json.JSONDecodeError):
            return self.wrong("is no JSON", _EXAMPLE)
        self._at = error.pos
        return self.wrong(f"is no JSON at column {error.colno + (self._columns if error.lineno == 1 else 0)}", _EXAMPLE)

    def _fill(self) -> Iterator[bool]:
        """Drop the text that was used, and add more. Yield whether the file has ended."""
        data = self.file.read(_CHUNK_BYTES)
        if is_binary(data):
            hint = "unpack a compressed file first. A snapshot of etcd cannot be imported from a pipe"
            raise CommandError(f"{self.name} is no text: nothing was written", status=EXIT_INPUT, hint=hint)
        encoding = "UTF-16" if data.startswith(_OF_UTF16) else "UTF-8"
        decoder, size_bytes = codecs.getincrementaldecoder(encoding)(), 0
        while True:
            if (size_bytes := size_bytes + len(data)) > TEXT_BYTES_MAX:
                raise _too_large(self.name)
            try:
                self._text += decoder.decode(data, final=not data)
            except UnicodeDecodeError as error:
                self._text += error.object[: error.start].decode(error.encoding, "replace")
                self._at = len(self._text)
                raise self.wrong(f"is not in {encoding}", "save the file as UTF-8") from None
            yield not data
            if not data:
                return
            last_end = self._text.rfind("\n", 0, self._at)
            self._columns = self._at - last_end - 1 + (self._columns if last_end < 0 else 0)
            self._lines, self._text, self._at = self.line() - 1, self._text[self._at :], 0
            if len(self._text) > _OBJECT_CHARACTERS_MAX:
                raise self.wrong("has more than any node takes in a request")
            # An object that is not whole is read again with each chunk, so the chunks grow with it.
            data = self.file.read(max(_CHUNK_BYTES, len(self._text) // 8))


def _too_large(name: str) -> CommandError:
    most = f"{IMPORT_BYTES_MAX // MIB} MiB of keys and values, in {TEXT_BYTES_MAX // MIB} MiB of text"
    return CommandError(f"{name} has more than {most}: nothing was written", status=EXIT_INPUT, hint="split it")


def _bytes_of(item: dict[str, Any], name: str) -> bytes:
    """Return the key or the value. Raises `ValueError`, which says what the line has instead."""
    field = name if name in item else f"{name}_base64"
    if field not in item:
        raise ValueError(f"has no {name}")
    if field == name and f"{name}_base64" in item:
        raise ValueError(f"has both {name} and {name}_base64")
    text = item[field]
    if not isinstance(text, str):
        raise ValueError(f"has a {field} that is not in quotes")
    try:
        return text.encode() if field == name else b64decode(text, validate=True)
    except ValueError:
        raise ValueError(f"has a {field} that is no {'Unicode' if field == name else 'Base64'}") from None
