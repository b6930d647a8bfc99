"""The tests find the bugs planted in the code that detects disks which were put back to an older copy."""

from __future__ import annotations

import pytest

from simulators.mutants.hunt import Mutant, run_apart
from simulators.mutants.past import MUTANTS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found(mutant: Mutant) -> None:
    assert run_apart("simulators.mutants.past", mutant).failure
