"""Recovers from quorum loss, like etcd's `--force-new-cluster`: a surviving member becomes a new cluster's only voter.

It works like the installation of a snapshot (S6). A new store and a new lineage are written beside the old ones, and a
single record in the log commits the change. A crash before that record is written leaves the old cluster intact. After
a crash that comes later, the next start completes the switch to both.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

from attrs import evolve

from coord.disk import Disk, create_for_owner, creating_for_owner, remove_if_there
from coord.errors import DataDirError
from coord.files.ownership import hand_over, new_owner, node_owner
from coord.protocol.entries import Member, Membership
from coord.raft.types import HardState
from coord.store.data_directory import (
    CERTIFICATES_NAME,
    LINEAGE_NAME,
    LOG_NAME,
    NO_DATA,
    OWN_NAMES,
    STORE_NAME,
    finish_lineage,
    read_lineage,
    stage_lineage,
    switch_lineage,
)
from coord.store.lmdb.lock_file import TEMPORARY
from coord.store.offline.policy import BY_HAND, Policy
from coord.store.offline.reader import OfflineMember
from coord.store.offline.restore import NewClusterWriter
from coord.store.snapshot.file import copy_pairs
from coord.wal.batch import SnapshotMark
from coord.wal.recovery import recover as recover_log


def check_recoverable(survivor: OfflineMember) -> None:
    """Raise `DataDirError` if the cluster had removed this member."""
    if survivor.member is None:
        raise DataDirError(
            f"{survivor.path} belongs to a member that was removed from its cluster: use the data directory of a "
            "different member"
        )


def check_can_hand_over(disk: Disk, path: Path) -> None:
    """Raise `DiskError` if root may not give new files in the data directory `path` to the node's user."""
    trial = path / STORE_NAME / f"{TEMPORARY}.owner"
    with creating_for_owner(path, is_required=True):
        remove_if_there(disk, trial)
        try:
            create_for_owner(trial)
        finally:
            remove_if_there(disk, trial)


def force_new_cluster(
    disk: Disk,
    survivor: OfflineMember,
    random64: Callable[[], int],
    *,
    policy: Policy = BY_HAND,
    on_this_host: Callable[[Member], Member] = lambda member: member,
    wall_clock: Callable[[], float] = time.time,
    on_copied: Callable[[int], None] = lambda _: None,
) -> tuple[int, list[str]]:
    """Make the surviving member the only voter of a new cluster. All is durable on return. This blocks.

    Returns the new revision, and notes for the operator. `random64` returns random numbers from 1 to 2⁶⁴−1. Raises
    `DataDirError` if the cluster had removed the member, and `DiskError`. After an error, the directory still belongs
    to the old cluster, unless the log record that commits the recovery was already written.
    """
    check_recoverable(survivor)
    # S49: a node ignores a staged lineage that it may not read, so a recovery that cannot hand it over must not commit.
    with creating_for_owner(survivor.path, is_required=True):
        finish_lineage(disk, survivor.path, survivor.path / LOG_NAME, survivor.identity.member)
        lineage = read_lineage(disk, survivor.path / LINEAGE_NAME)
        survivor.engine.finish_install()
        index, term = survivor.applied
        stage = survivor.engine.stage()
        try:
            writer = NewClusterWriter.begin(stage, random64, policy, wall_clock())
            copy_pairs(survivor, writer, on_copied)
            index = writer.finish(_membership(survivor, policy.keeps_others, on_this_host), index, term)
        finally:
            stage.close()
        # S49: the new lineage must be durable before the commit, because nothing else records which cluster was
        # replaced. But it must not take effect yet, since it clears the flag that keeps a member of a replaced cluster
        # from serving.
        stage_lineage(disk, survivor.path, writer.lineage(lineage, survivor.committed_revision))
        wal, log = recover_log(
            disk, survivor.path / LOG_NAME, survivor.identity.member, salt=lambda: random64() & 0xFFFFFFFF
        )
        try:
            if (spare := wal.prepare_job()) is not None:
                spare.run()
            # The next step commits the recovery. From then on, the node must also be able to read the older files.
            _hand_over_existing(survivor.path)
            state = HardState(max(log.hard_state.term, term), log.hard_state.vote, index)
            wal.plan((), state, SnapshotMark(index, term, b"")).run()
        finally:
            wal.close()
        survivor.engine.install()
        switch_lineage(disk, survivor.path)
    return writer.revision, writer.notes


def _hand_over_existing(path: Path) -> None:
    """Give the member's files in the data directory `path` to the node's user, whoever owns them. Raises `OSError`."""
    if (owner := new_owner()) is None:
        return
    # With `--dir`, the data directory itself may be a copy that root has made. The top of a volume keeps its owner.
    if node_owner(path, path / STORE_NAME).user != owner.user:
        hand_over(path.resolve(), owner)
    names = {*OWN_NAMES, *NO_DATA, CERTIFICATES_NAME}
    for own in (one for one in path.iterdir() if one.name in names or one.stem == LINEAGE_NAME):
        for each in (own, *(() if own.is_symlink() else own.rglob("*"))):
            hand_over(each, owner)


def _membership(survivor: OfflineMember, keeps_others: bool, on_this_host: Callable[[Member], Member]) -> Membership:
    """Return the new cluster's members: the survivor as the only voter and, with `keeps_others`, the rest as learners.

    The recorded ids of all members' data directories (incarnations) are cleared, so that the others can join with empty
    directories (S1). The others' registered certificate keys are dropped too (S52).
    """
    members = [evolve(member, incarnation=0) for member in survivor.machine.members.values()]
    return Membership(
        tuple(
            # The data may have come from another host, with another name, address and key.
            evolve(on_this_host(member), is_learner=False, becomes_voter=False)
            if member.id == survivor.identity.member
            else evolve(
                member,
                client_urls=(),
                is_learner=True,
                becomes_voter=member.becomes_voter or not member.is_learner,
                key=b"",
            )
            for member in members
            if keeps_others or member.id == survivor.identity.member
        )
    )
