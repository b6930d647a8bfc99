"""When a node feeds systemd's watchdog."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio

from coord.observe.log import RecordingLog
from coord.server.watchdog import Watchdog


@pytest.mark.parametrize(("writing_s", "is_fed"), [(0.0, True), (0.5, True), (6.0, False)])
def test_the_watchdog_is_fed_unless_one_write_takes_seconds(writing_s: float, is_fed: bool) -> None:
    """The time is measured by the writer's clock: a member whose disk is only busy must not be restarted."""
    fed: list[float] = []
    now_s = 1000.0
    node: Any = SimpleNamespace(
        env=SimpleNamespace(clock=lambda: now_s),
        log_writer=SimpleNamespace(writing_for_s=lambda now: now - (now_s - writing_s)),
    )
    notifier: Any = SimpleNamespace(watchdog_interval_s=1.0, watchdog=lambda: fed.append(trio.current_time()))
    log = RecordingLog()

    async def main() -> None:
        with trio.move_on_after(0.4):
            await Watchdog(node, notifier, log).run()

    trio.run(main)
    assert bool(fed) is is_fed
    assert bool(log.of("loop.watchdog.withheld")) is not is_fed
