"""The line about a closed connection that leaves a lease behind."""

from __future__ import annotations

from typing import Any

import orjson
import pytest
import trio

from coord.codec import encode
from coord.etcd.encoding.protobuf import write
from coord.explain.explainer import Explainer
from coord.limits import LINES_OF_SUBJECT
from coord.mvcc.auth.store import Login
from coord.node.clients import closings
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost, client_url
from tests.etcd.in_memory import GrpcClient
from tests.node.cluster_rig import ClusterRig, play_on_cluster
from tests.node.conftest import play
from tests.node.test_users import HASH, host, secure

CLOSED = "lease.connection.closed"


class Caller:
    """A gRPC connection that the node has registered, as its listener does."""

    def __init__(self, node: Node, peer: str = "10.0.0.7:4711") -> None:
        self.node = node
        self.grpc = GrpcClient(node)
        self.grpc.socket.peer = self.grpc.connection.requester.peer = peer
        self.grpc.connection.login = Login(address="10.0.0.7")
        node.logins.connected.add(self.grpc.connection)

    async def call(self, method: str, *fields: Any, **metadata: str) -> None:
        path = {":path": f"/etcdserverpb.Lease/Lease{method}"}
        self.grpc.call(write(f"Lease{method}Request", fields), end=True, **path, **metadata)
        await self.grpc.run(0.06)

    async def close(self) -> None:
        self.grpc.socket.close()
        await trio.sleep(0.01)
        self.node.logins.connected.remove(self.grpc.connection)


def logged(machine: SimHost) -> list[tuple[str | None, list[int]]]:
    return [(line["user"], line["leases"]) for line in machine.log.of(CLOSED)]


@pytest.mark.parametrize(
    ("key", "is_logged"),
    [
        (b"report/2a", True),
        (b"api/instance/2a", True),
        (b"jobs/partitions/owner/7", True),
        (b"queue/held/owner-0000000000000001", True),
        (b"cache/page", False),
    ],
)
def test_a_granted_lease_counts_only_with_a_lock_or_an_instance(key: bytes, is_logged: bool) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        other = SimClient(node)
        await other.write(Op.LEASE_GRANT, [60, 7])
        await other.put(b"report/7", b"", 7)
        caller = Caller(node)
        await caller.call("Grant", 60, 0x2A)
        await other.put(key, b"", 0x2A)
        await caller.close()
        assert logged(machine) == [(None, [0x2A])] * is_logged

    play(scenario, host())


def test_a_revoked_lease_and_a_failed_grant_leave_no_line() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await Caller(node, "10.0.0.8:1").call("Grant", 60, 7)
        await SimClient(node).put(b"report/7", b"", 7)
        caller = Caller(node)
        for method, *fields in (("Grant", 60, 7), ("Grant", 60, 8), ("KeepAlive", 8), ("Revoke", 8)):
            await caller.call(method, *fields)
        await caller.close()
        assert not logged(machine)

    play(scenario, host())


def test_only_the_newest_leases_are_examined_and_a_renewal_makes_one_newest() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        caller = Caller(node)
        await SimClient(node).write_many([[0, int(Op.LEASE_GRANT), None, [60, lease]] for lease in range(1, 66)])
        for lease in (1, 2):
            await caller.call("KeepAlive", lease)
        caller.grpc.connection.activity.note_leases(range(3, 66))
        await caller.call("KeepAlive", 1)
        await caller.close()
        assert logged(machine) == [(None, [1])]

    play(scenario, host())


def test_the_work_for_a_large_lease_is_bounded_and_still_finds_its_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    examined = []
    owned_by = closings.owned_by
    monkeypatch.setattr(closings, "owned_by", lambda *given: examined.append(given) or owned_by(*given))
    monkeypatch.setattr(closings, "EXPIRY_LOCKS_EXAMINED", 5)

    async def scenario(machine: SimHost, node: Node) -> None:
        caller = Caller(node)
        await caller.call("Grant", 60, 7)
        keys = [*(b"cache-%d" % number for number in range(50)), b"report/7"]
        await SimClient(node).write_many([[0, int(Op.PUT), None, [key, b"", 7]] for key in keys])
        await caller.close()
        assert (logged(machine), len(examined)) == ([(None, [7])], 6)

    play(scenario, host())


@pytest.mark.slow
def test_each_user_of_a_connection_has_its_own_line_and_a_denied_renewal_has_none() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        root = SimClient(node)
        await secure(root)
        await root.write(Op.USER_ADD, ["bob", HASH])
        ann, bob = [(await SimClient(node).request(Method.AUTHENTICATE, [name, "secret"])) for name in ("ann", "bob")]
        for lease in (3, 4):
            await root.write(Op.LEASE_GRANT, [60, lease])
        await root.put(b"secret", b"", 4)
        caller = Caller(node)
        for token, lease in ((ann, 1), (bob, 2)):
            await caller.call("Grant", 60, lease, token=token)
        for token, lease in ((ann, 1), (bob, 2), (ann, 3), (ann, 4)):
            await caller.call("KeepAlive", lease, token=token)
        await caller.close()
        assert logged(machine) == [(None, [3]), ("bob", [2]), ("ann", [1])]

    play(scenario, host())


def test_the_line_is_rate_limited_and_kept_and_is_no_entry_of_the_report() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await SimClient(node).write(Op.LEASE_GRANT, [5, 7])
        for _ in range(LINES_OF_SUBJECT[0] + 2):
            caller = Caller(node)
            await caller.call("KeepAlive", 7)
            await caller.close()
        await trio.sleep(7)
        lines = list(map(orjson.loads, (await SimClient(node).request(Method.EVENTS, []))[3]))
        closed = [(line["level"], line["peer"], line["leases"]) for line in lines if line["event"] == CLOSED]
        assert closed == [("info", "10.0.0.7:4711", ["7"])] * LINES_OF_SUBJECT[0]
        assert "lease.batch.expired" in [line["event"] for line in lines]
        explainer = Explainer()
        assert all(map(explainer.feed, lines))
        entries = [*explainer.incidents(), *explainer.changes, *explainer.warnings]
        assert CLOSED not in [line["event"] for one in entries for line in one.evidence]

    play(scenario, host())


@pytest.mark.slow
@pytest.mark.parametrize("end", ["client leaves", "node stops", "node is killed"])
def test_the_listener_reports_a_closed_connection_unless_the_node_stops(end: str) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        name = cluster.followers()[0]
        machine = cluster.hosts[name]
        await cluster.client(name).write(Op.LEASE_GRANT, [60, 7])
        link = await cluster.network.dial("app", client_url(name), "coord.v1")
        link.send(encode([1, [[1, int(Method.LEASE_KEEP_ALIVE), 0, [[7]]]]]))
        await trio.sleep(0.5)
        assert [one.activity.leases for one, _ in cluster.nodes[name].logins.connected.opened()] == [{7: 1}]
        if end == "client leaves":
            link.close()
        elif end == "node stops":
            await machine.shut_down(cluster.nodes[name])
        else:
            await cluster.kill(name)
        await trio.sleep(0.5)
        assert machine.log.of("client.connection.closed")
        assert logged(machine) == [(None, [7])] * (end == "client leaves")

    play_on_cluster(scenario)
