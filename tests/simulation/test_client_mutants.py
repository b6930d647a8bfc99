"""The bugs planted in clients still fit the source, and these tests find most of them. `make mutants` tries all."""

from __future__ import annotations

import pytest

from simulators.mutants.clients import MUTANTS
from simulators.mutants.hunt import Mutant, check, run_apart

pytestmark = pytest.mark.slow

QUICK = (
    "ask nobody else for a renewal",
    "believe in a lease until somebody says that it has ended",
    "count a lease from when its renewal was answered",
    "count without what the machine has slept",
    "forget that a sending was not answered",
    "own by what a retried write did once",
    "register no more once the session is lost",
    "resume point runs ahead of delivered events",
    "return before the contender's key is gone",
    "run the other branch where a fence is lost",
    "send a write without its fence",
    "take a refusal of the second sending for final",
    "wait for a contender by its name",
)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_fits_the_source(mutant: Mutant) -> None:
    check(mutant)


@pytest.mark.parametrize("name", QUICK)
def test_a_planted_bug_is_found(name: str) -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == name)
    assert run_apart("simulators.mutants.clients", mutant).failure
