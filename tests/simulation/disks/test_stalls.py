"""A stall of storage ends no lease (S54)."""

from __future__ import annotations

import pytest

from simulators.nodes.scenarios.safety import play
from simulators.nodes.scenarios.stalls import STALL_SCENARIOS

pytestmark = pytest.mark.slow


@pytest.mark.nightly_but(4)
@pytest.mark.parametrize("name", STALL_SCENARIOS)
@pytest.mark.parametrize("seed", [0, 1])
def test_scenario(name: str, seed: int) -> None:
    play(STALL_SCENARIOS[name], seed, size=(3, 5)[seed % 2])
