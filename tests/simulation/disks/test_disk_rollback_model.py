"""S31 to S35: the model of disk rollbacks finds each bug planted in the protocol, and none where the protocol is right.

`make model` runs larger searches.
"""

from __future__ import annotations

import pytest

from simulators.disks.lost.steps import Losses
from simulators.disks.member import Fault
from simulators.disks.search import main, search
from simulators.disks.steps import Bounds

FOUND: dict[Fault, tuple[Bounds | Losses, str]] = {
    Fault.INDEX_ALONE: (Bounds(entries=2, rollbacks=(1,)), "has committed another entry"),
    Fault.STALE_EVIDENCE: (Bounds(entries=1, late_hellos=1), "whose disk is intact"),
    Fault.CONFIRMS_AT_ONCE: (Bounds(entries=1, rollbacks=(1,)), "misses an acknowledged write"),
    Fault.DOES_NOT_LISTEN: (Bounds(entries=1, rollbacks=(1,), grows=True), "n1 can elect n1"),
    Fault.NEVER_COUNTS_AGAIN: (Bounds(entries=0, rollbacks=(1, 2)), "do not all follow one leader"),
    Fault.MAJORITY_FOUNDS: (Losses(entries=1, places=(0, 1)), "lacks an acknowledged write"),
    Fault.VOTES_AT_ONCE: (Losses(entries=0, places=(0,)), "before it has caught up"),
    Fault.TAKES_ID_EARLY: (
        Losses(entries=1, places=(0,), is_founded=False, late_answers=1),
        "do not all become voters",
    ),
}


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("fault", [fault for fault in Fault if fault is not Fault.NONE])
def test_a_bug_planted_in_the_protocol_is_found(fault: Fault) -> None:
    bounds, failure = FOUND[fault]
    result = search(bounds, fault)
    assert failure in result.failure
    assert result.way


@pytest.mark.slow
@pytest.mark.parametrize("fault", [Fault.STALE_EVIDENCE, Fault.CONFIRMS_AT_ONCE, Fault.NEVER_COUNTS_AGAIN])
def test_the_correct_protocol_passes_within_the_same_bounds(fault: Fault) -> None:
    result = search(FOUND[fault][0])
    assert not result.failure, result.way
    assert result.states > 500


@pytest.mark.slow
def test_the_command_fails_with_the_path_to_a_failure(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["late-hello", "--fault", "stale-evidence"]) == 1
    assert "n1 speaks to n2 on a slow link" in capsys.readouterr().out
