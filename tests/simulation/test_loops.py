"""The client under random faults, on each of its event loops."""

from __future__ import annotations

from collections import Counter

import pytest

from simulators.loops.faults import FAULTS
from simulators.loops.sim import COVERAGE_SEEDS, MUST_HAPPEN, Plan, Report, run
from simulators.loops.virtual import RUNS
from tests.long_runs import long_run
from tests.simulation.conftest import Reports

SEEDS = range(2)
MORE = long_run(range(1000, 1000 + 3 * COVERAGE_SEEDS))


def played(seed: int, on: str) -> Report:
    plan = Plan.of(seed, on)
    plan.seconds = 4.0
    plan.programs = 2
    plan.tasks = 1
    plan.tracks = 3
    plan.faults = tuple(FAULTS)
    return run(seed, plan=plan)


@pytest.mark.slow
@pytest.mark.parametrize("on", RUNS)
@pytest.mark.parametrize("seed", SEEDS)
def test_the_guarantees_of_a_client_hold_under_random_faults(seed: int, on: str) -> None:
    report = played(seed, on)
    assert report.found == []
    assert min(report.happened[name] for name in ("writes done", "writes cancelled", "locks owned", "items taken")) > 5


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("on", RUNS)
def test_the_same_seed_gives_the_same_run(on: str) -> None:
    def digest(seed: int) -> str:
        faults = ("break links",)
        plan = Plan(seed, on, 1.0, nodes=2, programs=1, tasks=1, timeout=1.0, faults=faults, tracks=1, clients_max=9)
        return run(seed, plan=plan).digest

    assert digest(3) == digest(3) != digest(4)


def on_trio(seed: int) -> Report:
    return run(seed, on="trio")


def on_asyncio(seed: int) -> Report:
    return run(seed, on="asyncio")


def on_threads(seed: int) -> Report:
    return run(seed, on="threads")


ON = (on_trio, on_asyncio, on_threads)


@pytest.mark.sim
@pytest.mark.parametrize("play", ON)
@pytest.mark.parametrize("seed", MORE)
def test_more_seeds(reports: Reports, seed: int, play: object) -> None:
    assert reports.of(play, seed).found == []


@pytest.mark.sim
@pytest.mark.parametrize("play", ON)
def test_the_long_run_covers_all_events(reports: Reports, play: object) -> None:
    happened = sum((report.happened for report in reports.of_all(play, MORE)), Counter())
    never = [name for name in MUST_HAPPEN if not happened[name]]
    assert not never or len(MORE) < COVERAGE_SEEDS, happened
