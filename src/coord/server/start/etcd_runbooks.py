"""Makes etcd's recovery procedures work: starting on a directory restored by etcd, and `--force-new-cluster`.

Each member converts its own copy of the restored backup into an identical store, which has no cluster id yet. The
members then found a cluster in the same way as empty members do (S1). Their ids are derived from the backup's content,
so a member that restored different data cannot join.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coord.config import ServeConfig
from coord.config.addresses import parse_peer_urls
from coord.config.etcd.data_directory import MEMBER_DATA, has_etcd_data, how_to_choose, how_to_move
from coord.disk import Disk, remove_if_there
from coord.errors import DamageError, DataDirError
from coord.etcd.files.bolt_reader import open_bolt
from coord.etcd.files.from_etcd import EtcdSnapshot, EtcdView
from coord.etcd.files.restored_log import RestoredLog, read_restored_log, segments_in
from coord.observe.log import Log
from coord.protocol.entries import initial_members
from coord.store.data_directory import ETCD_DATABASE, IDENTITY_NAME, OWN_NAMES
from coord.store.member_folder import data_path, guard_log, make_member_folder
from coord.store.offline.policy import ETCD_RUNBOOK

if TYPE_CHECKING:
    from coord.store.offline.restore import NewCluster

_CONVERTED: Final = "coord-converted"
"""The name of a marker file that identifies the etcd database which has already been converted to coord's format."""
_CONVERTED_LINK: Final = "coord-converted.db"
"""The name of a hard link to the converted etcd database, which release 0.5 created."""
_FORCED: Final = "coord-forced"
"""The name of a marker file that records that `--force-new-cluster` has been carried out. It prevents a repeat at each
restart, and is removed at the first start without the flag."""
_REPORT_INTERVAL_S: Final = 10.0


def why_refused(config: ServeConfig) -> list[str]:
    """Return the lines of an error message if etcd's files in the data directory prevent a start, or else []."""
    data_dir = Path(config.data_dir).absolute()
    path = data_path(data_dir)
    try:
        has_other = has_etcd_data(data_dir)
        if not os.path.lexists(path / IDENTITY_NAME):
            may_start = not has_other or (config.is_etcd and read_restored_log(_etcd_log(config)))
            return [] if may_start else how_to_move(config)
        database = data_dir / ETCD_DATABASE
        if path != data_dir:
            # Refuse to start if there is an etcd database beside coord's data that was never converted. That happens if
            # an operator copies a `member` directory restored by etcd's tools into the existing one, instead of
            # replacing it.
            if database.exists() and not _is_converted(database, path):
                return how_to_choose(data_dir, [path], database.parent)
        elif os.path.lexists(path / MEMBER_DATA / IDENTITY_NAME) or (has_other and not _is_converted(database, path)):
            own = [path / name for name in sorted({*OWN_NAMES, _CONVERTED, _CONVERTED_LINK})]
            return how_to_choose(data_dir, filter(Path.exists, own), path / "member")
    except OSError as error:
        remedy = f"change the owner of all files in {data_dir} to the user of this process, whose id is {os.geteuid()}"
        return [f"{error.filename}: {error.strerror}: {remedy}"]
    return []


def prepare(disk: Disk, path: Path, config: ServeConfig, log: Log, on_progress: Callable[[], None]) -> None:
    """Prepare the data directory: create it, convert restored etcd data, or apply `--force-new-cluster`.

    `path` is the result of `data_path`. After a crash at any step, the next start finishes the job. Raises `NodeError`.
    """
    data_dir = Path(config.data_dir).absolute()
    if path == data_dir:
        log("node.directory.flat", data_dir=str(data_dir))
    else:
        make_member_folder(disk, data_dir)
    has_member = disk.exists(path / IDENTITY_NAME)
    try:
        if not has_etcd_data(data_dir):
            _remove(disk, path / _CONVERTED)
            _remove(disk, path / _CONVERTED_LINK)
        elif not has_member:
            _convert(disk, path, config, log, on_progress)
    except OSError as error:
        raise DataDirError(f"etcd's data in {data_dir} cannot be converted: {error}") from error
    if not config.force_new_cluster:
        _remove(disk, path / _FORCED)
    elif has_member and disk.exists(path / _FORCED):
        log(
            "config.flag.ignored",
            reason=(
                "--force-new-cluster was already applied at an earlier start, and takes effect again only after a "
                "start without it: remove the flag"
            ),
        )
    else:
        if has_member:
            on_progress()
            _force(disk, path, log)
        _write(disk, path / _FORCED, b"")


def _etcd_log(config: ServeConfig) -> Path:
    if config.etcd_wal_dir and segments_in(Path(config.etcd_wal_dir)):
        return Path(config.etcd_wal_dir)
    return Path(config.data_dir, "member", "wal")


def _convert(disk: Disk, path: Path, config: ServeConfig, log: Log, on_progress: Callable[[], None]) -> None:
    # Import late, because every node loads this module, but few ever convert or recover their data.
    from coord.store.offline.restore import restore

    data_dir = Path(config.data_dir).absolute()
    database = data_dir / ETCD_DATABASE
    restored = read_restored_log(_etcd_log(config))
    with database.open("rb") as file:
        if restored is None or (bolt := open_bolt(file, str(database))) is None:
            remedy = f"move it out of {data_dir} and keep it, then restore the backup again"
            raise DamageError(f"{data_dir / 'member'} is corrupt: {remedy}")
        log("node.conversion.started", file=str(database))
        on_progress()
        snapshot = EtcdSnapshot(EtcdView(bolt, 0))
        reported_at = time.monotonic()

        def read(length: int) -> bytes:
            nonlocal reported_at
            if time.monotonic() - reported_at > _REPORT_INTERVAL_S:
                reported_at = time.monotonic()
                on_progress()
            return snapshot(length)

        digest = snapshot.view.sha256()
        cluster = _cluster_of(config, restored, digest)
        # Write two files before `restore` makes the converted data usable: a dummy etcd WAL segment that keeps older
        # coord releases out, and a marker that says which etcd database was converted. Otherwise a crash could leave
        # both etcd's and coord's data, with nothing to show that one was converted from the other.
        guard_log(disk, _etcd_log(config))
        _write(disk, path / _CONVERTED, _stamp(database, path))
        contents = restore(disk, read, str(database), path, cluster, _random64, ignores_others=True)
    log(
        "node.conversion.finished",
        backup=hashlib.sha256(digest).hexdigest()[:16],
        keys=contents.keys,
        revision=contents.restored_revision,
        members=sorted(member.name for member in (cluster.own, *cluster.others)),
    )
    log("node.fencing.uncertain", revision=contents.restored_revision)


def _cluster_of(config: ServeConfig, restored: RestoredLog, digest: bytes) -> NewCluster:
    """Return the members of the cluster that is founded on the converted data.

    As in etcd, they are the members that were named at the restore, whatever `--initial-cluster` says now. With
    `--force-new-cluster`, this node is the only member.
    """
    from coord.store.offline.restore import NewCluster

    if len(restored.members) == 1 or config.force_new_cluster:
        # For a single member, use the node's current name and URLs. Many runbooks run the restore without flags, which
        # names the member `default` and puts it at localhost.
        name = config.name
        id_seed = secrets.token_bytes(32)
        listed = [(name, config.initial_advertise_peer_urls)]
    else:
        name = restored.name
        id_seed = hashlib.sha256(digest + repr((restored.cluster_id, restored.members)).encode()).digest()
        try:
            listed = [(member, parse_peer_urls(",".join(urls))) for member, urls in restored.members]
        except ValueError as error:
            raise DataDirError(
                "the restored etcd data has a peer URL that coord cannot use: restore again with another "
                f"--initial-cluster, because coord needs {error}"
            ) from None
    members = initial_members(id_seed.hex(), [(member, tuple(map(str, urls))) for member, urls in listed])
    (own,) = (member for member in members if member.name == name)
    others = [member for member in members if member is not own]
    return NewCluster(config.initial_cluster_token, own, others, ETCD_RUNBOOK, is_restored_by_each=True)


def _force(disk: Disk, path: Path, log: Log) -> None:
    from coord.store.offline.reader import open_member
    from coord.store.offline.recover import force_new_cluster

    with open_member(disk, path) as survivor:
        others = [member for member in survivor.machine.members.values() if member != survivor.member]
        if others or survivor.is_ahead_of_log:
            revision, notes = force_new_cluster(disk, survivor, _random64, policy=ETCD_RUNBOOK)
            log("node.cluster.forced", dropped=sorted(one.name or f"{one.id:x}" for one in others), notes=notes)
            log("node.fencing.uncertain", revision=revision)


def _stamp(database: Path, path: Path) -> bytes:
    """Return a fingerprint that distinguishes this etcd database file from that of another restore.

    It is based on the size and modification time, so it survives `chown -R`, `cp -a` and `tar`.
    """
    link = path / _CONVERTED_LINK
    found = database.stat()
    return f"{found.st_size} {int(found.st_mtime)} {link.exists() and link.samefile(database)}\n".encode()


def _is_converted(database: Path, path: Path) -> bool:
    try:
        return (path / _CONVERTED).read_bytes() == _stamp(database, path)
    except FileNotFoundError:
        return False


def _write(disk: Disk, file: Path, content: bytes) -> None:
    remove_if_there(disk, file)
    with closing(disk.create(file)) as opened:
        if content:
            opened.write_synced(0, [content])
    disk.sync_directory(file.parent)


def _remove(disk: Disk, file: Path) -> None:
    if disk.exists(file):
        disk.remove(file)
        disk.sync_directory(file.parent)


def _random64() -> int:
    return secrets.randbelow(2**64 - 1) + 1
