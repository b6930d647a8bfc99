"""The scenes for renewals and readiness hold, and find the bugs that are planted for them."""

from __future__ import annotations

import pytest

from simulators.mutants.hunt import Mutant, run_apart
from simulators.mutants.reads import MUTANTS
from simulators.nodes.read_scenes import READ_SCENES
from simulators.nodes.scenes import play


@pytest.mark.parametrize("seed", [0, 1, 2])
@pytest.mark.parametrize("name", READ_SCENES)
def test_a_scene_holds(name: str, seed: int) -> None:
    play(READ_SCENES[name], seed)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found(mutant: Mutant) -> None:
    assert "AssertionError" in run_apart("simulators.mutants.reads", mutant).failure
