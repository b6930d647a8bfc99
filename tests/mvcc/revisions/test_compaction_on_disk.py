"""At every flush of a compaction, the store still reads the same, after a crash and from a snapshot."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from coord.mvcc.machine import StateMachine
from coord.mvcc.revisions import compaction
from coord.node.storage import compactor
from coord.node.storage.compactor import Compactor
from coord.store.store import Store
from simulators.model.store import Model
from simulators.stores import operations as ops
from simulators.stores.media import LmdbMedium, SimMedium
from tests.mvcc.rig import COMPACT, DELETE, GRANT, PUT, TXN, Rig, run
from tests.mvcc.test_against_model import check_history
from tests.node.fake_context import fake_context

EVERYTHING = 2**62
SNAPSHOTS = Path("/data/snapshots")


class Member(Rig):
    """A member over a store, with its compactor, which flushes after each record that it removes."""

    def __init__(self, store: Store) -> None:
        self.backend = self.store = store  # type: ignore[assignment]
        self.machine = StateMachine(store)
        run(self.machine.load())
        self.term = 1
        self.entries = []
        self.flushing: list[Callable[[], None]] = []
        self.compactor = Compactor(
            fake_context(
                machine=self.machine, store=store, clock=lambda: 0.0, log=lambda name, **fields: None, wake=lambda: None
            ),
            flush=self.flushing.append,
            work_done=lambda: 0,
            is_caught_up=lambda: True,
            is_needed=lambda revision: False,
            is_nearly_full=lambda: False,
        )
        if not self.machine.applied_index:
            self.bootstrap(10_000)

    def flush(self) -> None:
        """Commit what is applied and removed, as the flusher does."""
        self.machine.flush_rows()
        self.store.seal(self.machine.applied_index, self.term)
        waiting = self.flushing[:]
        self.flushing.clear()
        job = self.store.flush_job(EVERYTHING)
        if job is not None:
            job.run()
            self.store.flushed(job)
        for done in waiting:
            done()

    def remove(self) -> bool:
        """Run the compactor up to its next flush. Return False if nothing is left to remove."""
        while not self.compactor.is_idle and not self.flushing:
            self.compactor.turn()
        if not self.flushing:
            return False
        self.flush()
        return True


def compare(member: Member, model: Model, hashed: tuple[int, int]) -> None:
    """Compare a member that has just loaded its store with the model."""
    machine = member.machine
    assert (machine.revision, machine.compact_revision) == (model.revision, model.compact_revision)
    check_history(member, model)
    assert dict(machine.leases()) == model.leases
    for lease in model.leases:
        assert machine.lease_keys(lease) == model.attached(lease)
    assert member.hash() == hashed


def small(patch: pytest.MonkeyPatch, group_bits: int) -> None:
    """Make groups, slices and flushes so small that a few records fill many."""
    patch.setattr(compaction, "_GROUP_BITS", group_bits)
    patch.setattr(compaction, "_GROUP_MAX", 1 << group_bits)
    patch.setattr(compaction, "COMPACTION_SLICE_KEYS", 1)
    patch.setattr(compactor, "COMPACTION_FLUSH_RECORDS", 1)


class Flushes(RuleBasedStateMachine):
    """Writes, compactions and restarts between the flushes of compactions."""

    def __init__(self) -> None:
        super().__init__()
        self.patch = pytest.MonkeyPatch()
        self.medium = SimMedium()
        self.member = Member(self.medium.open())
        self.model = Model()
        for lease in ops.LEASES[:2]:
            self.write([[0, GRANT, None, [60, lease]]])

    @initialize(group_bits=st.sampled_from((1, 3, 12)))
    def make_small(self, group_bits: int) -> None:
        small(self.patch, group_bits)

    def teardown(self) -> None:
        while self.member.remove():
            self.check_copies()
        self.patch.undo()

    @rule(body=st.lists(ops.writes(), min_size=1, max_size=3))
    def write(self, body: list[list[Any]]) -> None:
        assert self.member.entry(*body) == self.model.frame(0, 0, body)
        if self.member.last.compacted:
            self.member.compactor.compacted(self.member.last.compacted)

    @rule(arguments=ops.txns())
    def transact(self, arguments: list[Any]) -> None:
        self.write([[0, TXN, None, arguments]])

    @rule(key=ops.keys, lease=st.sampled_from(ops.LEASES))
    def attach(self, key: bytes, lease: int) -> None:
        self.write([[0, PUT, None, [key, b"", lease]]])

    @rule(key=ops.keys)
    def replace_all(self, key: bytes) -> None:
        """In one revision, delete all other keys and put this one. In the next, delete this one."""
        deleting = [3, [[], [[2, [b"\0", key]], [2, [key + b"\0", b"\0"]]], []]]
        self.write([[0, TXN, None, [[], [deleting, [1, [key, b"x"]]], []]], [0, DELETE, None, [key]]])

    @rule(back=st.integers(0, 6))
    def compact(self, back: int) -> None:
        self.write([[0, COMPACT, None, [self.model.revision - back]]])

    @rule(flushes=st.integers(1, 8))
    def remove(self, flushes: int) -> None:
        for _ in range(flushes):
            if not self.member.remove():
                return
            self.check_copies()

    @rule()
    def restart(self) -> None:
        """Stop the process between two flushes and start it again."""
        self.member.flush()
        self.member = Member(self.medium.open())

    def check_copies(self) -> None:
        """Load what a crash would leave now, and what another member would get as a snapshot."""
        hashed = self.member.hash()
        backend = self.medium.backend
        compare(Member(backend.image(backend.disk.image()).open()), self.model, hashed)  # type: ignore[attr-defined]
        job = self.member.store.snapshot_job(SNAPSHOTS)
        job.run()
        receiver = backend.image(backend.disk.image())  # type: ignore[attr-defined]
        receiver.state = type(receiver.state)()
        store = receiver.open()
        installation = store.install_job(job.path, job.index, job.term)
        assert installation is not None
        installation.run()
        store.switch()
        compare(Member(store), self.model, hashed)


@pytest.mark.parametrize("group_bits", [1, 12])
def test_a_member_that_crashes_after_each_flush_finishes_its_compaction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, group_bits: int
) -> None:
    small(monkeypatch, group_bits)
    medium = LmdbMedium(tmp_path)
    model = Model()
    member = Member(medium.open())
    replacing = [[], [[3, [[], [[2, [b"d", b"e"]]], []]], [1, [b"marker", b"1"]]], []]
    writes = [
        [[0, GRANT, None, [60, 1]]],
        *([[0, PUT, None, [b"d%d" % number, b"x", number % 2]]] for number in range(6)),
        [[0, TXN, None, replacing], [0, DELETE, None, [b"marker"]], [0, PUT, None, [b"d1", b"anew"]]],
        [[0, COMPACT, None, [10]]],
    ]
    for body in writes:
        assert member.entry(*body) == model.frame(0, 0, body)
    member.flush()
    hashed = member.hash()
    removed = 0
    while True:
        member = Member(medium.open())
        compare(member, model, hashed)
        if not member.remove():
            break
        removed += 1
    medium.close()
    assert removed == 14


TestFlushes = pytest.mark.slow(Flushes.TestCase)
TestFlushes.settings = settings(
    max_examples=40,
    stateful_step_count=30,
    deadline=None,
    derandomize=True,
    suppress_health_check=list(HealthCheck),
)
