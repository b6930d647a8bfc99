"""A restore makes a whole data directory of a new cluster, or nothing."""

from __future__ import annotations

import random
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from coord.disk import RealDisk
from coord.errors import DamageError, DataDirError
from coord.limits import LOCK_NOTES_BYTES_PER_LEASE
from coord.mvcc.machine import StateMachine
from coord.mvcc.revisions.restore import JUMP
from coord.protocol.cluster_ids import is_successor
from coord.protocol.entries import Member, encode_version
from coord.protocol.features import NEWEST, OLDEST, OLDEST_PEER, USERS
from coord.protocol.ops import Op, Resolved
from coord.store.data_directory import LOG_NAME, JoinMode, open_data_directory
from coord.store.offline.restore import NewCluster, restore
from coord.store.snapshot.contents import Contents, inspect
from coord.store.store import open_store
from coord.wal.recovery import recover
from tests.kill_points import kill_at_every_step
from tests.mvcc.rig import DELETE, GRANT, PUT, Rig, run

OWN = Member(1, "n1", ("http://127.0.0.1:1",), ("http://127.0.0.1:2",))
OTHER = Member(2, "n2", ("http://127.0.0.1:3",), ())
TOKEN_KEY = b"signs the tokens of many logins."
FOUNDERS = NewCluster("token", OWN, (OTHER,))


def random64() -> int:
    return random.randrange(1, 2**64)


def make_snapshot(path: Path, version: int = NEWEST) -> tuple[Path, Rig]:
    """Return a snapshot file in `path` of a cluster with a version, and the machine whose state is in it."""
    rig = Rig()
    rig.put(b"gone")
    rig.put(b"kept", b"1")
    rig.write(DELETE, b"gone")
    rig.write(GRANT, 60, 5)
    rig.put(b"leased", b"2", 5)
    rig.register()
    rig.apply(encode_version(version))
    users = (
        () if version < USERS.since else ((Op.USER_ADD, "root", ""), (Op.USER_GRANT, "root", "root"), (Op.AUTH_ENABLE,))
    )
    for op, *arguments in users:
        rig.entry([0, int(op), None, arguments], resolved={0: (int(Resolved.TOKEN_KEY), TOKEN_KEY)}, user="root")
    return snapshot_of(rig, path), rig


def snapshot_of(rig: Rig, path: Path) -> Path:
    """Return a backup in `path` of a machine."""
    rig.machine.flush_rows()
    store = open_store(RealDisk(), path / "store", reserve_bytes=0)
    machine = rig.machine
    store_machine = StateMachine(store)
    for index, term, data in rig.entries:
        store_machine.apply(index, term, data)
    store_machine.flush_rows()
    store.seal(machine.applied_index, machine.applied_term)
    job = store.flush_job(machine.applied_index)
    assert job is not None
    job.run()
    store.flushed(job)
    backup = store.snapshot_job(path / "backups", is_backup=True)
    backup.run()
    store.close()
    return backup.path.rename(path / "file")


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Rig]:
    return make_snapshot(tmp_path_factory.mktemp("snapshot"))


def restored(file: Path, path: Path) -> Contents:
    with file.open("rb") as opened:
        return restore(RealDisk(), opened.read, str(file), path, FOUNDERS, random64)


def opened(path: Path) -> tuple[StateMachine, Callable[[], None]]:
    """Open a data directory as a node does. Return its state, and what closes it."""
    disk = RealDisk()
    directory = open_data_directory(disk, path, member=OWN.id, token="token", random64=random64, log=path / LOG_NAME)
    assert directory.identity.join_mode is JoinMode.BOOTSTRAPPED
    wal, recovery = recover(disk, directory.wal, OWN.id, salt=lambda: 1)
    assert recovery.snapshot is not None
    store = open_store(disk, directory.store, (recovery.snapshot.index, recovery.snapshot.term), reserve_bytes=0)
    assert store.applied_index == recovery.last_index == recovery.hard_state.commit
    machine = StateMachine(store)
    run(machine.load())
    assert machine.members[OWN.id].incarnation == directory.identity.incarnation

    def close() -> None:
        store.close()
        wal.close()
        directory.close()

    return machine, close


def test_a_restored_cluster_has_the_data_and_a_new_identity(made: tuple[Path, Rig], tmp_path: Path) -> None:
    file, rig = made
    before = rig.machine
    contents = restored(file, tmp_path / "data")
    assert (contents.keys, contents.meta.revision) == (2, before.revision)
    for _ in range(2):
        machine, close = opened(tmp_path / "data")
        for key in (b"gone", b"kept", b"leased"):
            assert machine.get(key) == before.get(key)
        assert is_successor(before.cluster_id, machine.cluster_id)
        assert machine.revision == machine.compact_revision == contents.restored_revision > before.revision + JUMP, (
            "S27"
        )
        assert machine.applied_index == before.applied_index + JUMP, "S17: no client's id comes again"
        assert (before.client_count, machine.client_count) == (1, 0)
        assert (list(machine.leases()), machine.lease_keys(5)) == ([(5, 60)], [b"leased"])
        assert [(member.id, member.is_learner, member.becomes_voter) for member in machine.members.values()] == [
            (OWN.id, False, False),
            (OTHER.id, True, True),
        ], "only the restored member votes until the others have the data"
        close()


def test_users_stay_and_old_tokens_become_invalid(made: tuple[Path, Rig], tmp_path: Path) -> None:
    file, rig = made
    assert TOKEN_KEY in rig.machine.auth.copy()
    assert TOKEN_KEY not in file.read_bytes()
    restored(file, tmp_path / "data")
    machine, close = opened(tmp_path / "data")
    auth = machine.auth
    before = rig.machine.auth
    assert (auth.is_enabled, auth.revision, auth.users) == (True, before.revision, before.users)
    assert len(auth.token_key) == len(TOKEN_KEY)
    assert auth.token_key != before.token_key
    close()


def test_no_directory_is_overwritten(made: tuple[Path, Rig], tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "mine").write_text("x")
    with pytest.raises(DataDirError, match=r"is not empty.*coord member add"):
        restored(made[0], tmp_path / "data")
    assert [path.name for path in tmp_path.rglob("*")] == ["data", "mine"]


def test_an_empty_mount_point_can_be_restored_to(made: tuple[Path, Rig], tmp_path: Path) -> None:
    (tmp_path / "data" / "lost+found").mkdir(parents=True)
    restored(made[0], tmp_path / "data")
    opened(tmp_path / "data")[1]()
    assert (tmp_path / "data" / "lost+found").is_dir()


def test_a_damaged_file_leaves_nothing(made: tuple[Path, Rig], tmp_path: Path) -> None:
    data = made[0].read_bytes()
    (tmp_path / "cut").write_bytes(data[:-1])
    (tmp_path / "data").mkdir()
    with pytest.raises(
        DamageError, match="cut is not a complete snapshot: it is truncated in the middle of the chunk at offset"
    ):
        restored(tmp_path / "cut", tmp_path / "data")
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["cut", "data"]


@pytest.mark.nightly
@pytest.mark.slow
def test_a_killed_restore_leaves_nothing_or_a_whole_directory(made: tuple[Path, Rig], tmp_path: Path) -> None:
    path = tmp_path / "data"
    path.mkdir()
    outcomes = []
    for _ in kill_at_every_step(partial(restored, made[0], path)):
        outcomes.append((path / "identity").exists())
        if outcomes[-1]:
            opened(path)[1]()
            shutil.rmtree(path)
            path.mkdir()
        elif any(path.iterdir()):
            # A service manager may start the node again and again. It must not found an empty cluster here.
            with pytest.raises(DataDirError, match=r"restore to .* was interrupted: .* run it again"):
                opened(path)
    machine, close = opened(path)
    assert machine.get(b"kept")
    close()
    assert outcomes == sorted(outcomes), "one step decides"
    assert set(outcomes) == {False, True}
    assert sorted(each.name for each in path.iterdir()) == ["identity", "lineage", "lock", "store", "wal"]


def test_an_old_backup_does_not_bring_back_the_rules_of_its_version(tmp_path: Path) -> None:
    file, rig = make_snapshot(tmp_path, OLDEST)
    restored(file, tmp_path / "data")
    machine, close = opened(tmp_path / "data")
    assert (machine.version, machine.get(b"kept")) == (OLDEST_PEER, rig.machine.get(b"kept"))
    close()


def test_a_backup_of_a_later_version_is_refused(made: tuple[Path, Rig], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.store.snapshot.contents.NEWEST", 1)
    with (
        made[0].open("rb") as file,
        pytest.raises(DataDirError, match=r"coord [0-9.]+ supports only versions up to 1: use coord 0\.10 or later"),
    ):
        inspect(file.read, "file")


def test_a_kind_that_its_lease_has_no_room_for_is_restored(tmp_path: Path) -> None:
    rig = Rig()
    key = b"k" * LOCK_NOTES_BYTES_PER_LEASE + b"/5"
    rig.apply(encode_version(NEWEST))
    rig.write(GRANT, 60, 5)
    rig.entry([0, PUT, None, [key, b"", 5]], resolved={0: (Resolved.PERMITS, 3)})
    restored(snapshot_of(rig, tmp_path), tmp_path / "data")
    machine, close = opened(tmp_path / "data")
    permits = machine.locks.noted_permits(key)
    close()
    assert permits == 3
