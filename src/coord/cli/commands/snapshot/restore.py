"""`coord snapshot restore`: the data directory of a new cluster."""

from __future__ import annotations

import os
import random
from pathlib import Path
from typing import Any, Final

from attrs import evolve

from coord.cli.command import Command
from coord.cli.commands.snapshot.files import compare, file_of, open_snapshot
from coord.cli.commands.snapshot.replay import REPLAY_FLAGS, replayed
from coord.cli.flags import Flag, Parsed, int_value, list_value, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.stdio import show
from coord.config import load, read_file
from coord.disk import RealDisk
from coord.errors import ConfigError
from coord.mvcc.restore import JUMP
from coord.store.offline.restore import NewCluster
from coord.store.offline.restore import restore as restore_snapshot
from coord.tools.errors import CommandError, bad_arguments, file_errors

_OPTIONS = (
    "config-file",
    "data-dir",
    "name",
    "initial-cluster",
    "initial-advertise-peer-urls",
    "initial-cluster-token",
)
_JUMP_MAX: Final = 10**12
"""Clients that read JSON numbers as floats still get exact revisions after thousands of such restores."""
WAIT_FOR_HOLDERS: Final = (
    "The new cluster does not know who took a lock in the writes that are lost. Wait out the longest TTL of your "
    "sessions, from the stop of the old cluster, before clients may lock again."
)


def _restore(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("report")
    jump = max(line.number("bump-revision"), JUMP)
    if jump > _JUMP_MAX:
        raise bad_arguments(f"--bump-revision={jump}", f"it takes at most {_JUMP_MAX}")
    if line.text("wal-dir"):
        raise bad_arguments("coord keeps its log in the data directory", "leave out --wal-dir")
    given = {name: line.given[name] for name in _OPTIONS if name in line.given}
    try:
        # The same options as of `coord serve`, so that both agree on who this member is.
        options = {**given, "initial-cluster-state": "new"}
        config = load(options, os.environ, read_file)
    except ConfigError as error:
        raise CommandError(str(error)) from None
    from coord.server.main import flags_of

    flags = flags_of(config)
    own = next(member for member in flags.members if member.id == flags.member_id)
    others = [member for member in flags.members if member.id != own.id]
    founders = NewCluster(flags.token, evolve(own, client_urls=flags.client_urls), others, jump)
    rng = random.SystemRandom()
    path = Path(config.data_dir)
    with (
        file_errors(),
        open_snapshot(file_of(line), is_checked=not line.on("skip-hash-check")) as backup,
        replayed(line, *backup, path) as (read, name, notes),
    ):
        contents = restore_snapshot(RealDisk(), read, name, path, founders, lambda: rng.randrange(1, 2**64))
        compared = compare(read, path)
    revision = contents.meta.revision + jump
    words = [f"Restored {contents.keys} keys into {path}. The revision is now {revision}.", *notes, *compared]
    words += contents.notes
    if others:
        names = ", ".join(member.name for member in others)
        words.append(f"Start {config.name}. When it is ready, start {names} with empty data directories.")
    summary: dict[str, Any] = {"data_dir": str(path), "revision": revision, "totalKey": contents.keys}
    show(printer.report(Report("restore", (), (), summary, [*words, WAIT_FOR_HOLDERS])))


restore = Command(
    "restore",
    _restore,
    usage="<file> --data-dir=<dir> [flags]",
    text="""
    Make the data directory of a new cluster from a snapshot file of coord or etcd. It needs no node.

    Do this for one member only, with the settings that its node has. Start that node first. When it is ready,
    start the others with empty data directories: they get the data from it. The revision jumps ahead by 10⁹,
    so that watches, caches and fencing tokens never go back. Leases have their full TTL again. Users stay, but
    have to log in again.

    With --archive, the state is that of a later moment than the backup.
    """,
    examples="""
    coord snapshot restore backup.snapshot --data-dir=coord.data
    coord snapshot restore backup.snapshot --config-file=/etc/coord/coord.toml
    coord snapshot restore backup.snapshot --data-dir=coord.data --archive=/mnt/archive --at=2027-01-31T09:55:00Z
    """,
    flags=(
        Flag("data-dir", "The new data directory. It must be missing or empty.", "", text_value, "DIR"),
        Flag("config-file", "The file with the settings of the node.", "", text_value, "FILE"),
        Flag("name", "The name of the member.", "", text_value, "NAME"),
        Flag("initial-cluster", "All members of the new cluster.", (), list_value, "NAME=URL,…"),
        Flag("initial-advertise-peer-urls", "Where the others reach this member.", (), list_value, "URL,…"),
        Flag("initial-cluster-token", "The token of the new cluster.", "", text_value, "TOKEN"),
        *REPLAY_FLAGS,
        Flag("skip-hash-check", "Take a file of etcd without a SHA-256: one copied from a data directory."),
        Flag("bump-revision", "How far the revision jumps, if that is more than 10⁹.", 0, int_value, "N"),
        Flag("mark-compacted", "For scripts of etcd. All before the new revision always counts as compacted."),
        Flag("initial-memory-map-size", "For scripts of etcd. It changes nothing.", 0, int_value, "BYTES"),
        Flag("wal-dir", "For scripts of etcd. It has to be empty: the log is in --data-dir.", "", text_value, "DIR"),
    ),
)
