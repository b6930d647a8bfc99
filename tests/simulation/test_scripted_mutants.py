"""The planted bugs that tests find still fit the source, and name tests that exist."""

from __future__ import annotations

import pytest

from simulators.mutants.hunt import ROOT, Mutant, check
from simulators.mutants.scripted import MUTANTS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_fits_the_source_and_has_its_test(mutant: Mutant) -> None:
    check(mutant)
    path, _, name = mutant.setting.partition("::")
    assert f"def {name}(" in (ROOT / path).read_text()
