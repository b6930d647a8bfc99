"""S49: of a cluster and its successor, exactly one serves, whatever the order of starts, cuts and choices."""

from __future__ import annotations

import pytest

from simulators.nodes.successors import STORIES, run_successors

QUICK = [seed for seed, story in enumerate(STORIES) if story.__name__ != "series"]
"""A series takes long, and the one with keys has the same steps."""
SEEDS = [*QUICK, *(pytest.param(seed, marks=pytest.mark.sim) for seed in range(3000, 3050))]


@pytest.mark.slow
@pytest.mark.nightly_but(3)
@pytest.mark.parametrize("seed", SEEDS)
def test_story(seed: int) -> None:
    assert run_successors(seed).found == []


@pytest.mark.slow
def test_a_resume_stops_a_restore_that_knows_no_old_address() -> None:
    assert run_successors(3032, story="old_members_return").found == []
