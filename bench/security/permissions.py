"""Measures what authentication and permissions cost: the same nodes and loads, with and without `coord auth enable`.

    make bench NAME=permissions                                every row; a quarter of an hour
    make bench NAME=permissions ARGS="--rows put-1-1,lock"     some rows
    make bench NAME=permissions ARGS="--rows lock --pairs 1"   a quick trial

The rows are those of `side_by_side.py`. The load logs in as the same user either way, and that user may read and write
all keys. A ratio is that of a pair: with users, as a part of without. The median of the pairs' ratios counts.

The speed of a shared machine drifts by more than users cost. So authentication is switched several times a second under
one long load. etcd's clients send a token only if authentication was enabled when they began, and the watch row has a
fixed length. These loads restart at each switch. A row that is near the limit gets more pairs.

With `--check`, the exit status is 1 if users cost 5 % or more of a row's speed.
"""

from __future__ import annotations

import argparse
import math
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

import coord
from harness import secured, sides
from harness.cluster import metrics
from harness.rows import Row, add_arguments
from side_by_side import FILLING, command_of, load, running

COST_MAX = 0.05
USER = "app"
PASSWORD = "secret"
MOMENT_S = 0.1
MOMENTS_PER_LOAD = 5
"""So many pairs of moments are taken for each of `--pairs`."""
START_S = 1.5
LOAD_S_MAX = 3_600.0

Speed = Callable[[bool], float]
"""Measures the speed with users, or without."""


def add_users(endpoint: str) -> None:
    """Add root and the load's user. Authentication stays disabled."""
    with coord.connect_sync(endpoint) as client:
        for name, role in (("root", "root"), (USER, "all")):
            client.user_add(name, PASSWORD)
            if role != "root":
                client.role_add(role)
                client.role_grant(role, "readwrite", "", prefix=True)
            client.user_grant(name, role)


def set_auth(endpoint: str, *, is_enabled: bool) -> None:
    with coord.connect_sync(endpoint, user="root", password=PASSWORD) as root:
        if is_enabled:
            root.auth_enable(insecure=True)
        else:
            root.auth_disable()


def per_run(side: sides.ClusterSide, row: Row, options: argparse.Namespace) -> Speed:
    """Return a measure that runs a whole load each time."""

    def speed(is_enabled: bool) -> float:
        set_auth(side.members[0].endpoint, is_enabled=is_enabled)
        return load(side, row, options).value

    return speed


@contextmanager
def during_one_load(side: sides.ClusterSide, row: Row, options: argparse.Namespace) -> Iterator[Speed]:
    """Yield a measure that samples one long load for a moment each time. The nodes count its work."""
    name = "coord_mvcc_range_total" if row.mode == "get" else "coord_mvcc_current_revision"
    endpoints = [member.endpoint for member in side.members]

    def counted() -> list[tuple[float, float]]:
        return [(metrics(endpoint)[name], time.monotonic()) for endpoint in endpoints]

    def speed(is_enabled: bool) -> float:
        root.auth_enable(insecure=True) if is_enabled else root.auth_disable()
        before = counted()
        time.sleep(MOMENT_S)
        return sum((new - old) / (now - then) for (old, then), (new, now) in zip(before, counted(), strict=True))

    with (
        coord.connect_sync(endpoints[0], user="root", password=PASSWORD) as root,
        subprocess.Popen(command_of(side, row, options, LOAD_S_MAX), stdout=subprocess.DEVNULL) as process,
    ):
        try:
            time.sleep(START_S + row.warm_up_s)
            yield speed
            if process.poll() is not None:
                raise RuntimeError(f"{row.name}: the load ended too early")
        finally:
            process.kill()
        # The locks of the load would hold up the next one.
        root.auth_disable()
        for lease in root.leases():
            root.lease_revoke(lease)


def measure(side: sides.ClusterSide, row: Row, options: argparse.Namespace) -> list[float]:
    """Return the ratio of each pair: the speed with users, as a part of that without."""
    is_long = not row.is_grpc and row.mode != "watch"
    least = options.pairs * (MOMENTS_PER_LOAD if is_long else 1)
    ratios: list[float] = []
    with during_one_load(side, row, options) if is_long else nullcontext(per_run(side, row, options)) as speed:
        while len(ratios) < least or (len(ratios) < least * options.extend and not is_clear(ratios)):
            speeds = {is_enabled: speed(is_enabled) for is_enabled in random.sample((False, True), 2)}
            ratios.append(speeds[True] / speeds[False] if speeds[False] else math.inf)
    return ratios


def error_of(ratios: list[float]) -> float:
    """Return two standard errors of the median. The quartiles give it, because a stall would spoil a variance."""
    if len(ratios) < 2:
        return math.inf
    low, _, high = statistics.quantiles(ratios)
    return 2 * 0.93 * (high - low) / math.sqrt(len(ratios))


def is_clear(ratios: list[float]) -> bool:
    """Return whether the pairs so far show on which side of the limit a row lies."""
    return abs(statistics.median(ratios) - (1 - COST_MAX)) > error_of(ratios)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_arguments(parser, seconds=0.4)
    parser.add_argument("--pairs", type=int, default=15)
    parser.add_argument("--extend", type=int, default=5, help="times as many pairs for a row near the limit")
    options = parser.parse_args()
    if any(row.is_grpc for row in options.rows):
        if missing := sides.missing():
            print(missing, file=sys.stderr)
            return 2
        sides.build_load()
    with tempfile.TemporaryDirectory(prefix="coord-bench-", dir=options.dir) as name:
        if problem := sides.no_disk(Path(name)):
            print(problem, file=sys.stderr)
            return 2
        side = sides.coord_side(Path(name))
        with running(side):
            add_users(side.members[0].endpoint)
            os.environ |= {secured.USER: USER, secured.PASSWORD: PASSWORD}
            load(side, FILLING, options)
            print(f"{'row':17} ratio  error  pairs")
            medians = []
            for row in options.rows:
                ratios = measure(side, row, options)
                medians.append(statistics.median(ratios))
                print(f"{row.name:17} {medians[-1]:5.3f} ±{error_of(ratios):5.3f} {len(ratios):6}", flush=True)
    return 1 if options.check and min(medians) <= 1 - COST_MAX else 0


if __name__ == "__main__":
    sys.exit(main())
