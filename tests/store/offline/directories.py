"""Data directories of members that do not run, and the state in them as a node would find it."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from attrs import define

from coord.disk import RealDisk
from coord.limits import KIB
from coord.mvcc.machine import StateMachine
from coord.protocol.entries import Member, Membership, encode_members
from coord.raft.types import HardState
from coord.store.data_directory import LOG_NAME, DataDirectory, JoinMode, open_data_directory
from coord.store.offline.reader import open_member
from coord.store.snapshot.file import copy_pairs
from coord.store.store import open_store
from coord.wal.batch import SnapshotMark
from coord.wal.recovery import Recovery, recover
from tests.mvcc.rig import GRANT, Rig, run

TOKEN = "token"
OWN = Member(7, "n1", ("http://127.0.0.1:7380",), ("http://127.0.0.1:7379",), False, 5)
OTHERS = (
    Member(8, "n2", ("http://127.0.0.1:1",), (), False, 6),
    Member(9, "n3", ("http://127.0.0.1:2",), (), False, 7),
)
SEGMENT_BYTES = 64 * KIB


def random64() -> int:
    return random.randrange(1, 2**64)


def make_directory(
    path: Path,
    *,
    unflushed: int = 3,
    uncommitted: int = 2,
    more: int = 0,
    members: tuple[Member, ...] = (OWN, *OTHERS),
    then: Callable[[Rig], object] = id,
) -> Rig:
    """Make the directory of `OWN`, in a cluster with `members`, and return the machine whose state is in it.

    The store lacks the last `unflushed` entries of the log, and the last `uncommitted` ones are not known to be
    committed. `more` entries are added at the end, and those that `then` makes.
    """
    rig = Rig()
    rig.apply(encode_members(Membership(members)))
    rig.write(GRANT, 60, 5)
    rig.put(b"leased", b"1", 5)
    rig.register()
    rig.term = 2
    for number in range(5 + more):
        rig.put(b"key%d" % number, b"%d" % number)
    then(rig)
    disk = RealDisk()
    directory = open_data_directory(disk, path, member=OWN.id, token=TOKEN, random64=random64)
    directory.decide(JoinMode.BOOTSTRAPPED)
    directory.note_peer(OTHERS[0].id, 6, 1, 1)
    directory.save()
    wal, _ = recover(disk, directory.wal, OWN.id, salt=lambda: 1, segment_bytes=SEGMENT_BYTES)
    last = len(rig.entries)
    wal.plan(rig.entries, HardState(2, 8, last - uncommitted)).run()
    wal.close()
    store = open_store(disk, directory.store, reserve_bytes=0)
    machine = StateMachine(store)
    for entry in rig.entries[: last - unflushed]:
        machine.apply(*entry)
    machine.flush_rows()
    store.seal(machine.applied_index, machine.applied_term)
    job = store.flush_job(last)
    assert job is not None
    job.run()
    store.flushed(job)
    store.close()
    directory.close()
    return rig


@define
class Started:
    """What a node finds when it starts."""

    directory: DataDirectory
    log: Recovery
    machine: StateMachine


@contextmanager
def started(path: Path, member: int = OWN.id) -> Iterator[Started]:
    """Open a data directory as a node does, with all of its log applied."""
    disk = RealDisk()
    directory = open_data_directory(disk, path, member=member, token=TOKEN, random64=random64, log=path / LOG_NAME)
    try:
        wal, log = recover(disk, directory.wal, member, salt=lambda: 1, segment_bytes=SEGMENT_BYTES)
        store = open_store(disk, directory.store, log.marker, reserve_bytes=0)
        try:
            machine = StateMachine(store)
            run(machine.load())
            log.check_store(store.applied_index)
            for entry in log.entries[store.applied_index - log.start_index :]:
                machine.apply(*entry)
            yield Started(directory, log, machine)
        finally:
            store.close()
            wal.close()
    finally:
        directory.close()


def keys_of(machine: StateMachine) -> dict[bytes, bytes | None]:
    """Return the records of all keys."""
    return {key: machine.get(key) for key in machine.index.slice(b"", None, 1000, machine.revision)}


def install_unswitched(path: Path) -> None:
    """Install a snapshot of the same state ten entries later, as from a leader, and crash before the switch (S6)."""
    with open_member(RealDisk(), path) as survivor:
        index, term = survivor.applied
        stage = survivor.engine.stage()
        copy_pairs(survivor, stage)
        stage.finish(index + 10, term)
        stage.close()
    wal, log = recover(RealDisk(), path / LOG_NAME, OWN.id, salt=lambda: 1, segment_bytes=SEGMENT_BYTES)
    state = log.hard_state
    wal.plan((), HardState(state.term, state.vote, index + 10), SnapshotMark(index + 10, term, b"")).run()
    wal.close()
