"""Exactly-once writes of real clients on simulated clusters: single scenarios, and random seeds."""

from __future__ import annotations

from collections import Counter

import pytest

from simulators.nodes.scenarios.safety import play
from simulators.programs.exactly_once_scenarios import OPTIONS, SCENARIOS
from simulators.programs.exactly_once_sim import COVERAGE_SEEDS, LONG_TIMEOUT_S, MUST_HAPPEN, Plan, Report, run
from tests.long_runs import long_run
from tests.simulation.conftest import Reports

SEEDS = range(6)
MORE = long_run(range(1000, 1000 + COVERAGE_SEEDS))
RARE = {
    "answers that came after another sending",
    "calls of unknown outcome that happened",
    "clients that were forgotten",
}
"""Too rare for so few seeds. The command expects them over many seeds."""


@pytest.mark.parametrize("name", SCENARIOS)
def test_each_scripted_scenario_passes(name: str) -> None:
    play(SCENARIOS[name], **OPTIONS.get(name, {}))


def played(seed: int) -> Report:
    plan = Plan.of(seed)
    plan.size = 3
    plan.seconds = 4.0
    plan.tasks = 3
    if seed % 2:
        # Every call must get its answer.
        plan.timeout = LONG_TIMEOUT_S
        plan.options["client_records_max"] = 10_000
    else:
        # Many writes have an unknown outcome, and the cluster forgets clients.
        plan.timeout = 1.0
        plan.programs = 4
        plan.options["client_records_max"] = 2
        plan.faults = ("drop answers", "drop all answers", "reset links", "kill", "pause", "isolate")
    return run(seed, plan=plan)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_is_lost_or_done_twice(reports: Reports, seed: int) -> None:
    assert reports.of(played, seed).found == []


@pytest.mark.slow
def test_the_seeds_cover_the_common_events(reports: Reports) -> None:
    happened = sum((report.happened for report in reports.of_all(played, SEEDS)), Counter())
    never = [name for name in MUST_HAPPEN if not happened[name] and name not in RARE]
    assert not never, happened


@pytest.mark.nightly
@pytest.mark.slow
def test_the_same_seed_gives_the_same_run(reports: Reports) -> None:
    assert reports.of(played, 3).digest == played(3).digest
    assert reports.of(played, 3).digest != reports.of(played, 5).digest


@pytest.mark.sim
@pytest.mark.parametrize("seed", MORE)
def test_more_seeds(reports: Reports, seed: int) -> None:
    assert reports.of_long_run(run, seed).found == []


@pytest.mark.sim
def test_the_long_run_covers_all_events(reports: Reports) -> None:
    happened = sum((report.happened for report in reports.of_all(run, MORE)), Counter())
    never = [name for name in MUST_HAPPEN if not happened[name]]
    assert not never or len(MORE) < COVERAGE_SEEDS, happened
