"""Reads log files: single ones, directories and standard input, compressed or not, in UTF-8 or UTF-16."""

from __future__ import annotations

import bz2
import codecs
import gzip
import io
import lzma
import os
import sys
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

from coord.cli.commands.monitoring.explain.log_sources.lines import START, LineReader
from coord.command_base.errors import CommandError
from coord.files.text_file import UTF_16, encoding_of
from coord.limits import KIB

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

STANDARD_INPUT: Final = "-"

_CHUNK_BYTES: Final = 64 * KIB
_HEAD_BYTES: Final = 4 * KIB
_NAMES_SHOWN: Final = 3
_DECOMPRESSORS: Final[Mapping[bytes, Callable[[Any], Any]]] = {
    b"\x1f\x8b": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ\0": lzma.open,
}
_UNREADABLE: Final = {
    b"PK\x03\x04": "it is a zip archive: unpack it first",
    b"\x28\xb5\x2f\xfd": "it is compressed with zstd: run 'zstdcat FILE | coord explain -'",
    b"LPKSHHRH": "it is a journald file: run 'journalctl --file FILE -o json --all | coord explain -'",
}


def read_logs(names: Iterable[str], reader: LineReader) -> list[str]:
    """Feed the named files and directories to `reader`. Return notes on files that were unreadable or had no events.

    Raises `CommandError` if a name does not exist.
    """
    notes: list[str] = []
    others: list[str] = []
    for name, is_named in _files(names, notes):
        before = reader.events
        if problem := _read_file(name, reader, is_named):
            notes.append(problem)
        elif reader.events == before:
            others.append("standard input" if name == STANDARD_INPUT else name)
    if others and reader.events:
        more = f" and {len(others) - _NAMES_SHOWN} more" if len(others) > _NAMES_SHOWN else ""
        notes.append(f"No coord log events were found in {', '.join(others[:_NAMES_SHOWN])}{more}.")
    return notes


def _files(names: Iterable[str], notes: list[str]) -> list[tuple[str, bool]]:
    """Expand directories, and return each file once, with whether the user named it directly."""
    found: dict[str, tuple[str, bool]] = {}
    for name in names:
        if name == STANDARD_INPUT:
            found[name] = (name, True)
            continue
        try:
            os.stat(name)  # noqa: PTH116  # `Path` takes an empty name for the working directory
        except OSError as error:
            raise CommandError(
                f"cannot read {name}: {_reason(error)}", hint="pass log files or directories, or - for standard input"
            ) from None
        if not Path(name).is_dir():
            found[os.path.realpath(name)] = (name, True)
            continue
        walk = os.walk(name, onerror=lambda error: notes.append(f"Cannot read {error.filename}: {_reason(error)}."))
        for path in sorted(f"{Path(folder, file)}" for folder, _, files in walk for file in files):
            # Read only regular files, because reading a pipe or a device might never end.
            if os.path.isfile(path):  # noqa: PTH113  # `Path` raises for a folder that may not be entered
                found.setdefault(os.path.realpath(path), (path, False))
    return list(found.values())


def _read_file(name: str, reader: LineReader, is_named: bool) -> str:
    problems: list[str] = []
    try:
        if name == STANDARD_INPUT:
            reader.read(_texts(cast(io.BufferedIOBase, sys.stdin.buffer), is_named, problems))
        else:
            with Path(name).open("rb") as file:
                reader.read(_texts(file, is_named, problems))
    except OSError as error:
        problems.append(_reason(error))
    shown = "standard input" if name == STANDARD_INPUT else name
    return f"Cannot read all of {shown}: {problems[0]}." if problems else ""


def _texts(file: io.BufferedIOBase, is_named: bool, problems: list[str]) -> Iterator[str]:
    """Yield a file's decompressed and decoded text in chunks. If reading stops early, add the reason to `problems`."""
    head = file.read(_HEAD_BYTES)
    chunks: Iterator[bytes] = chain([head], _chunks(file, problems))
    for magic, decompress in _DECOMPRESSORS.items():
        if head.startswith(magic):
            chunks = _chunks(decompress(io.BufferedReader(_Joined(chunks))), problems)
            head = next(chunks, b"")
            chunks = chain([head], chunks)
            break
    if reason := next((reason for magic, reason in _UNREADABLE.items() if head.startswith(magic)), ""):
        problems.append(reason)
        return
    encoding = encoding_of(head)
    # Skip binary files that were only found in a directory. They may be a node's data files, which are large and
    # contain whatever clients wrote.
    if is_named or encoding == UTF_16 or b"\0" not in head.lstrip(b"\0") or _begins_as_log(head):
        yield from codecs.iterdecode(chunks, encoding, "replace")


def _begins_as_log(head: bytes) -> bool:
    """Return True if a file with zero bytes is still worth reading: a log with a zero-filled gap, or a tar archive."""
    return START.encode() in head.lstrip(b"\0").partition(b"\0")[0] or head[257:262] == b"ustar"


def _chunks(file: io.BufferedIOBase, problems: list[str]) -> Iterator[bytes]:
    try:
        # Use `read1`, because `read` would discard the data it has already decompressed when it hits a damaged part.
        while chunk := file.read1(_CHUNK_BYTES):
            yield chunk
    except (OSError, EOFError, zlib.error, lzma.LZMAError) as error:
        problems.append(_reason(error))


def _reason(error: Exception) -> str:
    if isinstance(error, OSError) and error.strerror:
        return error.strerror.lower()
    return "the file is truncated" if isinstance(error, EOFError) else "the file is corrupt"


class _Joined(io.RawIOBase):
    """Presents an iterator of byte chunks as a readable file.

    This lets a decompressor see the bytes that were already read to detect the format, since a pipe cannot seek back.
    """

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._left = b""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        view = memoryview(buffer)
        self._left = self._left or next(self._chunks, b"")
        size = min(len(view), len(self._left))
        view[:size] = self._left[:size]
        self._left = self._left[size:]
        return size
