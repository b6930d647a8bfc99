"""`make lifecycle`: takes the manual's example through deploys and outages, while orders come in.

The example is the shop of docs/tutorial-service.md, on three hosts. After each step, every acknowledged order must be
shipped, no order may be set aside, and no process may have ended by itself. A step's docstring says what happens, and
what the shop's users may notice. `make lifecycle STEPS="deploy revert"` runs only some steps.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from scripts.needs import find
from tests.integration.releases import LAST, unpack
from tests.lifecycle import handlers, limits, neighbour, steps, upkeep
from tests.lifecycle.shop import Shop

STEPS = {
    step.__name__: step
    for step in (
        upkeep.upgrade,
        *(steps.deploy, steps.shards, steps.database, steps.outage, steps.backlog, steps.revert),
        *(handlers.fork, handlers.hang, handlers.schedule),
        *(limits.requests, limits.write_bytes, limits.leases, limits.watches, limits.connections),
        *(limits.quota_of_bytes, limits.quota_of_keys),
        neighbour.neighbour,
        *(upkeep.hosts, upkeep.ca, upkeep.password, upkeep.renumber, upkeep.recover, upkeep.restore),
    )
}


def play(shop: Shop, names: list[str]) -> None:
    for name, step in [("start", Shop.start), *((name, STEPS[name]) for name in names)]:
        summary = (step.__doc__ or "").partition("\n")[0]
        print(f"== {name}: {summary}", flush=True)
        began_at = time.monotonic()
        step(shop)
        shop.settle()
        took_s = time.monotonic() - began_at
        orders = len(shop.customers.acknowledged)
        print(f"   passed in {took_s:.0f} s, with {orders} orders so far", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="make lifecycle")
    parser.add_argument("steps", nargs="*", metavar="step", help=f"one of {', '.join(STEPS)}; all without it")
    names = parser.parse_args().steps or list(STEPS)
    if unknown := set(names) - STEPS.keys():
        parser.error(f"no such step: {', '.join(sorted(unknown))}; there are {', '.join(STEPS)}")
    if not (find("nginx") and find("postgres")):
        sys.exit("needs nginx and PostgreSQL: apt-get install nginx postgresql")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the processes end too
    directory = Path(tempfile.mkdtemp(prefix="coord-lifecycle-"))
    directory.chmod(0o711)  # for the database's user
    release = {}
    if "upgrade" in names:
        unpack(LAST, directory / "last")
        release = {"PYTHONPATH": str(directory / "last/src")}
    try:
        with Shop(directory, release) as shop:
            play(shop, names)
    except BaseException as error:
        error.add_note(f"The logs are in {directory}")
        raise
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
