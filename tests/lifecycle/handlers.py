"""Deploys that change the code of the shop's workers."""

from __future__ import annotations

import itertools
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime

import coord
from tests.lifecycle.shop import EXAMPLE, Shop
from tests.lifecycle.steps import no_failed_work, no_repeated_report, start_worker

WORKER = (EXAMPLE / "worker.py").read_text()
QUEUE = '    supervisor.queue("orders", store, concurrency=4)\n'
JOB = '    supervisor.job("report", report, every="10s")\n'
FORKS = """
    import multiprocessing, time

    def store_beside_a_pool(item):
        with multiprocessing.get_context("fork").Pool(1) as pool:
            assert pool.apply(abs, [-1]) == 1
            pool.apply_async(time.sleep, [3600])  # only the SIGTERM at the end of the block ends this
            time.sleep(0.05)
        store(item)

    supervisor.queue("orders", store_beside_a_pool, concurrency=4)
"""
HANGS = """
    import time

    def store_or_hang(item):
        time.sleep(3600 * (b"nowhere" in item.value))
        store(item)

    supervisor.queue("orders", store_or_hang, concurrency=4, time_limit=5, attempts=3, retry_delays=[1])
"""
HANGING_ORDERS = 5
"""Their attempts are more than the places of all workers."""
INVOICES = """
    def invoice(run):
        print("invoices of", run.id, flush=True)

    supervisor.job("invoices", invoice, cron="0 {} * * *", at_most_once=True)
"""
FASTER_REPORT = """
    def report_faster(run):
        print(f"faster report of {run.id}", flush=True)
        report(run)

    supervisor.job("report", report_faster, every="7s")
"""
"""It logs its runs, because an id does not tell the schedule: every 70 s, a period of each begins at the same time."""
FIRST_MONDAY_S = 4 * 24 * 3600
"""The Unix time from which periods are counted."""


def fork(shop: Shop) -> None:
    """Deploy a handler that makes a pool of processes for each order, and terminates it.

    Users notice nothing.
    """
    with no_repeated_report(shop), no_failed_work(shop), deployed(shop, QUEUE, FORKS):
        shop.settle()


def hang(shop: Shop) -> None:
    """Deploy a handler with a time limit, which hangs for good at some orders.

    Only those five orders are set aside.
    """
    orders = shop.client.queue("orders")
    with no_repeated_report(shop), deployed(shop, QUEUE, HANGS):
        for number in range(HANGING_ORDERS):
            orders.put(coord.to_json([f"bad{number}", "nowhere", 1]))
        shop.wait_until(lambda: orders.counts().set_aside >= HANGING_ORDERS, "the hanging orders are set aside")
        for item in orders.list_set_aside():
            assert b"nowhere" in item.value, item
            assert "time limit" in item.error, item
        shop.client.delete("orders/set-aside/", prefix=True)
        shop.settle()


def schedule(shop: Shop) -> None:
    """Deploy another period for the report, and another hour for a daily job that has run today.

    Users notice nothing. No period runs twice.
    """
    hour = datetime.now().hour
    with no_repeated_report(shop), no_failed_work(shop):
        deploy(shop, JOB, JOB + INVOICES.format((hour - 3) % 24))
        shop.wait_until(lambda: invoices(shop) == 1, "the daily job has run")
        missed_at = wait_for_firing_without_counterpart()
        with deployed(shop, JOB, FASTER_REPORT + INVOICES.format((hour - 2) % 24)):
            shop.settle()
    periods = [period for host in shop.hosts for period in re.findall(r"faster report of (\S+Z)", host.worker.log)]
    starts = [datetime.fromisoformat(period).timestamp() for period in periods]
    assert starts, "the new schedule has not begun"
    assert all((start - missed_at) % 7 == 0 for start in starts), f"the new workers keep the old schedule: {periods}"
    assert min(starts) > missed_at, f"the new schedule has begun in the past: {periods}"
    assert invoices(shop) == 1, "the daily job has run again"


def wait_for_firing_without_counterpart() -> int:
    """Wait until a period of 7 s begins more than 3.5 s away from any period of 10 s, and return that time.

    A deploy that follows must not run this period. It might have to run one that stands for a period of 10 s.
    """
    seconds = itertools.count(int(time.time()) + 1)
    start = next(second for second in seconds if (second - FIRST_MONDAY_S) % 7 == 0 and second % 10 in (4, 5, 6))
    time.sleep(max(start - time.time(), 0))
    return start


def invoices(shop: Shop) -> int:
    return sum(host.worker.log.count("invoices of") for host in shop.hosts)


@contextmanager
def deployed(shop: Shop, old: str, new: str) -> Iterator[None]:
    """Let the workers run with other code during the block."""
    deploy(shop, old, new)
    yield
    deploy(shop, old, old)


def deploy(shop: Shop, old: str, new: str) -> None:
    """Restart one worker after the other, with `new` in place of a line of the example."""
    assert old in WORKER
    for host in shop.hosts:
        host.worker.stop()
        (host.directory / "worker.py").write_text(WORKER.replace(old, new))
        start_worker(shop, host)
