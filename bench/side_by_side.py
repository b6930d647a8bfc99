"""Compares coord and etcd: three nodes each on this machine, loaded in turn by their own clients.

    make bench                                            every row, nine pairs each; half an hour
    make bench ARGS="--rows put-1-1,lock --pairs 19"      some rows, longer
    make bench ARGS="--rows failover --pairs 30"          the leader killed 30 times on either side
    make bench ARGS="--seconds 1 --pairs 2 --keys 1000"   a quick trial
    make bench ARGS="--earlier HEAD~5"                    with that commit of coord as a third side
    make bench ARGS="--round-trip-ms 2"                   with a delay between the members

Both run all the time on the same file system, with the same quota and otherwise default settings. Each has three nodes,
syncs on a majority before it acknowledges a write, and serves linearizable reads. The load alternates between them, so
that other work on the machine affects both. The result is the median of the pairs' ratios.

`bench/etcdload` loads etcd with its own Go client. `bench/loads/coordload.py` loads coord with its own Trio client.
Both have the same number of connections and callers, keys of 8 bytes and values of 256. In the rows `grpc-*`, etcd's
client loads both. A single connection goes to the leader, and several go to all nodes in turn.

CPU time is that of the three nodes, and of the load. Memory is the sum of the nodes' peaks of resident memory in
that row. The sync time is the mean of the syncs of the log, as the nodes measure them. With `--check`, the exit status
is 1 if a row misses its target.
"""

from __future__ import annotations

import argparse
import json
import math
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import chain
from pathlib import Path
from typing import Any

from attrs import asdict, define, evolve, field

from commands import source_of
from coord.node.storage.hash_check import GAP_S
from harness import secured, sides
from harness.context import CONTEXTS, Context
from harness.rows import BEYOND, ROWS, Row
from harness.sides import ClusterSide, Usage
from launcher import until

TIMEOUT_MARGIN_S = 120.0
"""How much longer than planned a load may take, including connecting and closing."""
PUTS_PER_S = 1_000
"""How many puts are watched for each second of `--seconds`."""
FILLING = Row("fill", "fill", 10, 1000, None, None)
FAILOVER_S = 6.0
SETTLE_S = 1.0
HASH_CHECK_S_MAX = 600.0
RENEWAL_S = 10.0
"""Each idle client renews its session once in this time."""
CROWD_PAIRS_MAX = 5
"""A pair with thousands of connections takes a minute."""
CROWD_MIN = 100
"""If so few idle clients lose a session, an overload is not the reason."""


class SessionsLost(RuntimeError):
    """A side has not held all idle clients, so its CPU time is that of fewer."""


@define
class Sample:
    """The result of one load on one side."""

    value: float
    """In the unit of the row."""
    operations: int
    p50_ms: float
    p99_ms: float
    errors: int
    server_cpu_s: float | None
    """The nodes' time for 1 000 operations, or None if a node died."""
    client_cpu_s: float
    peak_mib: float | None
    sync_ms: float | None = None
    """The mean time of a sync of the log, or None if there was none."""


def load(side: ClusterSide, row: Row, options: argparse.Namespace) -> Sample:
    """Load one side once."""
    usage = Usage(side.pids)
    command = command_of(side, row, options, options.seconds)
    done = subprocess.run(
        command, stdout=subprocess.PIPE, text=True, timeout=options.seconds + TIMEOUT_MARGIN_S, check=True
    )
    report = json.loads(done.stdout.splitlines()[-1])
    return sample_of(report, report["ops_per_s"], usage.cpu_s(), usage.peak_mib())


def fail_over(side: ClusterSide, row: Row, options: argparse.Namespace) -> Sample:
    """Kill or stop the leader under load, and start it again."""
    seconds = max(FAILOVER_S, options.seconds)
    command = command_of(side, row, options, seconds)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            if process.stdout.readline().strip() != "ready":
                raise RuntimeError(f"{side.name}: the load ended before it was under way")
            time.sleep(SETTLE_S)
            leader = side.leader()
            leader.send(signal.SIGSTOP if row.hangs else signal.SIGKILL)
            rest, _ = process.communicate(timeout=seconds + TIMEOUT_MARGIN_S)
            leader.kill()
        finally:
            process.kill()
    if process.returncode:
        raise RuntimeError(f"{side.name}: the load ended with status {process.returncode}")
    side.restart(leader)
    time.sleep(SETTLE_S)
    report = json.loads(rest.splitlines()[-1])
    return sample_of(report, report["gap_ms"], None, None)


def measure_beside(side: Context, results: Sequence[Result], options: argparse.Namespace) -> None:
    """Measure another system alone on the machine, in the rows that it supports."""
    with running(side):
        for result in results:
            if side.has(result.row) and not result.row.has_own_clusters:
                reports = result.context[side.name] = []
                for _ in range(options.pairs):
                    reports.append(side.load(result.row, options.seconds))
                    print(
                        f"{result.row.name}: {side.name} {reports[-1]['ops_per_s']:.1f} /s", file=sys.stderr, flush=True
                    )


def idle(side: ClusterSide, _: Row, options: argparse.Namespace) -> Sample:
    """Measure the CPU time that one side takes without clients, in milliseconds a second."""
    usage = Usage(side.pids)
    time.sleep(options.seconds)
    return Sample(1000 * usage.cpu_s() / options.seconds, 0, 0.0, 0.0, 0, None, 0.0, usage.peak_mib())


def idle_in_hash_check(every: Sequence[ClusterSide], started_at: float, seconds_min: float) -> list[Sample]:
    """Measure the same for all sides at once, during the hash check that follows coord's start."""
    time.sleep(max(0.0, started_at + GAP_S - time.monotonic()))
    usages = [Usage(side.pids) for side in every]
    began = time.monotonic()
    time.sleep(seconds_min)
    until(lambda: not any(side.awaits_hash_check() for side in every), HASH_CHECK_S_MAX, "a hash check", each_s=0.2)
    took_s = time.monotonic() - began
    return [Sample(1000 * usage.cpu_s() / took_s, 0, 0.0, 0.0, 0, None, 0.0, usage.peak_mib()) for usage in usages]


def idle_clients(side: ClusterSide, row: Row, options: argparse.Namespace) -> Sample:
    """Measure the same while many clients only keep their sessions and watches."""
    with subprocess.Popen(command_of(side, row, options, RENEWAL_S), stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        process.stdout.readline()
        usage = Usage(side.pids)
        began = time.monotonic()
        process.stdout.readline()
        sample = Sample(1000 * usage.cpu_s() / (time.monotonic() - began), 0, 0.0, 0.0, 0, None, 0.0, usage.peak_mib())
        report = process.stdout.read()
    if process.returncode:
        raise RuntimeError(f"{side.name}: the load ended with status {process.returncode}")
    if lost := json.loads(report)["errors"]:
        raise SessionsLost(f"{side.name} has lost {lost} of {row.clients} sessions")
    return sample


def fill(side: ClusterSide, options: argparse.Namespace) -> Sample:
    """Put every key once into the empty store. The value is the peak of memory, the flushes afterwards included."""
    syncs = side.syncs()
    usage = Usage(side.pids)
    sample = load(side, FILLING, options)
    time.sleep(SETTLE_S)
    return evolve(sample, value=usage.peak_mib(), sync_ms=side.sync_ms_since(syncs))


def command_of(side: ClusterSide, row: Row, options: argparse.Namespace, seconds: float) -> list[str]:
    return [
        *(side.grpc_load if row.is_grpc else side.load),
        *("--endpoints", side.endpoints()),
        *("--mode", row.mode),
        *("--conns", str(row.conns)),
        *("--clients", str(row.clients)),
        *("--seconds", str(seconds)),
        *("--warm-up", str(row.warm_up_s)),
        *("--total", str(max(1, int(options.seconds * PUTS_PER_S)))),
        *("--keys", str(options.keys)),
        *("--value-bytes", str(options.value_bytes)),
    ]


def sample_of(report: dict[str, Any], value: float, server_cpu_s: float | None, peak_mib: float | None) -> Sample:
    if not report["operations"]:
        raise RuntimeError("nothing was done: the load is too short for this machine")
    thousands = report["operations"] / 1000
    return Sample(
        value,
        report["operations"],
        report["p50_ms"],
        report["p99_ms"],
        report["errors"],
        None if server_cpu_s is None else server_cpu_s / thousands,
        report["cpu_s"] / thousands,
        peak_mib,
    )


@define
class Result:
    """The results of a row, in pairs."""

    row: Row
    ours: list[Sample]
    theirs: list[Sample]
    earlier: list[Sample] = field(factory=list)
    """Those of an earlier commit of coord, if one is compared."""
    context: dict[str, list[dict[str, Any]]] = field(factory=dict)
    """The results of other systems with the same load, by name."""

    @property
    def ratios(self) -> list[float]:
        return self.ratios_to(self.theirs)

    def ratios_to(self, others: Sequence[Sample]) -> list[float]:
        return [self.row.ratio(our.value, other.value) for our, other in zip(self.ours, others, strict=True)]

    @property
    def by_side(self) -> dict[str, list[Sample]]:
        return {"etcd": self.theirs, "coord": self.ours} | ({"earlier": self.earlier} if self.earlier else {})

    @property
    def verdict(self) -> str:
        if self.row.limit_ms is not None:
            p95_ms = percentile((sample.value for sample in self.ours), 0.95)
            must, goal = (p95_ms <= limit for limit in self.row.limit_ms)
        elif self.row.must is not None and self.row.goal is not None:
            ratio = statistics.median(self.ratios)
            must = ratio >= self.row.must
            goal = ratio >= self.row.goal
        else:
            return ""
        return "goal" if goal else "must" if must else "BELOW"

    def summary(self) -> dict[str, Any]:
        """Return the part for the JSON file."""
        return {
            "row": self.row.name,
            "unit": self.row.unit,
            "clients": self.row.clients,
            "ratio": spread(self.ratios) if self.row.has_ratio else None,
            "must": self.row.must,
            "goal": self.row.goal,
            "limit_ms": self.row.limit_ms,
            "verdict": self.verdict,
            **({"ratio_to_earlier": spread(self.ratios_to(self.earlier))} if self.earlier else {}),
            **{name: side_summary(samples) for name, samples in self.by_side.items()},
            **self.context,
        }


def side_summary(samples: Sequence[Sample]) -> dict[str, Any]:
    names = ("value", "p50_ms", "p99_ms", "server_cpu_s", "client_cpu_s", "sync_ms")
    values = {name: [getattr(sample, name) for sample in samples] for name in names}
    known = {name: some for name, some in values.items() if None not in some}
    return {
        **{name: spread(some) for name, some in known.items()},
        "p95": percentile(values["value"], 0.95),
        "peak_mib": max((sample.peak_mib for sample in samples if sample.peak_mib is not None), default=None),
        "errors": sum(sample.errors for sample in samples),
        "samples": [asdict(sample) for sample in samples],
    }


def spread(values: Sequence[float]) -> dict[str, float]:
    return {"median": statistics.median(values), "least": min(values), "most": max(values)}


def percentile(values: Iterable[float], part: float) -> float:
    ordered = sorted(values)
    return ordered[max(0, math.ceil(part * len(ordered)) - 1)]


def result_of(row: Row, every: Sequence[ClusterSide], samples: Sequence[list[Sample]]) -> Result:
    by_name = {side.name: some for side, some in zip(every, samples, strict=True)}
    return Result(row, by_name["coord"], by_name["etcd"], by_name.get("earlier", []))


def measure(row: Row, every: Sequence[ClusterSide], options: argparse.Namespace) -> Result:
    found: list[list[Sample]] = [[] for _ in every]
    run = fail_over if row.is_gap else {"idle": idle, "idle-clients": idle_clients}.get(row.mode, load)
    pairs = min(options.pairs, CROWD_PAIRS_MAX) if run is idle_clients else options.pairs
    for side in every if row.has_own_keys else ():
        load(side, row, options)
    for pair in range(pairs):
        for side, samples in zip(every, found, strict=True):
            syncs = side.syncs()
            sample = run(side, row, options)
            sample.sync_ms = side.sync_ms_since(syncs)
            samples.append(sample)
            print(
                f"{row.name}, pair {pair + 1} of {pairs}: {side.name} {sample.value:.1f} {row.unit}"
                + (f", {sample.errors} errors" if sample.errors else ""),
                file=sys.stderr,
                flush=True,
            )
    return result_of(row, every, found)


def sides_in(directory: Path, options: argparse.Namespace) -> list[ClusterSide]:
    """Return etcd, coord, and perhaps an earlier commit of coord."""
    every = [sides.etcd_side(directory), sides.coord_side(directory)]
    if options.earlier:
        every.append(sides.earlier_side(directory, options.earlier, options.earlier_source))
    for side in every if options.round_trip_ms else ():
        side.delay_links(options.round_trip_ms)
    return every


def measure_on_shared_clusters(
    rows: Sequence[Row], every: Sequence[ClusterSide], options: argparse.Namespace
) -> Generator[Result]:
    """Fill the clusters, wait for coord's first hash check, and measure the rows."""
    if not rows:
        return
    etcd, *others = every
    with running(etcd):
        # etcd is filled before coord starts, or that would last into the hash check.
        filled = [fill(etcd, options)]
        with running(*others):
            started_at = time.monotonic()
            filled += [fill(side, options) for side in others]
            once = {"fill": filled, "hash-check": idle_in_hash_check(every, started_at, options.seconds)}
            for row in rows:
                if row.mode in once:
                    yield result_of(row, every, [[sample] for sample in once[row.mode]])
                else:
                    yield measure(row, every, options)


def measure_on_own_clusters(row: Row, directory: Path, options: argparse.Namespace) -> Result:
    """Measure a row on new clusters. These have TLS and authentication, or slow disks, if the row asks for that."""
    with ExitStack() as stack:
        if row.is_secure:
            stack.enter_context(secured.with_tls(directory / "certificates"))
        every = sides_in(directory, options)
        for side in every if row.sync_delay_ms else ():
            side.delay_syncs(row.sync_delay_ms)
        stack.enter_context(running(*every))
        if row.is_secure:
            stack.enter_context(secured.with_users(*(side.leader().endpoint for side in every)))
        try:
            return measure(row, every, options)
        except SessionsLost as lost:
            if row.clients <= CROWD_MIN:
                raise
            print(f"{row.name}: {lost}, so all sides get a quarter fewer clients", flush=True)
    fewer = row.clients * 3 // 4
    return measure_on_own_clusters(evolve(row, conns=fewer, clients=fewer), directory / str(fewer), options)


# -- output

SPEED_HEAD = f"{'row':17} {'etcd':>26} {'coord':>26}      {'ratio':>19} {'must':>7} {'goal':>7}"
COST_HEAD = (
    f"{'row':17} {'side':7} {'p50 ms':>8} {'p99 ms':>8} {'nodes, CPU s':>13} {'client, CPU s':>14} {'memory MiB':>11}"
    f" {'sync ms':>8}"
)


def speed_line(result: Result) -> str:
    row = result.row
    theirs, ours = (spread([sample.value for sample in some]) for some in (result.theirs, result.ours))
    if row.limit_ms is not None:
        must, goal = (f"{limit:.0f} ms" for limit in row.limit_ms)
    else:
        must, goal = ("" if bar is None else f"{bar:g}" for bar in (row.must, row.goal))
    ratio = shown(spread(result.ratios), 2) if row.has_ratio else ""
    return (
        f"{row.name:17} {shown(theirs):>26} {shown(ours):>26} {row.unit:4} {ratio:>19} "
        f"{must:>7} {goal:>7} {result.verdict}"
    )


def shown(spread: dict[str, float], digits: int = 0) -> str:
    median, least, most = (f"{spread[name]:.{digits}f}" for name in ("median", "least", "most"))
    return f"{median} ({least}–{most})"


def cost_lines(result: Result) -> Iterator[str]:
    for name, samples in result.by_side.items():
        table = side_summary(samples)
        p50_ms, p99_ms, client_s = (table[key]["median"] for key in ("p50_ms", "p99_ms", "client_cpu_s"))
        server_s = f"{table['server_cpu_s']['median']:.3f}" if "server_cpu_s" in table else ""
        memory = "" if table["peak_mib"] is None else f"{table['peak_mib']:.0f}"
        sync_ms = f"{table['sync_ms']['median']:.2f}" if "sync_ms" in table else ""
        yield (
            f"{result.row.name:17} {name:7} {p50_ms:>8.2f} {p99_ms:>8.2f} {server_s:>13} {client_s:>14.3f} {memory:>11}"
            f" {sync_ms:>8}"
        )


def print_all(results: Sequence[Result]) -> None:
    print(
        "\nMedians of the pairs (least–most); ratio: how many times better coord is, the median of the pairs' ratios."
    )
    print(SPEED_HEAD)
    for result in results:
        print(speed_line(result))
    for result in results:
        for name, samples in result.by_side.items() if result.row.is_gap else ():
            gaps_ms = [sample.value for sample in samples]
            print(f"{result.row.name}, {name}: p95 {percentile(gaps_ms, 0.95):.0f} ms of {len(gaps_ms)} losses")
    if compared := [result for result in results if result.earlier]:
        print(f"\n{'row':17} {'the earlier commit':>26}      {'ratio to it':>19}")
    for result in compared:
        values = shown(spread([sample.value for sample in result.earlier]))
        ratios = shown(spread(result.ratios_to(result.earlier)), 2)
        print(f"{result.row.name:17} {values:>26} {result.row.unit:4} {ratios:>19}")
    print("\nMedians; CPU seconds are for 1 000 operations, memory is the sum of the three nodes' peaks.")
    print(COST_HEAD)
    for result in results:
        for line in cost_lines(result):
            print(line)


def context_line(row: Row, reports: Sequence[dict[str, Any]]) -> str:
    names = ("ops_per_s", "p50_ms", "p99_ms", "peak_mib")
    per_s, p50_ms, p99_ms, mib = (spread([report[name] for report in reports]) for name in names)
    cpu_s = {
        who: statistics.median(1000 * report[name] / report["operations"] for report in reports)
        for who, name in (("nodes", "server_cpu_s"), ("client", "cpu_s"))
        if name in reports[0]
    }
    return (
        f"{row.name:17} {shown(per_s):>26} /s, p50 {p50_ms['median']:.2f} ms, p99 {p99_ms['median']:.2f} ms, "
        f"CPU s for 1 000: {', '.join(f'{who} {spent_s:.3f}' for who, spent_s in cpu_s.items())}, {mib['most']:.0f} MiB"
    )


def print_context(results: Sequence[Result], side: Context) -> None:
    print(f"\nFor context: {side.about}. {side.version}.")
    for result in results:
        if reports := result.context.get(side.name):
            print(context_line(result.row, reports))


@contextmanager
def running(*wanted: ClusterSide | Context) -> Iterator[None]:
    try:
        for side in wanted:
            side.start()
        yield
    finally:
        for side in wanted:
            side.stop()


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = [row.name for row in (*ROWS, *BEYOND)]
    default = ",".join(row.name for row in ROWS)
    parser.add_argument("--rows", default=default, help=f"comma-separated, of {', '.join(names)}; default: {default}")
    parser.add_argument("--pairs", type=int, default=9)
    parser.add_argument("--earlier", metavar="COMMIT", help="also load this commit of coord, by its own client")
    parser.add_argument("--round-trip-ms", type=float, default=0.0, help="a delay between the members of each side")
    parser.add_argument("--seconds", type=float, default=1.5, help="of each load; those with a kill take 6 at least")
    parser.add_argument("--keys", type=int, default=100_000, help="size of the key space, which is filled first")
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--dir", type=Path, default=None, help="where both sides have their data; default: temporary")
    parser.add_argument("--json", type=Path, default=None, metavar="FILE", help="write all samples there")
    parser.add_argument("--no-context", action="store_true", help="leave out Redis and ZooKeeper")
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    chosen = options.rows.split(",")
    if unknown := set(chosen) - set(names):
        parser.error(f"no such row: {', '.join(sorted(unknown))}")
    if min(options.pairs, options.seconds, options.keys, options.value_bytes) <= 0:
        parser.error("--pairs, --seconds, --keys and --value-bytes are above 0")
    if options.round_trip_ms < 0:
        parser.error("--round-trip-ms is not below 0")
    if options.earlier:
        try:
            sides.output("git", "rev-parse", "--verify", f"{options.earlier}^{{commit}}")
        except subprocess.CalledProcessError:
            parser.error(f"--earlier takes a commit of this repository, not {options.earlier}")
    options.rows = [row for row in (*ROWS, *BEYOND) if row.name in chosen]
    return options


def keep(results: Sequence[Result], about: dict[str, object], options: argparse.Namespace) -> None:
    """Write the results so far, so that a later failure does not lose them."""
    if options.json is not None:
        document = {"machine": about, "pairs": options.pairs, "seconds": options.seconds, "keys": options.keys}
        document |= {"value_bytes": options.value_bytes, "rows": [result.summary() for result in results]}
        options.json.write_text(json.dumps(document, indent=1) + "\n")


def main() -> int:
    options = parse_arguments()
    if missing := sides.missing():
        print(missing, file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory(prefix="coord-bench-", dir=options.dir) as name:
        directory = Path(name)
        if problem := sides.no_disk(directory):
            print(problem, file=sys.stderr)
            return 2
        if options.earlier:
            options.earlier_source = source_of(options.earlier, directory / "source")
        about = sides.machine(directory) | {"round_trip_ms": options.round_trip_ms}
        every = sides_in(directory, options)
        about |= {side.name: side.version for side in every}
        print("\n".join(f"{name}: {value}" for name, value in about.items()), flush=True)
        own = (
            measure_on_own_clusters(row, directory / row.name, options) for row in options.rows if row.has_own_clusters
        )
        shared = measure_on_shared_clusters([row for row in options.rows if not row.has_own_clusters], every, options)
        results = []
        with closing(shared):
            for result in chain(own, shared):
                results.append(result)
                keep(results, about, options)
        about["load_average_after"] = sides.machine(directory)["load_average"]
        print_all(results)
        keep(results, about, options)
        for kind in () if options.no_context else CONTEXTS:
            if missing := kind.missing():
                print(f"\nFor context {kind.name} lacks: {missing}")
            elif any(kind.has(row) for row in options.rows):
                beside = kind(directory / kind.name, options.keys, options.value_bytes)
                measure_beside(beside, results, options)
                print_context(results, beside)
                about[beside.name] = beside.version
                keep(results, about, options)
    return 1 if options.check and any(result.verdict == "BELOW" for result in results) else 0


if __name__ == "__main__":
    sys.exit(main())
