"""The bugs planted where features meet still fit the source, and drawn faults find some. `make mutants` tries all."""

from __future__ import annotations

import pytest

from simulators.mutants.features import MUTANTS
from simulators.mutants.hunt import Mutant, check, run_apart

pytestmark = pytest.mark.slow

QUICK = ("delete the owner's key for a call that was given up", "let a watch outlive its right")


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_fits_the_source(mutant: Mutant) -> None:
    check(mutant)


@pytest.mark.parametrize("name", QUICK)
def test_a_planted_bug_is_found(name: str) -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == name)
    assert run_apart("simulators.mutants.features", mutant).failure
