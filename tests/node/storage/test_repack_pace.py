"""When the repacker begins, pauses and tries again (S46)."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coord.errors import DiskFullError
from coord.limits import (
    COMPACTION_PAUSE_S_MAX,
    REPACK_INTERVAL_S,
    REPACK_RATIO,
    REPACK_RATIO_NEAR_QUOTA,
    REPACK_RETRY_S,
)
from coord.node.storage.repacker import Repacker
from coord.observe.log import RecordingLog
from tests.node.fake_context import fake_context


class Rig:
    """A repacker on a busy node, with a sparse store."""

    def __init__(self) -> None:
        self.now = 100.0
        self.log = RecordingLog()
        self.is_nearly_full = False
        self.ratios = []
        self.steps = []
        self.wakes = []
        self.store = SimpleNamespace(may_be_sparse=True, repack_job=self._job)
        self.compactor = SimpleNamespace(is_idle=True, is_node_busy=True)
        self.quota = SimpleNamespace(is_nearly_full=lambda: self.is_nearly_full, in_use_bytes=900)
        self.quota.check = lambda: setattr(self.quota, "in_use_bytes", 300)
        flusher = SimpleNamespace(run_between=lambda run, done: self.steps.append(done))
        context = fake_context(clock=lambda: self.now, log=self.log, store=self.store)
        self.repacker = Repacker(context, flusher, self.compactor, self.quota, self.wakes.append)

    def _job(self, ratio: float) -> SimpleNamespace:
        self.ratios.append(ratio)
        self.store.may_be_sparse = False
        self.job = SimpleNamespace(run=None, is_done=False)
        return self.job

    def is_stepping(self, after_s: float = 0) -> bool:
        self.now += after_s
        assert self.repacker.turn() is False, "a step needs no other turn before it ends"
        return bool(self.steps)

    def step(self, seconds: float = 0.125, *, switches: bool = False, ends: bool = False, error=None) -> None:
        assert self.is_stepping()
        assert self.is_stepping(seconds)
        (done,) = self.steps
        self.steps.clear()
        self.job.is_done = ends
        self.job.switch = lambda: switches
        self.store.may_be_sparse |= error is not None
        done(error)


def test_it_begins_only_for_a_store_that_may_be_sparse_and_after_the_compaction() -> None:
    rig = Rig()
    rig.store.may_be_sparse = False
    assert rig.repacker.is_idle
    assert not rig.is_stepping()
    rig.store.may_be_sparse = True
    rig.compactor.is_idle = False
    assert not rig.repacker.is_idle
    assert not rig.is_stepping()
    rig.compactor.is_idle = True
    rig.step()
    assert not rig.repacker.is_idle
    rig.compactor.is_idle = False
    assert rig.is_stepping(1)
    assert rig.ratios == [REPACK_RATIO]


@pytest.mark.parametrize(("took_s", "pause_s"), [(0.125, 0.375), (10, COMPACTION_PAUSE_S_MAX)])
def test_it_takes_a_quarter_of_the_time_of_a_busy_node(took_s: float, pause_s: float) -> None:
    rig = Rig()
    rig.step(took_s)
    assert rig.wakes == [pause_s]
    assert not rig.is_stepping(pause_s - 0.125)
    assert rig.is_stepping(0.125)


@pytest.mark.parametrize("why", ["idle node", "nearly full", "asked before", "asked meanwhile"])
def test_it_does_not_pause_on_an_idle_node_or_if_the_space_is_needed(why: str) -> None:
    rig = Rig()
    rig.compactor.is_node_busy = why != "idle node"
    rig.is_nearly_full = why == "nearly full"
    if why == "asked before":
        rig.repacker.defragment()
    rig.step()
    if why == "asked meanwhile":
        rig.repacker.defragment()
    else:
        assert not any(rig.wakes)
    assert rig.is_stepping()
    assert rig.ratios == [{"nearly full": REPACK_RATIO_NEAR_QUOTA, "asked before": 0}.get(why, REPACK_RATIO)]


def test_the_switch_updates_the_quota_and_is_logged_and_the_next_repack_waits() -> None:
    rig = Rig()
    rig.step(0.25, switches=True)
    (event,) = rig.log.of("store.repack.finished")
    assert (event["before_bytes"], event["in_use_bytes"], event["ms"]) == (900, 300, 250)
    rig.step(ends=True)
    assert rig.repacker.is_idle
    rig.store.may_be_sparse = True
    assert not rig.is_stepping(REPACK_INTERVAL_S - 0.125)
    assert rig.is_stepping(0.125)


@pytest.mark.parametrize(("took_s", "retry_s"), [(0.125, REPACK_RETRY_S), (2, 40)])
def test_a_try_that_failed_late_is_repeated_later(took_s: float, retry_s: float) -> None:
    rig = Rig()
    rig.step(took_s, error=DiskFullError("full"))
    assert rig.log.names == ["store.repack.failed"]
    assert not rig.is_stepping(retry_s - 0.125)
    assert rig.is_stepping(0.125)
    assert len(rig.ratios) == 2


def test_those_who_ask_share_the_next_repack_and_learn_how_it_ended() -> None:
    rig = Rig()
    rig.store.may_be_sparse = rig.compactor.is_idle = False
    first = rig.repacker.defragment()
    assert rig.repacker.defragment() is first
    assert rig.wakes == [0, 0]
    rig.step()
    second = rig.repacker.defragment()
    rig.step(error=DiskFullError("full"))
    assert (first.done.is_set(), first.failure, second.done.is_set()) == (True, "full", False)
    rig.step(ends=True)
    assert (second.done.is_set(), second.failure, rig.ratios) == (True, "", [0, 0])
