"""A minute at each of the shop's own limits. Orders may be refused, but those that are acknowledged are shipped."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager

from tests.lifecycle.shop import Shop
from tests.lifecycle.steps import no_repeated_report

LIMITED_S = 60


def requests(shop: Shop) -> None:
    """Allow the shop fewer requests than it makes.

    A worker restarts meanwhile. Orders are slower, and some get status 503. Shipping and reports go on.
    """
    at_limit(shop, "requests", 20)


def write_bytes(shop: Shop) -> None:
    """Allow the shop to write fewer bytes than it does.

    A worker restarts meanwhile. Orders are slower, and some get status 503. Shipping and reports go on.
    """
    at_limit(shop, "write_bytes", 2048)


def leases(shop: Shop) -> None:
    """Allow the shop no further session.

    A worker restarts meanwhile. Users notice nothing. The other workers go on while the new one waits for a session or
    a connection.
    """
    at_limit(shop, "leases", 1)


def watches(shop: Shop) -> None:
    """Allow the shop no further watch.

    A worker restarts meanwhile. Users notice nothing. The other workers go on while the new one waits for a session or
    a connection.
    """
    at_limit(shop, "watches", 1)


def connections(shop: Shop) -> None:
    """Allow the shop no further connection.

    A worker restarts meanwhile. The other workers go on while the new one waits for a connection. Orders get status 503
    from a web server whose connection to the leader has neither a lease nor a watch, which a failover can cause.
    """
    at_limit(shop, "connections", 1)


def quota_of_bytes(shop: Shop) -> None:
    """Let waiting orders fill the shop's quota of bytes.

    Orders get status 503 until the workers have made room.
    """
    at_quota(shop, "bytes", 4000 + sum(len(kv.key) + len(kv.value) for kv in shop.client.range("", prefix=True)))


def quota_of_keys(shop: Shop) -> None:
    """Let waiting orders fill the shop's quota of keys.

    Orders get status 503 until the workers have made room.
    """
    at_quota(shop, "keys", 40 + len(list(shop.client.range("", prefix=True))))


def at_limit(shop: Shop, name: str, limit: int) -> None:
    with a_minute_with(shop, f"user limit shop --{name.replace('_', '-')} {limit}"):
        # The new worker needs a connection, a session and watches.
        shop.hosts[0].worker.stop()
        shop.hosts[0].worker.start()

        def is_met() -> bool:
            uses = json.loads(shop.cluster.coord("user limit shop -w json"))["limits"]
            return any(use["delayed"] + use["refused"] for use in uses if use["name"] == name)

        shop.wait_until(is_met, "the shop meets its limit")


def at_quota(shop: Shop, name: str, limit: int) -> None:
    with a_minute_with(shop, f"quota set shop/ --{name} {limit}"), shop.stuck_inserts():
        shop.wait_until(lambda: shop.customers.failures, "the quota refuses an order")
        time.sleep(LIMITED_S / 2)


@contextmanager
def a_minute_with(shop: Shop, limit: str) -> Iterator[None]:
    """Set a limit by one command, run the block, and check that work goes on in the minute's last third."""
    counts = "SELECT count(*) FROM orders WHERE shipped UNION ALL SELECT count(*) FROM reports"
    with no_repeated_report(shop):
        shop.cluster.coord(limit)
        began_at = time.monotonic()
        yield
        time.sleep(max(began_at + LIMITED_S * 2 / 3 - time.monotonic(), 0))
        before = shop.sql(counts)
        time.sleep(LIMITED_S / 3)
        shipped, reports = (now - then for now, then in zip(shop.sql(counts), before, strict=True))
        assert shipped, "no order was shipped at the limit"
        assert reports, "no report was written at the limit"
        shop.limit()
        refused = shop.excuse(503)
    print(f"   {refused} orders were refused, and {shipped} were shipped in the last {LIMITED_S // 3} s", flush=True)
