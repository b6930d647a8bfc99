"""Opens and checks snapshot files of coord and etcd, for the `coord snapshot` commands."""

from __future__ import annotations

import io
import random
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO, Final, Protocol, runtime_checkable

from coord.cli.commands.backups.packed_files import START_BYTES, packing_of
from coord.cli.commands.backups.snapshot.bucket import Stored, list_hint, pointing_to_list
from coord.cli.flags import Parsed
from coord.cli.progress import showing_progress
from coord.command_base.errors import CommandError, bad_arguments
from coord.command_base.progress import Phase, counted_read
from coord.copying.bucket.names import backups_among
from coord.copying.bucket.url import is_url
from coord.etcd.files.bolt_pages import is_like_meta
from coord.etcd.files.bolt_reader import open_bolt, size_of
from coord.limits import MIB
from coord.store.snapshot.contents import Contents
from coord.store.snapshot.contents import inspect as inspect_snapshot
from coord.store.snapshot.file import Read
from coord.text.shell import for_shell

PIPE: Final = "-"
VERIFYING: Final = "Verifying"


def file_of(line: Parsed) -> str:
    """Return the file that the command line names. Raises `CommandError` if there is not exactly one."""
    if len(line.words) != 1:
        raise bad_arguments(
            "this command needs exactly one argument: a snapshot file or URL",
            "for example: backup.snapshot, or - for a pipe",
        )
    return line.words[0]


def locate(name: str | Stored, *, only_inspects: bool = False) -> str | Stored:
    """If `name` is a bucket URL, return the stored backup that it refers to. Otherwise return `name` unchanged."""
    return Stored.find(name, only_inspects=only_inspects) if isinstance(name, str) and is_url(name) else name


_SPARE_BYTES: Final = 256 * MIB
_FOREIGN: Final = (
    (
        0,
        b"age-encryption.org",
        "it is encrypted",
        "decrypt it first, for example: age -d -i KEY {0} | coord snapshot verify -",
    ),
    (0, b"{", "it looks like keys exported as JSON", "to import these keys, run: coord import {0}"),
    (
        16,
        b"\xde\xc0\xef\xbe",
        "it is the database file from a node's data directory",
        "this file alone cannot be restored. If you have the whole data directory, run: coord recover --show DIR",
    ),
)
"""Kinds of files that are often mistaken for snapshots. Each entry has the offset of the magic bytes, those bytes, a
description for the error, and the command to suggest instead."""


@contextmanager
def open_snapshot(name: str | Stored, *, is_checked: bool = True, doing: str = "Reading") -> Iterator[tuple[Read, str]]:
    """Open a snapshot file, a URL, or standard input for `-`. Yield a read function and a name for messages.

    An etcd snapshot is converted to coord's format as it is read. Its SHA-256 is verified if `is_checked`. A terminal
    shows the progress, as the phase `doing`.
    """
    with showing_progress("Looking for the backup"), _opened(locate(name), is_checked, doing) as opened:
        yield opened


@contextmanager
def _opened(name: str | Stored, is_checked: bool, doing: str) -> Iterator[tuple[Read, str]]:
    if isinstance(name, Stored):
        with name.open() as pipe, _piped(pipe.read, str(name), is_checked, doing) as read:
            yield read, str(name)
        return
    if name == PIPE:
        with _piped(counted_read(doing, sys.stdin.buffer), "standard input", is_checked, doing) as read:
            yield read, "standard input"
        return
    path = Path(name)
    if path.is_dir():
        has_backups = bool(backups_among(one.name for one in path.glob("*")))
        recover = f"if it is a node's data directory, inspect it with: coord recover --show {for_shell(name)}"
        hint = list_hint(name) if has_backups else recover
        raise CommandError(f"{name} is a directory, not a snapshot file", hint=hint)
    with path.open("rb") as file, pointing_to_list(str(path.parent)) if backups_among([path.name]) else nullcontext():
        if not file.seekable():
            with _piped(counted_read(doing, file), name, is_checked, doing) as read:
                yield read, name
            return
        refuse_foreign_file(file, name, name)
        yield read_file(file, name, doing, is_checked=is_checked), name


@contextmanager
def _piped(read_pipe: Read, name: str, is_checked: bool, doing: str) -> Iterator[Read]:
    """Yield a function that reads a snapshot from a pipe.

    An etcd snapshot needs random access, so it is first copied to a temporary file.
    """
    start = read_pipe(START_BYTES)
    _refuse_foreign(name, start, "FILE")
    if not is_like_meta(start):
        first = io.BytesIO(start)

        def read(length: int) -> bytes:
            data = first.read(length)
            return data + read_pipe(length - len(data))

        yield read
        return
    with tempfile.TemporaryFile() as file:
        # Limit the copy, because the pipe may never end. The bolt header gives the database's size, but a file that was
        # copied from etcd's data directory has unused space after that, so allow some extra.
        chunk = start + read_pipe(MIB)
        size_max = size_of(chunk) + _SPARE_BYTES
        while chunk:
            if file.tell() + len(chunk) > size_max:
                raise CommandError(
                    f"{name} is not a valid etcd snapshot: it is much longer than the database size in its header",
                    hint="take the snapshot again",
                )
            file.write(chunk)
            chunk = read_pipe(MIB)
        file.seek(0)
        yield read_file(file, name, doing, is_checked=is_checked)


def refuse_foreign_file(file: BinaryIO, name: str, name_in_hint: str) -> None:
    """Raise `CommandError` if a seekable file is of a kind that is often mistaken for a snapshot. Else rewind it."""
    file.seek(0)
    _refuse_foreign(name, file.read(START_BYTES), name_in_hint)
    file.seek(0)


def _refuse_foreign(name: str, start: bytes, file: str) -> None:
    if packing := packing_of(start):
        hint = packing.hint(file, "| coord snapshot verify -")
        raise CommandError(f"{name} is not a snapshot: {packing.description}", hint=hint)
    for offset, magic, what, remedy in _FOREIGN:
        if start.startswith(magic, offset):
            raise CommandError(f"{name} is not a snapshot: {what}", hint=remedy.format(for_shell(file)))


def read_file(file: BinaryIO, name: str, doing: str, *, is_checked: bool = True) -> Read:
    """Begin the phase `doing`, and return a reader that presents a seekable snapshot file in coord's format."""
    bolt = open_bolt(file, name)
    if bolt is None:
        return counted_read(doing, file)
    Phase(doing).begin()  # etcd's file is read in several passes and in no order, so its size says nothing
    if is_checked:
        bolt.check()
    from coord.etcd.files.from_etcd import EtcdSnapshot, EtcdView  # lazy: coord's own files need no conversion

    return EtcdSnapshot(EtcdView(bolt, random.SystemRandom().randrange(1, 2**64)))


@runtime_checkable
class _Converted(Protocol):
    """A reader that presents another kind of file in coord's format."""

    def __call__(self, length: int, /) -> bytes:
        """Return the next bytes."""

    def with_own_size(self, contents: Contents) -> Contents:
        """Return the summary with the size of the original file."""


def inspect(read: Read, name: str) -> Contents:
    """Check a whole snapshot of coord or etcd, and return what it holds."""
    contents = inspect_snapshot(read, name)
    return read.with_own_size(contents) if isinstance(read, _Converted) else contents
