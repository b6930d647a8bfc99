"""Finds and reads a backup in object storage, for the commands that take a backup's file."""

from __future__ import annotations

import io
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, BinaryIO

from attrs import evolve, frozen

from coord.cli.stdio import show_message
from coord.command_base.errors import CommandError
from coord.command_base.progress import BYTES, Phase
from coord.copying.bucket.failures import DeniedError, MissingError, OddNameError
from coord.copying.bucket.names import Named, backups_among, check_one_cluster_saves, highest, newest, rivals
from coord.copying.bucket.url import BucketUrl, parse_url
from coord.errors import DamageError
from coord.text.shell import for_shell

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

    from coord.copying.bucket.storage import Storage, Version
    from coord.store.offline.policy import Policy


def storage_of(url: BucketUrl, silence_s: float = 0) -> Storage:
    """Import the optional `obstore` library, and return a client for the URL's bucket. Raises `CommandError`."""
    from coord.cli.daemon import require

    require("obstore", "obstore")
    from coord.copying.bucket.storage import Storage

    return Storage.of(url, silence_s)


def list_hint(folder: str) -> str:
    """Return a hint for an error message, with the command that lists the backups in `folder`."""
    return f"to choose from the backups there, run: coord snapshot list {for_shell(folder)}"


@contextmanager
def pointing_to_list(folder: str) -> Iterator[None]:
    """If the block cannot read its backup, add a hint to the error on how to list the other backups in `folder`.

    The command never falls back to an older backup by itself: that choice is left to a person.
    """
    try:
        yield
    except DamageError as error:
        raise CommandError(str(error), hint=list_hint(folder)) from error
    except CommandError as error:
        # Add the hint only if the backup itself is at fault. An error with any other cause concerns the cluster or this
        # host, so a different backup would not help.
        if error.text and isinstance(error.__cause__, DamageError | ValueError | None):
            error.hint = "; ".join(filter(None, [error.hint, list_hint(folder)]))
        raise


@frozen
class Stored:
    """A backup in a bucket, pinned to one version, so that a concurrent save cannot change what a command reads."""

    storage: Storage
    version: Version

    def __str__(self) -> str:
        return str(self.version.url)

    @classmethod
    def find(cls, text: str, *, only_inspects: bool = False) -> Stored:
        """Return the object that a URL names, or the newest backup in its folder. Raises `CommandError`.

        Set `only_inspects` if the command just reports on the backup, so that one of a practice restore does no harm.
        """
        url = parse_url(text)
        storage = storage_of(url)
        if not url.is_folder:
            return cls(storage, storage.version(url))
        chosen = _choose(storage, url, only_inspects)
        with pointing_to_list(str(url)):
            try:
                return cls(storage, storage.version(url.beside(chosen.name)))
            except MissingError as error:
                # The backup that we chose from the folder's listing is gone. Another host may have saved a newer one
                # and deleted the old one meanwhile, so list the folder again.
                if (later := _choose(storage, url, only_inspects, at_least=chosen)) == chosen:
                    error.hint = ""
                    raise
                return cls(storage, storage.version(url.beside(later.name)))

    @contextmanager
    def open(self) -> Iterator[BinaryIO]:
        """Yield the backup's content as a non-seekable stream, and count the download's progress."""
        with pointing_to_list(str(self.version.url.beside(""))), self._download() as pipe:
            yield pipe

    @contextmanager
    def copy(self) -> Iterator[BinaryIO]:
        """Download the backup to a temporary file and yield that, for callers that need to seek."""
        with pointing_to_list(str(self.version.url.beside(""))), tempfile.TemporaryFile() as file:
            # `coord import` would accept an empty file as JSON lines without keys. If the object is named like a
            # backup, being empty means that it is damaged.
            if not self.version.size_bytes and backups_among([self.version.url.key.rpartition("/")[2]]):
                raise DamageError(f"{self} is not a complete snapshot: it is empty")
            with self._download() as pipe:
                shutil.copyfileobj(pipe, file)
            file.seek(0)
            yield file

    def _download(self) -> BinaryIO:
        return io.BufferedReader(_Download(self.storage.read(self.version), self.version.size_bytes))

    def inform(self, policy: Policy) -> Policy:
        """Return `policy`, updated with the highest revision in the names of the other backups in this folder (S55).

        A restore must start above every revision that the old cluster used. On a new host, these names are the only
        evidence of revisions later than this backup.
        """
        url = self.version.url
        folder = url.beside("")
        try:
            names = self.storage.names(folder)
        except (DeniedError, OddNameError) as error:
            show_message(
                "Warning: cannot list the other backups in the folder. The restore continues, but its new revision "
                f"may not be higher than theirs: {error.text}"
            )
            return policy
        found = highest(backups_among(names), url.key.removeprefix(folder.key))
        if found and found.revision > policy.found:
            return evolve(policy, found=found.revision, found_in=str(url.beside(found.name)))
        return policy


def _choose(storage: Storage, folder: BucketUrl, only_inspects: bool, at_least: Named | None = None) -> Named:
    """Return the newest backup in a folder, and print its name.

    If the backup `at_least` is given and the folder has no newer one, return `at_least` without printing anything.
    """
    backups = backups_among(storage.names(folder))
    chosen = newest(backups, str(folder))
    if at_least is not None and chosen <= at_least:
        return at_least
    if not only_inspects:
        check_one_cluster_saves(backups, str(folder))
    show_message(f"The newest backup is {folder.beside(chosen.name)}")
    for rival in rivals(backups):
        show_message(
            f"Warning: if that backup is of a practice restore, give the URL {folder.beside(rival.name)} instead, "
            "which is the last backup of a related cluster."
        )
    if (other := highest(backups, chosen.name)) and other.revision > chosen.revision:
        show_message(
            f"Warning: {other.name} is older than that backup, but has a higher revision. A clock may have been wrong "
            "when one of them was saved."
        )
    return chosen


class _Download(io.RawIOBase):
    def __init__(self, parts: Iterator[bytes], size_bytes: int) -> None:
        self._parts = parts
        self._phase = Phase("Downloading", size_bytes, BYTES).begin()
        self._part = io.BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        if count := self._part.readinto(buffer):
            return count
        part = next(self._parts, b"")
        self._part = io.BytesIO(part)
        self._phase.done += len(part)
        return self._part.readinto(buffer)
