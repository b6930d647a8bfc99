"""Imports under faults, for a few seeds. `python -m simulators.nodes.imports` plays more."""

from __future__ import annotations

import pytest

from simulators.nodes.imports import End, run
from tests.long_runs import long_run
from tests.simulation.conftest import Reports

MORE = long_run(range(100, 140))


@pytest.mark.parametrize("seed", [*range(8), *(pytest.param(seed, marks=pytest.mark.sim) for seed in MORE)])
def test_an_import_leaves_all_its_keys_or_none(reports: Reports, seed: int) -> None:
    report = reports.of_long_run(run, seed)
    assert report.found == []
    assert report.happened[End.COMMITTED]
