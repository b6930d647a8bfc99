"""The seeds that the long runs of the simulators use (`make sim`), and those that CI leaves out."""

from __future__ import annotations

import os
from collections.abc import Iterable

import pytest

NAMED = int(os.environ.get("SEED") or 0)
"""The seed in the variable SEED, which then is the only one to run; 0 if it is not set."""


def long_run(usual: Iterable[int]) -> list[int]:
    """Return the seed in SEED alone if it is set, else the usual ones."""
    return [NAMED] if NAMED else list(usual)


def nightly(*seeds: int) -> list[object]:
    """Return seeds as parameters of a test that CI leaves out."""
    return [pytest.param(seed, marks=pytest.mark.nightly) for seed in seeds]
