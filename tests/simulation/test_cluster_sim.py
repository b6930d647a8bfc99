"""Whole nodes under faults, for a limited set of seeds. `python -m simulators.nodes.sim` plays more."""

from __future__ import annotations

from collections import Counter

import pytest

from simulators.nodes.coverage import FAULTS_INJECTED, must_happen
from simulators.nodes.plan import Plan
from simulators.nodes.restores import RestoreMethod
from simulators.nodes.sim import COVERAGE_SEEDS, Report, main, run, run_mixed, run_rollbacks
from simulators.nodes.workloads.copies import RECREATED, REFUSED
from simulators.nodes.workloads.imports import ImportOutcome
from tests.long_runs import long_run, nightly
from tests.simulation.conftest import Reports

SEEDS = range(12)
TWICE = 101, *nightly(100, 102)
MIXED = 201, *nightly(200, 202)
MORE = long_run(range(1000, 1000 + COVERAGE_SEEDS))
ROLLBACKS = long_run(range(2000, 2030))
RARE = {
    "leaders that stepped down without a quorum",
    "logs truncated",
    "members that learned of their removal",
    "snapshots within a compaction",
    "writes that were given up with their link",
    "writes whose index another entry took",
    "exactly-once writes that are in the log twice",
    "watches ended by compaction",
    "versions lowered",
    REFUSED,
    "quotas that a lower version dropped",
    "members replaced after a lost disk",
    *(ImportOutcome.REFUSED, ImportOutcome.UNKNOWN, ImportOutcome.GIVEN_UP),
    *(RestoreMethod.ARCHIVE, RestoreMethod.REVISION, RestoreMethod.TIME, RestoreMethod.RECOVER),
    *FAULTS_INJECTED,
}
"""Too rare for so few seeds. The command expects them over many seeds."""


def plan(seed: int, seconds: float = 7.0) -> Plan:
    """Return a plan for a short run."""
    drawn = Plan.of(seed)
    drawn.seconds = seconds
    drawn.size = min(drawn.size, 3)
    return drawn


def played(seed: int) -> Report:
    return run(seed, plan=plan(seed))


@pytest.mark.slow
@pytest.mark.nightly_but(6)
@pytest.mark.parametrize("seed", [seed if seed == 1 else pytest.param(seed, marks=pytest.mark.slow) for seed in SEEDS])
def test_nothing_is_lost_and_every_reply_is_right(reports: Reports, seed: int) -> None:
    assert reports.of(played, seed).found == []


@pytest.mark.slow
@pytest.mark.nightly
def test_the_seeds_cover_the_common_events(reports: Reports) -> None:
    """A simulator in which nothing happens finds no bugs. Events that must happen are counted over more seeds."""
    happened = sum((report.happened for report in reports.of_all(played, SEEDS)), Counter())
    never = [name for name in must_happen() if not happened[name] and name not in RARE]
    assert not never, happened


@pytest.mark.slow
@pytest.mark.nightly
def test_a_script_beside_holders_makes_no_second_one_through_an_upgrade_and_back() -> None:
    happened = Counter()
    for seed in range(4):
        drawn = Plan.plain(seed)
        drawn.features = ("copies", "releases")[: 1 + (seed > 0)]
        drawn.size = 3
        drawn.seconds = 12.0
        drawn.workers = 1
        drawn.holders = 0
        drawn.leavers = 0
        drawn.faults = ()
        report = run(seed, plan=drawn)
        assert report.found == []
        happened += report.happened
    assert all(happened[name] for name in (REFUSED, RECREATED, "versions raised", "versions lowered")), happened


@pytest.mark.slow
@pytest.mark.parametrize("seed", TWICE)
def test_the_same_seed_gives_the_same_run(seed: int) -> None:
    """Law 10: a real clock, thread or source of randomness would make the two runs differ."""
    first, second = (run(seed, plan=plan(seed, 4.0)) for _ in range(2))
    assert first.digest == second.digest
    assert (first.lines, first.done, first.entries) == (second.lines, second.done, second.entries)


@pytest.mark.slow
@pytest.mark.parametrize("seed", MIXED)
def test_members_of_two_releases_work_together(seed: int) -> None:
    report = run_mixed(seed)
    assert report.found == []
    assert report.faults["other release"] or report.faults["change version"]


@pytest.mark.slow
def test_another_seed_gives_another_run() -> None:
    assert run(1, plan=plan(1, 1.0)).digest != run(2, plan=plan(2, 1.0)).digest


@pytest.mark.nightly
@pytest.mark.slow
def test_the_command_runs_a_seed_and_prints_its_trace(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seed", "3", "--trace"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[-1].startswith("seed 3: ok")
    assert any("n1: " in line for line in lines)
    assert main(["--seeds", "4:6", "--seconds", "0"]) == 0
    assert capsys.readouterr().out == ""


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, *(pytest.param(seed, marks=pytest.mark.sim) for seed in ROLLBACKS)])
def test_disk_rollbacks_lose_nothing(reports: Reports, seed: int) -> None:
    report = reports.of_long_run(run_rollbacks, seed)
    assert report.found == []
    assert report.faults["rollback"] or seed % 3, "every third seed has no other fault"


@pytest.mark.sim
@pytest.mark.parametrize("seed", MORE)
def test_more_seeds(reports: Reports, seed: int) -> None:
    assert reports.of_long_run(run, seed).found == []


@pytest.mark.sim
def test_the_long_run_covers_all_events(reports: Reports) -> None:
    happened = sum((report.happened for report in reports.of_all(run, MORE)), Counter())
    never = [name for name in must_happen() if not happened[name]]
    assert not never or len(MORE) < COVERAGE_SEEDS, happened
