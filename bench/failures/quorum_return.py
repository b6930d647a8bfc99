"""Measures whether the dials of lock holders delay the election when a lost quorum returns.

    python bench/run.py quorum_return
    python bench/run.py quorum_return --earlier ad2dce4f    with the client of that commit as a third side

Three nodes use TLS. Each holder has a client and a lock of its own, and all reach one follower, as behind a balancer
whose other members are gone. The leader is killed, and the other follower is stopped by SIGSTOP. That follower
continues while the leases are running out, which is when the holders dial most often. The program prints how long the
holders' member then needs to learn of a leader, by its own log. The sides take turns, each time on a new cluster.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path

import trio

import coord
from commands import source_of
from coord.errors import CoordError
from harness import secured
from harness.cluster import Cluster
from launcher import Server, until

OUTAGE_S = 6.0
LEADER_EVENTS = "raft.leader.found", "raft.election.won"


async def hold(endpoint: str, holders: int) -> None:
    async def one(number: int, task_status: trio.TaskStatus[None]) -> None:
        with suppress(CoordError):
            async with coord.connect(endpoint, **secured.for_clients()) as client, client.lock(f"lock-{number}"):
                task_status.started()
                await trio.sleep_forever()

    logging.disable()
    async with trio.open_nursery() as nursery:
        for number in range(holders):
            await nursery.start(one, number)
        print("ready", flush=True)


def elected_at(node: Server, since: float) -> float | None:
    """Return when the node has first logged a leader after `since`."""
    lines = map(json.loads, node.log_path.read_text().split("\n")[:-1])
    times = (datetime.fromisoformat(line["ts"]).timestamp() for line in lines if line["event"] in LEADER_EVENTS)
    return next((at for at in times if at > since), None)


def election_ms(holders: int, environ: dict[str, str]) -> float:
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory:
        flags = "--log-format=json", *secured.node_flags()
        server = partial(Server, flags=flags, scheme="https", ca_file=os.environ[secured.CA])
        cluster = Cluster([server(Path(directory, name), name) for name in ("n1", "n2", "n3")])
        try:
            cluster.start()
            leader = cluster.leader()
            reached, stopped = (node for node in cluster.nodes if node is not leader)
            command = [
                sys.executable,
                str(Path(__file__).parents[1] / "run.py"),
                "quorum_return",
                f"--holders={holders}",
                f"--hold={reached.endpoint}",
            ]
            with subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | environ) as load:
                try:
                    assert load.stdout is not None
                    if not load.stdout.readline():
                        sys.exit("the holders have ended before they had their locks")
                    stopped.send(signal.SIGSTOP)
                    leader.kill()
                    time.sleep(OUTAGE_S)
                    began = time.time()
                    stopped.send(signal.SIGCONT)
                    ended: float = until(lambda: elected_at(reached, began), 60, "a leader", each_s=0.5)
                    return 1000 * (ended - began)
                finally:
                    load.kill()
        finally:
            for node in cluster.nodes:
                node.cleanup()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--holders", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--earlier", metavar="REVISION")
    parser.add_argument("--hold", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.hold:
        trio.run(hold, options.hold, options.holders)
        return
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory, secured.with_tls(Path(directory)):
        sides: dict[str, tuple[int, dict[str, str]]] = {"no holders": (0, {}), "this client": (options.holders, {})}
        if options.earlier:
            source = source_of(options.earlier, Path(directory, "earlier"))
            sides[f"client of {options.earlier}"] = options.holders, {"PYTHONPATH": str(source)}
        rounds = [{name: election_ms(*side) for name, side in sides.items()} for _ in range(options.rounds)]
    for name in sides:
        took_ms = [one[name] for one in rounds]
        print(f"{name}: a leader after {statistics.median(took_ms):.0f} ms ({min(took_ms):.0f} to {max(took_ms):.0f})")


if __name__ == "__main__":
    main()
