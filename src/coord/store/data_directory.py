"""The data directory: its lock, its paths, and the identity that exposes a wiped, rolled-back or cloned one (S1).

A directory has a random *incarnation*, made once. It also has a *boot* counter with a random nonce. Each start renews
them, and syncs them before any link opens. The other members remember all three in their own `peers` files.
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
from coord.errors import DamageError, DataDirError, DataDirSettingError, DecodeError, DiskFullError
from coord.observe.stalls import disk_wait
from coord.protocol.features import NAMED_RELEASE, NEWEST, RELEASES, why_unreadable
from coord.store.lineage import LINEAGE_FORMAT, Lineage
from coord.store.peer_history import HISTORY_FORMAT, PeerHistory
from coord.wal.recovery import clear, is_unused

IDENTITY_FORMAT: Final = 3
_IDENTITY_FORMAT_OF_FIRST_RELEASE: Final = 2
"""The format is written while the cluster version still allows the first release."""
PEERS_FORMAT: Final = 1
_FILE_BYTES_MAX: Final = 16 << 20
"""A larger file is damaged, and could fill the memory."""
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
"""Exists in the root of some file systems. One may be mounted here for this member alone."""
LEFT_NAME: Final = "left"
"""Holds the data of earlier members, which `coord leave` has kept."""
OF_OTHERS: Final = frozenset((LOST_AND_FOUND, LEFT_NAME, "config", "name", "member_id", "new_member_envs"))
"""What a directory may hold and still count as empty. k3s and Bitnami write these files before they start a member."""
LOG_NAME: Final = "wal"
STORE_NAME: Final = "store"
RESTORED_PART: Final = "restore.part"
"""Holds what a restore has made, until it is whole."""
_SNAPSHOTS: Final = "snapshots"
_AUTHORS: Final = "authors"
EVENTS_NAME: Final = "events"
ADDRESSES_NAME: Final = "addresses"
NO_DATA: Final = frozenset((EVENTS_NAME, EVENTS_NAME + _PART, ADDRESSES_NAME, f".{ADDRESSES_NAME}{_PART}"))
"""The saved log events and IP addresses are no data. A directory that has only these counts as empty."""
OWN_NAMES: Final = frozenset(
    (IDENTITY_NAME, LOCK_NAME, LOG_NAME, STORE_NAME, RESTORED_PART, _PEERS, _HISTORY, _REPLAYING, _SNAPSHOTS)
) | {LINEAGE_NAME, RESUME_NAME, RESUME_ANSWER_NAME, _RESUME_OF_0_5}
"""A member's data."""
ETCD_DATABASE: Final = Path("member", "snap", "db")
"""Where etcd keeps its data in a data directory."""

REJOIN_REMEDY: Final = (
    "remove this member from the cluster and add it again, but only while the others have a leader (a single node: "
    "restore a backup). Move its data directory aside and keep it, because it may be the last copy"
)


class JoinMode(IntEnum):
    """How the member came into its cluster. It is decided once, and durable before the first vote or append (S1)."""

    UNDECIDED = 0
    BOOTSTRAPPED = 1
    """The flags bootstrapped the cluster, with the members that they name."""
    JOINED = 2
    """The cluster existed already. The member counts in no quorum until its incarnation is published."""


@frozen
class Identity:
    """The content of the identity file.

    `incarnation` and `nonce` are random numbers from 1 to 2⁶⁴−1, and `boot` counts starts from 1. `member` is 0 for a
    new member that has no id yet. `is_id_assigned` is True if the id came from the cluster, and not from the flags.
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
    """The cluster version that a release must know to start with this directory."""

    @property
    def is_restored_founder(self) -> bool:
        """True if this member founded its cluster on a backup that each member restored, and not by its flags."""
        return self.is_id_assigned and self.join_mode is JoinMode.BOOTSTRAPPED


@define
class DataDirectory:
    """A data directory that this process has locked, and the paths in it.

    `peers` holds the last `(incarnation, boot, nonce)` of each member whose hello was answered. `history` shows whose
    disks were rolled back.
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
    """The nonce of the boot that last had this directory open, or 0."""
    _saved_peers: Mapping[int, tuple[int, int, int]] = field(init=False)
    _saved_history: PeerHistory = field(init=False)
    _saving: threading.Lock = field(init=False, factory=threading.Lock, eq=False)

    def __attrs_post_init__(self) -> None:
        self._saved_peers = self._peers
        self._saved_history = self.history

    @property
    def peers(self) -> Mapping[int, tuple[int, int, int]]:
        """The incarnation, boot and nonce of each other member."""
        return self._peers

    def decide(self, join_mode: JoinMode) -> None:
        """Save how this member came into its cluster. Raises `ValueError` if it was decided otherwise before."""
        if self.identity.join_mode is join_mode:
            return
        if self.identity.join_mode is not JoinMode.UNDECIDED:
            raise ValueError(f"member {self.identity.member:x} is {self.identity.join_mode.name}, not {join_mode.name}")
        self._change(join_mode=join_mode)

    def adopt(self, member: int) -> None:
        """Save the id that the cluster assigned to this member. Raises `ValueError` if it has used another one."""
        if self.identity.member == member:
            return
        if self.identity.is_id_assigned or self.identity.join_mode is not JoinMode.UNDECIDED:
            raise ValueError(f"this is member {self.identity.member:x}, not {member:x}")
        self._change(member=member, is_id_assigned=True)

    def note_peer(self, member: int, incarnation: int, boot: int, nonce: int) -> None:
        """Record a member's identity in memory. It must be saved before the answer to its hello (S1)."""
        self._peers = {**self._peers, member: (incarnation, boot, nonce)}

    def has_saved(self, member: int) -> bool:
        """Return True if what `peers` holds of `member` is durable."""
        return self._saved_peers.get(member) == self._peers.get(member)

    @property
    def is_saved(self) -> bool:
        """True if `peers` and `history` are durable."""
        return self._saved_peers == self._peers and self._saved_history == self.history

    def write_unsaved(self) -> None:
        """Make `peers` and `history` durable. Any thread may call this. Raises `DiskFullError`."""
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
        """Call `write_unsaved` on the main loop."""
        self.write_unsaved()

    def remember_history(self, history: PeerHistory) -> None:
        """Record the evidence of disk rollbacks, and `save`. Raises `DiskFullError`, and then records nothing."""
        before, self.history = self.history, history
        try:
            self.save()
        except DiskFullError:
            self.history = before
            raise

    def remember_lineage(self, lineage: Lineage) -> None:
        """Save which clusters this one has replaced, or has stopped for (S49). Raises `DiskFullError`."""
        with self._saving:
            write_lineage(self.disk, self.path / LINEAGE_NAME, lineage)
            self.lineage = lineage

    def replace_lineage(self, before: Lineage, lineage: Lineage) -> None:
        """Do the same on any thread, unless the lineage has changed since `before`."""
        with self._saving:
            if self.lineage is before:
                write_lineage(self.disk, self.path / LINEAGE_NAME, lineage)
                self.lineage = lineage

    def set_new_incarnation(self, incarnation: int) -> None:
        """Save that this disk was rolled back. The member joins again, with a new incarnation and its old data (S1).

        Raises `DiskFullError`.
        """
        self.begin_replay()
        # This order matters: a start that finds its own incarnation among the former ones chooses a new one.
        self.remember_history(self.history.with_former(self.identity.incarnation))
        self._change(incarnation=incarnation, join_mode=JoinMode.JOINED)

    def is_replaying(self) -> bool:
        """Return True between `begin_replay` and `end_replay`, also after a restart (S44)."""
        return self.disk.exists(self.path / _REPLAYING)

    def begin_replay(self) -> None:
        """Save that this member's data is not for clients. Raises `DiskFullError`."""
        if not self.is_replaying():
            self.disk.create(self.path / _REPLAYING).close()
        self.disk.sync_directory(self.path)

    def end_replay(self) -> None:
        """Save that this member has been current."""
        remove_if_there(self.disk, self.path / _REPLAYING)
        self.disk.sync_directory(self.path)

    def forget_others(self) -> None:
        """Forget the other members and all rollbacks, because this is the first member of a new cluster."""
        for name in (_PEERS, _HISTORY):
            remove_if_there(self.disk, self.path / name)
        self.disk.sync_directory(self.path)
        self._saved_peers = self._peers = {}
        self._saved_history = self.history = PeerHistory()

    def need(self, cluster_version: int) -> None:
        """Save that only releases that know this cluster version may start here. Raises `DiskFullError`."""
        if self.identity.needs != cluster_version:
            self._change(needs=cluster_version)

    def _change(self, **changes: Any) -> None:
        with self._saving:  # `need` runs on a thread
            identity = evolve(self.identity, **changes)
            _write_identity(self.disk, self.path, identity)
            self.identity = identity

    @property
    def wal(self) -> Path:
        """The segments of the log."""
        return self.path / LOG_NAME

    @property
    def store(self) -> Path:
        """The store."""
        return self.path / STORE_NAME

    @property
    def authors(self) -> Path:
        """The record of authors. It is inside the store's folder, because older releases move and remove that whole."""
        return self.store / _AUTHORS

    @property
    def snapshots(self) -> Path:
        """The snapshot files."""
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
    """Lock a data directory, and begin a new boot of it. Create it if needed. All is durable on return.

    `member` is the id from the flags, or 0: then the cluster assigns it, see `adopt`. `random64` returns random numbers
    from 1 to 2⁶⁴−1. `log` is the member's log. While it is empty, the member can still start with other flags. `knows`
    is the newest cluster version that this release reads. With `ignores_others`, foreign files count as nothing.

    Raises `DataDirError` if another process uses the directory, if it belongs to another member or cluster, or if it
    needs another release. Raises `DamageError` if it holds data but no identity.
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
                # S1: a member that has promised nothing may come into the cluster in another way. The exception is a
                # member that joined, if its flags do not say any more that a cluster exists. It must not bootstrap a
                # new one.
                clear(disk, log)
                found = evolve(
                    found, member=0, token_sha256=token_sha256, join_mode=JoinMode.UNDECIDED, is_id_assigned=False
                )
            if not may_change_token:
                _check_owner(path, found, token_sha256)
            identity = evolve(found, member=found.member or member, boot=found.boot + 1, nonce=random64())
        peers = _read_peers(disk, path)
        history = _read_history(disk, path)
        lineage = read_lineage(disk, path / LINEAGE_NAME)
        if identity.incarnation in history.former:
            identity = evolve(identity, incarnation=random64(), join_mode=JoinMode.JOINED)
        # S1: the boot counter is durable before anybody hears of it.
        _write_identity(disk, path, identity)
    except BaseException:
        lock.release()
        raise
    return DataDirectory(
        path, identity, found is None, lock, disk, peers, history, lineage, found.nonce if found else 0
    )


def read_data_directory(disk: Disk, path: Path) -> tuple[Identity, PeerHistory]:
    """Return a directory's identity and peer history, and change nothing. Raises as `open_data_directory`."""
    identity = _read_identity(disk, path, NEWEST) if disk.exists(path / IDENTITY_NAME) else None
    if identity is None:
        why = f"it has no {IDENTITY_NAME} file" if disk.exists(path) else "it is missing"
        if disk.exists(path / ETCD_DATABASE):
            why = f"it is etcd's. 'coord snapshot restore --skip-hash-check {path / ETCD_DATABASE}' takes its data"
        raise DataDirError(f"{path} is no data directory of coord: {why}")
    return identity, _read_history(disk, path)


def read_lineage(disk: Disk, file: Path) -> Lineage:
    """Return the lineage in a file, which may be missing. Raises as `open_data_directory`."""
    return Lineage.from_items(items) if (items := read_items(disk, file, LINEAGE_FORMAT)) else Lineage()


def write_lineage(disk: Disk, file: Path, lineage: Lineage) -> None:
    """Save a lineage. Raises `DiskError`."""
    write_items(disk, file, [LINEAGE_FORMAT, *lineage.to_items()])


def read_items(disk: Disk, file: Path, newest: int) -> list[Any]:
    """Return the items of a file after its format, or none if it is missing. Raises as `open_data_directory`."""
    return _read_known(disk, file, newest)[1:] if disk.exists(file) else []


def names_in(disk: Disk, path: Path, *, ignores_others: bool) -> list[str]:
    """Return what keeps a directory from counting as empty."""
    names = [name for name in disk.list(path) if name not in NO_DATA]
    return [name for name in names if (name in OWN_NAMES if ignores_others else name not in OF_OTHERS)]


def _read_identity(disk: Disk, path: Path, knows: int, *, ignores_others: bool = False) -> Identity | None:
    if not disk.exists(path / IDENTITY_NAME):
        names = names_in(disk, path, ignores_others=ignores_others)
        others = [name for name in names if name not in (LOCK_NAME, IDENTITY_NAME + _PART)]
        if RESTORED_PART in others:
            raise DataDirError(f"a restore to {path} still runs, or was interrupted: wait for it, or run it again")
        if others:
            raise DamageError(
                f"{path} holds {', '.join(others[:3])} but no {IDENTITY_NAME} file: it is not a whole data "
                f"directory; check --data-dir, and put {IDENTITY_NAME} back if it was moved. A new member needs an "
                "empty directory. If this member has lost the file, move the directory aside, and while the others "
                "have a leader, remove it from the cluster and add it again (a single node: restore a backup)"
            )
        return None
    found, *items = _read(disk, path / IDENTITY_NAME)
    try:
        needs = 1
        if found >= IDENTITY_FORMAT:
            # These two fields come first in all later formats too.
            needs, release, *items = items
            if why := why_unreadable(needs, release, newest=knows):
                raise DataDirError(f"{path} is not for this release: {why}")
        elif found == 1:
            # Format 1 is from a time when each cluster was one node, made from its flags.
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
        raise DataDirError(f"{path} has format {items[0]}, but this release only knows {newest}: upgrade")
    return items


def _read(disk: Disk, path: Path) -> list[Any]:
    """Return the items of a file. The first one is its format."""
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
    return DamageError(f"{path} is damaged: {REJOIN_REMEDY}")


def _check_owner(path: Path, found: Identity, token_sha256: bytes) -> None:
    if found.token_sha256 != token_sha256:
        raise DataDirSettingError(
            f"{path} belongs to a cluster with another token: set --initial-cluster-token as it was, or "
            "choose another --data-dir"
        )


def _write_identity(disk: Disk, path: Path, identity: Identity) -> None:
    head: list[Any] = [_IDENTITY_FORMAT_OF_FIRST_RELEASE]
    if NAMED_RELEASE.is_on(identity.needs):
        head = [IDENTITY_FORMAT, identity.needs, RELEASES[identity.needs]]
    items = [identity.member, identity.token_sha256, identity.incarnation, identity.boot, identity.nonce]
    write_items(disk, path / IDENTITY_NAME, [*head, *items, int(identity.join_mode), identity.is_id_assigned])


@disk_wait()
def write_items(disk: Disk, path: Path, items: list[Any]) -> None:
    """Replace a whole file. After a crash, either the old or the new one is there."""
    _replace(disk, path, encode(items))


def _replace(disk: Disk, path: Path, payload: bytes) -> None:
    part = path.with_name(path.name + _PART)
    remove_if_there(disk, part)
    file = disk.create(part)
    try:
        file.write_synced(0, [crc32c(payload).to_bytes(_CHECKSUM_BYTES, "big") + payload])
    finally:
        file.close()
    disk.rename(part, path)
    disk.sync_directory(path.parent)
