"""Keeps a new snapshot from replacing anything but an older one, such as a profile whose name was typed by mistake."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from coord.command_base.errors import CommandError
from coord.etcd.files.bolt_pages import is_like_meta
from coord.store.snapshot.file import MAGIC

if TYPE_CHECKING:
    from coord.copying.bucket.storage import Storage
    from coord.copying.bucket.url import BucketUrl

_START_BYTES: Final = 64
"""The magic bytes of both kinds of snapshot lie within this many bytes."""
_HINT: Final = "choose another name, or remove it first if you no longer need it"


def check_file_is_replaceable(path: Path) -> None:
    """Raise `CommandError` unless `path` is missing, is an empty file, or begins like a snapshot."""
    if not path.exists():
        return
    if not path.is_file():
        raise CommandError(
            f"cannot write to {path}: it exists, and is not a regular file",
            hint="to write to standard output, pass '-' as the file",
        )
    try:
        with path.open("rb") as file:
            _check_start(str(path), file.read(_START_BYTES))
    except PermissionError:
        raise CommandError(
            f"will not replace {path}: you may not read it, so it is unknown whether it is a snapshot", hint=_HINT
        ) from None


def check_object_is_replaceable(storage: Storage, url: BucketUrl) -> None:
    """Raise `CommandError` if `url` names an object that can be read, and is neither empty nor like a snapshot.

    An object that cannot be read passes, because the credentials for backups often allow only writing, and an old
    backup may have been moved to an archive.
    """
    if not url.is_folder:
        _check_start(str(url), storage.start_of(url, _START_BYTES))


def _check_start(name: str, start: bytes) -> None:
    if start and not start.startswith(MAGIC) and not is_like_meta(start):
        raise CommandError(f"will not replace {name}: it exists, and is not a snapshot of coord or etcd", hint=_HINT)
