"""Sends a new backup from a node to object storage, without a file in between."""

from __future__ import annotations

from contextlib import closing
from datetime import UTC, datetime
from itertools import chain
from typing import TYPE_CHECKING, Final

from attrs import define

from coord.cli.commands.backups.snapshot.bucket import storage_of
from coord.cli.commands.backups.snapshot.download import fetch, is_transient, write_checked
from coord.cli.commands.backups.snapshot.replacing import check_object_is_replaceable
from coord.cli.global_flags import Settings
from coord.cli.stdio import show_message
from coord.command_base.errors import CommandError
from coord.command_base.progress import Phase
from coord.command_base.wait import Wait
from coord.copying.bucket.failures import UnconfirmedError
from coord.copying.bucket.names import backups_among, name_for, surplus
from coord.copying.bucket.url import BucketUrl
from coord.limits import OVERLAY_BYTES_MAX
from coord.store.snapshot.contents import Contents

if TYPE_CHECKING:
    from coord.client.sync.client import BlockingClient

if TYPE_CHECKING:
    from coord.copying.bucket.storage import Storage

RETRY_PAUSES_S: Final = (10.0, 20.0)
"""The pauses between the tries of a save. Together they outlast the restart of a node."""
_BUSY_WAIT_S: Final = 3600.0
"""How long to wait for a node that is busy sending other backups. It is long because the backup timers of all hosts may
ask the same node at once, and a node throttles backups while clients are writing."""


def to_bucket(url: BucketUrl, settings: Settings, *, serializable: bool) -> tuple[BucketUrl, Contents]:
    """Stream a new backup to a bucket, and return its URL and a summary of its contents.

    The backup is verified before the object becomes visible under its name. After a transient error of the bucket or
    the cluster, the save starts again with a new backup, because the old one was not kept anywhere.
    """
    storage = storage_of(url, settings.command_timeout_s)
    for pause_s in RETRY_PAUSES_S:
        upload = _Upload(storage, url)
        try:
            return upload.run(settings, serializable)
        except CommandError as error:
            if not is_transient(error):
                raise
            Phase("Waiting to try again").begin()
            show_message(f"Warning: trying again in {pause_s:g} s: {error.text}")
            Wait(pause_s=pause_s, pause_s_max=pause_s).pause()
            # The storage may have stored the backup, and failed only to say so.
            if isinstance(error, UnconfirmedError) and upload.contents is not None and error.has_arrived():
                return upload.target, upload.contents
    return _Upload(storage, url).run(settings, serializable)


@define
class _Upload:
    """One try to save a backup at `target`. If that is a folder, it becomes the backup's URL once the backup begins."""

    _storage: Storage
    target: BucketUrl
    contents: Contents | None = None
    """The summary of the backup, once all of it has been verified and sent."""

    def run(self, settings: Settings, serializable: bool) -> tuple[BucketUrl, Contents]:
        """Save the backup, and return its URL and its summary."""
        url = self.target
        self._storage.check_bucket(url)
        check_object_is_replaceable(self._storage, url)
        size_bytes_max = 0

        def plan(client: BlockingClient) -> None:
            # The upload needs its name, which contains the cluster id and the revision, and the size of its parts
            # before it starts. The backup's data gives these values only near its end, so take them from the status of
            # the node that sends it. A backup is smaller than the store's pages in use and the writes not yet in them.
            nonlocal size_bytes_max
            status = client.status()
            size_bytes_max = status.db_size_in_use + OVERLAY_BYTES_MAX
            if url.is_folder:
                self.target = url.beside(name_for(status.header.cluster_id, status.header.revision, datetime.now(UTC)))

        # Close the connection when a try fails, so that the node has room for the next backup.
        with closing(fetch(settings, serializable=serializable, on_begin=plan, busy_wait_s=_BUSY_WAIT_S)) as chunks:
            first = next(chunks)
            with self._storage.writing(self.target, size_bytes_max, is_name_new=url.is_folder) as write:
                self.contents = write_checked(chain([first], chunks), write)
        return self.target, self.contents


def remove_old(saved: BucketUrl, keep: int) -> None:
    """Delete this cluster's old backups in the folder of the new backup `saved`, sparing it and the newest `keep`."""
    storage = storage_of(saved)
    folder = saved.beside("")
    try:
        for name in surplus(backups_among(storage.names(folder)), saved.key.removeprefix(folder.key), keep):
            storage.remove(folder.beside(name))
            show_message(f"Removed {folder.beside(name)}")
    except CommandError as error:
        raise CommandError(
            f"the new backup is saved, but the old backups could not be deleted for --keep: {error.text}"
        ) from None
