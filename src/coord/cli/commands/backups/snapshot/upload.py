"""Sends a new backup from a node to object storage, without a file in between."""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import chain
from typing import Final

from coord.cli.commands.backups.snapshot.bucket import storage_of
from coord.cli.commands.backups.snapshot.download import fetch, write_checked
from coord.cli.global_flags import Settings
from coord.cli.stdio import show_message
from coord.client.sync.client import BlockingClient
from coord.store.snapshot.contents import Contents
from coord.tools.bucket.names import backups_among, name_for, surplus
from coord.tools.bucket.url import BucketUrl
from coord.tools.errors import CommandError

_BUSY_WAIT_S: Final = 3600.0
"""How long to wait for a node that is busy sending other backups. It is long because the backup timers of all hosts may
ask the same node at once, and a node throttles backups while clients are writing."""


def to_bucket(url: BucketUrl, settings: Settings, *, serializable: bool) -> tuple[BucketUrl, Contents]:
    """Stream a new backup to a bucket, and return its URL and a summary of its contents.

    The backup is verified before the object becomes visible under its name.
    """
    storage = storage_of(url, settings.command_timeout_s)
    storage.check_bucket(url)
    target = url

    def choose_name(client: BlockingClient) -> None:
        # A backup's name in the bucket contains the cluster id and the revision, and is needed before the upload
        # starts. The backup's data has these two values only near its end, so take them from the status of the node
        # that sends it.
        nonlocal target
        header = client.status().header
        target = url.beside(name_for(header.cluster_id, header.revision, datetime.now(UTC)))

    on_begin = choose_name if url.is_folder else None
    chunks = fetch(settings, serializable=serializable, on_begin=on_begin, busy_wait_s=_BUSY_WAIT_S)
    first = next(chunks)
    with storage.writing(target, is_name_new=url.is_folder) as write:
        return target, write_checked(chain([first], chunks), write)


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
