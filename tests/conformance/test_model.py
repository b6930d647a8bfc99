"""The simple model follows the rules of the table, and gives the same answers as the state machine."""

from __future__ import annotations

import pytest
from hypothesis import given, settings

from coord.errors import Code
from tests.conformance.lockstep import Lockstep
from tests.conformance.machine import MachineDriver
from tests.conformance.model import ModelDriver
from tests.conformance.runner import run
from tests.conformance.sequences import SEQUENCES
from tests.conformance.short_forms import INVALID_SORT
from tests.conformance.table import ROWS
from tests.conformance.vocabulary import Alarm, Either, Refused, Request, Row


def is_about_request_shape(row: Row) -> bool:
    """Return whether a row is about malformed requests. The model expects that these were rejected before."""
    if any(step.expected == INVALID_SORT for step in row.steps):
        return True
    expected = [step.expected.coord for step in row.steps if isinstance(step.expected, Either)]
    return any(isinstance(one, Refused) and one.code is Code.INVALID_ARGUMENT for one in expected)


def is_about_alarms(row: Row) -> bool:
    return any(isinstance(step.request, Alarm) for step in row.steps)


CHECKED_HERE = [
    row for row in ROWS if not (row.watches or row.edge or is_about_request_shape(row) or is_about_alarms(row))
]


@pytest.mark.parametrize("row", CHECKED_HERE, ids=lambda row: row.name)
def test_row(row: Row) -> None:
    run(row, ModelDriver(), is_etcd=False)


@pytest.mark.slow
@settings(max_examples=60, derandomize=True, deadline=None)
@given(requests=SEQUENCES)
def test_machine_answers_as_the_model(requests: list[Request]) -> None:
    Lockstep(MachineDriver(), ModelDriver()).run(requests)
