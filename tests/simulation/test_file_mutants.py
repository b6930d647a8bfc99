"""Drawn inputs find the bugs that are planted in commands and in files for etcd, and no other."""

from __future__ import annotations

import pytest

from simulators.mutants.files import MUTANTS, hunt
from simulators.mutants.hunt import Mutant, run_apart

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_the_bug_is_found_by_a_seed_that_passes_without_it(mutant: Mutant) -> None:
    finding = run_apart("simulators.mutants.files", mutant)
    assert finding.failure
    assert not hunt(finding.seeds - 1, mutant.setting).failure
