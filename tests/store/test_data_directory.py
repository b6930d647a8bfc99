"""A data directory has one process at a time, one member and one boot counter (S1)."""

from __future__ import annotations

import hashlib
import random
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from crc32c import crc32c

from coord.codec import decode, encode
from coord.disk import RealDisk
from coord.errors import DamageError, DataDirError, DiskError, DiskFullError
from coord.limits import WAL_BLOCK_BYTES
from coord.protocol.features import why_unreadable
from coord.store.data_directory import DataDirectory, JoinMode, open_data_directory, stage_lineage, switch_lineage
from coord.store.lineage import Lineage
from coord.testing.sim.disk import SimDisk
from coord.wal.recovery import recover

ROOT = Path("/data/n1")


def numbers(seed: int = 1) -> Callable[[], int]:
    rng = random.Random(seed)
    return lambda: rng.randrange(1, 2**64)


def simulated() -> SimDisk:
    disk = SimDisk()
    disk.make_directory(ROOT.parent)
    disk.sync_directory(ROOT.parent)
    return disk


def start(
    disk: SimDisk, *, member: int = 7, token: str = "coord", random64: Callable[[], int] | None = None
) -> DataDirectory:
    return open_data_directory(disk, ROOT, member=member, token=token, random64=random64 or numbers())


def test_a_new_directory_gets_an_incarnation_and_its_first_boot() -> None:
    opened = start(simulated(), random64=iter((11, 12)).__next__)
    assert opened.is_new
    found = opened.identity
    assert (found.member, found.incarnation, found.boot, found.nonce) == (7, 11, 1, 12)
    assert (opened.wal, opened.store, opened.snapshots) == (ROOT / "wal", ROOT / "store", ROOT / "snapshots")


def test_each_start_is_another_boot_with_another_nonce_of_one_incarnation() -> None:
    disk = simulated()
    rng = numbers()
    seen = []
    for _ in range(4):
        opened = start(disk, random64=rng)
        seen.append(opened.identity)
        opened.close()
    assert [one.boot for one in seen] == [1, 2, 3, 4]
    assert len({one.incarnation for one in seen}) == 1
    assert len({one.nonce for one in seen}) == 4
    assert not opened.is_new


def test_a_boot_number_is_never_reused() -> None:
    """After a power loss at any point of the start, the next boot number is higher than all earlier ones."""
    for seed in range(60):
        rng = random.Random(seed)
        disk = simulated()
        durable = 0
        incarnations = set()
        for _ in range(4):
            opened = start(disk, random64=numbers(seed))
            assert opened.identity.boot > durable
            durable = opened.identity.boot
            incarnations.add(opened.identity.incarnation)
            disk.crash(rng.randrange)
        assert len(incarnations) == 1


def test_planted_boot_that_is_not_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimDisk, "sync_directory", lambda self, path: None)
    with pytest.raises((AssertionError, DamageError, DiskError)):
        test_a_boot_number_is_never_reused()


def test_a_second_process_learns_which_one_holds_the_directory(tmp_path: Path) -> None:
    code = (
        "import sys; from pathlib import Path; from coord.disk import RealDisk\n"
        "from coord.store.data_directory import open_data_directory\n"
        "d = open_data_directory(RealDisk(), Path(sys.argv[1]), member=7, token='t', random64=lambda: 5)\n"
        "print('held', flush=True); sys.stdin.read()\n"
    )
    path = tmp_path / "data"
    child = subprocess.Popen(
        [sys.executable, "-c", code, str(path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    try:
        assert child.stdout is not None
        assert child.stdout.readline() == "held\n"
        with pytest.raises(
            DataDirError,
            match=rf"in use by process {child.pid}: stop that process.* if you meant to start a separate node",
        ):
            open_data_directory(RealDisk(), path, member=7, token="t", random64=numbers())
    finally:
        child.communicate()
    opened = open_data_directory(RealDisk(), path, member=7, token="t", random64=numbers())
    assert opened.identity.boot == 2, "the refused start was no boot"
    opened.close()
    assert path.stat().st_mode & 0o777 == 0o700
    assert [child for child in path.iterdir() if child.stat().st_mode & 0o077] == []


def test_another_clusters_directory_is_refused_and_left_as_it_was() -> None:
    disk = simulated()
    start(disk).close()
    with pytest.raises(DataDirError, match="cluster with a different cluster token: set --initial-cluster-token"):
        start(disk, token="other")
    opened = start(disk)
    assert opened.identity.boot == 2


def stored(disk: SimDisk) -> list[Any]:
    """Return the items of the identity file."""
    file = disk.open(ROOT / "identity")
    items: list[Any] = decode(file.read(4, file.size() - 4))
    file.close()
    return items


def test_a_directory_names_the_release_that_it_needs_once_the_upgrade_is_finished() -> None:
    disk = simulated()
    opened = start(disk)
    assert stored(disk)[:2] == [2, 7], "the format of the first release"
    opened.need(2)
    assert opened.identity.needs == 2
    assert stored(disk)[:4] == [3, 2, "0.2", 7]
    opened.close()
    before = stored(disk)
    with pytest.raises(
        DataDirError, match=r"needs coord 0\.2 or later: start such a release .*, or, to downgrade, first run"
    ):
        open_data_directory(disk, ROOT, member=7, token="coord", random64=numbers(), knows=1)
    assert stored(disk) == before, "nothing was written"
    opened = start(disk)
    assert (opened.identity.boot, opened.identity.needs) == (2, 2)
    opened.need(1)
    assert stored(disk)[:2] == [2, 7]


def test_skipping_a_release_is_refused_and_names_the_one_between() -> None:
    assert "first start coord 0.2 on this data directory" in why_unreadable(1, "0.1", oldest=2, newest=3)
    assert not why_unreadable(2, "0.2", oldest=2, newest=3)
    assert "needs coord 0.9 or later" in why_unreadable(9, "0.9")


def test_a_directory_of_the_single_node_release_opens() -> None:
    """In format 1, a member could only come into a cluster by its flags."""
    disk = simulated()
    start(disk).close()
    payload = encode([1, 7, hashlib.sha256(b"coord").digest(), 11, 3, 12])
    disk.remove(ROOT / "identity")
    disk.create(ROOT / "identity").write_synced(0, [crc32c(payload).to_bytes(4, "big") + payload])
    for _ in range(2):
        opened = start(disk)
        found = opened.identity
        opened.close()
        assert (found.member, found.incarnation, found.join_mode) == (7, 11, JoinMode.BOOTSTRAPPED)
    assert found.boot == 5


def test_the_join_mode_is_decided_once() -> None:
    disk = simulated()
    opened = start(disk)
    assert opened.identity.join_mode is JoinMode.UNDECIDED
    opened.decide(JoinMode.JOINED)
    opened.decide(JoinMode.JOINED)
    with pytest.raises(ValueError, match="JOINED, and cannot change to BOOTSTRAPPED"):
        opened.decide(JoinMode.BOOTSTRAPPED)
    opened.close()
    assert start(disk).identity.join_mode is JoinMode.JOINED


def test_an_assigned_id_stays_whatever_the_flags_give() -> None:
    disk = simulated()
    opened = start(disk, member=0)
    assert opened.identity.member == 0
    opened.adopt(9)
    opened.adopt(9)
    with pytest.raises(ValueError, match="member id a, because this node is already member 9"):
        opened.adopt(10)
    for member in (0, 9, 7):
        opened.close()
        opened = start(disk, member=member)
        assert opened.identity.member == 9


def test_a_member_without_an_assigned_id_takes_that_of_its_flags() -> None:
    disk = simulated()
    start(disk, member=0).close()
    for member in (7, 8, 0):
        opened = start(disk, member=member)
        assert opened.identity.member == 7, "the directory says who it is, whatever URLs the flags have by now"
        opened.close()


LOG = ROOT / "wal"


def start_with(disk: SimDisk, member: int, token: str = "coord") -> DataDirectory:
    """Start with these flags, up to the point where a process fails because its port is taken."""
    opened = open_data_directory(disk, ROOT, member=member, token=token, random64=numbers(), log=LOG)
    recover(disk, LOG, opened.identity.member or 5, salt=lambda: 1, segment_bytes=8 * WAL_BLOCK_BYTES)[0].close()
    return opened


def test_a_member_with_an_unused_log_may_start_with_other_flags() -> None:
    """With an empty log, a member has promised nothing yet, so its next start may use other flags."""
    disk = simulated()
    first = start_with(disk, 7, "wrong")
    first.decide(JoinMode.BOOTSTRAPPED)
    first.close()
    again = start_with(disk, 8)
    assert (again.identity.member, again.identity.join_mode) == (8, JoinMode.UNDECIDED)
    assert (again.identity.incarnation, again.identity.boot) == (first.identity.incarnation, 2)
    again.decide(JoinMode.BOOTSTRAPPED)
    again.close()

    # From the first vote, term or entry on, the directory belongs to this member.
    [segment] = [name for name in disk.list(LOG) if name.endswith(".wal")]
    disk.open(LOG / segment).write_synced(WAL_BLOCK_BYTES, [b"a batch"])
    bound = open_data_directory(disk, ROOT, member=9, token="coord", random64=numbers(), log=LOG)
    assert (bound.identity.member, bound.identity.join_mode) == (8, JoinMode.BOOTSTRAPPED)
    bound.close()
    with pytest.raises(DataDirError, match="cluster with a different cluster token"):
        start_with(disk, 8, "other")


def test_a_joined_member_bootstraps_no_cluster_though_its_log_is_unused() -> None:
    disk = simulated()
    first = start_with(disk, 0)
    first.adopt(5)
    first.decide(JoinMode.JOINED)
    first.close()
    second = start_with(disk, 7)
    assert (second.identity.member, second.identity.join_mode) == (5, JoinMode.JOINED), (
        "flags that do not say existing any more"
    )
    second.close()
    third = start_with(disk, 0)
    assert (third.identity.member, third.identity.join_mode) == (0, JoinMode.UNDECIDED), (
        "it is told its id again, or another"
    )


def test_remembered_peers_survive_any_crash() -> None:
    """S1: when the call returns, what it stored is durable and whole, whatever a crash leaves on the disk."""
    for seed in range(60):
        rng = random.Random(seed)
        disk = simulated()
        durable = {}
        opened = start(disk, member=0)
        opened.adopt(9)
        opened.decide(JoinMode.JOINED)
        for boot in range(1, 5):
            for member in (2, 3):
                opened.note_peer(member, 100 + member, boot, rng.getrandbits(63) | 1)
                opened.save()
                durable[member] = opened.peers[member]
            disk.crash(rng.randrange)
            opened = start(disk, member=0)
            assert opened.peers == durable
            assert (opened.identity.member, opened.identity.join_mode) == (9, JoinMode.JOINED)
            opened.close()
            opened = start(disk, member=0)


def test_planted_boot_id_that_is_not_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimDisk, "sync_directory", lambda self, path: None)
    with pytest.raises((AssertionError, DamageError, DiskError)):
        test_remembered_peers_survive_any_crash()


def test_an_unchanged_peer_costs_no_write() -> None:
    disk = simulated()
    opened = start(disk)
    opened.note_peer(2, 5, 1, 6)
    opened.save()
    disk.remove(ROOT / "peers")
    opened.note_peer(2, 5, 1, 6)
    opened.save()
    assert not disk.exists(ROOT / "peers")


def test_a_peer_is_not_remembered_if_its_write_meets_a_full_disk() -> None:
    """Otherwise, the member would take it for durable at the peer's next call (S1)."""
    disk = simulated()
    opened = start(disk)
    disk.write_budget_bytes = 3
    opened.note_peer(2, 5, 1, 6)
    with pytest.raises(DiskFullError):
        opened.save()
    assert not opened.has_saved(2)
    disk.write_budget_bytes = None
    opened.note_peer(2, 5, 1, 6)
    opened.save()
    opened.close()
    assert start(disk).peers == {2: (5, 1, 6)}


def test_a_corrupted_peers_file_is_damage() -> None:
    disk = simulated()
    opened = start(disk)
    opened.note_peer(2, 5, 1, 6)
    opened.save()
    opened.close()
    disk.corrupt(ROOT / "peers", 5, b"\xff")
    with pytest.raises(DamageError, match=r"peers is corrupt: remove this member.* have a leader.* aside and keep it"):
        start(disk)


def test_data_without_an_identity_are_refused(tmp_path: Path) -> None:
    """If the member made a new identity, no other member would know the owner of the old data."""
    (tmp_path / "wal").mkdir()
    with pytest.raises(DamageError, match=r"contains wal but no identity file.* put identity back.* directory aside"):
        open_data_directory(RealDisk(), tmp_path, member=7, token="t", random64=numbers())


def test_a_mount_point_with_lost_and_found_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    opened = open_data_directory(RealDisk(), tmp_path, member=7, token="t", random64=numbers())
    assert opened.is_new
    opened.close()


def test_a_corrupted_identity_is_damage() -> None:
    clean = simulated()
    start(clean).close()
    size = clean.open(ROOT / "identity").size()
    for place in range(size):
        disk = simulated()
        start(disk).close()
        byte = disk.open(ROOT / "identity").read(place, 1)
        disk.corrupt(ROOT / "identity", place, bytes((byte[0] ^ 4,)))
        with pytest.raises(DamageError, match="add it again"):
            start(disk)


def test_an_interrupted_first_start_can_be_repeated() -> None:
    disk = simulated()
    start(disk).close()
    disk.create(ROOT / "identity.part").write(0, [b"half"])
    assert start(disk).identity.boot == 2


def test_the_lineage_of_a_recovery_is_durable_when_it_is_staged_and_when_it_is_switched() -> None:
    """S49: a power cut just after the recovery's commit must find the staged file."""
    disk = simulated()
    disk.make_directory(ROOT)
    stage_lineage(disk, ROOT, Lineage(first_index=7))
    assert disk.operations[-1] == "sync directory n1"
    switch_lineage(disk, ROOT)
    assert disk.operations[-2:] == ["rename lineage.part to lineage", "sync directory n1"]
