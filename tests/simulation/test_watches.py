"""Watches of real clients on simulated clusters: they miss no event, and no silence ends them."""

from __future__ import annotations

import pytest

from simulators.nodes.scenarios.safety import play
from simulators.programs.watch_scenarios import SCENARIOS


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("name", SCENARIOS)
def test_a_watch_receives_every_event(name: str, seed: int) -> None:
    play(SCENARIOS[name], seed)
