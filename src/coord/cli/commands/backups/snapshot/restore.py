"""`coord snapshot restore`: make the data directory of a new cluster. `--archive` adds point-in-time recovery."""

from __future__ import annotations

import gc
import os
import random
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from attrs import evolve

from coord.cli.command import Command
from coord.cli.commands.backups.snapshot.bucket import Stored
from coord.cli.commands.backups.snapshot.etcd_counts import compare
from coord.cli.commands.backups.snapshot.files import PIPE, file_of, locate, open_snapshot
from coord.cli.flags import Flag, Parsed, int_value, list_value, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.progress import showing_progress
from coord.cli.stdio import show, show_message
from coord.command_base.errors import bad_arguments, file_errors
from coord.command_base.progress import Phase, counted_read
from coord.config import ServeConfig, load, read_file
from coord.config.etcd.data_directory import MEMBER_DATA
from coord.disk import RealDisk, creating_for_owner
from coord.errors import NodeError
from coord.etcd.files.from_etcd import EtcdSnapshot
from coord.files.ownership import ROOT
from coord.hosts.earlier_revisions import Traces
from coord.mvcc.revisions.revision_floor import LONG_REVISION_MIN
from coord.protocol.features import RESTORE_TIMES
from coord.server.start.initial_cluster import flags_of
from coord.store.data_directory import IDENTITY_NAME
from coord.store.member_folder import make_member_folder
from coord.store.offline.policy import BUMPED_REVISION_MAX, WAIT_FOR_HOLDERS, Policy, restore_policy
from coord.store.offline.restore import NewCluster, check_free
from coord.store.offline.restore import restore as restore_snapshot
from coord.store.snapshot.contents import Contents
from coord.store.snapshot.file import Read
from coord.text.moments import TIME_EXAMPLES, parse_time_ms, understood
from coord.text.sizes import size_bytes

if TYPE_CHECKING:
    from coord.store.offline.replay import RestorePoint

_RESTORING: Final = "Restoring"
_OPTIONS = (
    "config-file",
    "data-dir",
    "name",
    "initial-cluster",
    "initial-advertise-peer-urls",
    "initial-cluster-token",
)


def _size_value(text: str) -> int:
    try:
        return size_bytes(text)
    except ValueError:
        return int_value(text)


def _moment_value(text: str) -> RestorePoint | None:
    from coord.store.offline.replay import RestorePoint  # lazy: only a replay needs the state machine

    if text.isascii() and text.isdigit():
        return RestorePoint(revision=int(text))
    try:
        return RestorePoint(time_ms=parse_time_ms(text, int(time.time() * 1000)))
    except ValueError:
        raise ValueError(f"must be a revision, or a time such as {TIME_EXAMPLES}") from None


LONG_REVISIONS: Final = Flag(
    "long-revisions",
    "Jump to a 16-digit revision, as earlier releases did in a restore or a recovery, so that new fencing tokens are "
    "higher than theirs.",
)
FILE_FLAGS: Final = (
    Flag(
        "archive",
        "The nodes' --archive-dir. Its archived log is replayed on top of the backup, to restore a later point in "
        "time.",
        "",
        str,
        "DIR",
    ),
    Flag(
        "at",
        "With --archive, the time or revision to restore to. A time without a zone is in this host's zone. The "
        "default is the end of the archive.",
        None,
        _moment_value,
        "TIME|REVISION",
    ),
    Flag(
        "skip-hash-check",
        "Accept an etcd file that has no SHA-256 checksum, such as one copied from etcd's data directory.",
    ),
    Flag(
        "bump-revision",
        "Raise the revision by at least this much. It has no effect if the default increase is larger.",
        0,
        int_value,
        "N",
    ),
    LONG_REVISIONS,
)
"""The flags that `bump_of` and `restore_file` read."""


def check_archive(line: Parsed) -> None:
    """Raise `CommandError` or `NodeError` if `--archive` or `--at` cannot work."""
    archive = line.text("archive")
    if not archive and line.given.get("at") is not None:
        raise bad_arguments(
            "--at cannot be used without --archive",
            "add --archive, with the directory that the nodes used as --archive-dir",
        )
    if archive and not Path(archive).is_dir():
        raise NodeError(
            f"{archive} is not a directory: --archive must be the directory that the nodes used as --archive-dir"
        )


@contextmanager
def replayed(line: Parsed, read: Read, name: str, path: Path) -> Iterator[tuple[Read, str, list[str]]]:
    """Replay the archived log (`--archive`) on top of a backup, up to the time or revision given by `--at`.

    Yields a read function for the resulting snapshot, its name, and notes for the operator. Without `--archive`, the
    backup is yielded unchanged. `path` is the data directory that will be created.
    """
    check_archive(line)
    archive = line.text("archive")
    moment = line.given.get("at")
    if not archive:
        yield read, name, []
        return
    from coord.store.offline.replay import RestorePoint, replay, time_text

    replaying = Phase("Replaying the archive")

    def show_time(time_ms: int) -> None:
        replaying.begin().name = f"Replaying the archive, at {time_text(time_ms)}"

    if moment is not None and moment.time_ms:
        show_message(understood("at", moment.time_ms, int(time.time() * 1000)))
    directory = Path(archive)
    disk = RealDisk()
    path = path.resolve()
    # Check that the target directory is unused before starting the replay, which can take a long time.
    check_free(disk, path)
    # With etcd's layout, the work directory beside `path` is still inside the node's directory.
    ownership = creating_for_owner(path) if path.match(str(MEMBER_DATA)) and path.exists() else nullcontext()
    with ownership, _work_beside(disk, path) as work:
        gc.disable()  # the replay makes no cycles, and each collection would scan the whole key index
        try:
            reached = replay(disk, read, name, directory, moment or RestorePoint(), work, show_time)
        finally:
            gc.enable()
        notes = ["The archive has no changes between the backup and the restore point."]
        if reached.time_ms:
            notes = [
                f"The archive was replayed up to revision {reached.revision}, written at {time_text(reached.time_ms)}."
            ]
        if reached.is_within_import:
            notes.append(
                "An import was in progress at the restore point. Only the keys that it had written by then are "
                "restored."
            )
        if reached.damage and moment is None:
            notes.append(f"Later changes may be missing: {reached.damage}.")
        with reached.file.open("rb") as file:
            yield counted_read(_RESTORING, file), f"{name} with {archive}", notes


@contextmanager
def _work_beside(disk: RealDisk, path: Path) -> Iterator[Path]:
    """Yield an empty, locked work directory beside `path`, first clearing anything that a killed restore left there."""
    work = path.with_name(f".{path.name}.replay")
    disk.make_directory(work)
    lock = disk.lock(work / "lock")
    try:
        for left in work.iterdir():
            if left.is_dir():
                shutil.rmtree(left)
            elif left.name != "lock":
                left.unlink()
        yield work
    finally:
        shutil.rmtree(work, ignore_errors=True)
        lock.release()


def bump_of(line: Parsed) -> int:
    """Return `--bump-revision`, the minimum amount by which the restore raises the revision."""
    bump = line.number("bump-revision")
    if bump > BUMPED_REVISION_MAX:
        raise bad_arguments(f"--bump-revision={bump} is too large", f"it must be at most {BUMPED_REVISION_MAX}")
    return bump


def founders_of(config: ServeConfig, policy: Policy) -> NewCluster:
    """Return the token and the members of the new cluster that a node with `config` would bootstrap."""
    flags = flags_of(config)
    own = next(member for member in flags.members if member.id == flags.member_id)
    others = [member for member in flags.members if member.id != own.id]
    if (host := config.host_files) is not None and host.key.exists():
        from coord.hosts.certs.cluster_ca import fingerprint_of

        own = evolve(own, key=fingerprint_of(host.key))
    return NewCluster(flags.token, evolve(own, client_urls=flags.client_urls), others, policy)


def restore_file(
    line: Parsed, file: str | Stored, config: ServeConfig, founders: NewCluster
) -> tuple[Contents, list[str]]:
    """Restore a backup into a node's data directory. Return a summary of the backup, and notes for the operator."""
    rng = random.SystemRandom()
    path = Path(config.data_dir)
    traces = Traces.around(
        config, None if isinstance(file, Stored) or file == PIPE or Path(file).is_fifo() else Path(file)
    )
    policy = evolve(founders.policy, has_long_revisions=line.on("long-revisions"))
    founders = evolve(founders, policy=traces.inform(policy))
    if isinstance(file, Stored):
        founders = evolve(founders, policy=file.inform(founders.policy))
    with (
        file_errors(),
        open_snapshot(file, is_checked=not line.on("skip-hash-check"), doing=_RESTORING) as backup,
        replayed(line, *backup, path) as (read, name, notes),
    ):
        contents = restore_snapshot(RealDisk(), read, name, path, founders, lambda: rng.randrange(1, 2**64))
        compared = compare(read, path)
    done = f"Restored {contents.keys} keys into {path}. The revision is now {contents.restored_revision}."
    words = [done, *notes, *compared, *contents.notes, *traces.remember(contents.restored_revision)]
    may_be_older = isinstance(read, EtcdSnapshot) or not RESTORE_TIMES.is_on(contents.meta.cluster_version)
    if may_be_older and contents.restored_revision < LONG_REVISION_MIN:
        words.append(
            "If coord 0.6 has restored or recovered this cluster since the backup, its fencing tokens had 16 digits, "
            "and the new ones are lower. In that case, move this directory aside before you start its node, and "
            "restore again with --long-revisions."
        )
    return contents, words


@showing_progress("Looking for the backup")
def _restore(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("report")
    bump = bump_of(line)
    if line.text("wal-dir"):
        raise bad_arguments(
            "--wal-dir is not supported: coord keeps its log in the data directory", "leave out --wal-dir"
        )
    given = {name: line.given[name] for name in _OPTIONS if name in line.given}
    with file_errors():
        # Load the options in the same way as `coord serve`, so that the restore and the node agree on the member's
        # identity.
        options = {**given, "initial-cluster-state": "new"}
        config = load(options, os.environ, read_file)
        founders = founders_of(config, restore_policy(config, bump))
        if (place := Path(config.data_dir).absolute()).match(str(MEMBER_DATA)):
            make_member_folder(RealDisk(), place.parents[1])
    path = Path(config.data_dir)
    others = founders.others
    contents, words = restore_file(line, locate(file_of(line)), config, founders)
    _say_if_roots(place)
    revision = contents.restored_revision
    words += founders.policy.access_warnings(contents, config)
    if others:
        names = ", ".join(member.name for member in others)
        words.append(f"Start {config.name}. When it is ready, start {names} with empty data directories.")
        words.append("If those members have old data, move it aside and keep it: it may be newer than the backup.")
    summary: dict[str, Any] = {"data_dir": str(path), "revision": revision, "totalKey": contents.keys}
    show(printer.report(Report("restore", (), (), summary, [*words, WAIT_FOR_HOLDERS])))


def _say_if_roots(path: Path) -> None:
    """Tell the operator if the restored data directory `path` and its files belong to root."""
    with suppress(OSError):  # `coord etcd` moves the files when it starts, which a supervisor may already have done
        if path.stat().st_uid == (path / IDENTITY_NAME).stat().st_uid == ROOT:
            top = path.parents[1] if path.match(str(MEMBER_DATA)) else path
            show_message(
                f"The data belongs to root. If the node runs as another user, give {top} to that user with 'chown -R'."
            )


restore = Command(
    "restore",
    _restore,
    usage="<file or URL> --data-dir=<dir> [flags]",
    text="""
    Create a new cluster's data directory from a snapshot of coord or etcd. No running node is needed.

    Do this for one member only, with the same settings as its node. Start that node first. When it is ready, start the
    others with empty data directories: they get the data from it. The revision jumps ahead, based on the current time,
    so that watches, caches and fencing tokens never go back. Leases start again with their full TTL. Users are kept,
    but have to log in again.

    With --archive, the archived log is replayed on top of the backup, to restore a later point in time.
    """,
    examples="""
    coord snapshot restore backup.snapshot --data-dir=coord.data
    coord snapshot restore s3://bucket/coord/ --config-file=/etc/coord/coord.toml
    coord snapshot restore backup.snapshot --data-dir=coord.data --archive=/mnt/archive --at=2027-01-31T09:55:00Z
    """,
    flags=(
        Flag("data-dir", "The new data directory. It must be empty, or not exist yet.", "", text_value, "DIR"),
        Flag("config-file", "The file with the settings of the node.", "", text_value, "FILE"),
        Flag("name", "The name of the member.", "", text_value, "NAME"),
        Flag("initial-cluster", "All members of the new cluster.", (), list_value, "NAME=URL,…"),
        Flag(
            "initial-advertise-peer-urls",
            "The peer URLs at which the other members reach this one.",
            (),
            list_value,
            "URL,…",
        ),
        Flag("initial-cluster-token", "The token of the new cluster.", "", text_value, "TOKEN"),
        *FILE_FLAGS,
        Flag(
            "mark-compacted",
            "Accepted for compatibility with etcd. The history before the new revision is always marked as compacted.",
        ),
        Flag(
            "initial-memory-map-size",
            "Accepted for compatibility with etcd. It has no effect.",
            0,
            _size_value,
            "BYTES",
        ),
        Flag(
            "wal-dir",
            "Accepted for compatibility with etcd, but must be empty: coord keeps its log in --data-dir.",
            "",
            text_value,
            "DIR",
        ),
    ),
)
