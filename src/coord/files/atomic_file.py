"""Writes a small file atomically, so that a crash leaves either the old content or the new content."""

from __future__ import annotations

import os
from pathlib import Path

from coord.files.ownership import give_to_owner
from coord.system.windows import IS_WINDOWS


def write_atomically(path: Path, text: str, mode: int, owner: tuple[int, int] = (-1, -1), writer: str = "") -> None:
    """Create or replace a file by writing a temporary file and renaming it. Raises `OSError`.

    The mode and owner are set before the rename. Processes that may write the same path concurrently must each pass a
    different `writer`, which becomes part of the temporary file's name.
    """
    part = path.with_name(f".{path.name}.part{writer}")
    part.unlink(missing_ok=True)
    try:
        with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            if owner != (-1, -1):  # call fchown only if needed: coord's systemd unit forbids it
                os.fchown(file.fileno(), *owner)
            give_to_owner(part)
            if not IS_WINDOWS:
                os.fchmod(file.fileno(), mode)
            file.write(text.encode())
            file.flush()
            os.fsync(file.fileno())
        part.replace(path)
    finally:
        part.unlink(missing_ok=True)
    if IS_WINDOWS:  # Windows cannot open a directory in order to fsync it
        return
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
