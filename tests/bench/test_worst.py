"""The bench of the worst requests reaches a node on every API, and sees a pause of the loop."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest
import trio

from tests.bench.programs import run


@pytest.mark.nightly
@pytest.mark.slow
def test_a_row_is_answered_on_every_api() -> None:
    _, *lines, last = run("worst_requests", "history-200MB", "--scale=0.01").stdout.splitlines()
    assert [line.split()[1] for line in lines] == ["coord", "grpc", "json"]
    assert [line.rpartition("  ")[2] for line in lines] == ["8 MB", "8 MB", "11 MB"], "four watchers get 2 MB each"
    assert not any("failed" in line for line in lines)
    assert last.endswith("of 3 miss a limit")


def test_a_pause_is_the_work_between_two_polls_of_the_sockets(
    module: Callable[[str], ModuleType], tmp_path: Path
) -> None:
    timed = module("harness.timed_node")
    path = tmp_path / "pauses"
    path.write_bytes(bytes(16))

    async def work() -> None:
        for work_s in (0.02, 0.1, 0.02, 0.02):
            end = time.thread_time() + work_s
            while time.thread_time() < end:
                pass
            await trio.lowlevel.checkpoint()

    gc.collect()  # a full collection of the tests' heap would be the longest pause
    trio.run(work, instruments=[timed.Pauses(path)])
    assert 0.1 <= timed.numbers_of(path)[timed.LONGEST] < 0.16
