"""When a node feeds systemd's watchdog."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from coord.node.core.ticker import Ticker
from coord.observe.log import RecordingLog
from coord.observe.stalls import UNKNOWN
from coord.server.monitoring.watchdog import Watchdog


@pytest.mark.parametrize(
    ("writing_s", "others", "is_fed"),
    [(0.0, "faster", True), (0.5, "faster", True), (6.0, "faster", False), (6.0, "none", True), (6.0, "alike", True)],
)
def test_the_watchdog_is_fed_unless_one_write_takes_seconds(writing_s: float, others: str, is_fed: bool) -> None:
    """A member whose disk is only busy must not be restarted. Nor must all members, when their storage stalls."""
    fed: list[float] = []
    now_s = 1000.0
    node: Any = SimpleNamespace(
        env=SimpleNamespace(clock=lambda: now_s),
        log_writer=SimpleNamespace(writing_for_s=writing_s),
        disk_health=SimpleNamespace(is_stuck_alone=others == "faster"),
        election=SimpleNamespace(is_single_voter=others == "none"),
    )
    notifier: Any = SimpleNamespace(watchdog_interval_s=1.0, watchdog=lambda: fed.append(now_s))
    log = RecordingLog()
    Watchdog(node, notifier, log).on_tick(now_s, 0.0)
    assert bool(fed) is is_fed
    assert bool(log.of("loop.watchdog.withheld")) is not is_fed


@pytest.mark.parametrize("is_inside_a_tick", [False, True])
def test_the_ticks_report_a_pause_of_the_process_once(is_inside_a_tick: bool) -> None:
    clock = MockClock(autojump_threshold=0)
    log = RecordingLog()
    node: Any = SimpleNamespace(
        env=SimpleNamespace(clock=lambda: 100.0, explain_stall=lambda *_: UNKNOWN),
    )
    watchdog = Watchdog(node, SimpleNamespace(watchdog_interval_s=None), log)
    pauses = [2.0] * is_inside_a_tick

    def on_tick(_: bool, late_s: float) -> None:
        watchdog.on_tick(clock.current_time(), late_s)
        if pauses:
            clock.jump(pauses.pop())

    async def main() -> None:
        raft: Any = SimpleNamespace(quiet_ticks=9, ticks_to_heartbeat=0, tick=lambda: None)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Ticker(raft, clock.current_time, 0.02, 0.25, on_tick, lambda: True, int).run)
            await trio.sleep(3)
            clock.jump(0 if is_inside_a_tick else 2)
            await trio.sleep(3)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=clock)
    assert [event["ms"] for event in log.of("loop.wake.delayed")] == [pytest.approx(2000, abs=200)]


def test_a_stall_inside_a_tick_is_reported_when_it_has_just_ended():
    """An idle follower with --heartbeat-interval 500ms --election-timeout 5s."""
    clock = MockClock(autojump_threshold=0)
    ended = []
    reported = []

    def on_tick(_, late_s):
        if late_s > 0.5:
            reported.append(clock.current_time())
        if clock.current_time() > 3 and not ended:
            clock.jump(1.5)
            ended.append(clock.current_time())

    async def main():
        raft = SimpleNamespace(quiet_ticks=9, ticks_to_heartbeat=0, tick=lambda: None)
        with trio.move_on_after(10):
            await Ticker(raft, clock.current_time, 0.1, 1.0, on_tick, lambda: True, int).run()

    trio.run(main, clock=clock)
    assert reported[0] - ended[0] < 0.11
