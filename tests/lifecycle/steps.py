"""What happens to the shop. Each step can run alone, and `Shop.settle` follows it.

No order may fail. A step in which some must fail removes those with `Shop.excuse`.
"""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.lifecycle.shop import QUANTITY_MAX, Host, Shop

OUTAGE_S = 30
BACKLOG = 2000
HANDOVER_S = 5
"""Half the TTL, so that a handover is told apart from the end of a lease."""


def deploy(shop: Shop) -> None:
    """Restart the processes of each host by SIGTERM, while its worker is in the middle of items.

    Users notice nothing.
    """
    with no_repeated_report(shop), no_failed_work(shop):
        for host in shop.hosts:
            with ThreadPoolExecutor() as pool, shop.stuck_inserts():
                shop.wait_until(lambda: held_items(shop) == 4 * len(shop.hosts), "all workers are busy")
                stopping = pool.submit(host.worker.stop)
                shop.wait_until(lambda: owning_workers(shop) == len(shop.hosts) - 1, "the others take over", HANDOVER_S)
                assert not stopping.done(), "the worker has not waited for its items"
            stopping.result()
            start_worker(shop, host)
            host.web.stop()
            shop.wait_until(lambda host=host: host.web_address not in shop.upstreams(), "nginx drops it", HANDOVER_S)
            host.web.start()
            shop.wait_until(lambda host=host: host.web_address in shop.upstreams(), "nginx has it again")


def shards(shop: Shop) -> None:
    """Deploy a list with two new warehouses, and without an old one.

    Users notice nothing. A warehouse that is in both lists always has an owner.
    """
    *kept, closed = shop.customers.warehouses
    shop.customers.warehouses = kept
    listed = ["airport", *kept, "harbour"]
    shop.settle()
    with no_failed_work(shop):
        for host in shop.hosts:
            host.worker.stop()
            host.worker.environ["WAREHOUSES"] = " ".join(listed)
            start_worker(shop, host)
            shop.wait_until(lambda: shop.owners().keys() >= set(kept), "the common names have owners", HANDOVER_S)
            shop.wait_for_shipping()
    shop.wait_until(lambda: shop.owners().keys() == set(listed), f"{closed} has no owner, and all others have one")
    shop.customers.warehouses = listed


def database(shop: Shop) -> None:
    """Stop the database for a while.

    Orders are taken, and shipped later.
    """
    shop.stop_database()
    time.sleep(OUTAGE_S)
    shop.start_database()
    assert all("psycopg.OperationalError" in host.worker.log for host in shop.hosts), "a worker has kept silent"


def outage(shop: Shop) -> None:
    """Kill all nodes for a while. Meanwhile gunicorn replaces its workers, and one host's worker starts.

    Pages are served with the last settings. Orders get status 503.
    """
    for member in shop.cluster.members:
        member.node.kill()
    ends_at = time.monotonic() + OUTAGE_S
    for host in shop.hosts:
        starts = host.web.log.count(" were loaded from the cache file ")
        os.kill(int(re.findall(r"Listening at: \S+ \((\d+)\)", host.web.log)[-1]), signal.SIGHUP)
        shop.wait_until(
            lambda host=host, starts=starts: host.web.log.count(" were loaded from the cache file ") >= starts + 2,
            "a reload",
        )
    shop.hosts[0].worker.stop()
    shop.hosts[0].worker.start()
    while time.monotonic() < ends_at:
        assert shop.customers.request("GET", "/") == (200, f"order up to {QUANTITY_MAX}")
        time.sleep(0.5)
    for member in shop.cluster.members:
        member.node.start()
    for quantity_max in (QUANTITY_MAX + 1, QUANTITY_MAX):
        shop.client.put("settings/quantity_max", b"%d" % quantity_max)
        shop.wait_for_setting(quantity_max)
    assert shop.excuse(503), "no order has failed"


def backlog(shop: Shop) -> None:
    """Take a rush of orders while the database is stuck.

    Orders are taken, and shipped later.
    """
    with shop.stuck_inserts(), ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda _: shop.customers.order(), range(BACKLOG)))
    began_at = time.monotonic()
    shop.wait_for_shipping()
    print(f"   {BACKLOG} orders were shipped in {time.monotonic() - began_at:.0f} s", flush=True)


def revert(shop: Shop) -> None:
    """Undo a wrong setting. Since then, items were finished and put, and the job has run.

    The setting is back. The queue and the job are left alone.
    """
    with no_repeated_report(shop), no_failed_work(shop):
        with shop.stuck_inserts():
            shop.wait_until(lambda: held_items(shop) == 4 * len(shop.hosts), "all workers are busy")
            before = shop.client.put("settings/quantity_max", b"1") - 1
        shop.wait_for_setting(1)
        shop.settle()
        runs = {run.id for run in shop.client.runs("report")}
        with shop.stuck_inserts():
            count = len(shop.customers.acknowledged)
            shop.wait_until(lambda: len(shop.customers.acknowledged) > count + 20, "orders wait in the queue")
            said = shop.coord(f"revert --to {before} --yes")
        assert all(name in said for name in ("orders", "report")), said
        assert max(runs) in {run.id for run in shop.client.runs("report")}, "the job has forgotten a run"
        shop.wait_for_setting(QUANTITY_MAX)
        shop.settle()


def start_worker(shop: Shop, host: Host) -> None:
    host.worker.start()
    shop.wait_until(lambda: owning_workers(shop) == len(shop.hosts), "the new worker has its share")


def owning_workers(shop: Shop) -> int:
    """Return how many workers own warehouses, or 0 while one that customers use has no owner."""
    owners = shop.owners()
    return len(set(owners.values())) if owners.keys() >= set(shop.customers.warehouses) else 0


def held_items(shop: Shop) -> int:
    return len(list(shop.client.range("orders/held/owner-", prefix=True)))


@contextmanager
def no_failed_work(shop: Shop) -> Iterator[None]:
    before = [host.worker.log for host in shop.hosts]
    yield
    for host, known in zip(shop.hosts, before, strict=True):
        assert "the work on " not in (new := host.worker.log.removeprefix(known)), new[-2000:]


@contextmanager
def no_repeated_report(shop: Shop) -> Iterator[None]:
    repeats = "SELECT count(*) - count(DISTINCT period) FROM report_runs"
    before = shop.sql(repeats)
    yield
    assert shop.sql(repeats) == before, "a report was written twice"
