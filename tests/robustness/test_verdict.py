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
from .verdict import PARTS, Facts, objections

FACTS = Facts("n1 was killed", {"n1": 1, "n2": 2}, 500)


def result(answers: dict[str, int] | None = None, **statuses: str) -> dict[str, Any]:
    parts = {name: {"Status": statuses.get(name, "Success"), "Message": ""} for name in PARTS}
    return {"Parts": parts, "AnsweredAfterFault": answers or {"1": 100, "2": 100}}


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
