"""Hosts join and are removed, and the CA is replaced, among crashes. No removed host has power again (S52)."""

from __future__ import annotations

from collections import Counter

import pytest

from simulators.nodes.hosts.keys import KEY_EVENTS, POSES, REMOVALS, ROTATIONS
from simulators.nodes.sim import run_keys
from tests.simulation.conftest import Reports

SEEDS = range(3000, 3030)


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("seed", [1, 8])
def test_a_removed_host_poses_in_vain_while_the_ca_changes(seed: int) -> None:
    report = run_keys(seed)
    assert report.found == []
    assert all(report.happened[event] for event in (REMOVALS, POSES, ROTATIONS)), "too little happened"


@pytest.mark.sim
@pytest.mark.parametrize("seed", SEEDS)
def test_many_seeds(reports: Reports, seed: int) -> None:
    assert reports.of(run_keys, seed).found == []


@pytest.mark.sim
def test_everything_happens_in_these_seeds(reports: Reports) -> None:
    happened = sum((report.happened for report in reports.of_all(run_keys, SEEDS)), Counter())
    assert [event for event in KEY_EVENTS if not happened[event]] == []
