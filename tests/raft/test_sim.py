"""The Raft core under its simulator, for a few seeds. `python -m simulators.raft.sim --seeds …` runs more."""

from __future__ import annotations

import subprocess
import sys

import pytest

from coord.raft.types import Configuration
from simulators.raft.cluster import Cluster
from simulators.raft.faults import Faults
from simulators.raft.invariants import Violation, do_quorums_meet, is_quorum
from simulators.raft.options import draw_options
from simulators.raft.sim import Outcome, main, run_seed
from simulators.raft.trace import Trace
from simulators.raft.workload import Workload

SEEDS = range(200)
STEPS = 1200

SOMETIMES = (
    "blank member wiped",
    "configuration applied",
    "entry overwritten",
    "fault",
    "joint configuration applied",
    "leader elected in a joint configuration",
    "leader kept",
    "leader replaced",
    "led again",
    "raft.campaign.planned",
    "raft.quorum.lost",
    "raft.transfer.finished",
    "read confirmed on a follower",
    "snapshot installed",
    "vote or term lost in a crash",
)


@pytest.fixture(scope="module")
def outcome() -> Outcome:
    total = Outcome()
    for seed in SEEDS:
        total.add(run_seed(seed, steps=STEPS))
    return total


@pytest.mark.slow
def test_all_seeds_keep_the_invariants(outcome: Outcome) -> None:
    assert not outcome.failures


@pytest.mark.slow
@pytest.mark.parametrize("what", SOMETIMES)
def test_the_simulation_covers_the_event(outcome: Outcome, what: str) -> None:
    """A simulation in which these events never happen would find no bugs."""
    assert outcome.counts.get(what, 0) > 0


@pytest.mark.slow
def test_the_simulation_commits_much_and_few_seeds_are_exempt(outcome: Outcome) -> None:
    assert outcome.commits > 5000
    assert outcome.counts.get("orphaned by a removal", 0) < len(SEEDS) / 50


def trace_of(seed: int) -> list[str]:
    options = draw_options(seed, 600)
    trace = Trace()
    cluster = Cluster(options, trace)
    Workload(cluster)
    Faults(cluster)
    cluster.run(options.steps)
    return list(trace.lines())


def test_a_seed_is_deterministic() -> None:
    first = trace_of(7)
    again = trace_of(7)
    other = trace_of(8)

    assert first == again
    assert first != other


def test_a_seed_is_the_same_in_another_process() -> None:
    command = [sys.executable, "-m", "simulators.raft.sim", "--seed", "7", "--steps", "600", "--trace"]
    runs = [subprocess.run(command, capture_output=True, text=True, timeout=600, check=True) for _ in range(2)]
    lines = [run.stdout.splitlines()[:-1] for run in runs]

    assert lines[0] == lines[1]
    assert len(lines[0]) > 600


def test_a_failure_is_reported_with_its_seed_and_its_last_steps(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def scan(*_: object) -> None:
        raise Violation("I12: planted")

    monkeypatch.setattr("simulators.raft.invariants.Ledger.scan", scan)

    assert main(["--seed", "3", "--steps", "1500"]) == 1
    output = capsys.readouterr().out
    assert "seed 3: I12: planted" in output
    assert "tick" in output


def of(*voters: int, outgoing: tuple[int, ...] = (), blank: tuple[int, ...] = ()) -> Configuration:
    return Configuration(frozenset(voters), frozenset(), frozenset(outgoing), frozenset(blank))


def test_quorums_are_counted_as_the_thesis_says() -> None:
    assert is_quorum(of(1, 2, 3), {1, 2})
    assert not is_quorum(of(1, 2, 3, 4), {1, 2})
    assert not is_quorum(of(1, 2, 3, outgoing=(3, 4, 5)), {1, 2, 3})
    assert is_quorum(of(1, 2, 3, outgoing=(3, 4, 5)), {1, 3, 4})
    assert not is_quorum(of(1, 2, 3, blank=(3,)), {1, 3})
    assert not is_quorum(of(), {1})


def test_quorums_of_legal_configuration_changes_intersect() -> None:
    assert do_quorums_meet(of(1, 2, 3), of(1, 2, 3, 4))
    assert do_quorums_meet(of(1, 2, 3), of(4, 5, 6, outgoing=(1, 2, 3)))
    assert do_quorums_meet(of(4, 5, 6, outgoing=(1, 2, 3)), of(4, 5, 6))
    assert not do_quorums_meet(of(1, 2, 3), of(1, 4, 5))
    assert not do_quorums_meet(of(1, 2, 3, 4, 5), of(3, 4, 5, 6, 7, 8))
