"""Sends a node the worst request of each kind that the limits allow, and measures what it does to the node.

    make bench NAME=worst_requests                                        all rows, on every API
    make bench NAME=worst_requests ARGS=--list                            their names
    make bench NAME=worst_requests ARGS="'tiny-*' txn-gets --apis grpc"   some of them
    make bench NAME=worst_requests ARGS="delete-million --scale 0.2"      with a fifth of the keys

Each line has:

    pause     the longest time for which the event loop did not poll its sockets
    memory    the peak of the node's resident memory, with the mapped part of its store
    work      the time of the loop for the whole row
    livez, readyz, renewal    the longest wait of another process, which asks for these all the time

All times are CPU time of the loop's thread, so other programs on the machine do not count. It needs Linux.
"""

from __future__ import annotations

import argparse
import http.client
import multiprocessing
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import ExitStack, closing, contextmanager
from fnmatch import fnmatch
from multiprocessing.connection import Connection
from pathlib import Path

from attrs import define, evolve, frozen

from coord.limits import LEASE_TTL_S_MAX
from coord.protocol.ops import Method, Op
from harness.timed_node import BEGAN, LONGEST, numbers_of
from launcher import Server
from loads.bare_clients import BROKEN, CLIENTS, BareClient, NativeClient, Refused
from loads.worst_rows import ROWS, STORES, Row, Send, Setting

PAUSE_MS_MAX = 400
WAIT_MS_MAX = 1_000
"""The default election timeout, and the default timeout of Kubernetes' probes."""
MEMORY_MIB_MAX = {"million": 2_048}
MEMORY_MIB_MAX_OTHERS = 1_024
"""What docs/operations.md recommends for each store."""
PROBES = ("livez", "readyz", "renewal")
PROBE_EVERY_S = 0.05
PROBE_LEASE = 1
START_TIMEOUT_S = 300.0


def loop_s(pid: int) -> float:
    """Return the CPU time of a process's first thread."""
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9


def probe(endpoint: str, pid: int, user: str, pipe: Connection) -> None:
    """Ask until the pipe says stop. Then send it the longest wait of each probe, or infinity if one has failed."""
    own = NativeClient(endpoint)
    if user:
        own.log_in(user)
    longest = dict.fromkeys(PROBES, 0.0)
    began: dict[str, float] = {}

    def is_well(name: str) -> bool:
        if name == "renewal":
            own.ask(Method.LEASE_KEEP_ALIVE, [[PROBE_LEASE]])
            return bool(own.result[0][1])
        with closing(http.client.HTTPConnection(endpoint)) as connection:
            connection.request("GET", f"/{name}")
            return connection.getresponse().status == 200

    def repeat(name: str) -> None:
        try:
            while True:
                began[name] = loop_s(pid)
                if not is_well(name):
                    break
                longest[name] = max(longest[name], loop_s(pid) - began.pop(name))
                time.sleep(PROBE_EVERY_S)
        except (Refused, *BROKEN):
            pass
        longest[name] = float("inf")

    for name in PROBES:
        threading.Thread(target=repeat, args=(name,), daemon=True).start()
    pipe.send(None)
    now_s = pipe.recv()
    pipe.send([max(longest[name], now_s - began.get(name, now_s)) * 1000 for name in PROBES])


@frozen
class Result:
    row: Row
    api: str
    pause_ms: float
    memory_mib: float
    work_s: float
    waits_ms: list[float]
    outcome: str
    is_finished: bool

    @property
    def misses(self) -> list[str]:
        checks = {
            "pause": self.pause_ms <= PAUSE_MS_MAX,
            "memory": self.memory_mib <= MEMORY_MIB_MAX.get(self.row.store, MEMORY_MIB_MAX_OTHERS),
            **{name: wait_ms <= WAIT_MS_MAX for name, wait_ms in zip(PROBES, self.waits_ms, strict=True)},
        }
        return [name for name, holds in checks.items() if not holds]

    @property
    def line(self) -> str:
        waits = "".join(f"{'failed':>9}" if ms == float("inf") else f"{ms:6.0f} ms" for ms in self.waits_ms)
        misses = f"MISSES {', '.join(self.misses)}; " if self.misses else ""
        figures = f"{self.pause_ms:6.0f} ms{self.memory_mib:6.0f} MiB{self.work_s:6.1f} s{waits}"
        return f"{self.row.name:21}{self.api:6}{figures}  {misses}{self.outcome}"


HEADING = f"{'row':21}{'api':6}{'pause':>9}{'memory':>10}{'work':>8}{''.join(f'{name:>9}' for name in PROBES)}  answer"


@define
class Bench:
    """Runs rows, each on a node with a copy of its store."""

    directory: Path
    scale: float
    timeout_s: float
    node: Server | None = None
    store: str = ""
    """What the running node stores."""

    def __attrs_post_init__(self) -> None:
        (self.directory / "pauses").write_bytes(bytes(16))

    def start(self, name: str) -> Server:
        program = (str(Path(__file__).parent / "harness" / "timed_node.py"), str(self.directory / "pauses"))
        self.node = Server(self.directory / name, program=(sys.executable, *program, "serve"))
        self.node.spawn()
        self.node.wait_ready(START_TIMEOUT_S)
        return self.node

    def end(self) -> None:
        if self.node is not None:
            self.node.kill()
        self.node = None
        self.store = ""

    def node_with(self, store: str) -> Server:
        """Return a running node. A store is filled only once."""
        if self.node is not None and self.store == store:
            return self.node
        self.end()
        if not (self.directory / store).exists():
            node = self.start(store)
            with self.setting(node, "coord", "") as at:
                at.own.ask(Op.LEASE_GRANT, [LEASE_TTL_S_MAX, PROBE_LEASE])
                STORES[store](at)
            node.stop()
        shutil.rmtree(self.directory / "copy", ignore_errors=True)
        shutil.copytree(self.directory / store, self.directory / "copy")
        self.store = store
        return self.start("copy")

    @contextmanager
    def setting(self, node: Server, api: str, user: str) -> Iterator[Setting]:
        with ExitStack() as stack:

            def connect() -> BareClient:
                opened = stack.enter_context(closing(CLIENTS[api](node.endpoint)))
                if user:
                    opened.log_in(user)
                return opened

            own = stack.enter_context(closing(NativeClient(node.endpoint)))
            if self.store == "users":
                own.log_in("root")
            yield Setting(api, connect, own, self.scale)

    def run(self, row: Row, api: str) -> Result:
        node = self.node_with(row.store)
        with self.setting(node, api, row.user) as at:
            send = row.prepare(at)
            context = multiprocessing.get_context("spawn")
            pipe, its_pipe = context.Pipe()
            user = "root" if row.store == "users" else ""
            prober = context.Process(target=probe, args=(node.endpoint, node.pid, user, its_pipe), daemon=True)
            prober.start()
            its_pipe.close()
            pipe.recv()
            result = self.measure(row, api, node, send)
            pipe.send(loop_s(node.pid))
            result = evolve(result, waits_ms=pipe.recv())
            prober.join()
            if row.changes or result.misses or not result.is_finished:
                self.end()
        return result

    def measure(self, row: Row, api: str, node: Server, send: Send) -> Result:
        """Send, and watch the node until it has answered and rests."""
        numbers = numbers_of(self.directory / "pauses")
        numbers[LONGEST] = 0.0
        Path(f"/proc/{node.pid}/clear_refs").write_text("5")  # resets the peak of memory
        began_s = now_s = loop_s(node.pid)
        answer = _in_thread(lambda: _outcome(send))
        memory_mib = 0.0
        is_finished = False
        while not is_finished and now_s - began_s < self.timeout_s:
            was_answered = answer.done()
            before_s = now_s
            time.sleep(0.5) if was_answered else wait([answer], 0.2)
            now_s = loop_s(node.pid)
            # An ended process has no such line.
            peak = Path(f"/proc/{node.pid}/status").read_text().partition("VmHWM:")[2]
            if not peak:
                return Result(row, api, numbers[LONGEST] * 1000, memory_mib, now_s - began_s, [], "IT ENDED", False)
            memory_mib = int(peak.split()[0]) / 1024
            is_finished = was_answered and now_s - before_s < 0.05
        pause_s = max(numbers[LONGEST], now_s - (numbers[BEGAN] or now_s))
        outcome = answer.result() if answer.done() else f"none in {self.timeout_s:g} s"
        return Result(row, api, pause_s * 1000, memory_mib, now_s - began_s, [], outcome, is_finished)


def _outcome(send: Send) -> str:
    try:
        size = send()
    except Refused as error:
        return f"refused: {error!s:.80}"
    except BROKEN as error:
        return f"connection ended: {error!s:.80}"
    return f"{size / 1e6:.0f} MB" if size >= 1e6 else f"{size} bytes"


def _in_thread(function: Callable[[], str]) -> Future[str]:
    """Unlike a pool's thread, this one does not keep the program from ending."""
    future: Future[str] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", default=["*"], help="names of rows, or patterns with *")
    parser.add_argument("--apis", default=",".join(CLIENTS), help="of: %(default)s")
    parser.add_argument("--scale", type=float, default=1.0, help="the share of keys, bytes and requests")
    parser.add_argument("--timeout", type=float, default=30.0, help="a row ends after so many seconds of work")
    parser.add_argument("--list", action="store_true", help="only name the rows")
    parser.add_argument("--check", action="store_true", help="end with status 1 if a row misses a limit")
    flags = parser.parse_args()
    for pattern in flags.rows:
        if not any(fnmatch(row.name, pattern) for row in ROWS):
            parser.error(f"no row is called {pattern}; --list names them")
    apis = flags.apis.split(",")
    if not set(apis) <= set(CLIENTS):
        parser.error(f"the APIs are {', '.join(CLIENTS)}")
    rows = [row for row in ROWS if any(fnmatch(row.name, pattern) for pattern in flags.rows)]
    if flags.list:
        print(*(f"{row.name:22}store: {row.store:9}apis: {', '.join(row.apis)}" for row in rows), sep="\n")
        return 0
    print(HEADING, flush=True)
    results = []
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory:
        bench = Bench(Path(directory), flags.scale, flags.timeout)
        try:
            for row, api in ((row, api) for row in rows for api in apis if api in row.apis):
                results.append(bench.run(row, api))
                print(results[-1].line, flush=True)
        finally:
            bench.end()
    missed = sum(bool(result.misses) for result in results)
    print(f"{missed} of {len(results)} miss a limit")
    return int(flags.check and missed > 0)


if __name__ == "__main__":
    sys.exit(main())
