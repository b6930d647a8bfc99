"""Reads JSON one value at a time from a large file, tolerating the encodings that editors and shells produce."""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterator
from typing import Any, BinaryIO, Final

from attrs import Factory, define, field

from coord.command_base.errors import EXIT_INPUT, CommandError
from coord.command_base.progress import counted_read
from coord.files.text_file import UTF_16, encoding_of
from coord.limits import IMPORT_BYTES_MAX, MAX_REQUEST_BYTES_MAX, MIB

HEAD_BYTES: Final = 16
TEXT_BYTES_MAX: Final = 2 * IMPORT_BYTES_MAX
EXAMPLE: Final = 'example of a valid line: {"key":"cfg/color","value":"blue"}'
_CHUNK_BYTES: Final = MIB
_VALUE_CHARACTERS_MAX: Final = 6 * MAX_REQUEST_BYTES_MAX + MIB
"""The longest JSON value to accept. It has room for the largest request, even if each byte is escaped as six
characters, and for the other fields of a record."""
_AHEAD_CHARACTERS: Final = 256
"""How many characters to buffer ahead. With this many, a chunk boundary cannot split a number or the name of an
object's first field."""
_BEGINNING: Final = re.compile(r'(?s)(?:[^"]{0,4096}+"(?:[^"\\]++|\\.?)*+"?){0,400}+[^"]{0,4096}+')
"""Matches text that may be the start of an incomplete JSON value, so that it is worth reading more. Only strings may be
long, because a long list would take twenty times its size in memory once parsed."""
_OF_COORD: Final = b"coord-snapshot\r\n"
"""The first bytes of a file written by `coord snapshot save`."""
_GAP: Final = re.compile("[ \t\r\n\ufeff]*")
"""Matches the whitespace between JSON values, and byte order marks, which appear there if files were concatenated."""
_DECODER: Final = json.JSONDecoder(object_pairs_hook=tuple)


def is_binary(data: bytes) -> bool:
    """Return True if `data`, the first bytes of a file, shows that the file is binary rather than text."""
    start = data[:HEAD_BYTES]
    return start == _OF_COORD or (b"\0" in start and encoding_of(start) != UTF_16)


def too_large(name: str) -> CommandError:
    """Return the error for a file that exceeds the size limit of an import."""
    most = f"{IMPORT_BYTES_MAX // MIB} MiB of keys and values, or {TEXT_BYTES_MAX // MIB} MiB of text"
    hint = "split the input into smaller files, and import each of them"
    return CommandError(f"{name} has more than {most}: nothing was written", status=EXIT_INPUT, hint=hint)


@define
class JsonText:
    """A cursor in a JSON file that is read chunk by chunk, so an invalid line is reported without reading the rest.

    Its methods raise `CommandError`, which names the file and the line.
    """

    _file: BinaryIO
    name: str
    line: int = field(default=1, init=False)
    """The current line number. Right after a call of `value`, it is the line on which that value began."""
    _text: str = field(default="", init=False)
    _at: int = field(default=0, init=False)
    _counted: int = field(default=0, init=False)
    """The index in `_text` up to which newlines have been counted for `line`."""
    _columns: int = field(default=0, init=False)
    """How many characters of the first line in `_text` have already been dropped from the buffer."""
    _chunks: Iterator[bool] = field(default=Factory(lambda self: self._fill(), takes_self=True), init=False)

    def peek(self) -> str:
        """Skip whitespace, and return the next characters without consuming them. Returns "" at the end of the file."""
        while True:
            gap = _GAP.match(self._text, self._at)
            assert gap is not None
            self._go_to(gap.end())
            if len(self._text) - self._at >= _AHEAD_CHARACTERS or not next(self._chunks, False):
                return self._text[self._at : self._at + _AHEAD_CHARACTERS]

    def value(self) -> Any:
        """Parse and return the next JSON value. Objects become tuples of (name, value), so duplicate fields show."""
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
        """Return the error for an invalid line of the file, by default the current line."""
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
        hint = EXAMPLE if at < len(self._text) else "the file ends there, so it may be truncated"
        return self.wrong(f"is not valid JSON at column {self._columns_before() + 1}", hint)

    def _fill(self) -> Iterator[bool]:
        """Refill the buffer on each iteration: drop the consumed text, append a chunk, and yield True.

        At the end of the file, the generator stops and leaves the buffer unchanged.
        """
        read = counted_read("Reading the input", self._file)
        data = read(_CHUNK_BYTES)
        if is_binary(data):
            hint = "if the file is compressed, unpack it first. An etcd snapshot cannot be imported from a pipe"
            raise CommandError(f"{self.name} is not a text file: nothing was written", status=EXIT_INPUT, hint=hint)
        encoding = encoding_of(data)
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
                raise self.wrong(
                    f"is not valid UTF-{16 if encoding == UTF_16 else 8}", "save the file as UTF-8"
                ) from None
            if not data:
                return
            self._columns = self._columns_before()
            self._text = self._text[self._at :] + more
            self._at = self._counted = 0
            yield True
            unused = len(self._text) - self._at
            if unused > _VALUE_CHARACTERS_MAX:
                most = f"{MAX_REQUEST_BYTES_MAX // MIB} MiB"
                raise self.wrong(f"has a record that is larger than any node accepts in one request ({most})")
            # An incomplete value is parsed from its start again after each chunk. Grow the chunks with the value, to
            # avoid quadratic time.
            data = read(max(_CHUNK_BYTES, unused // 8))
