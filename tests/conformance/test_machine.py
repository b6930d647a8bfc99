"""Runs the table against the state machine alone, a new one for each row. This is the fast part of conformance."""

from __future__ import annotations

import pytest

from tests.conformance.machine import MachineDriver
from tests.conformance.runner import run
from tests.conformance.table import ROWS
from tests.conformance.vocabulary import Row

CHECKED_HERE = [row for row in ROWS if not row.watches and not row.edge]


@pytest.mark.parametrize("row", CHECKED_HERE, ids=lambda row: row.name)
def test_row(row: Row) -> None:
    run(row, MachineDriver(), is_etcd=False)
