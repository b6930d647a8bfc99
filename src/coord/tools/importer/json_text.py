"""Reads JSON value by value from a file of any size, also after an editor or a shell has saved it in its own way."""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterator
from typing import Any, BinaryIO, Final

from attrs import Factory, define, field

from coord.limits import IMPORT_BYTES_MAX, MIB
from coord.tools.errors import EXIT_INPUT, CommandError

HEAD_BYTES: Final = 16
TEXT_BYTES_MAX: Final = 2 * IMPORT_BYTES_MAX
EXAMPLE: Final = '{"key":"cfg/color","value":"blue"}'
_CHUNK_BYTES: Final = MIB
_VALUE_CHARACTERS_MAX: Final = 48 * MIB
"""The largest request, with six characters for each byte."""
_AHEAD_CHARACTERS: Final = 256
"""With so many in sight, the end of a chunk cuts neither a number nor the name of an object's first field."""
_BEGINNING: Final = re.compile(r'(?s)(?:[^"]{0,4096}+"(?:[^"\\]++|\\.?)*+"?){0,400}+[^"]{0,4096}+')
"""What a value can begin with. Only its strings may be long: a long list would take twenty times its size."""
_OF_COORD: Final = b"coord-snapshot\r\n"
"""How a file of `coord snapshot save` begins."""
_OF_UTF16: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
"""PowerShell writes this encoding with `>`."""
_GAP: Final = re.compile("[ \t\r\n\ufeff]*")
"""What stands between values. Files that were joined have a byte order mark there."""
_DECODER: Final = json.JSONDecoder(object_pairs_hook=tuple)


def is_binary(data: bytes) -> bool:
    """Return True if a file that begins like this is not text."""
    start = data[:HEAD_BYTES]
    return start == _OF_COORD or (b"\0" in start and not start.startswith(_OF_UTF16))


def too_large(name: str) -> CommandError:
    """Return the error for a file that no import can take."""
    most = f"{IMPORT_BYTES_MAX // MIB} MiB of keys and values, in {TEXT_BYTES_MAX // MIB} MiB of text"
    return CommandError(f"{name} has more than {most}: nothing was written", status=EXIT_INPUT, hint="split it")


@define
class JsonText:
    """A place in a file that is read chunk by chunk. So a wrong line is found without reading all behind it.

    Its methods raise `CommandError`, which names the file and the line.
    """

    _file: BinaryIO
    name: str
    line: int = field(default=1, init=False)
    """That of the place. Right after `value`, it is the one in which the value began."""
    _text: str = field(default="", init=False)
    _at: int = field(default=0, init=False)
    _counted: int = field(default=0, init=False)
    """The place in `_text` that `line` is for."""
    _columns: int = field(default=0, init=False)
    """How many characters the first line of `_text` had before it."""
    _chunks: Iterator[bool] = field(default=Factory(lambda self: self._fill(), takes_self=True), init=False)

    def peek(self) -> str:
        """Go to what comes next, and return its beginning. That is empty at the end of the file."""
        while True:
            gap = _GAP.match(self._text, self._at)
            assert gap is not None
            self._go_to(gap.end())
            if len(self._text) - self._at >= _AHEAD_CHARACTERS or not next(self._chunks, False):
                return self._text[self._at : self._at + _AHEAD_CHARACTERS]

    def value(self) -> Any:
        """Return the next value whole. An object is a tuple of its fields, so that one that comes twice shows."""
        self.peek()
        while True:
            try:
                value, self._at = _DECODER.raw_decode(self._text, self._at)
                return value
            except (ValueError, RecursionError) as error:
                if _BEGINNING.fullmatch(self._text, self._at) and next(self._chunks, False):
                    continue
                raise self._no_json(error.pos if isinstance(error, json.JSONDecodeError) else self._at) from None

    def items(self, brackets: str = "[]") -> Iterator[None]:
        """Go through the list that comes next. Yield before each item, which the caller has to read."""
        self._take(brackets[0])
        if not self.peek().startswith(brackets[1]):
            yield
            while self.peek().startswith(","):
                self._take(",")
                yield
        self._take(brackets[1])

    def fields(self) -> Iterator[str]:
        """Go through the object that comes next. Yield the name of each field, whose value the caller has to read."""
        for _ in self.items("{}"):
            if not self.peek().startswith('"'):
                raise self._no_json(self._at)
            name = self.value()
            self._take(":")
            yield name

    def wrong(self, why: str, hint: str = "", line: int = 0) -> CommandError:
        """Return the error for a line, by default for the current one."""
        text = f"{self.name}, line {line or self.line} {why}: nothing was written"
        return CommandError(text, status=EXIT_INPUT, hint=hint)

    def _take(self, character: str) -> None:
        if not self.peek().startswith(character):
            raise self._no_json(self._at)
        self._at += 1

    def _go_to(self, at: int) -> None:
        self.line += self._text.count("\n", self._counted, at)
        self._at = self._counted = at

    def _columns_before(self) -> int:
        last_end = self._text.rfind("\n", 0, self._at)
        return self._at - last_end - 1 + (self._columns if last_end < 0 else 0)

    def _no_json(self, at: int) -> CommandError:
        self._go_to(at)
        hint = EXAMPLE if at < len(self._text) else "the file ends there, so it may be cut off"
        return self.wrong(f"is no JSON at column {self._columns_before() + 1}", hint)

    def _fill(self) -> Iterator[bool]:
        """Drop the text that was used, add more, and yield True. Without more, the text stays as it is."""
        data = self._file.read(_CHUNK_BYTES)
        if is_binary(data):
            hint = "unpack a compressed file first. A snapshot of etcd cannot be imported from a pipe"
            raise CommandError(f"{self.name} is no text: nothing was written", status=EXIT_INPUT, hint=hint)
        encoding = "UTF-16" if data.startswith(_OF_UTF16) else "UTF-8"
        decoder = codecs.getincrementaldecoder(encoding)()
        size_bytes = 0
        while True:
            if (size_bytes := size_bytes + len(data)) > TEXT_BYTES_MAX:
                raise too_large(self.name)
            try:
                more = decoder.decode(data, final=not data)
            except UnicodeDecodeError as error:
                self._text += error.object[: error.start].decode(error.encoding, "replace")
                self._go_to(len(self._text))
                raise self.wrong(f"is not in {encoding}", "save the file as UTF-8") from None
            if not data:
                return
            self._columns = self._columns_before()
            self._text = self._text[self._at :] + more
            self._at = self._counted = 0
            yield True
            unused = len(self._text) - self._at
            if unused > _VALUE_CHARACTERS_MAX:
                raise self.wrong("has more than any node takes in a request")
            # A value that is not whole is read again with each chunk, so the chunks grow with it.
            data = self._file.read(max(_CHUNK_BYTES, unused // 8))
