"""The bugs planted in nodes still fit the source, and these tests find some of them. `make mutants` tries all."""

from __future__ import annotations

import pytest

from simulators.mutants.hunt import Mutant, check, run_apart
from simulators.mutants.nodes import MUTANTS

pytestmark = pytest.mark.slow

QUICK = (
    "accept a changed incarnation",
    "acknowledge entries before the sync",
    "believe whoever says hello in a member's name",
    "acknowledge a renewal without clearing its checkpoint",
    "expire what an earlier leader meant to",
    "ignore what the client has seen",
    "let a leader count itself before its own sync",
    "look only at checkpoints that are applied",
    "remove records by their place in a revision",
    "remove the newest records of a key first",
    "skip what a snapshot brought",
    "take a message of another sender",
    "trim the overlay before the commit",
)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_fits_the_source(mutant: Mutant) -> None:
    check(mutant)


@pytest.mark.parametrize("name", QUICK)
def test_a_planted_bug_is_found(name: str) -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == name)
    assert run_apart("simulators.mutants.nodes", mutant).failure
