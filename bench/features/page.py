"""Measures how quick the web page is with many keys, and what each of its views costs three nodes.

It needs what `make ui` installs. The page is that of the leader, which has the most to do for it.
"""

from __future__ import annotations

import argparse
import shutil
import time
from collections.abc import Callable
from statistics import median

from playwright.sync_api import Page, sync_playwright

import coord
from harness.cluster import Cluster, running
from load import cpu_s

LAYOUTS: dict[str, Callable[[int], str]] = {
    "flat": lambda number: f"k/{number:07}",
    "nested": lambda number: f"k/{number // 10_000:03}/{number // 100 % 100:02}/{number:07}",
}
PATIENCE_S = 300
BATCH = 5000


def wait_for(page: Page, selector: str) -> None:
    """Look at each frame. A locator looks only twice a second."""
    condition = "(selector) => document.querySelector(selector) && !document.querySelector('.loading')"
    page.wait_for_function(condition, arg=selector)


def print_waits(page: Page, url: str, last: str, rounds: int) -> None:
    """Print how long a user waits after a click."""
    for title, route, selector, count in (
        ("the tree down to a key", f"keys?key={last}", "pre.value", rounds),
        ("a search that all keys match", "keys?search=k/", "a.row", rounds),
        ("a search for the last key", f"keys?search={last}", "a.row", rounds),
        ("a count of space", "clients?prefix=k/", ".share", 1),
    ):
        waits_s = []
        for _ in range(count):
            page.goto(f"{url}#/cluster")
            wait_for(page, ".verdict")
            began = time.monotonic()
            page.goto(f"{url}#/{route}")
            wait_for(page, selector)
            waits_s.append(time.monotonic() - began)
        print(f"{title}: {median(waits_s):.2f} s", flush=True)


def cpu_percents(cluster: Cluster, seconds: float) -> list[float]:
    before = [cpu_s(node.pid) for node in cluster.nodes]
    time.sleep(seconds)
    return [100 * (cpu_s(node.pid) - began) / seconds for node, began in zip(cluster.nodes, before, strict=True)]


def print_costs(page: Page, url: str, last: str, cluster: Cluster, rounds: int, seconds: float) -> None:
    """Print what each view adds to the node where it adds most. The views and a closed page take turns."""
    routes = ("cluster", "locks", f"keys?key={last}", "incidents", "clients")
    added: dict[str, list[list[float]]] = {route: [] for route in routes}
    closed = []
    for _ in range(rounds):
        page.goto("about:blank")
        closed.append(cpu_percents(cluster, seconds))
        for route in routes:
            page.goto(f"{url}#/{route}")
            wait_for(page, ".loaded")
            percents = cpu_percents(cluster, seconds)
            added[route].append([one - idle for one, idle in zip(percents, closed[-1], strict=True)])
    print(f"closed: {max(map(median, zip(*closed, strict=True))):.2f} %")
    for route, rows in added.items():
        print(f"{route.partition('?')[0]}: {max(map(median, zip(*rows, strict=True))):+.2f} %")


def fill(client: coord.BlockingClient, name: Callable[[int], str], keys: int) -> None:
    """Put the keys, and those of 20 locks and 20 services. Their leases need no renewal, so the nodes are idle."""
    for begin in range(0, keys, BATCH):
        client.put_many({name(number): b"value" for number in range(begin, min(begin + BATCH, keys))})
    for number in range(20):
        lease = client.lease_grant(86_400).id
        client.put(f"lock-{number}/{lease:x}", b"", lease=lease)
        client.put(f"service-{number}/instance/{lease:x}", b'{"address":"web:80","metadata":{}}', lease=lease)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--layout", choices=LAYOUTS, default="nested")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=6, help="how long each view is open in a round")
    options = parser.parse_args()
    name = LAYOUTS[options.layout]
    chromium = shutil.which("chromium") or shutil.which("chromium-browser")
    with (
        running(3) as cluster,
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=chromium, args=["--disable-gpu"]) as browser,
    ):
        # Before the keys are put, because the nodes have work for a while after that.
        idle = [cpu_percents(cluster, options.seconds) for _ in range(options.rounds)]
        print(f"before any page: {median(map(max, idle)):.2f} %", flush=True)
        with coord.connect_sync(cluster.endpoints, timeout=PATIENCE_S) as client:
            fill(client, name, options.keys)
        page = browser.new_page()
        url = f"http://{cluster.leader().endpoint}/ui"
        last = name(options.keys - 1)
        page.set_default_timeout(1000 * PATIENCE_S)
        print_waits(page, url, last, options.rounds)
        print_costs(page, url, last, cluster, options.rounds, options.seconds)


if __name__ == "__main__":
    main()
