"""A sync that blocks the main loop is reported before it ends."""

from __future__ import annotations

import threading
import time

import trio

from coord.node.storage import worker
from coord.observe.inline_syncs import InlineSyncs


def test_a_hung_inline_job_is_reported_while_the_loop_is_blocked(monkeypatch) -> None:
    syncs, is_reported, order = InlineSyncs(0.01), threading.Event(), []
    monkeypatch.setattr(worker, "INLINE_SYNCS", syncs)
    monkeypatch.setattr(worker, "TRUSTED_S", 0.0)

    def report(what: str, for_s: float) -> None:
        is_reported.set()
        time.sleep(0.05)
        order.append(what)

    async def main() -> None:
        log = worker.ThreadWorker("test")
        log.submit(lambda: is_reported.wait(30), lambda error: order.append("done"), is_short=True)
        log.close()

    with syncs.monitored(report):
        trio.run(main)
    assert (order[0], order[-1]) == ("log", "done")
