"""The bugs planted in the event loops of clients still fit the source, and these tests find some of them."""

from __future__ import annotations

import pytest

from simulators.mutants.hunt import Mutant, check, run_apart
from simulators.mutants.loops import MUTANTS

pytestmark = pytest.mark.slow

QUICK = (
    "shield nothing on asyncio",
    "shield nothing for threads",
    "give up a timer by removing the first for threads",
    "use the number of a cancelled write again",
    "send a lone call of a forked child",
    "let a forked child keep the locks of its parent",
)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_fits_the_source(mutant: Mutant) -> None:
    check(mutant)


@pytest.mark.parametrize("name", QUICK)
def test_a_planted_bug_is_found(name: str) -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == name)
    assert run_apart("simulators.mutants.loops", mutant).failure
