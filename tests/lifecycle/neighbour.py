"""A second team on the shop's cluster, whose program does all that a bad neighbour can do."""

from __future__ import annotations

import itertools
import re
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import coord
from coord.errors import QuotaExceeded, ResourceExhausted
from scripts.needs import ROOT
from tests.lifecycle.shop import Shop
from tests.lifecycle.upkeep import unnoticed

NOISE_S = 60
LISTING_LOOPS = 8
_REFUSED = "refused: "


def neighbour(shop: Shop) -> None:
    """Let a second team fill its space, rewrite a large key, list in eight loops, and leak leases and watches.

    That team has a quota and limits. Users notice nothing.
    """
    root = shop.cluster
    profile = shop.directory / "blog.toml"
    limits = re.search(r"^coord user limit shop (--.*)", (ROOT / "docs/users.md").read_text(), re.MULTILINE)[1]
    root.coord(f"user add blog --namespace blog/ --quota 10Mi --save-profile {profile}")
    program = shop.processes.add("blog", f"{sys.executable} -m {__name__} {profile}", shop.directory, {})
    program.environ["PYTHONPATH"] = str(ROOT)
    with unnoticed(shop):
        # At the manual's rate, filling would take ten minutes.
        with coord.connect_sync(profile=str(profile), timeout=30) as client, suppress(QuotaExceeded):
            client.put("large", bytes(2**18))
            for number in itertools.count():
                client.txn(then=[coord.op.put(f"posts/{number}/{part}", bytes(500)) for part in range(100)])
        root.coord(f"user limit blog {limits}")
        program.start()
        time.sleep(NOISE_S)
        reasons = "quota exceeded", "bytes", "leases", "watches"
        shop.wait_until(lambda: all(re.search(f"{_REFUSED}.*{one}", program.log) for one in reasons), f"{reasons}")
        program.kill()
        root.coord("lease revoke --of-user blog")
    assert not root.coord("alarm list")


def repeat(call: Callable[[], object]) -> None:
    while True:
        try:
            call()
        except ResourceExhausted as error:
            print(f"{_REFUSED}{error}", flush=True)


def main() -> None:
    with coord.connect_sync(profile=sys.argv[1], timeout=60) as client, ExitStack() as watches:
        numbers = itertools.count()
        calls = [
            lambda: client.put(f"more/{next(numbers)}", bytes(10_000)),
            lambda: client.put("large", bytes(2**18)),
            lambda: client.lease_grant(3600),
            lambda: watches.enter_context(client.watch("posts/", prefix=True)),
            *[lambda: list(client.range("posts/", prefix=True))] * LISTING_LOOPS,
        ]
        next(ThreadPoolExecutor(len(calls)).map(repeat, calls))


if __name__ == "__main__":
    main()
