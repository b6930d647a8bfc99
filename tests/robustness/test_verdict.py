"""Which runs `make robustness` makes, and when one has passed."""

from __future__ import annotations

import os
import subprocess
from itertools import pairwise
from typing import Any

import pytest
from attrs import evolve

from scripts.needs import ROOT

from .run import KINDS, plan
from .scenarios import SCENARIOS
from .verdict import COUNTS_MIN, PARTS, Facts, objections

FACTS = Facts("n1 was killed", {"n1": 1, "n2": 2}, 500, {"n1": "7", "n2": "7"})


def result(answers: dict[str, int] | None = None, **statuses: str) -> dict[str, Any]:
    parts = {name: {"Status": statuses.get(name, "Success"), "Message": ""} for name in PARTS}
    counts = {key: count_min for key, (count_min, _) in COUNTS_MIN.items()}
    return {"Parts": parts, "AnsweredAfterFault": answers or {"1": 100, "2": 100}, **counts}


def test_a_run_passes_with_four_successes_a_fault_and_enough_answers() -> None:
    assert objections(FACTS, result()) == []


@pytest.mark.parametrize("part", ["assumptions", "linearization", "watch", "serializable"])
@pytest.mark.parametrize("status", ["Failure", "Timeout", "DeadlineExceeded", ""])
def test_each_part_must_be_a_success(part: str, status: str) -> None:
    assert objections(FACTS, result(**{part: status})) == [f"{part}: {status or 'not checked'}"]


@pytest.mark.parametrize("answers", [{"1": 900, "2": 99}, {"1": 900, "3": 900}])
def test_each_member_must_answer_after_the_fault(answers: dict[str, int]) -> None:
    (objection,) = objections(FACTS, result(answers))
    assert objection.startswith("n2 answered only")


@pytest.mark.parametrize(("key", "what"), [("Writes", "writes"), ("OldReads", "old revisions"), ("Events", "events")])
def test_a_part_that_had_too_little_to_check_fails_the_run(key: str, what: str) -> None:
    for count in (0, result()[key] - 1):
        (objection,) = objections(FACTS, result() | {key: count})
        assert what in objection


@pytest.mark.parametrize("hashes", [{"n1": "7", "n2": "8"}, {"n1": "7"}, {}])
def test_all_members_must_end_with_the_same_hash(hashes: dict[str, str]) -> None:
    (objection,) = objections(evolve(FACTS, hashes=hashes), result())
    assert "hashes" in objection


@pytest.mark.parametrize("change", [{"evidence": ""}, {"members": {}}, {"errors": ["n3 has crashed"]}])
def test_a_good_history_does_not_save_a_run_that_went_wrong(change: dict[str, Any]) -> None:
    assert len(objections(evolve(FACTS, **change), result())) == 1


def test_a_round_has_each_scenario_once_and_the_traffic_alternates() -> None:
    assert [name for _, name, _ in plan(1)] == list(SCENARIOS)
    assert all(one[2] != other[2] for one, other in pairwise(plan(1)))
    assert {run[1:] for run in plan(2)} == {(name, kind) for name in SCENARIOS for kind in KINDS}


def test_only_torture_has_forty_rounds_by_default() -> None:
    def commands(*words: str) -> str:
        environ = {"PATH": os.environ["PATH"]}
        return subprocess.check_output(["make", "--dry-run", *words], cwd=ROOT, env=environ, text=True)

    assert "--rounds" not in commands("robustness")
    assert "--rounds '4'" in commands("robustness", "ROUNDS=4")
    assert "ROUNDS=40" in commands("torture")
