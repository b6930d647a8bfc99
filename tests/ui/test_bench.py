"""The bench of the page runs to its end. It is tested here because it needs the browser."""

from __future__ import annotations

from tests.bench.programs import run
from tests.ui.test_page import VIEWS


def test_each_view_is_measured() -> None:
    lines = run("page", "--keys=200", "--rounds=1", "--seconds=0.1").stdout.splitlines()
    assert tuple(line.partition(":")[0] for line in lines[-len(VIEWS) :]) == VIEWS
