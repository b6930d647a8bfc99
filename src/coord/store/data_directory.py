"""The data directory: its lock, its paths, and the identity that exposes a wiped, rolled-back or cloned disk (S1).

A directory has a random *incarnation* id, which is generated once. It also has a *boot* counter and a random nonce.
Each start raises the counter, draws a new nonce, and syncs both before it talks to any other member. The other members
remember all three values in their own `peers` files.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Mapping
from enum import IntEnum
from pathlib import Path
from typing import Any, Final

from attrs import define, evolve, field, frozen
from crc32c import crc32c

from coord.codec import decode, encode
from coord.disk import Disk, Lock, remove_if_there
from coord.errors import DamageError, DataDirError, DataDirSettingError, DecodeError, DiskFullError, NodeError
from coord.observe.stalls import disk_wait
from coord.protocol.features import NAMED_RELEASE, NEWEST, RELEASES, why_unreadable
from coord.remedies import Remedy, advice, joined
from coord.store.lineage import LINEAGE_FORMAT, Lineage
from coord.store.peer_history import HISTORY_FORMAT, PeerHistory
from coord.text.shell import for_shell
from coord.wal.recovery import clear, is_unused, read_log

IDENTITY_FORMAT: Final = 3
_IDENTITY_FORMAT_OF_FIRST_RELEASE: Final = 2
"""The older format of the identity file. It is still written as long as the cluster version allows a downgrade to
coord's first release."""
PEERS_FORMAT: Final = 1
_FILE_BYTES_MAX: Final = 16 << 20
"""The most bytes that are read from a metadata file. A larger file must be damaged, and reading it whole could exhaust
the memory."""
_CHECKSUM_BYTES: Final = 4
IDENTITY_NAME: Final = "identity"
_PEERS: Final = "peers"
_HISTORY: Final = "past"
_REPLAYING: Final = "replaying"
LINEAGE_NAME: Final = "lineage"
RESUME_NAME: Final = "resume"
RESUME_ANSWER_NAME: Final = "resume.answer"
_RESUME_OF_0_5: Final = "choice"
_PART: Final = ".part"
LOCK_NAME: Final = "lock"
LOST_AND_FOUND: Final = "lost+found"
"""A directory that some file systems have in their root. It appears in the data directory if that is a mount point."""
LEFT_NAME: Final = "left"
"""The subdirectory in which `coord leave` keeps the data of members that have left."""
OF_OTHERS: Final = frozenset((LOST_AND_FOUND, LEFT_NAME, "config", "name", "member_id", "new_member_envs"))
"""The names that a data directory may contain and still count as empty. The last four are files that k3s and Bitnami
write before they start a member."""
LOG_NAME: Final = "wal"
STORE_NAME: Final = "store"
RESTORED_PART: Final = "restore.part"
"""The subdirectory in which a restore builds the new data. Its contents are moved up when they are complete."""
CERTIFICATES_NAME: Final = "certificates"
"""The subdirectory for the certificate that a node makes for itself."""
_SNAPSHOTS: Final = "snapshots"
_AUTHORS: Final = "authors"
EVENTS_NAME: Final = "events"
ADDRESSES_NAME: Final = "addresses"
NO_DATA: Final = frozenset((EVENTS_NAME, EVENTS_NAME + _PART, ADDRESSES_NAME, f".{ADDRESSES_NAME}{_PART}"))
"""The files of saved log events and IP addresses. They are not member data, so a directory that has only these counts
as empty."""
OWN_NAMES: Final = frozenset(
    (IDENTITY_NAME, LOCK_NAME, LOG_NAME, STORE_NAME, RESTORED_PART, _PEERS, _HISTORY, _REPLAYING, _SNAPSHOTS)
) | {LINEAGE_NAME, RESUME_NAME, RESUME_ANSWER_NAME, _RESUME_OF_0_5}
"""The names of the files and folders in a data directory that make up a member's data."""
ETCD_DATABASE: Final = Path("member", "snap", "db")
"""Where etcd keeps its data in a data directory."""

_REJOIN: Final = advice(
    Remedy.REPLACE_DAMAGED_DATA,
    "remove this member from the cluster and add it again, but only while the other members have a leader (in a "
    "single-node cluster, restore a backup instead). Move its data directory aside and keep it, because it may be the "
    "last copy",
)


class JoinMode(IntEnum):
    """How the member entered its cluster. This is decided once, and saved before the first vote or append (S1)."""

    UNDECIDED = 0
    BOOTSTRAPPED = 1
    """The member is one of the initial members of a new cluster, such as those named by the bootstrap flags."""
    JOINED = 2
    """The member joined an existing cluster. It counts in no quorum until the Raft log has recorded the random id of
    its data directory (its incarnation)."""


@frozen
class Identity:
    """The content of the identity file, by which other members detect a wiped, rolled-back or cloned disk (S1).

    `incarnation` is the directory's random id, `boot` counts the starts from 1, and `nonce` is drawn anew at each
    start. Both random numbers are from 1 to 2⁶⁴−1. `member` is 0 for a new member that has no id yet. `is_id_assigned`
    is True if the id came from the cluster, and not from the flags.
    """

    member: int
    token_sha256: bytes
    """The hash of the cluster token. It shows whether the directory belongs to another cluster."""
    incarnation: int
    boot: int
    nonce: int
    join_mode: JoinMode = JoinMode.UNDECIDED
    is_id_assigned: bool = False
    needs: int = 1
    """The cluster version that a release must support in order to start on this data directory."""

    @property
    def is_restored_founder(self) -> bool:
        """True if this member founded its cluster from a backup that each member restored, and not from flags."""
        return self.is_id_assigned and self.join_mode is JoinMode.BOOTSTRAPPED


@define
class DataDirectory:
    """A data directory that this process has locked, and the paths in it.

    It also keeps what is needed to detect a wiped or rolled-back disk. `peers` holds the last known directory id
    (incarnation), start counter and nonce of each member whose handshake this member has answered. `history` holds the
    evidence of which members' disks were rolled back.
    """

    path: Path
    identity: Identity
    is_new: bool
    """True if the directory was new or empty at this start."""
    _lock: Lock
    disk: Disk
    _peers: dict[int, tuple[int, int, int]] = field(factory=dict)
    history: PeerHistory = field(factory=PeerHistory)
    lineage: Lineage = field(factory=Lineage)
    previous_nonce: int = 0
    """The random nonce of the previous start on this directory, or 0 if this is the first start."""
    _saved_peers: Mapping[int, tuple[int, int, int]] = field(init=False)
    _saved_history: PeerHistory = field(init=False)
    _saving: threading.Lock = field(init=False, factory=threading.Lock, eq=False)

    def __attrs_post_init__(self) -> None:
        self._saved_peers = self._peers
        self._saved_history = self.history

    @property
    def peers(self) -> Mapping[int, tuple[int, int, int]]:
        """For each other member's id, the `(incarnation, boot, nonce)` from its last handshake.

        These are the random id of its data directory, its number of starts, and a random number for that start.
        """
        return self._peers

    def decide(self, join_mode: JoinMode) -> None:
        """Save how this member entered its cluster. Raises `ValueError` if a different mode was saved before."""
        if self.identity.join_mode is join_mode:
            return
        if self.identity.join_mode is not JoinMode.UNDECIDED:
            raise ValueError(
                f"internal error: the join mode of member {self.identity.member:x} is already "
                f"{self.identity.join_mode.name}, and cannot change to {join_mode.name}; please report this bug"
            )
        self._change(join_mode=join_mode)

    def adopt(self, member: int) -> None:
        """Save the member id that the cluster assigned.

        Raises `ValueError` if the member already uses a different id.
        """
        if self.identity.member == member:
            return
        if self.identity.is_id_assigned or self.identity.join_mode is not JoinMode.UNDECIDED:
            raise ValueError(
                f"cannot adopt the member id {member:x}, because this node is already member {self.identity.member:x}"
            )
        self._change(member=member, is_id_assigned=True)

    def note_peer(self, member: int, incarnation: int, boot: int, nonce: int) -> None:
        """Record another member's identity in memory.

        The caller must save it before answering that member's hello (S1).
        """
        self._peers = {**self._peers, member: (incarnation, boot, nonce)}

    def has_saved(self, member: int) -> bool:
        """Return True if the identity that `peers` holds for `member` has been written to disk."""
        return self._saved_peers.get(member) == self._peers.get(member)

    @property
    def is_saved(self) -> bool:
        """True if the other members' identities (`peers`) and the evidence of rollbacks (`history`) are on disk."""
        return self._saved_peers == self._peers and self._saved_history == self.history

    def write_unsaved(self) -> None:
        """Write and sync any changes to the other members' identities and to the evidence of disk rollbacks.

        Any thread may call this. Raises `DiskFullError`.
        """
        with self._saving:
            if (peers := self._peers) != self._saved_peers:
                rows = [[known, *peers[known]] for known in sorted(peers)]
                _replace(self.disk, self.path / _PEERS, encode([PEERS_FORMAT, rows]))
                self._saved_peers = peers
            if (history := self.history) != self._saved_history:
                _replace(self.disk, self.path / _HISTORY, encode([HISTORY_FORMAT, *history.to_items()]))
                self._saved_history = history

    @disk_wait()
    def save(self) -> None:
        """Save the other members' identities and the evidence of disk rollbacks, from the event loop.

        This blocks the loop while it writes.
        """
        self.write_unsaved()

    def remember_history(self, history: PeerHistory) -> None:
        """Replace the evidence of disk rollbacks, and save it. On `DiskFullError`, the old evidence stays in place."""
        before, self.history = self.history, history
        try:
            self.save()
        except DiskFullError:
            self.history = before
            raise

    def remember_lineage(self, lineage: Lineage) -> None:
        """Save the lineage: which clusters this cluster has replaced, or has stopped serving in favour of (S49).

        Raises `DiskFullError`.
        """
        with self._saving:
            write_lineage(self.disk, self.path / LINEAGE_NAME, lineage)
            self.lineage = lineage

    def replace_lineage(self, before: Lineage, lineage: Lineage) -> None:
        """Save a new record of which clusters replaced which, unless it has changed since the caller read `before`.

        Any thread may call this.
        """
        with self._saving:
            if self.lineage is before:
                write_lineage(self.disk, self.path / LINEAGE_NAME, lineage)
                self.lineage = lineage

    def set_new_incarnation(self, incarnation: int) -> None:
        """Give the data directory a new random id (incarnation), after its disk was found to be rolled back.

        The member then joins the cluster again, with the new id and its old data (S1). Raises `DiskFullError`.
        """
        self.begin_replay()
        # Add the directory's old id (incarnation) to the list of its former ids before saving the new id. If the
        # process crashes between the two writes, the next start finds its current id in that list, and chooses a new
        # one.
        self.remember_history(self.history.with_former(self.identity.incarnation))
        self._change(incarnation=incarnation, join_mode=JoinMode.JOINED)

    def is_replaying(self) -> bool:
        """Return True if this member is still catching up, and must not serve its data to clients (S44).

        That is the case between `begin_replay` and `end_replay`, even across restarts.
        """
        return self.disk.exists(self.path / _REPLAYING)

    def begin_replay(self) -> None:
        """Record on disk that this member must not serve its data until it has caught up. Raises `DiskFullError`."""
        if not self.is_replaying():
            self.disk.create(self.path / _REPLAYING).close()
        self.disk.sync_directory(self.path)

    def end_replay(self) -> None:
        """Record on disk that this member has caught up with the cluster, so that it may serve its data."""
        remove_if_there(self.disk, self.path / _REPLAYING)
        self.disk.sync_directory(self.path)

    def forget_others(self) -> None:
        """Delete the saved identities of the other members and all evidence of disk rollbacks, for a new cluster."""
        for name in (_PEERS, _HISTORY):
            remove_if_there(self.disk, self.path / name)
        self.disk.sync_directory(self.path)
        self._saved_peers = self._peers = {}
        self._saved_history = self.history = PeerHistory()

    def need(self, cluster_version: int) -> None:
        """Record that only releases that support `cluster_version` may start on this directory.

        Raises `DiskFullError`.
        """
        if self.identity.needs != cluster_version:
            self._change(needs=cluster_version)

    def _change(self, **changes: Any) -> None:
        # Lock, because the identity file is also rewritten from a worker thread, by the method `need`.
        with self._saving:
            identity = evolve(self.identity, **changes)
            _write_identity(self.disk, self.path, identity)
            self.identity = identity

    @property
    def wal(self) -> Path:
        """The folder with the segments of the write-ahead log."""
        return self.path / LOG_NAME

    @property
    def store(self) -> Path:
        """The folder with the store's LMDB files."""
        return self.path / STORE_NAME

    @property
    def authors(self) -> Path:
        """The path of the record of who wrote each revision.

        It is inside the store's folder, so that the record is moved or removed along with the store.
        """
        return self.store / _AUTHORS

    @property
    def snapshots(self) -> Path:
        """The folder with the snapshot files."""
        return self.path / _SNAPSHOTS

    def close(self) -> None:
        """Unlock the directory."""
        self._lock.release()


def open_data_directory(
    disk: Disk,
    path: Path,
    *,
    member: int,
    token: str,
    random64: Callable[[], int],
    log: Path | None = None,
    knows: int = NEWEST,
    may_change_token: bool = False,
    ignores_others: bool = False,
) -> DataDirectory:
    """Lock a data directory, create it if needed, and record a new start in its identity. All is durable on return.

    `member` is the id derived from the flags, or 0 if the cluster will assign one (see `adopt`). A directory that
    already has an id keeps it. `random64` returns random numbers from 1 to 2⁶⁴−1. `log` is the folder of the member's
    log. While that log is unused, the member may still start with different flags. `knows` is the newest cluster
    version that this release can read. With `ignores_others`, a directory that holds only files that are not coord's
    counts as empty.

    Raises `DataDirError` if another process uses the directory, if it was made with another `token` (unless
    `may_change_token`), or if it needs another release. Raises `DamageError` if it holds data but no identity.
    """
    if not disk.exists(path):
        disk.make_directory(path)
        disk.sync_directory(path.parent)
    lock = disk.lock(path / LOCK_NAME)
    try:
        token_sha256 = hashlib.sha256(token.encode()).digest()
        found = _read_identity(disk, path, knows, ignores_others=ignores_others)
        if found is None:
            identity = Identity(member, token_sha256, incarnation=random64(), boot=1, nonce=random64())
        else:
            if log is not None and is_unused(disk, log) and (found.join_mode is not JoinMode.JOINED or not member):
                # S1: a member that has never written to its Raft log has promised nothing. So reset its member id and
                # its decision to bootstrap or join, and start over with the current flags. The exception is a member
                # that joined an existing cluster, but whose flags now say to bootstrap. It must not bootstrap a new
                # cluster.
                clear(disk, log)
                found = evolve(
                    found, member=0, token_sha256=token_sha256, join_mode=JoinMode.UNDECIDED, is_id_assigned=False
                )
            if not may_change_token:
                _check_owner(path, found, token_sha256)
            identity = evolve(found, member=found.member or member, boot=found.boot + 1, nonce=random64())
        peers = _read_peers(disk, path)
        history = _read_history(disk, path)
        if found is not None and log is not None:
            finish_lineage(disk, path, log, found.member)
        lineage = read_lineage(disk, path / LINEAGE_NAME)
        if identity.incarnation in history.former:
            identity = evolve(identity, incarnation=random64(), join_mode=JoinMode.JOINED)
        # S1: sync the new boot counter before any other member can learn of it.
        _write_identity(disk, path, identity)
    except BaseException:
        lock.release()
        raise
    return DataDirectory(
        path, identity, found is None, lock, disk, peers, history, lineage, found.nonce if found else 0
    )


def read_data_directory(disk: Disk, path: Path) -> tuple[Identity, PeerHistory]:
    """Read a data directory's identity and peer history without locking or changing anything.

    Raises `DataDirError` if the directory has no identity file or needs another release, and `DamageError` if a file is
    damaged.
    """
    identity = _read_identity(disk, path, NEWEST) if disk.exists(path / IDENTITY_NAME) else None
    if identity is None:
        why = f"it has no {IDENTITY_NAME} file" if disk.exists(path) else "it does not exist"
        if any(disk.exists(place / "data.mdb") for place in (path, path / STORE_NAME)):
            why += ". The whole data directory is needed, and data.mdb alone is not enough"
        if disk.exists(path / ETCD_DATABASE):
            why = (
                "it is etcd's. To convert its data, run 'coord snapshot restore --skip-hash-check "
                f"{for_shell(path / ETCD_DATABASE)}'"
            )
        raise DataDirError(f"{path} is not a coord data directory: {why}")
    return identity, _read_history(disk, path)


def read_lineage(disk: Disk, file: Path) -> Lineage:
    """Read the lineage file, which records which clusters replaced which after restores and recoveries.

    Return an empty `Lineage` if the file is missing. Raises `DamageError` if it is damaged, and `DataDirError` if its
    format is too new.
    """
    return Lineage.from_items(items) if (items := read_items(disk, file, LINEAGE_FORMAT)) else Lineage()


def write_lineage(disk: Disk, file: Path, lineage: Lineage) -> None:
    """Write the lineage, which records the clusters that this one replaces, to `file`. Raises `DiskError`."""
    write_items(disk, file, [LINEAGE_FORMAT, *lineage.to_items()])


def stage_lineage(disk: Disk, path: Path, lineage: Lineage) -> None:
    """Durably write the lineage of a recovery under its temporary name in the directory `path`. Raises `DiskError`.

    It takes effect only with `switch_lineage` or `finish_lineage`.
    """
    _write_part(disk, path / LINEAGE_NAME, encode([LINEAGE_FORMAT, *lineage.to_items()]))
    disk.sync_directory(path)


def switch_lineage(disk: Disk, path: Path) -> None:
    """Replace the lineage in the directory `path` with the one that `stage_lineage` wrote. Raises `DiskError`."""
    disk.rename(path / (LINEAGE_NAME + _PART), path / LINEAGE_NAME)
    disk.sync_directory(path)


def finish_lineage(disk: Disk, path: Path, log: Path, member: int) -> None:
    """Switch to a staged lineage if the `log` has committed its recovery, which was then interrupted (S49).

    Raises the errors of `read_lineage` and `read_log`.
    """
    try:
        first_index = read_lineage(disk, path / (LINEAGE_NAME + _PART)).first_index
    except NodeError:
        # A recovery hands the file to the node's user and syncs it before it commits. So a file that is torn, or
        # that only root may read, belongs to no committed recovery, and must not keep the node from starting.
        return
    # A node that dies while it saves its lineage leaves a file of the same name. Only a recovery changes `first_index`.
    if not first_index or first_index == read_lineage(disk, path / LINEAGE_NAME).first_index:
        return
    marker = read_log(disk, log, member).marker
    if marker is not None and marker[0] == first_index:
        switch_lineage(disk, path)


def read_items(disk: Disk, file: Path, newest: int) -> list[Any]:
    """Return the items in a metadata file without the leading format number, or an empty list if the file is missing.

    Raises `DamageError` if the file is damaged, and `DataDirError` if its format is above `newest`.
    """
    return _read_known(disk, file, newest)[1:] if disk.exists(file) else []


def names_in(disk: Disk, path: Path, *, ignores_others: bool) -> list[str]:
    """Return the names in the directory that keep it from counting as empty.

    With `ignores_others`, only the names of coord's own data count.
    """
    names = [name for name in disk.list(path) if name not in NO_DATA]
    return [name for name in names if (name in OWN_NAMES if ignores_others else name not in OF_OTHERS)]


def _read_identity(disk: Disk, path: Path, knows: int, *, ignores_others: bool = False) -> Identity | None:
    if not disk.exists(path / IDENTITY_NAME):
        names = names_in(disk, path, ignores_others=ignores_others)
        others = [name for name in names if name not in (LOCK_NAME, IDENTITY_NAME + _PART)]
        if RESTORED_PART in others:
            raise DataDirError(
                f"a restore to {path} is still running, or was interrupted: wait for it, or run it again"
            )
        if others:
            problem = (
                f"{path} contains {', '.join(others[:3])} but no {IDENTITY_NAME} file, so it is not a complete data "
                "directory; "
            )
            remedy = advice(
                Remedy.CHECK_DATA_DIR,
                f"check --data-dir, and put {IDENTITY_NAME} back if it was moved. A new member needs an empty "
                "directory. If this member has lost the file, move the directory aside, and while the other members "
                "have a leader, remove the member from the cluster and add it again (in a single-node cluster, restore "
                "a backup instead)",
            )
            raise DamageError(joined(problem, remedy))
        return None
    found, *items = _read(disk, path / IDENTITY_NAME)
    try:
        needs = 1
        if found >= IDENTITY_FORMAT:
            # All future formats of the identity file also begin with the cluster version that the directory requires
            # and the name of a coord release. So this release can always say why it cannot read a newer directory.
            needs, release, *items = items
            if why := why_unreadable(needs, release, newest=knows):
                raise DataDirError(f"{path} cannot be used by this release of coord: {why}")
        elif found == 1:
            # Format 1 lacks the last two fields. It dates from when every cluster was a single node, bootstrapped from
            # its flags.
            items += (JoinMode.BOOTSTRAPPED, False)
        member, token_sha256, incarnation, boot, nonce, join_mode, is_id_assigned, *_ = items
        return Identity(member, token_sha256, incarnation, boot, nonce, JoinMode(join_mode), is_id_assigned, needs)
    except (TypeError, ValueError) as error:
        raise _damage(path / IDENTITY_NAME) from error


def _read_peers(disk: Disk, path: Path) -> dict[int, tuple[int, int, int]]:
    if not disk.exists(path / _PEERS):
        return {}
    _, rows = _read_known(disk, path / _PEERS, PEERS_FORMAT)
    return {member: (incarnation, boot, nonce) for member, incarnation, boot, nonce in rows}


def _read_history(disk: Disk, path: Path) -> PeerHistory:
    if not disk.exists(path / _HISTORY):
        return PeerHistory()
    _, *items = _read_known(disk, path / _HISTORY, HISTORY_FORMAT)
    try:
        return PeerHistory.from_items(items)
    except (TypeError, ValueError) as error:
        raise _damage(path / _HISTORY) from error


def _read_known(disk: Disk, path: Path, newest: int) -> list[Any]:
    items = _read(disk, path)
    if items[0] > newest:
        raise DataDirError(
            f"{path} has format {items[0]}, but this release supports only formats up to {newest}: upgrade coord"
        )
    return items


def _read(disk: Disk, path: Path) -> list[Any]:
    """Read a metadata file, verify its checksum, and return its items. The first item is the format number."""
    file = disk.open(path)
    try:
        data = file.read(0, min(file.size(), _FILE_BYTES_MAX))
    finally:
        file.close()
    payload = data[_CHECKSUM_BYTES:]
    if len(data) < _CHECKSUM_BYTES or crc32c(payload) != int.from_bytes(data[:_CHECKSUM_BYTES], "big"):
        raise _damage(path)
    try:
        found: list[Any] = decode(payload)
    except DecodeError as error:
        raise _damage(path) from error
    return found


def _damage(path: Path) -> DamageError:
    return DamageError(joined(f"{path} is corrupt: ", _REJOIN))


def _check_owner(path: Path, found: Identity, token_sha256: bytes) -> None:
    if found.token_sha256 != token_sha256:
        raise DataDirSettingError(
            f"{path} belongs to a cluster with a different cluster token: set --initial-cluster-token back to its "
            "previous value, or choose another --data-dir"
        )


def _write_identity(disk: Disk, path: Path, identity: Identity) -> None:
    head: list[Any] = [_IDENTITY_FORMAT_OF_FIRST_RELEASE]
    if NAMED_RELEASE.is_on(identity.needs):
        head = [IDENTITY_FORMAT, identity.needs, RELEASES[identity.needs]]
    items = [identity.member, identity.token_sha256, identity.incarnation, identity.boot, identity.nonce]
    write_items(disk, path / IDENTITY_NAME, [*head, *items, int(identity.join_mode), identity.is_id_assigned])


@disk_wait()
def write_items(disk: Disk, path: Path, items: list[Any]) -> None:
    """Atomically replace a metadata file with `items`. After a crash, it has either the old or the new content."""
    _replace(disk, path, encode(items))


def _replace(disk: Disk, path: Path, payload: bytes) -> None:
    disk.rename(_write_part(disk, path, payload), path)
    disk.sync_directory(path.parent)


def _write_part(disk: Disk, path: Path, payload: bytes) -> Path:
    part = path.with_name(path.name + _PART)
    remove_if_there(disk, part)
    file = disk.create(part)
    try:
        file.write_synced(0, [crc32c(payload).to_bytes(_CHECKSUM_BYTES, "big") + payload])
    finally:
        file.close()
    return part
