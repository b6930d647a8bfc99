"""The simulator judges `coord explain`."""

from __future__ import annotations

from collections import Counter

import pytest

from simulators.nodes.incidents import FAULTS, run


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(len(FAULTS)), ids=list(FAULTS))
def test_each_kind_is_found_also_with_skewed_clocks(seed: int) -> None:
    report = run(seed)
    assert report.found == []
    assert any("skewed" in way for way in report.happened), report


@pytest.mark.slow
@pytest.mark.sim
def test_95_of_100_faults_get_their_kind_and_node_and_healthy_runs_get_no_incident() -> None:
    happened = sum((run(seed).happened for seed in range(2000, 2216)), Counter[str]())
    assert happened["faults"] >= 200
    assert happened["faults right"] >= 0.95 * happened["faults"]
    assert happened["faults right with skewed clocks"] >= 0.95 * happened["faults"]
    assert happened["healthy right"] == happened["healthy"]
