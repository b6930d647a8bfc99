"""The period of a logged entry from which the history has removed some losses."""

from __future__ import annotations

import pytest

from coord.cli.commands.monitoring.explain.key_history.answer import _with_only
from coord.explain.facts import Cause, Facts, How, Loss
from coord.explain.incident import Incident

LOSSES = (Loss(how=How.EXPIRY, at_s=10), Loss(how=How.EXPIRY, at_s=20))


@pytest.mark.parametrize(
    ("facts", "began_s"),
    [
        (Facts(losses=LOSSES[1:]), 20),
        (Facts(losses=LOSSES[1:], omitted=3), 5),
        (Facts(losses=LOSSES[1:], cause=Cause()), 5),
    ],
)
def test_only_an_entry_with_a_cause_or_with_unlisted_losses_keeps_its_beginning(facts: Facts, began_s: float) -> None:
    logged = Incident("lock_lost", None, 5, 20, "", "", (), "c", ((5, 20),), Facts(losses=LOSSES))
    assert _with_only(logged, facts).intervals == ((began_s, 20),)
