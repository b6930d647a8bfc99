"""The timers that stay real under freezegun behave like those of the event loop, and leave virtual clocks alone."""

from __future__ import annotations

import asyncio
import math
import threading

import pytest
import trio
from trio.testing import MockClock

from bench.launcher import until
from coord.loops import real_timers
from coord.loops.current import current_loop
from coord.loops.on_asyncio.loop import ASYNCIO
from coord.loops.on_trio import TRIO
from coord.system import real_time

RUNNERS = {"trio": trio.run, "asyncio": lambda main: asyncio.run(main())}


@pytest.fixture(autouse=True)
def _with_freezegun(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(real_time, "may_be_faked", lambda: True)


@pytest.mark.parametrize("runner", RUNNERS)
def test_a_deadline_can_be_moved_both_ways_and_leaves_no_thread(runner: str) -> None:
    async def main() -> None:
        loop = current_loop()
        assert loop is not TRIO
        assert loop is not ASYNCIO
        with loop.within(3600) as scope:
            await loop.sleep(0.001)
            scope.deadline = due_at = loop.now() + 0.01
            await loop.sleep_forever()
        assert scope.cancelled_caught
        assert loop.now() >= due_at
        with loop.scope(deadline=loop.now() + 3600) as scope:
            scope.deadline = math.inf
            assert not real_timers._ALARMS._due
        with loop.within(-1) as scope:
            await loop.sleep(3600)
        assert scope.cancelled_caught

    RUNNERS[runner](main)
    until(lambda: all(one.name != "coord timers" for one in threading.enumerate()), 30, each_s=0.001)


def test_a_virtual_clock_keeps_its_timers() -> None:
    class Virtual(asyncio.SelectorEventLoop):
        def time(self) -> float:
            return 0.0

    async def find() -> object:
        return current_loop()

    assert trio.run(find, clock=MockClock()) is TRIO
    with asyncio.Runner(loop_factory=Virtual) as runner:
        assert runner.run(find()) is ASYNCIO
