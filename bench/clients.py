"""Compares Python clients, each on its own server: coord's four, and those of etcd, ZooKeeper and Redis.

    make bench NAME=clients                                                every row and client; some minutes
    make bench NAME=clients ARGS="--rows put-1000 --sides asyncio,aetcd"   some of them
    make bench NAME=clients ARGS="--sides threads,etcd3,kazoo"             the blocking clients
    make bench NAME=clients ARGS="--seconds 0.3 --rounds 1"                a quick trial

All servers run all the time: three nodes each of coord, etcd and ZooKeeper, and one Redis. Each syncs its writes to its
disk. The clients take turns, round by round, so that other work on the machine affects all. The first of `--sides` is
compared with each other one. The result is the median of the rounds' ratios.

Each load is a process of `bench/loads/clientload.py` with one interpreter, because that bounds a Python client. The
rows `put-1000` and `get-1000` have 1 000 tasks, or `--threads` threads if a client has only blocking calls.
In `count-1`, `count-100` and `count-8x1`, one caller, 100 callers, or eight processes with one caller each add to one
counter. etcd's clients have no counter, and are left out of these rows.

Clients that are not installed are left out. If `--sides` names one of them, nothing runs.
With `--check`, the exit status is 1 if a ratio misses its bar.
"""

from __future__ import annotations

import argparse
import importlib.util
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from attrs import define, frozen

from harness import sides
from harness.context import Context, Redis, ZooKeeper
from harness.rows import Row
from harness.sides import BENCH, ClusterSide
from side_by_side import FILLING, TIMEOUT_MARGIN_S, running, shown, spread
from side_by_side import load as fill

POOL = 50
"""The connections of redis-py, which needs one for each call. This is the default of its pool that waits."""
ROWS = (
    Row("put-1", "put", 1, 1, 0.9, None),
    Row("get-1", "get", 1, 1, None, None),
    Row("lock", "lock", 1, 1, 0.9, None),
    Row("put-1000", "put", POOL, 1000, 3.0, None),
    Row("get-1000", "get", POOL, 1000, 3.0, None),
    Row("count-1", "count", 1, 1, None, None),
    Row("count-100", "count", POOL, 100, None, None),
    Row("count-8x1", "count", 1, 1, None, None),
)
PROCESSES = {"count-8x1": 8}
"""The rows whose load is more than one process."""
Report = dict[str, Any]
Server = ClusterSide | Context


@frozen
class Side:
    """A Python client, with the name that `loads/clientload.py` has for it."""

    name: str
    about: str
    server: str
    package: str
    """What it needs. The package and its module have the same name."""
    has_threads: bool = False

    def missing(self) -> str:
        """Return how to install what is missing, or an empty string."""
        servers = {"etcd": sides.missing, "zookeeper": ZooKeeper.missing, "redis": Redis.missing}
        lacks = servers[self.server]() if self.server in servers else ""
        package = f"{sys.executable} -m pip install {self.package}"
        if package in lacks or importlib.util.find_spec(self.package):
            return lacks
        return "; ".join(filter(None, (lacks, package)))

    def has(self, row: Row) -> bool:
        """Return whether it has the call that a row measures."""
        return row.mode != "count" or self.server != "etcd"

    def must(self, row: Row) -> float | None:
        """Return how many times as fast coord must be: alone, as on Trio; with many callers, as others."""
        is_meant = self.name == "trio" if row.clients == 1 else self.server != "coord"
        return row.must if is_meant else None


SIDES = (
    Side("asyncio", "coord on asyncio", "coord", "coord"),
    Side("trio", "coord on Trio", "coord", "coord"),
    Side("uvloop", "coord on uvloop", "coord", "uvloop"),
    Side("threads", "coord with threads", "coord", "coord", has_threads=True),
    Side("aetcd", "aetcd on asyncio", "etcd", "aetcd"),
    Side("etcd3", "python-etcd3 with threads", "etcd", "etcd3", has_threads=True),
    Side("kazoo", "kazoo with threads", "zookeeper", "kazoo", has_threads=True),
    Side("redis", "redis-py on asyncio", "redis", "redis"),
    Side("redis-threads", "redis-py with threads", "redis", "redis", has_threads=True),
)


def server(name: str, directory: Path, options: argparse.Namespace) -> Server:
    match name:
        case "coord":
            return sides.coord_side(directory)
        case "etcd":
            return sides.etcd_side(directory)
        case "zookeeper":
            return ZooKeeper(directory / name, options.keys, options.value_bytes)
        case _:
            return Redis(directory / name, options.keys, options.value_bytes)


def load(side: Side, row: Row, endpoints: str, options: argparse.Namespace) -> Report:
    """Load a server once, by one or more processes of its own."""
    callers = min(row.clients, options.threads) if side.has_threads else row.clients
    command = [
        *(sys.executable, str(BENCH / "run.py"), "clientload", "--client", side.name, "--endpoints", endpoints),
        *("--mode", row.mode, "--conns", str(row.conns), "--clients", str(callers)),
        *("--seconds", str(options.seconds), "--keys", str(options.keys), "--value-bytes", str(options.value_bytes)),
    ]
    if row.name in PROCESSES:
        return load_together(command, PROCESSES[row.name], options.seconds + TIMEOUT_MARGIN_S)
    done = subprocess.run(
        command, stdout=subprocess.PIPE, text=True, timeout=options.seconds + TIMEOUT_MARGIN_S, check=True
    )
    report: Report = json.loads(done.stdout)
    return report


def load_together(command: Sequence[str], count: int, timeout_s: float) -> Report:
    """Run a load in several processes at once. The report has their total rate, and the latencies of the slowest."""
    with ExitStack() as stack:
        processes = []
        for _ in range(count):
            process = subprocess.Popen([*command, "--together"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        for process in processes:
            assert process.stdout is not None
            process.stdout.readline()
        for process in processes:
            assert process.stdin is not None
            process.stdin.close()
        reports = []
        for process in processes:
            assert process.stdout is not None
            if process.wait(timeout_s):
                raise subprocess.CalledProcessError(process.returncode, command)
            reports.append(json.load(process.stdout))
    total: Report = {name: sum(report[name] for report in reports) for name in ("operations", "cpu_s")}
    total |= {name: max(report[name] for report in reports) for name in ("seconds", "p50_ms", "p99_ms")}
    return total | {"ops_per_s": total["operations"] / total["seconds"]}


@define
class Result:
    """The reports of a row, by client, and round by round."""

    row: Row
    reports: dict[str, list[Report]]

    def ratios(self, ours: Side, theirs: Side) -> list[float]:
        """Return how many times as fast the first is, in each round."""
        pairs = zip(self.reports[ours.name], self.reports[theirs.name], strict=True)
        return [our["ops_per_s"] / their["ops_per_s"] for our, their in pairs]


def measure(row: Row, chosen: Sequence[Side], servers: dict[str, Server], options: argparse.Namespace) -> Result:
    chosen = [side for side in chosen if side.has(row)]
    result = Result(row, {side.name: [] for side in chosen})
    for number in range(options.rounds):
        for side in chosen:
            report = load(side, row, servers[side.server].endpoints(), options)
            result.reports[side.name].append(report)
            print(
                f"{row.name}, round {number + 1} of {options.rounds}: {side.name} {report['ops_per_s']:.0f} /s",
                file=sys.stderr,
                flush=True,
            )
    return result


# -- output


def ratio_table(results: Sequence[Result], chosen: Sequence[Side]) -> Iterator[list[str]]:
    ours, *others = chosen
    yield [f"{ours.about}: times as fast as", *(f"`{result.row.name}`" for result in results)]
    for side in others:
        cells = (shown(spread(one.ratios(ours, side)), 2) if side.has(one.row) else "" for one in results)
        yield [side.about, *cells]


def cost_table(results: Sequence[Result], chosen: Sequence[Side]) -> Iterator[list[str]]:
    yield ["row", "client", "a second", "p50 ms", "p99 ms", "client, CPU s for 1 000"]
    for result in results:
        for side in chosen:
            if not side.has(result.row):
                continue
            reports = result.reports[side.name]
            per_s, p50_ms, p99_ms = (
                median(report[name] for report in reports) for name in ("ops_per_s", "p50_ms", "p99_ms")
            )
            cpu_s = median(1000 * report["cpu_s"] / report["operations"] for report in reports)
            yield [f"`{result.row.name}`", side.about, f"{per_s:.0f}", f"{p50_ms:.2f}", f"{p99_ms:.2f}", f"{cpu_s:.3f}"]


def print_table(lines: Iterable[list[str]]) -> None:
    """Print a table of Markdown, with straight columns. The first line is its head."""
    head, *rest = lines
    widths = [max(map(len, column)) for column in zip(head, *rest, strict=True)]
    print()
    for line in (head, ["-" * width for width in widths], *rest):
        print("|", " | ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)), "|")


def missed(results: Sequence[Result], chosen: Sequence[Side]) -> Iterator[str]:
    """Yield a sentence for each ratio below its bar."""
    ours, *others = chosen
    for result in results:
        for side in others:
            must = side.must(result.row)
            if must is not None and (ratio := median(result.ratios(ours, side))) < must:
                yield f"{result.row.name}: {ours.about} is {ratio:.2f} times as fast as {side.about}, not {must:g}"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for flag, known in (("--rows", ROWS), ("--sides", SIDES)):
        names = ",".join(one.name for one in known)
        parser.add_argument(flag, default=names, help=f"comma-separated; default: {names}")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each load")
    parser.add_argument("--threads", type=int, default=100, help="callers of clients that have threads, at most")
    parser.add_argument("--keys", type=int, default=1_000, help="size of the key space, which is filled first")
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--dir", type=Path, default=None, help="where the servers have their data; default: temporary")
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    options.rows = named(options.rows, ROWS, parser)
    options.has_named_sides = options.sides != parser.get_default("sides")
    options.sides = named(options.sides, SIDES, parser)
    if options.sides[0].server != "coord":
        parser.error("the first of --sides is compared with the others, and must be one of coord's")
    if min(options.rounds, options.seconds, options.threads, options.keys, options.value_bytes) <= 0:
        parser.error("--rounds, --seconds, --threads, --keys and --value-bytes are above 0")
    return options


def named[Named: (Row, Side)](names: str, known: Sequence[Named], parser: argparse.ArgumentParser) -> list[Named]:
    by_name = {one.name: one for one in known}
    wanted = dict.fromkeys(names.split(","))
    if unknown := wanted.keys() - by_name.keys():
        parser.error(f"unknown: {', '.join(sorted(unknown))}; there are {', '.join(by_name)}")
    return [by_name[name] for name in wanted]


def main() -> int:
    options = parse_arguments()
    lacks = {side.name: missing for side in options.sides if (missing := side.missing())}
    for name, missing in lacks.items():
        print(f"{name} is not installed: {missing}", file=sys.stderr)
    chosen = [side for side in options.sides if side.name not in lacks]
    if options.sides[0] not in chosen or (lacks and options.has_named_sides):
        return 2
    with tempfile.TemporaryDirectory(prefix="coord-bench-", dir=options.dir) as name:
        directory = Path(name)
        if problem := sides.no_disk(directory):
            print(problem, file=sys.stderr)
            return 2
        servers = {name: server(name, directory, options) for name in dict.fromkeys(side.server for side in chosen)}
        with running(*servers.values()):
            for one in servers.values():
                if isinstance(one, ClusterSide):
                    fill(one, FILLING, options)
            about = sides.machine(directory) | {name: one.version for name, one in servers.items()}
            print("\n".join(f"{name}: {value}" for name, value in about.items()), flush=True)
            results = [measure(row, chosen, servers, options) for row in options.rows]
    print_table(ratio_table(results, chosen))
    print_table(cost_table(results, chosen))
    below = list(missed(results, chosen))
    print("", *below, sep="\n")
    return 1 if options.check and below else 0


if __name__ == "__main__":
    sys.exit(main())
