"""The state of a snapshot is loaded in slices, so that other work gets time on the CPUs."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from coord.errors import DiskError
from coord.limits import TURN_BUDGET_S
from coord.node.core.ports import Done, Job
from coord.node.snapshots.installation import Installation
from coord.protocol.peer.messages import SnapshotReceived
from coord.raft.types import Configuration
from tests.node.fake_context import fake_context

SLICES = 20


class Loading:
    """An installation that is about to load. Each slice takes a whole turn, and then loading pauses for
    `due_pause_s`."""

    def __init__(self, due_pause_s: float) -> None:
        self.now = self.loaded_s = 0.0
        self.woken_at: list[float] = []
        self.installed: list[bool] = []
        ignore: Any = lambda *arguments, **fields: True  # noqa: E731
        self.steps: list[str] = []
        self.jobs: list[tuple[Job, Done]] = []
        job = SimpleNamespace(run=lambda: self.steps.append("disk"), switch=lambda: self.steps.append("switch"))
        worker = SimpleNamespace(submit=lambda *submitted: self.jobs.append(submitted))
        log = SimpleNamespace(applied=0)
        self.machine = SimpleNamespace(applied_index=0, revision=0, reload=self._reload)
        self.installation = Installation(
            fake_context(
                raft=SimpleNamespace(install=ignore, state_to_save=ignore, installed=ignore, log=log),
                machine=self.machine,
                store=SimpleNamespace(switch_job=lambda: job),
                clock=lambda: self.now,
                log=ignore,
                wake=ignore,
            ),
            log_writer=SimpleNamespace(mark=lambda mark, state, done: done()),
            flusher=SimpleNamespace(is_idle=True, is_held=False, switched=ignore, worker=worker),
            applier=SimpleNamespace(drop=ignore, is_held=False, waiters=SimpleNamespace(skipped_to=ignore)),
            wake_after=lambda seconds: self.woken_at.append(self.now + seconds),
            due_pause_s=lambda: due_pause_s,
            configuration=lambda: Configuration(frozenset({1})),
            hold=ignore,
            resume=ignore,
        )
        self.installation.received(SnapshotReceived(2, 1, 1, 10, 1), self.installed.append)

    def work(self, error: BaseException | None = None) -> None:
        """Let the store's worker do its next job."""
        job, done = self.jobs.pop(0)
        job()
        done(error)

    def _reload(self) -> Iterator[None]:
        for _ in range(SLICES):
            self.now += TURN_BUDGET_S
            self.loaded_s += TURN_BUDGET_S
            yield


def test_the_loop_leaves_the_disk_to_the_worker_and_goes_on_meanwhile() -> None:
    loading = Loading(0.0)
    assert not any(loading.installation.turn() for _ in range(3))
    assert (loading.steps, len(loading.jobs), loading.loaded_s) == ([], 1, 0)
    loading.work()
    loading.installation.turn()
    assert loading.steps == ["disk", "switch"]
    loading.work()
    assert loading.steps == ["disk", "switch", "disk"]


def test_a_switch_that_fails_ends_the_node() -> None:
    loading = Loading(0.0)
    loading.installation.turn()
    loading.work(DiskError("rename"))
    with pytest.raises(DiskError):
        loading.installation.turn()


@pytest.mark.parametrize("due_pause_s", [0.0, 0.015])
def test_loading_pauses_as_the_throttle_says_and_is_woken_afterwards(due_pause_s: float) -> None:
    loading = Loading(due_pause_s)
    loading.installation.turn()
    loading.work()
    while not loading.installed:
        before = loading.loaded_s
        if loading.installation.turn() or loading.installed:
            assert not due_pause_s or loading.installed
            continue
        assert loading.loaded_s - before <= 2 * TURN_BUDGET_S
        assert not loading.installation.turn()
        assert loading.loaded_s - before <= 2 * TURN_BUDGET_S, "others woke the loop, and it loaded all the same"
        loading.now = loading.woken_at[-1]
    assert loading.installed == [True]
    assert len(loading.woken_at) == (SLICES if due_pause_s else 0)
