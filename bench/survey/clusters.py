"""Rows on three nodes, with and without TLS and users. Clients talk to the leader."""

from __future__ import annotations

import asyncio

from coord import Client
from harness import secured
from launcher import Server, until
from survey.backups import time_restart
from survey.nodes import TIMEOUT_S, VALUE, batches, command, connect_sync, etcdctl, fill, fill_by_gateway, key
from survey.row import row
from survey.stage import Stage, on_asyncio


@row(3_000, 30_000)
def three_nodes(stage: Stage, n: int) -> None:
    """Three nodes with n keys: writes, reads and locks, the restart of a follower, and a fourth member."""
    leader, follower, _ = members = stage.cluster(3)
    with stage.timed("fill: gateway"):
        fill_by_gateway(leader, n)
    time_etcd_clients(stage, leader, n)
    if stage.is_coord:
        time_own_clients(stage, leader, n)
    time_restart(stage, follower)
    if stage.is_coord and stage.wants("a new member"):
        time_new_member(stage, members)


three_nodes.peer("etcd")(three_nodes.work)


@row(3_000, 30_000)
def secure(stage: Stage, n: int) -> None:
    """The same writes, reads and locks on three nodes with TLS and an ordinary user, and logins."""
    with secured.with_tls(stage.directory / "certificates"):
        leader, *_ = stage.cluster(3)
        fill_by_gateway(leader, n)
        with secured.with_users(leader.endpoint):
            time_etcd_clients(stage, leader, n)
            if stage.is_coord:
                time_own_clients(stage, leader, n)


secure.peer("etcd")(secure.work)


def time_etcd_clients(stage: Stage, node: Server, n: int) -> None:
    if stage.has("etcdctl"):
        stage.time("get: etcdctl", etcdctl(node, "get", key(0).decode()))
        stage.time("range: etcdctl", etcdctl(node, "get", "--prefix", "k/"))
        stage.time_until("watch from 1: etcdctl", etcdctl(node, "watch", "--prefix", "k/", "--rev=1"), key(n - 1))


def time_own_clients(stage: Stage, node: Server, n: int) -> None:
    client = stage.client(node)

    async def put(client: Client) -> None:
        for batch in batches(n // 5, 100):
            await asyncio.gather(*(client.put(key(number), VALUE) for number in batch))

    def visit() -> None:
        with connect_sync(node) as visitor:
            visitor.get("a")

    def lock() -> None:
        with client.lock("l"):
            pass

    stage.time("get: command", command(node, "get", "a"))
    stage.time("20 times connect and get", visit, times=20)
    stage.time("range: blocking", lambda: sum(1 for _ in client.range("k/", prefix=True)))
    stage.time("fill by transactions", lambda: fill(client, n))
    stage.time("n/5 puts, 100 at a time", lambda: on_asyncio(node, put))
    stage.time("200 locks", lock, times=200)


def time_new_member(stage: Stage, members: list[Server]) -> None:
    client = stage.client(members[0])
    new = Server(stage.directory / "new", "new")
    initial = ",".join(f"{one.name}={one.peer_url}" for one in (*members, new))
    new.flags = (f"--initial-cluster={initial}", "--initial-cluster-state=existing", "--log-level=error")
    stage.nodes.append(new)
    client.put("last", b"v")
    client.member_add([new.peer_url], is_learner=True)
    with stage.timed("a new member", has_client=False):
        new.spawn()
        reader = stage.client(new)  # a learner never reports that it is ready
        until(lambda: reader.get("last", serializable=True), TIMEOUT_S, each_s=0.2)
