"""Compares the waits of writes with and without a crowd that logs in at the leader.

    make bench NAME=logins ARGS=--check                   the exit status is 1 if a p99 doubles, or the leader changes
    make bench NAME=logins ARGS="--part 0.05 --pairs 1"   a quick trial

Three nodes get writes at a steady rate. Again and again, an interval with a crowd is followed by one without logins.
Both are equally long, because a longer one meets more stalls of the machine. The result is the median of the pairs'
ratios. Each login has a connection of its own. The crowd stands for other machines. So it sends prepared bytes, and its
process runs only while a CPU is free.
"""

from __future__ import annotations

import argparse
import os
import resource
import selectors
import socket
import sys
import time
from collections import Counter
from concurrent.futures import Executor, ProcessPoolExecutor
from multiprocessing import get_context
from statistics import median

import trio
from attrs import frozen

from coord.protocol.client_protocol import requests_frame
from coord.protocol.ops import SUBPROTOCOL, Method
from coord.transport.websocket.frames import masked_binary_frame
from harness import secured
from harness.cluster import Cluster, running
from loads.coordload import connected
from security.permissions import PASSWORD, USER, add_users, set_auth
from steady import Load

RATIO_MAX = 2.0
SETTLE_S = 2.0
SILENCE_S = 60.0
HEAD = (
    "GET / HTTP/1.1\r\nHost: 127.0.0.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    f"Sec-WebSocket-Key: %021dA==\r\nSec-WebSocket-Protocol: {SUBPROTOCOL}\r\n\r\n"
).encode()
"""Each login has a key of its own, as real clients have."""
REPLIES = b"\x86\x01"
"""How a message with replies begins."""


@frozen
class Logins:
    """The clients that log in. In `user` and `password`, `{}` stands for the number of the login."""

    name: str
    logins: int
    at_once: int
    user: str
    password: str


CROWDS = (
    Logins("right", 2_000, 2_000, USER, PASSWORD),
    Logins("wrong", 10_000, 100, USER, "guess {}"),
    Logins("strangers", 30, 10, "user {}", "guess"),
)
"""The node has to hash the password of each unknown user. More of them only take longer."""

_staying: list[socket.socket] = []
"""Those who were let in stay connected, as clients do, until the interval is over."""


def leave() -> None:
    while _staying:
        _staying.pop().close()


def log_in(endpoint: str, crowd: Logins, part: float) -> Counter[str]:
    """Let a crowd log in, and count the outcomes."""
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    host, _, port = endpoint.partition(":")
    numbers = list(range(max(1, int(crowd.logins * part))))
    outcomes: Counter[str] = Counter()
    with selectors.DefaultSelector() as waiting:
        while numbers or waiting.get_map():
            while numbers and len(waiting.get_map()) < crowd.at_once:
                number = numbers.pop()
                login = [crowd.user.format(number), crowd.password.format(number)]
                sock = socket.create_connection((host, int(port)), SILENCE_S)
                asked = requests_frame([(1, int(Method.AUTHENTICATE), 60_000, login)])
                sock.sendall(HEAD % number + masked_binary_frame(asked))
                waiting.register(sock, selectors.EVENT_READ, (sock, bytearray()))
            if not (ready := waiting.select(SILENCE_S)):
                raise TimeoutError(f"no login was answered for {SILENCE_S:g} s")
            for key, _ in ready:
                sock, received = key.data
                if outcome := read(sock, received):
                    outcomes[outcome] += 1
                    waiting.unregister(sock)
                    if outcome == "let in":
                        _staying.append(sock)
                    else:
                        sock.close()
    return outcomes


def read(sock: socket.socket, received: bytearray) -> str:
    """Read on, and return the outcome of a login if it is there."""
    try:
        more = sock.recv(4096)
    except ConnectionError:
        more = b""
    received += more
    if REPLIES not in received:
        return "" if more else "turned away"
    return "refused" if b"password" in received else "let in"


async def measure(cluster: Cluster, elsewhere: Executor, options: argparse.Namespace) -> dict[str, list[float]]:
    """Return the ratios of each crowd."""
    options.endpoints = cluster.endpoints
    options.conns = len(cluster.nodes)
    ratios: dict[str, list[float]] = {name: [] for name in options.crowds}
    leader = cluster.leader().endpoint
    async with connected(options, options.conns) as clients, trio.open_nursery() as nursery:
        load = Load(options, clients)
        nursery.start_soon(load.run)
        nursery.start_soon(load.pace, options.rate)
        await trio.sleep(SETTLE_S)
        for crowd in (crowd for crowd in CROWDS if crowd.name in ratios for _ in range(options.pairs)):
            began = time.monotonic()
            async with load.interval(tail_s=0.1) as beside:
                outcomes = await trio.to_thread.run_sync(elsewhere.submit(log_in, leader, crowd, options.part).result)
            took_s = time.monotonic() - began
            await trio.to_thread.run_sync(elsewhere.submit(leave).result)
            await trio.sleep(SETTLE_S)
            async with load.interval() as without:
                await trio.sleep(max(took_s, options.seconds))
            calm_ms, busy_ms = (interval.since_sent.percentile_ms(0.99) for interval in (without, beside))
            ratios[crowd.name].append(busy_ms / calm_ms)
            summary = ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items()))
            print(
                f"{crowd.name:10} p99 {busy_ms:5.1f} ms, then {calm_ms:5.1f} ms; {summary} in {took_s:.1f} s",
                flush=True,
            )
        print(f"{load.failed} writes failed")
        nursery.cancel_scope.cancel()
    return ratios


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = [crowd.name for crowd in CROWDS]
    parser.add_argument("--crowds", nargs="+", choices=names, default=names)
    parser.add_argument("--part", type=float, default=1.0, help="of each crowd that comes")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0, help="of an interval without logins, at least")
    parser.add_argument("--rate", type=float, default=1_000.0, help="writes a second")
    parser.add_argument("--clients", type=int, default=50)
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(files_max, 10_000), files_max))
    with running(3) as cluster, ProcessPoolExecutor(1, get_context("spawn")) as elsewhere:
        add_users(cluster.nodes[0].endpoint)
        set_auth(cluster.nodes[0].endpoint, is_enabled=True)
        os.environ |= {secured.USER: USER, secured.PASSWORD: PASSWORD}
        elsewhere.submit(log_in, cluster.leader().endpoint, CROWDS[0], 0).result()  # its start is not measured
        changes = -cluster.metrics()["coord_server_leader_changes_seen_total"]
        ratios = {name: median(some) for name, some in trio.run(measure, cluster, elsewhere, options).items()}
        changes += cluster.metrics()["coord_server_leader_changes_seen_total"]
    print(f"{changes:g} changes of the leader")
    for name, ratio in ratios.items():
        print(f"{name:10} median ratio of the p99: {ratio:.2f}, wanted is less than {RATIO_MAX:g}")
    return int(options.check and bool(changes or max(ratios.values()) >= RATIO_MAX))


if __name__ == "__main__":
    sys.exit(main())
