"""Measures what users and their rights cost: the same nodes and loads, with and without `coord auth enable`.

    python bench/permissions.py                            every row, nine pairs each; a quarter of an hour
    python bench/permissions.py --rows put-1-1,lock        some rows
    python bench/permissions.py --seconds 1 --pairs 2      a try

The rows are those of `side_by_side.py`. The load logs in as the same user either way, and that user may read and write
all keys. The switch turns before each load, and each pair begins with the other position. A ratio is that of a pair:
with users, as a part of without. The median of the pairs' ratios counts. Processor time is that of the three nodes.

With `--check`, the exit status is 1 if users cost 5 % or more of a row's speed.
"""

from __future__ import annotations

import argparse
import math
import os
import statistics
import sys
import tempfile
from pathlib import Path

import coord
import secured
import sides
from rows import Row, add_arguments
from side_by_side import FILLING, Sample, load, running, shown, spread

COST_MAX = 0.05
USER, PASSWORD = "app", "secret"
HEAD = f"{'row':17} {'without /s':>26} {'with /s':>26} {'ratio':>19} {'CPU ratio':>19} pairs error"


def add_users(endpoint: str) -> None:
    """Add root and the load's user. They do not count yet."""
    with coord.connect_sync(endpoint) as client:
        for name, role in (("root", "root"), (USER, "all")):
            client.user_add(name, PASSWORD)
            if role != "root":
                client.role_add(role)
                client.role_grant(role, "readwrite", "", prefix=True)
            client.user_grant(name, role)


def turn(endpoint: str, *, is_on: bool) -> None:
    with coord.connect_sync(endpoint, user="root", password=PASSWORD) as root:
        if is_on:
            root.auth_enable(insecure=True)
        else:
            root.auth_disable()


def measure(side: sides.ClusterSide, row: Row, options: argparse.Namespace) -> dict[bool, list[Sample]]:
    """Load the nodes in pairs, with users and without."""
    samples: dict[bool, list[Sample]] = {False: [], True: []}
    for pair in range(max(options.pairs, options.pairs_max)):
        if pair >= options.pairs and is_clear(samples):
            break
        for is_on in (pair % 2 == 0, pair % 2 == 1):
            turn(side.members[0].endpoint, is_on=is_on)
            samples[is_on].append(load(side, row, options))
        print(f"{row.name}, pair {pair + 1}", file=sys.stderr, flush=True)
    return samples


def error_of(ratios: list[float]) -> float:
    """Return two standard errors of the median. The quartiles give it, because a stall would spoil a variance."""
    if len(ratios) < 2:
        return math.inf
    low, _, high = statistics.quantiles(ratios)
    return 2 * 0.93 * (high - low) / math.sqrt(len(ratios))


def is_clear(samples: dict[bool, list[Sample]]) -> bool:
    """Tell whether the pairs so far show on which side of the limit a row lies."""
    ratios = [one.value / other.value for one, other in zip(samples[True], samples[False], strict=True)]
    return abs(statistics.median(ratios) - (1 - COST_MAX)) > error_of(ratios)


def line(row: Row, samples: dict[bool, list[Sample]]) -> tuple[str, float]:
    """Return a line of the table, and the median of the ratios of speed."""
    without, within = samples[False], samples[True]
    pairs = list(zip(within, without, strict=True))
    ratios = [one.value / other.value for one, other in pairs]
    costs = [one.server_cpu_s / other.server_cpu_s for one, other in pairs if one.server_cpu_s and other.server_cpu_s]
    speeds = [shown(spread([sample.value for sample in some])) for some in (without, within)]
    cost = shown(spread(costs), 2) if costs else ""
    text = f"{row.name:17} {speeds[0]:>26} {speeds[1]:>26} {shown(spread(ratios), 2):>19} {cost:>19}"
    text += f" {len(ratios):5} {error_of(ratios):5.2f}"
    return text, statistics.median(ratios)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_arguments(parser, seconds=2.0)
    parser.add_argument("--pairs", type=int, default=9)
    parser.add_argument("--pairs-max", type=int, default=0, help="go on up to so many while a row is near the limit")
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
            found = [line(row, measure(side, row, options)) for row in options.rows]
    print("\nMedians (least–most).")
    print("\n".join([HEAD, *(text for text, _ in found)]))
    return 1 if options.check and any(ratio <= 1 - COST_MAX for _, ratio in found) else 0


if __name__ == "__main__":
    sys.exit(main())
