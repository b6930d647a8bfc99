"""Writes a small file, so that a crash leaves the old one or the new one."""

from __future__ import annotations

import os
from pathlib import Path

from coord.helpers.windows import IS_WINDOWS


def write_atomically(path: Path, text: str, mode: int, owner: tuple[int, int] = (-1, -1), writer: str = "") -> None:
    """Create or replace a file. It has its mode and its owner before it has its name. Raises `OSError`.

    Processes that may write it at the same time must each give another `writer`.
    """
    part = path.with_name(f".{path.name}.part{writer}")
    part.unlink(missing_ok=True)
    try:
        with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            if owner != (-1, -1):  # the unit forbids this system call
                os.fchown(file.fileno(), *owner)
            if not IS_WINDOWS:
                os.fchmod(file.fileno(), mode)
            file.write(text.encode())
            file.flush()
            os.fsync(file.fileno())
        part.replace(path)
    finally:
        part.unlink(missing_ok=True)
    if IS_WINDOWS:  # which cannot open a directory
        return
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
