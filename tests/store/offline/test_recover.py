"""What is left of a lost majority becomes a cluster of one, wholly or not at all."""

from __future__ import annotations

import shutil
from functools import partial
from pathlib import Path

import lmdb
import pytest
from attrs import evolve

from coord.cli.main import main
from coord.disk import ReadOnlyDisk, RealDisk
from coord.errors import DataDirError, DiskError
from coord.mvcc.backend import Table
from coord.mvcc.revisions.restore import JUMP
from coord.node.startup.bootstrap import forget_old_cluster
from coord.protocol.cluster_ids import is_successor
from coord.protocol.peer.choice import NO_CHOICE, OLD_YIELDS
from coord.protocol.peer.cluster_status import Replacement
from coord.store.data_directory import LINEAGE_NAME, read_lineage, write_lineage
from coord.store.lineage import Lineage
from coord.store.offline.reader import ReadOnlyEngine, open_member
from coord.store.offline.recover import force_new_cluster
from coord.wal.log import Wal
from tests.kill_points import kill_at_every_step
from tests.mvcc.rig import Rig

from .directories import OTHERS, OWN, install_unswitched, keys_of, make_directory, random64, started


def recovered(path: Path) -> None:
    with open_member(RealDisk(), path) as survivor:
        force_new_cluster(RealDisk(), survivor, random64)


def contents(path: Path) -> dict[str, bytes]:
    return {str(each.relative_to(path)): each.read_bytes() for each in path.rglob("*") if each.is_file()}


def check_recovered(path: Path, rig: Rig) -> None:
    before = rig.machine
    with started(path) as found:
        machine = found.machine
        assert is_successor(before.cluster_id, machine.cluster_id)
        assert keys_of(machine) == keys_of(before)
        assert machine.revision == machine.compact_revision > before.revision + JUMP, "S27"
        assert found.log.last_index == before.applied_index + JUMP, "S17: no client's id comes again"
        assert (before.client_count, machine.client_count) == (1, 0)
        assert (list(machine.leases()), machine.lease_keys(5)) == ([(5, 60)], [b"leased"])
        rows = [(member.id, member.is_learner, member.becomes_voter) for member in machine.members.values()]
        assert rows == [(OWN.id, False, False), *((member.id, True, True) for member in OTHERS)]
        forget_old_cluster(found.directory, machine, found.log)
        assert not found.directory.peers, "S1: the old members' ids come back with empty directories"


def test_all_that_the_log_holds_is_kept(tmp_path: Path) -> None:
    rig = make_directory(tmp_path / "data")
    with started(tmp_path / "data") as found:
        forget_old_cluster(found.directory, found.machine, found.log)
        assert found.directory.peers, "the others are forgotten only after a recovery"
    recovered(tmp_path / "data")
    for _ in range(2):
        check_recovered(tmp_path / "data", rig)


def test_reading_a_directory_changes_nothing_and_shows_its_last_entry(tmp_path: Path) -> None:
    rig = make_directory(tmp_path / "data")
    before = contents(tmp_path / "data")
    with open_member(ReadOnlyDisk(), tmp_path / "data") as survivor:
        assert survivor.place == (2, rig.machine.applied_index)
        assert (survivor.keys, survivor.machine.revision, survivor.uncertain) == (6, rig.machine.revision, 2)
    assert contents(tmp_path / "data") == before


def test_a_snapshot_that_was_being_installed_counts(tmp_path: Path) -> None:
    rig = make_directory(tmp_path / "data")
    index = rig.machine.applied_index
    install_unswitched(tmp_path / "data")
    before = contents(tmp_path / "data")
    with open_member(ReadOnlyDisk(), tmp_path / "data") as survivor:
        assert (survivor.place, keys_of(survivor.machine)) == ((2, index + 10), keys_of(rig.machine))
    assert contents(tmp_path / "data") == before
    rig.machine.applied_index += 10
    recovered(tmp_path / "data")
    check_recovered(tmp_path / "data", rig)


def test_a_store_of_the_first_release_is_read(tmp_path: Path) -> None:
    rig = make_directory(tmp_path / "data")
    with lmdb.open(str(tmp_path / "data" / "store"), max_dbs=20) as env, env.begin(write=True) as txn:
        txn.drop(env.open_db(Table.AUTH.encode(), txn), delete=True)
    recovered(tmp_path / "data")
    check_recovered(tmp_path / "data", rig)


def test_a_removed_member_cannot_be_recovered(tmp_path: Path) -> None:
    make_directory(tmp_path / "data", members=OTHERS)
    with pytest.raises(
        DataDirError, match="a member that was removed from its cluster: use the data directory of a different member"
    ):
        recovered(tmp_path / "data")


def test_a_learner_can_be_recovered(tmp_path: Path) -> None:
    rig = make_directory(tmp_path / "data", members=(evolve(OWN, is_learner=True), *OTHERS))
    recovered(tmp_path / "data")
    check_recovered(tmp_path / "data", rig)


def test_only_force_recovers_a_directory_again_before_its_node_has_run(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    rig = make_directory(path := tmp_path / "data")
    recovered(path)
    before = contents(path)
    assert main(["recover", "--yes", f"--data-dir={path}"]) == 1
    assert "was just recovered or restored" in capfd.readouterr().err
    assert {**contents(path), "lock": b""} == {**before, "lock": b""}
    assert main(["recover", "--yes", "--force", f"--data-dir={path}"]) == 0
    with started(path) as found:
        assert keys_of(found.machine) == keys_of(rig.machine)
        replacements = read_lineage(RealDisk(), path / LINEAGE_NAME).replacements
        assert (rig.machine.cluster_id, found.machine.cluster_id) in [(one.old, one.new) for one in replacements]


@pytest.mark.nightly
@pytest.mark.slow
def test_a_recovery_that_is_killed_leaves_the_old_cluster_or_the_new_one(tmp_path: Path) -> None:
    rig = make_directory(tmp_path / "made")
    path = tmp_path / "data"
    shutil.copytree(tmp_path / "made", path)
    outcomes = []
    for _ in kill_at_every_step(partial(recovered, path)):
        with open_member(ReadOnlyDisk(), path) as survivor:
            is_new = survivor.is_just_made
            assert keys_of(survivor.machine) == keys_of(rig.machine)
        with started(path) as found:
            outcomes.append(found.machine.cluster_id != rig.machine.cluster_id)
            assert outcomes[-1] is is_new
            assert [one.new for one in found.directory.lineage.replacements] == [found.machine.cluster_id] * is_new
            assert keys_of(found.machine) == keys_of(rig.machine)
        if outcomes[-1]:
            check_recovered(path, rig)
        else:
            recovered(path)
            check_recovered(path, rig)
        shutil.rmtree(path)
        shutil.copytree(tmp_path / "made", path)
    check_recovered(path, rig)
    assert outcomes == sorted(outcomes), "one step decides"
    assert set(outcomes) == {False, True}


def test_the_new_cluster_records_what_it_replaces_and_no_longer_counts_as_stopped(tmp_path: Path) -> None:
    """S49."""
    old = make_directory(path := tmp_path / "data").machine.cluster_id
    write_lineage(RealDisk(), path / LINEAGE_NAME, Lineage((Replacement(old, old + 1, 1, OLD_YIELDS),), old))
    with open_member(RealDisk(), path) as survivor:
        force_new_cluster(RealDisk(), survivor, random64, wall_clock=lambda: 5.0)
        source = survivor.machine.revision - survivor.uncertain, survivor.machine.revision
    urls = tuple(member.peer_urls[0] for member in (OWN, *OTHERS))
    with started(path) as found:
        made = Replacement(
            old, found.machine.cluster_id, 5000, NO_CHOICE, urls, source=source, first_revision=found.machine.revision
        )
        assert found.directory.lineage == Lineage((made,), first_index=found.machine.applied_index)


def interrupt_recovery(path: Path, owner: type, step: str) -> None:
    """Recover `path`, but fail in place of the method `step` of `owner`."""

    def fail(*_: object) -> None:
        raise DiskError("interrupted")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, step, fail)
        with pytest.raises(DiskError, match="interrupted"):
            recovered(path)


def test_a_start_completes_the_lineage_of_a_recovery_that_was_committed(tmp_path: Path) -> None:
    """S49."""
    old = make_directory(path := tmp_path / "data").machine.cluster_id
    write_lineage(RealDisk(), path / LINEAGE_NAME, Lineage((Replacement(old, old + 1, 1, OLD_YIELDS),), old))
    interrupt_recovery(path, ReadOnlyEngine, "install")
    for _ in range(2):
        with started(path) as found:
            lineage = found.directory.lineage
            assert [(one.old, one.new) for one in lineage.replacements] == [(old, found.machine.cluster_id)]
            assert (lineage.stopped, lineage.first_index) == (0, found.machine.applied_index)


def test_a_recovery_that_was_not_committed_leaves_a_stopped_member_stopped(tmp_path: Path) -> None:
    """S49."""
    old = make_directory(path := tmp_path / "data").machine.cluster_id
    stopped = Lineage((Replacement(old, old + 1, 1, OLD_YIELDS),), old)
    write_lineage(RealDisk(), path / LINEAGE_NAME, stopped)
    interrupt_recovery(path, Wal, "plan")
    with started(path) as found:
        assert (found.machine.cluster_id, found.directory.lineage) == (old, stopped)


def test_a_second_recovery_also_replaces_what_an_interrupted_one_has_replaced(tmp_path: Path) -> None:
    """S49."""
    old = make_directory(path := tmp_path / "data").machine.cluster_id
    interrupt_recovery(path, ReadOnlyEngine, "install")
    recovered(path)
    with started(path) as found:
        assert (old, found.machine.cluster_id) in [(one.old, one.new) for one in found.directory.lineage.replacements]


@pytest.mark.parametrize("is_torn", [False, True])
def test_a_lineage_that_a_node_did_not_finish_saving_is_ignored(tmp_path: Path, is_torn: bool) -> None:
    make_directory(path := tmp_path / "data")
    recovered(path)
    saved = read_lineage(RealDisk(), path / LINEAGE_NAME)
    write_lineage(RealDisk(), part := path / "lineage.part", evolve(saved, stopped=1))
    if is_torn:
        part.write_bytes(part.read_bytes()[:-1])
    with started(path) as found:
        assert found.directory.lineage == saved


def test_an_uncommitted_second_recovery_keeps_the_lineage_of_the_first(tmp_path: Path) -> None:
    """S49: the log names the first recovery, which must not count as the commit of the second."""
    old = make_directory(path := tmp_path / "data").machine.cluster_id
    recovered(path)
    first = read_lineage(RealDisk(), path / LINEAGE_NAME)
    assert [one.old for one in first.replacements] == [old]
    interrupt_recovery(path, Wal, "plan")
    with started(path) as found:
        assert found.directory.lineage == first
