"""`coord export --etcd`: write the cluster's state to a snapshot file of etcd."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from attrs import asdict

from coord.cli.commands.backups.snapshot.bucket import storage_of
from coord.cli.commands.backups.snapshot.download import fetch, new_file
from coord.cli.commands.backups.snapshot.replacing import check_object_is_replaceable
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.signals import Interrupted, interruptible
from coord.cli.stdio import show
from coord.command_base.errors import CommandError, bad_arguments, file_errors
from coord.command_base.progress import counted_read
from coord.copying.bucket.url import is_url, parse_url
from coord.disk import RealFile
from coord.etcd.files.from_etcd import joined
from coord.etcd.files.to_etcd import write_etcd
from coord.limits import MIB
from coord.text.shell import for_shell
from coord.text.sizes import human_bytes


@contextmanager
def _new_object(text: str) -> Iterator[BinaryIO]:
    """Yield a temporary file, and upload it to the bucket URL `text` when the block ends.

    An etcd snapshot is not written sequentially, so it cannot be streamed to the bucket directly.
    """
    url = parse_url(text)
    if url.is_folder:
        raise bad_arguments(
            "the URL of --etcd must end in a file name, not in a folder",
            f"for example: coord export --etcd={for_shell(url.beside('etcd.snapshot'))}",
        )
    storage = storage_of(url)
    storage.check_bucket(url)
    check_object_is_replaceable(storage, url)
    with tempfile.TemporaryFile() as file:
        yield file
        size = file.seek(0, os.SEEK_END)
        file.seek(0)
        read = counted_read("Uploading", file)
        with storage.writing(url, size) as write:
            while data := read(MIB):
                write(data)


def export_etcd(name: str, settings: Settings) -> None:
    """Write the state of a cluster to a file that `etcdctl snapshot restore` takes."""
    printer = settings.printer("report")
    path = Path(name)
    try:
        with interruptible(), file_errors(), _new_object(name) if is_url(name) else new_file(path) as file:
            contents, counts = write_etcd(
                joined(fetch(settings, serializable=False)), "the backup", RealFile(path, file.fileno())
            )
            size = os.fstat(file.fileno()).st_size
    except Interrupted:
        raise CommandError(f"interrupted: {name} was not written") from None
    revision = contents.meta.revision
    summary = {"file": name, "revision": revision, "totalKey": contents.keys, "totalSize": size}
    summary |= asdict(counts)
    words = [f"Saved at {name} for etcd: revision {revision}, {contents.keys} keys, {counts}, {human_bytes(size)}"]
    words += contents.notes
    show(printer.report(Report("export", (), (), summary, words)))
