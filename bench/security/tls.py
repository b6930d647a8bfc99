"""Measures what TLS costs coord, and what it costs etcd, in one run.

    make bench NAME=tls                                 every row, seven rounds each; a quarter of an hour
    make bench NAME=tls ARGS="--rows put-1-1,lock"      some rows
    make bench NAME=tls ARGS="--seconds 1 --rounds 2"   a quick trial

Four clusters of three nodes run all the time: coord and etcd, each with and without TLS. With TLS, clients check the
nodes' certificates, and members check each other's. The rows and loads are those of `side_by_side.py`. A round loads
each cluster once, and every other round does so in the opposite order. The medians of the rounds' ratios count.

With `--check`, the exit status is 1 if a row with TLS misses the ratio that it must reach without.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from functools import partial
from pathlib import Path

from attrs import frozen

from harness import secured, sides
from harness.rows import Row, add_arguments
from side_by_side import FILLING, Result, Sample, load, running, shown, spread

HEAD = f"{'':17} {'coord / etcd':^39} {'':5} {'with TLS / without':^39}\n" + (
    f"{'row':17} {'plain':>19} {'TLS':>19} {'must':>5} {'coord':>19} {'etcd':>19}"
)


@frozen
class Clusters:
    """A cluster of each system. Whatever starts or asks them does so inside of `environment`."""

    etcd: sides.ClusterSide
    coord: sides.ClusterSide
    environment: Callable[[], AbstractContextManager[None]]


def start(
    stack: ExitStack,
    directory: Path,
    environment: Callable[[], AbstractContextManager[None]],
    options: argparse.Namespace,
) -> Clusters:
    """Start and fill both clusters. They end with `stack`."""
    with environment():
        clusters = Clusters(sides.etcd_side(directory), sides.coord_side(directory), environment)
        stack.enter_context(running(clusters.etcd, clusters.coord))
        for side in (clusters.etcd, clusters.coord):
            load(side, FILLING, options)
    return clusters


def measure(row: Row, plain: Clusters, secure: Clusters, options: argparse.Namespace) -> tuple[Result, Result]:
    """Return the results of a row without TLS, and with it."""
    without = Result(row, [], [])
    within = Result(row, [], [])
    turns = [
        (plain, plain.etcd, without.theirs),
        (secure, secure.etcd, within.theirs),
        (secure, secure.coord, within.ours),
        (plain, plain.coord, without.ours),
    ]
    for number in range(options.rounds):
        for clusters, side, samples in turns:
            with clusters.environment():
                samples.append(load(side, row, options))
        turns.reverse()
        print(f"{row.name}, round {number + 1} of {options.rounds}", file=sys.stderr, flush=True)
    return without, within


def kept(within: Sequence[Sample], without: Sequence[Sample]) -> list[float]:
    """Return, for each round, the part of its speed that a system keeps with TLS."""
    return [one.value / other.value for one, other in zip(within, without, strict=True)]


def line(without: Result, within: Result) -> str:
    """Return a line of the table."""
    ratios = without.ratios, within.ratios, kept(within.ours, without.ours), kept(within.theirs, without.theirs)
    plain, secure, ours, theirs = (shown(spread(some), 2) for some in ratios)
    row = within.row
    return f"{row.name:17} {plain:>19} {secure:>19} {row.must or '':>5} {ours:>19} {theirs:>19} {within.verdict}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_arguments(parser, seconds=1.0)
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="coord-bench-", dir=options.dir) as name, ExitStack() as stack:
        directory = Path(name)
        if problem := sides.missing() or sides.no_disk(directory):
            print(problem, file=sys.stderr)
            return 2
        plain = start(stack, directory / "plain", nullcontext, options)
        secure = start(stack, directory / "tls", partial(secured.with_tls, directory / "certificates"), options)
        print(f"coord {plain.coord.version}; etcd {plain.etcd.version}. Medians (least–most).\n{HEAD}")
        results = []
        for row in options.rows:
            results.append(measure(row, plain, secure, options))
            print(line(*results[-1]), flush=True)
    return int(options.check and any(within.verdict == "BELOW" for _, within in results))


if __name__ == "__main__":
    sys.exit(main())
