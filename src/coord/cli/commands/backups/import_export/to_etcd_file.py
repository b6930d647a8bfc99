"""`coord export --etcd`: write the cluster's state to a snapshot file of etcd."""

from __future__ import annotations

import os
from pathlib import Path

from attrs import asdict

from coord.cli.commands.backups.snapshot.download import fetch, new_file
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.output.rows import human_bytes
from coord.cli.signals import Interrupted, interruptible
from coord.cli.stdio import show
from coord.disk import RealFile
from coord.etcd.files.from_etcd import joined
from coord.etcd.files.to_etcd import write_etcd
from coord.tools.errors import CommandError, file_errors


def export_etcd(path: Path, settings: Settings) -> None:
    """Write the state of a cluster to a file that `etcdctl snapshot restore` takes."""
    printer = settings.printer("report")
    try:
        with interruptible(), file_errors(), new_file(path) as file:
            contents, counts = write_etcd(
                joined(fetch(settings, serializable=False)), "the backup", RealFile(path, file.fileno())
            )
            size = os.fstat(file.fileno()).st_size
    except Interrupted:
        raise CommandError(f"interrupted: {path} was not written") from None
    revision = contents.meta.revision
    summary = {"file": str(path), "revision": revision, "totalKey": contents.keys, "totalSize": size}
    summary |= asdict(counts)
    words = [f"Saved at {path} for etcd: revision {revision}, {contents.keys} keys, {counts}, {human_bytes(size)}"]
    words += contents.notes
    show(printer.report(Report("export", (), (), summary, words)))
