"""Runs a mixed load without faults, and shows whether memory, open files or threads keep growing.

    make bench NAME=leaks                       an hour, at about a third of one CPU
    make bench NAME=leaks ARGS=--small-tables   the same, with a node's bounded tables full after a few minutes
    make bench NAME=leaks ARGS="--minutes 1"    a quick trial

Three nodes keep a minute of history, and all clients log in. Each round uses new names for its keys, locks, elections,
queues and services, and removes them again. So the stored data stays small, but a table that keeps names grows.

- One process lasts for the whole run, with a blocking and an async client. They take turns at the rounds.
- Visitors connect, take a lease and a watch, and leave. Those of coord's protocol also hold a lock, and every second
  one is killed. Those of etcd's gRPC and JSON leave with their watch open. The leases that stay behind expire.

Memory is private memory, without file pages. The growth is that of the second half: the median of the last quarter,
less that of the third. A node has bounded tables that take hours to fill at this rate, and look like leaks until
then. Its value cache is also large enough to hide a small leak. `--small-tables` lowers these bounds (`SMALL_LIMITS`),
so what still grows with it is a leak, or a table that is missing there. The exception is up to 1 MiB in half an hour
of cyclic garbage: at this rate, a node's first full collection comes after more than two hours.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import count
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import trio

import coord
from coord import op
from coord.limits import KIB
from harness import secured
from harness.cluster import Cluster
from launcher import Server
from loads.bare_clients import PASSWORD, GrpcClient, JsonClient

FLAGS = ("--log-level=error", "--auto-compaction-mode=periodic", "--auto-compaction-retention=1m")
VALUE = bytes(4096)
"""Large enough to fill a node's value cache early."""
TIMEOUT_S = 60
"""Long, so that a busy machine is no fault."""
LEFT_TTL_S = 10
"""Of the leases that are left to expire."""
USER = "visitor"
SAMPLES = 240
ROWS = 12
SMALL_LIMITS = {
    "VALUE_CACHE_BYTES": 512 * KIB,
    "LOG_BYTES_ALL_PRESENT_MAX": 512 * KIB,
    "RECENT_EVENTS_BYTES_MAX": 64 * KIB,
    "AUTHORS_PAGE_BYTES": 16 * KIB,
    "CLIENT_RECORDS_MAX": 64,
    "RECENT_CLIENTS_KEPT": 64,
    "TOKENS_PROLONGED_MAX": 64,
    "TOKENS_RECORDED_MAX": 64,
    "LEASES_CACHED_MAX": 64,
    "LINE_BUCKETS_MAX": 64,
}
"""Names in `coord.limits`, with their values for `--small-tables`."""


class Use(NamedTuple):
    """What a process holds."""

    memory_mib: float
    files: float
    threads: float


def use_of(pid: int) -> Use:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    files = len(list(Path(f"/proc/{pid}/fd").iterdir()))
    return Use(int(status["RssAnon"].split()[0]) / 1024, files, int(status["Threads"]))


def typical(uses: Sequence[Use]) -> Use:
    """Return the medians, which a visitor that is connected just then does not move."""
    return Use(*map(median, zip(*uses, strict=True)))


def growth(uses: Sequence[Use]) -> Use:
    quarter = len(uses) // 4
    before, after = typical(uses[-2 * quarter : -quarter]), typical(uses[-quarter:])
    return Use(*(late - early for early, late in zip(before, after, strict=True)))


def paced(period_s: float, done: Synchronized[int]) -> Iterator[int]:
    """Yield the numbers of the rounds, and count those that end. It stops if the benchmark is killed."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    for number in count():
        began = time.monotonic()
        yield number
        done.value += 1
        parent.join(max(0.0, began + period_s - time.monotonic()))
        if not parent.is_alive():
            return


def access() -> dict[str, Any]:
    return {"timeout": TIMEOUT_S, **secured.for_clients()}


def blocking_round(client: coord.BlockingClient, session: coord.BlockingSession, name: str) -> None:
    data, key = f"{name}/data/", f"{name}/data/key"
    with client.watch(data, prefix=True) as watch, client.view(data) as view:
        client.put(key, VALUE)
        watch.next()
        client.get(key)
        client.txn(when=[coord.version(key) == 1], then=[op.put(f"{data}{part}", VALUE) for part in range(4)])
        list(client.range(data, prefix=True))
        client.increment(f"{data}count")
        view.refresh()
    client.put(f"expiring/{name}", VALUE, ttl=LEFT_TTL_S)
    with client.lock(f"{name}/lock", ttl=TIMEOUT_S) as lock:
        client.delete(key, fence=lock)
        with suppress(coord.LockTaken, coord.LockUnreachable), session.lock(f"{name}/lock", wait=0.02):
            pass
    with client.session(TIMEOUT_S) as short, client.observe(f"{name}/election"), short.lead(f"{name}/election"):
        pass
    with client.discover(name), session.register(name, "127.0.0.1:1") as registration:
        registration.wait_registered()
    queue = client.queue(f"{name}/queue")
    queue.put(VALUE)
    with queue.claim(session):
        pass
    client.delete(f"{name}/", prefix=True)


async def async_round(client: coord.Client, session: coord.Session, name: str) -> None:
    data, key = f"{name}/data/", f"{name}/data/key"
    async with client.watch(data, prefix=True) as watch, client.view(data) as view:
        await client.put(key, VALUE)
        await anext(watch)
        await client.get(key)
        await client.txn(when=[coord.version(key) == 1], then=[op.put(f"{data}{part}", VALUE) for part in range(4)])
        await client.range_response(data, prefix=True)
        await client.increment(f"{data}count")
        await view.refresh()
    await client.put(f"expiring/{name}", VALUE, ttl=LEFT_TTL_S)
    async with client.lock(f"{name}/lock", ttl=TIMEOUT_S) as lock:
        await client.delete(key, fence=lock)
        with suppress(coord.LockTaken, coord.LockUnreachable):
            async with session.lock(f"{name}/lock", wait=0.02):
                pass
    async with client.session(TIMEOUT_S) as short, client.observe(f"{name}/election"), short.lead(f"{name}/election"):
        pass
    async with client.discover(name), session.register(name, "127.0.0.1:1") as registration:
        await registration.wait_registered()
    queue = client.queue(f"{name}/queue")
    await queue.put(VALUE)
    async with queue.claim(session):
        pass
    await client.delete(f"{name}/", prefix=True)


def last(endpoints: list[str], rounds: Iterator[int]) -> None:
    """Be the lasting client. Its sessions and a view of the expiring keys stay open too."""

    async def take_turns(blocking: coord.BlockingClient, held: coord.BlockingSession) -> None:
        async with (
            coord.connect(endpoints, **access()) as client,
            client.session(TIMEOUT_S) as session,
            client.view("expiring/"),
        ):
            while (number := await trio.to_thread.run_sync(next, rounds, None)) is not None:
                if number % 2:
                    await async_round(client, session, f"round-{number}")
                else:
                    await trio.to_thread.run_sync(blocking_round, blocking, held, f"round-{number}")

    with (
        coord.connect_sync(endpoints, **access()) as client,
        client.session(TIMEOUT_S) as session,
        client.view("expiring/"),
    ):
        trio.run(take_turns, client, session)


def visit(endpoint: str, name: str, *, is_killed: bool) -> None:
    with (
        coord.connect_sync(endpoint, name=name, follow_members=False, **access()) as client,
        client.watch(name, prefix=True),
        client.lock(name, ttl=LEFT_TTL_S),
    ):
        if is_killed:
            os.kill(os.getpid(), signal.SIGKILL)


def visit_by_coord(endpoints: list[str], rounds: Iterator[int]) -> None:
    for number in rounds:
        arguments = (endpoints[number % len(endpoints)], f"visitor-{number}")
        if number % 2 == 0:
            visit(*arguments, is_killed=False)
            continue
        # A fork has coord imported already, which costs more than the visit.
        child = multiprocessing.get_context("fork").Process(target=visit, args=arguments, kwargs={"is_killed": True})
        child.start()
        child.join()
        assert child.exitcode == -signal.SIGKILL


def visit_by_etcd(endpoints: list[str], rounds: Iterator[int]) -> None:
    for number in rounds:
        key, lease = b"etcd-%d" % number, number + 1
        with closing((GrpcClient, JsonClient)[number % 2](endpoints[number % len(endpoints)])) as client:
            client.log_in(USER)
            events = client.watch([key, b"", 0, False, [], False], 1)
            client.encoded("Lease/LeaseGrant", [[LEFT_TTL_S, lease]])()
            client.encoded("KV/Put", [[key, VALUE, lease]])()
            client.encoded("KV/Range", [[key, b""]])()
            next(events)


Load = Callable[[list[str], Iterator[int]], None]
LOADS: dict[str, Load] = {
    "rounds of the lasting client": last,
    "visitors by coord's protocol": visit_by_coord,
    "visitors by gRPC and JSON": visit_by_etcd,
}


def run_load(load: Load, endpoints: list[str], period_s: float, done: Synchronized[int]) -> None:
    load(endpoints, paced(period_s, done))


def show(label: str, uses: Sequence[Use], sign: str = "") -> None:
    cells = (f"{use.memory_mib:{sign}.1f} / {use.files:{sign}.0f} / {use.threads:{sign}.0f}" for use in uses)
    print(f"| {label} | {' | '.join(cells)} |", flush=True)


def measure(pids: dict[str, int], minutes: float, check: Callable[[], None]) -> None:
    """Print a row for each twelfth of the time, and then the growth."""
    print("Each cell has MiB of private memory / open files / threads.\n")
    print(f"| until minute | {' | '.join(pids)} |\n|{' --- |' * (len(pids) + 1)}")
    histories: list[list[Use]] = [[] for _ in pids]
    began, per_row = time.monotonic(), SAMPLES // ROWS
    for number in range(1, SAMPLES + 1):
        minute = minutes * number / SAMPLES
        time.sleep(max(0.0, began + 60 * minute - time.monotonic()))
        check()
        for history, pid in zip(histories, pids.values(), strict=True):
            history.append(use_of(pid))
        if number % per_row == 0:
            show(f"{minute:.3g}", [typical(history[-per_row:]) for history in histories])
    show("last quarter less the third", [growth(history) for history in histories], "+")


@contextmanager
def three_nodes(limits: dict[str, int]) -> Iterator[Cluster]:
    """Run a cluster. These limits have no flags, so each node sets them before it imports the code that uses them."""
    code = f"import coord.limits; vars(coord.limits).update({limits})\n"
    code += "import runpy; runpy.run_module('coord', run_name='__main__')"
    program = (sys.executable, "-c", code, "serve")
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory:
        nodes = [Server(Path(directory, name), name, flags=FLAGS, program=program) for name in ("n1", "n2", "n3")]
        try:
            (cluster := Cluster(nodes)).start()
            yield cluster
        finally:
            for node in nodes:
                node.stop()
                if node.lives:
                    sys.stderr.write(node.log_path.read_text())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--period", type=float, default=1.0, help="seconds between two rounds, and between two visits")
    parser.add_argument("--small-tables", action="store_true", help="lower the bounds of the nodes' tables")
    options = parser.parse_args()
    limits = SMALL_LIMITS if options.small_tables else {}
    spawning = multiprocessing.get_context("spawn")
    with three_nodes(limits) as cluster, secured.with_users(cluster.nodes[0].endpoint):
        endpoints = cluster.endpoints.split(",")
        with coord.connect_sync(endpoints, user="root", password=os.environ[secured.PASSWORD]) as root:
            root.user_add(USER, PASSWORD)
            root.user_grant(USER, os.environ[secured.USER])
        counts = {what: spawning.Value("q") for what in LOADS}
        loads = [
            spawning.Process(target=run_load, args=(load, endpoints, options.period, counts[what]), name=what)
            for what, load in LOADS.items()
        ]

        def check() -> None:
            for load in loads:
                assert load.is_alive(), f"the {load.name} have stopped"

        for load in loads:
            load.start()
        try:
            pids = {node.name: node.pid for node in cluster.nodes} | {"lasting client": loads[0].pid or 0}
            measure(pids, options.minutes, check)
        finally:
            for load in loads:
                load.kill()
                load.join()
        print()
        for what, done in counts.items():
            print(f"{what}: {done.get_obj().value}")
        print(f"leader at the end: {cluster.leader().name}")
        with coord.connect_sync(endpoints, **access()) as client:
            print(f"keys at the end: {client.range_response('', prefix=True, count_only=True).count}")
    print(f"CPUs used: {sum(os.times()[:4]) / (60 * options.minutes):.2f}")


if __name__ == "__main__":
    main()
