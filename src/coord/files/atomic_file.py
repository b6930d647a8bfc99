"""Replaces a file atomically, so that a crash leaves either the old content or the new content.

The store and the log do the same through `coord.disk`, so that the simulators can cut the power between their steps.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Self

from coord.files.ownership import give_to_owner
from coord.system.windows import IS_WINDOWS


def create_new(path: Path, mode: int = 0o600) -> int:
    """Create a file that must not exist yet, not even as a link, and return its descriptor. Raises `OSError`."""
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, mode)


class Replacement:
    """A context manager for the temporary file `part`, which is to replace `path`. All steps raise `OSError`.

    Call `write`, or write to `file` and call `sync`, and then call `rename`. These are separate steps because some
    callers check the synced file first, or rename several files together. Without a rename, the end of the block
    removes `part`.
    """

    def __init__(self, path: Path, part: Path, opener: Callable[[Path], int] = create_new) -> None:
        self.path = path
        self.part = part
        self.file = os.fdopen(opener(part), "w+b")
        self._is_renamed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.file.close()
        finally:
            # After the rename, a file with that name belongs to the next writer.
            if not self._is_renamed:
                with suppress(OSError):  # this error would hide the one that has ended the block
                    self.part.unlink()

    def write(self, content: bytes) -> None:
        """Write the whole content, sync it, and close the file. Windows cannot rename an open file."""
        self.file.write(content)
        self.sync()
        self.file.close()

    def sync(self) -> None:
        """Make durable what was written so far."""
        self.file.flush()
        os.fsync(self.file.fileno())

    def rename(self, *, is_durable: bool = True) -> None:
        """Put the synced file in place. Unless `is_durable`, a power cut may bring the old file back."""
        self.part.replace(self.path)
        self._is_renamed = True
        if is_durable and not IS_WINDOWS:  # Windows cannot open a directory in order to fsync it
            directory = os.open(self.path.parent, os.O_RDONLY)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)


def write_atomically(path: Path, text: str, mode: int, owner: tuple[int, int] = (-1, -1), writer: str = "") -> None:
    """Create or replace a small file, durably. Raises `OSError`.

    The mode and owner are set before the rename. Processes that may write the same path concurrently must each pass a
    different `writer`, which becomes part of the temporary file's name.
    """
    part = path.with_name(f".{path.name}.part{writer}")
    part.unlink(missing_ok=True)
    with Replacement(path, part) as new:
        if owner != (-1, -1):  # call fchown only if needed: coord's systemd unit forbids it
            os.fchown(new.file.fileno(), *owner)
        give_to_owner(part)
        if not IS_WINDOWS:
            os.fchmod(new.file.fileno(), mode)
        new.write(text.encode())
        new.rename()
