"""Measures what programs behind HAProxy lose when their member is cut off from the other two.

    make bench NAME=balancer ARGS=--check           the programs are spread evenly
    make bench NAME=balancer ARGS="--restarted 4"   the member has just restarted, and has only 4 programs
    make bench NAME=balancer ARGS=--hang            the member is stopped by SIGSTOP instead

HAProxy has plain TCP checks, which such a member passes. It has a port for each of `roundrobin`, `random` and
`leastconn`, and counts the connections of each port separately. Each program has a client of its own, with the default
settings, whose only endpoint is one of these ports. Four of five programs hold a lock. The fifth has no session, and
writes once, some seconds after the cut. All programs run in this process.

Each round has a new cluster. The rounds cut off a follower and the leader in turn. The table counts only the programs
that were at that member. With `--check`, the status is 1 if more than 1 in 48 of their locks or writes are lost.
"""

from __future__ import annotations

import argparse
import logging
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path

import trio
from attrs import define, field

import coord
from coord.cli.commands.nodes.dev.fault_proxy import LinkFault, Relay
from coord.client.connection.endpoints import Endpoint
from coord.client.connection.reconnect import dial_websocket
from coord.errors import CoordError
from coord.transport.link import Link
from harness.cluster import HOST, Cluster
from launcher import Server, free_port, until

POLICIES = "roundrobin", "random", "leastconn"
LOST_MAX = 1 / 48
WRITER_EVERY = 5
WRITES_AFTER_S = 4.0, 10.0
"""The writes begin when the member has noticed the cut, because an earlier write may rightly end in doubt."""
CUT_S = 15.5
"""This outlasts the default TTL, and the timeout of the last write."""
CHECKS_S = 5.0
"""By this time, HAProxy's checks have found a restarted member."""
CONFIG = """\
global
    maxconn 4000
defaults
    mode tcp
    timeout connect 5s
    timeout client 1m
    timeout server 1m
"""


@define(eq=False)
class Program:
    """A client behind HAProxy that holds a lock, or writes once after the cut."""

    policy: str
    port: int
    number: int
    member_id: int = 0
    has_lost: bool = False
    links: list[Link] = field(factory=list)
    links_max: int = 0

    @property
    def is_writer(self) -> bool:
        return self.number % WRITER_EVERY == WRITER_EVERY - 1

    async def dial(self, endpoint: Endpoint, timeout: float) -> Link:
        self.links.append(link := await dial_websocket(endpoint, timeout))
        self.links_max = max(self.links_max, sum(one.closed is None for one in self.links))
        return link

    async def run(self, cut: trio.Event, task_status: trio.TaskStatus[coord.Client]) -> None:
        name = f"{self.policy}-{self.number}"
        async with coord.connect(f"{HOST}:{self.port}", profile="", dial=self.dial) as client:
            try:
                if self.is_writer:
                    await client.put(name, b"")
                    task_status.started(client)
                    await cut.wait()
                    await trio.sleep(random.uniform(*WRITES_AFTER_S))
                    await client.put(name, b"")
                else:
                    async with client.lock(name):
                        task_status.started(client)
                        await trio.sleep_forever()
            except CoordError:
                self.has_lost = True
            await trio.sleep_forever()


@contextmanager
def haproxy(directory: Path, nodes: list[Server]) -> Iterator[dict[str, int]]:
    """Run HAProxy in front of the nodes, and yield the port of each policy."""
    ports = {policy: free_port() for policy in POLICIES}
    servers = "".join(f"    server {node.name} {node.endpoint} check\n" for node in nodes)
    sections = (f"listen {one}\n    bind {HOST}:{port}\n    balance {one}\n{servers}" for one, port in ports.items())
    config = directory / "haproxy.cfg"
    config.write_text(CONFIG + "".join(sections))

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, ports[POLICIES[-1]])) == 0

    with subprocess.Popen(["haproxy", "-db", "-q", "-f", config]) as process:
        try:
            until(listens, 30, "HAProxy listens")
            yield ports
        finally:
            process.kill()


@asynccontextmanager
async def relayed_cluster(directory: Path) -> AsyncIterator[tuple[Cluster, dict[str, Relay]]]:
    """Run three nodes, and yield them with the relays through which their peers reach them."""
    cluster = Cluster([Server(directory / name, name, advertised_port=free_port()) for name in ("n1", "n2", "n3")])
    names = {node.peer_url: node.name for node in cluster.nodes}
    relays = {node.name: Relay(node.advertised_port, node.peer_port, names) for node in cluster.nodes}
    async with trio.open_nursery() as nursery:
        try:
            for relay in relays.values():
                nursery.start_soon(relay.run)
            await trio.to_thread.run_sync(cluster.start)
            yield cluster, relays
        finally:
            nursery.cancel_scope.cancel()
            for node in cluster.nodes:
                node.cleanup()


async def member_of(client: coord.Client) -> int:
    return (await client.range_response("any", serializable=True)).header.member_id


async def one_round(directory: Path, options: argparse.Namespace, *, cuts_leader: bool) -> list[Program]:
    """Cut off a member, and return the programs that were at it."""
    cut = trio.Event()
    clients: dict[Program, coord.Client] = {}
    async with relayed_cluster(directory) as (cluster, relays):
        leader = await trio.to_thread.run_sync(cluster.leader)
        victim = leader if cuts_leader else next(node for node in cluster.nodes if node is not leader)
        async with coord.connect(victim.endpoint, profile="") as direct:
            victim_id = await member_of(direct)
        with haproxy(directory, cluster.nodes) as ports:
            async with trio.open_nursery() as nursery:

                async def start(policy: str) -> bool:
                    program = Program(policy, ports[policy], sum(one.policy == policy for one in clients))
                    clients[program] = await nursery.start(program.run, cut)
                    return await member_of(clients[program]) == victim_id

                for policy in POLICIES * 3 * options.programs:
                    await start(policy)
                if options.restarted:
                    await trio.to_thread.run_sync(victim.stop)
                    await trio.sleep(CHECKS_S)
                    await trio.to_thread.run_sync(victim.start)
                    await trio.sleep(CHECKS_S)
                    for policy in POLICIES * options.restarted:
                        while not await start(policy):
                            pass
                for program, client in clients.items():
                    program.member_id = await member_of(client)
                    program.links = [link for link in program.links if link.closed is None]
                if options.hang:
                    victim.send(signal.SIGSTOP)
                else:
                    for name in relays.keys() - {victim.name}:
                        relays[name].set_fault(victim.name, LinkFault(is_silent=True))
                        relays[victim.name].set_fault(name, LinkFault(is_silent=True))
                cut.set()
                await trio.sleep(CUT_S)
                nursery.cancel_scope.cancel()
    return [program for program in clients if program.member_id == victim_id]


def report(programs: list[Program]) -> bool:
    """Print the table, and return whether each policy has met the target."""
    is_met = True
    print("| balance | locks lost | writes failed | dials for each program | most connections of a program |")
    print("| --- | --- | --- | --- | --- |")
    for policy in POLICIES:
        own = [one for one in programs if one.policy == policy]
        cells = []
        for is_writer in False, True:
            losses = [one.has_lost for one in own if one.is_writer == is_writer]
            cells.append(f"{sum(losses)} of {len(losses)}")
            is_met &= sum(losses) <= LOST_MAX * len(losses)
        dials = sum(len(one.links) - 1 for one in own) / max(len(own), 1)
        links_max = max((one.links_max for one in own), default=0)
        print(f"| `{policy}` | {' | '.join(cells)} | {dials:.1f} | {links_max} |")
    print(f"\nThe load was {os.getloadavg()[0]:.1f}, on {os.cpu_count()} processors.")
    return is_met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--programs", type=int, default=30, help="for each member and policy")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--restarted", type=int, default=0, metavar="PROGRAMS")
    parser.add_argument("--hang", action="store_true")
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    logging.disable()
    programs: list[Program] = []
    for number in range(options.rounds):
        with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory:
            programs += trio.run(partial(one_round, Path(directory), options, cuts_leader=number % 2 == 1))
    if not report(programs) and options.check:
        sys.exit(1)


if __name__ == "__main__":
    main()
