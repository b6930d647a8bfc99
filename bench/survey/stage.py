"""The servers, commands and files of one size of one row, and the timing of its lines."""

from __future__ import annotations

import asyncio
import json
import re
import resource
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Any, Self

import trio
from attrs import asdict, define, field

from coord import BlockingClient, Client
from harness.cluster import HOST, leader_of, metrics
from harness.context import Redis, ZooKeeper
from harness.sides import members_in
from launcher import SERVE, Server
from load import cpu_s
from survey.needs import missing
from survey.nodes import TIMEOUT_S, connect, connect_sync
from survey.sample import COORD, EARLIER, Sample

_REQUESTS = {"coord_client_requests_total"}
_SENT_BYTES = {"coord_client_sent_bytes_total", "coord_network_client_grpc_sent_bytes_total"}
_SAMPLES_FILE = "samples"
_NOTES_FILE = "notes"


@define(eq=False)
class Stage:
    """Starts what a row needs, times its lines, and ends everything at the end of its `with` block.

    The results go to files at once, so that a row that fails or hangs keeps those of its earlier lines.
    """

    row: str
    size: int
    side: str
    directory: Path
    only: str = ""
    own_requests: int = 0
    """The requests by which a row only paces itself. They are not counted."""
    nodes: list[Server] = field(factory=list)
    _peer_pids: list[int] = field(factory=list)
    _commands: list[subprocess.Popen[bytes]] = field(factory=list)
    _exits: ExitStack = field(factory=ExitStack)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self._exits.close()
        finally:
            for node in self.nodes:
                node.cleanup()

    @staticmethod
    def results_in(directory: Path) -> tuple[list[Sample], list[str]]:
        """Return the samples and the notes of a stage that has ended."""
        samples, notes = (
            path.read_text().splitlines() if path.exists() else []
            for path in (directory / _SAMPLES_FILE, directory / _NOTES_FILE)
        )
        return [Sample(**json.loads(line)) for line in samples], notes

    @property
    def is_coord(self) -> bool:
        return self.side in (COORD, EARLIER)

    def new_nodes(self, count: int, *flags: str) -> list[Server]:
        """Return the members of a new cluster, which do not run yet. They are etcd's if this stage is etcd's."""
        program, ready_path = (list(SERVE), "/readyz") if self.is_coord else (["etcd"], "/health")
        members = members_in(self.directory / f"cluster{len(self.nodes)}", program, ready_path, count)
        for member in members:
            member.flags += flags
        self.nodes += members
        return members

    def cluster(self, count: int, *flags: str) -> list[Server]:
        """Start a cluster, and return its members with the leader first."""
        members = self.new_nodes(count, *flags)
        for member in members:
            member.spawn()
        for member in members:
            member.wait_ready()
        leader = leader_of(members, COORD if self.is_coord else self.side)
        return sorted(members, key=lambda member: member is not leader)

    def node(self, *flags: str) -> Server:
        """Start a cluster of one node."""
        return self.cluster(1, *flags)[0]

    def client(self, node: Server) -> BlockingClient:
        """Return a client that has connected already, so that no line pays for that."""
        client = self._exits.enter_context(connect_sync(node))
        client.get("a", serializable=True)
        return client

    def redis(self) -> Any:
        """Start Redis, and return a client of redis-py."""
        import redis

        server = Redis(self.directory / "redis", 0, 0)
        self._start_peer(server)
        return self._exits.enter_context(redis.Redis(HOST, server.port, socket_timeout=TIMEOUT_S))

    def zookeeper(self) -> Any:
        """Start ZooKeeper, and return a client of kazoo."""
        from kazoo.client import KazooClient

        # Its fill lets the JVM compile the path of a write, as it has in a server that has run for a while.
        servers = ZooKeeper(self.directory / "zookeeper", 2_000, 1)
        self._start_peer(servers)
        client = KazooClient(servers.endpoints(), timeout=TIMEOUT_S, randomize_hosts=False)
        client.start(TIMEOUT_S)
        self._exits.callback(client.stop)
        return client

    def _start_peer(self, peer: Redis | ZooKeeper) -> None:
        self._exits.callback(peer.stop)
        peer.start()
        self._peer_pids += peer.pids

    def wants(self, line: str) -> bool:
        return bool(re.search(self.only, line))

    def has(self, need: str) -> bool:
        """Return True if a program is installed, and note its absence otherwise."""
        if lacks := missing(need):
            self._append(_NOTES_FILE, f"{self.row} lacks its lines with {need}, which need: {lacks}")
        return not lacks

    @contextmanager
    def timed(self, line: str, *, has_client: bool = True) -> Iterator[None]:
        """Time a block. Without a client, this process only polls, and its time does not count."""
        # Reading the metrics costs the nodes time, so that happens outside the two readings of the clocks.
        requests, sent = self._counts()
        client_s, server_s = self._cpu_s()
        began = time.monotonic()
        yield
        wall_s = time.monotonic() - began
        client_after_s, server_after_s = self._cpu_s()
        requests_after, sent_after = self._counts()
        if not self.wants(line):
            return
        cpu = client_after_s - client_s if has_client else 0.0, server_after_s - server_s
        counts = requests_after - requests, (sent_after - sent) / 1e6
        sample = Sample(self.row, line, self.size, self.side, *cpu, *counts, wall_s)
        self._append(_SAMPLES_FILE, json.dumps(asdict(sample)))
        print(f"{self.side} {self.row}={self.size}, {line}: {sample.cpu_s:.3f} s", file=sys.stderr, flush=True)

    def time(self, line: str, work: Callable[[], object] | list[str], stdin: bytes = b"", *, times: int = 1) -> None:
        """Time a function or a command, unless `only` leaves the line out. Later lines must not depend on the work."""
        if self.wants(line):
            with self.timed(line):
                for _ in range(times):
                    self.run(work, stdin) if isinstance(work, list) else work()

    def time_on_loops(self, line: str, node: Server, work: Callable[[Client], Awaitable[object]]) -> None:
        """Time the same work on Trio and on asyncio."""
        self.time(f"{line}: Trio", lambda: trio.run(_with_client, node, work))
        self.time(f"{line}: asyncio", lambda: on_asyncio(node, work))

    def time_until(self, line: str, command: list[str], text: bytes, stdin: bytes = b"") -> None:
        """Time a command that does not end by itself, until it has printed `text`."""
        if self.wants(line):
            with self.timed(line), self.running(command, stdin) as output:
                read_until(output, text)

    def run(self, command: list[str], stdin: bytes = b"", into: str = "output") -> Path:
        """Run a command to its end, and return the file with its output."""
        with (self.directory / into).open("wb") as output:
            done = subprocess.run(command, input=stdin, stdout=output, stderr=subprocess.PIPE, check=False)
        if done.returncode:
            raise RuntimeError(f"{' '.join(command)} ended with {done.returncode}: {done.stderr.decode()}")
        return self.directory / into

    @contextmanager
    def running(self, command: list[str], stdin: bytes = b"") -> Iterator[IO[bytes]]:
        """Run a command during the block, and yield its output. Its CPU time counts as the client's."""
        with subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            assert process.stdin is not None
            assert process.stdout is not None
            self._commands.append(process)
            try:
                process.stdin.write(stdin)
                process.stdin.close()
                yield process.stdout
            finally:
                process.kill()

    def _live_nodes(self) -> list[Server]:
        return [node for node in self.nodes if node.process is not None and node.process.poll() is None]

    def _cpu_s(self) -> tuple[float, float]:
        """Return the CPU time of this process with its commands, and that of the servers.

        The time of a server that has ended moves to the first sum, so no line may stop a server.
        """
        commands_s = sum(cpu_s(process.pid) for process in self._commands if process.poll() is None)
        servers_s = sum(map(cpu_s, [*self._peer_pids, *(node.pid for node in self._live_nodes())]))
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        return time.process_time() + commands_s + ended.ru_utime + ended.ru_stime, servers_s

    def _counts(self) -> tuple[float, float]:
        """Return how many requests coord's nodes have got from clients, and how many bytes they have sent them."""
        pages = [metrics(node.endpoint) for node in self._live_nodes() if self.is_coord]
        values = [(name.partition("{")[0], value) for page in pages for name, value in page.items()]
        requests = sum(value for name, value in values if name in _REQUESTS)
        return requests - self.own_requests, sum(value for name, value in values if name in _SENT_BYTES)

    def _append(self, name: str, line: str) -> None:
        with (self.directory / name).open("a") as file:
            print(line, file=file)


async def _with_client(node: Server, work: Callable[[Client], Awaitable[object]]) -> None:
    async with connect(node) as client:
        await work(client)


def on_asyncio(node: Server, work: Callable[[Client], Awaitable[object]]) -> None:
    asyncio.run(_with_client(node, work))


def in_threads(count: int, work: Callable[[int], object]) -> None:
    with ThreadPoolExecutor(count) as pool:
        list(pool.map(work, range(count)))


def read_until(output: IO[bytes], text: bytes) -> None:
    tail = b""
    while text not in tail:
        if not (more := output.read(1 << 20)):
            raise RuntimeError(f"the command ended before it printed {text!r}")
        tail = tail[-len(text) :] + more
