"""What etcd's clients rely on in any call, on nodes in virtual time: leaders, tokens, order, depth and size."""

from __future__ import annotations

import json
from typing import Any

import bcrypt
import pytest
import trio

from coord.etcd.encoding.protobuf import read, write
from coord.etcd.services.handler_table import HANDLERS
from coord.etcd.services.unary import UNARY_CALLS
from coord.limits import KIB, TXN_DEPTH_MAX
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost, SimSettings
from simulators.nodes.upgrades.versions import set_old_version
from tests.node.cluster_rig import ClusterRig, play_on_cluster, until
from tests.node.conftest import play
from tests.transport.http2.helpers import prefixed

from .in_memory import GrpcClient, JsonClient

METHODS: dict[str, Any] = {**UNARY_CALLS, **HANDLERS}
OK = ("0", "")
NO_LEADER = ("14", "etcdserver: no leader")
BAD_TOKEN = ("16", "etcdserver: invalid auth token")


def begin(client: GrpcClient, method: str, *fields: Any, **metadata: str) -> int:
    known = METHODS[path := f"/etcdserverpb.{method}"]
    is_open = getattr(known, "is_client_streaming", False)
    return client.call(write(known.request_type, fields), end=not is_open, **{":path": path}, **metadata)


async def status(client: GrpcClient, method: str, *fields: Any, **metadata: str) -> tuple[str, str]:
    stream = begin(client, method, *fields, **metadata)
    while not client.answers[stream].is_ended:
        await client.run(0.02)
    return client.answers[stream].status


async def ask(client: GrpcClient, method: str, *fields: Any, **metadata: str) -> list[Any]:
    assert await status(client, method, *fields, **metadata) == OK
    answer = client.answers[max(client.answers)]
    return read(METHODS[f"/etcdserverpb.{method}"].response_type, answer.data[5:])


# ---- leaders


@pytest.mark.slow
def test_a_caller_that_needs_a_leader_is_told_that_there_is_none() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        name, other = cluster.followers()
        node = cluster.nodes[name]
        client = GrpcClient(cluster.nodes[name])
        renewals, patient = (begin(client, "Lease/LeaseKeepAlive", 1, hasleader=one) for one in ("true", "false"))
        idle = begin(client, "Watch/Watch", hasleader="true")
        watch = begin(client, "Watch/Watch", [b"k"])
        assert await status(client, "KV/Put", b"k", hasleader="true") == OK
        assert await status(client, "Maintenance/MoveLeader", node.member_id) == ("9", "etcdserver: not leader")
        await cluster.kill(await cluster.leader())
        await cluster.kill(other)
        await until(lambda: not node.service.has_leader)

        began = trio.current_time()
        for method, *fields in (("KV/Put", b"k"), ("Maintenance/Status",), ("Watch/Watch", [b"k"])):
            assert await status(client, method, *fields, hasleader="true") == NO_LEADER
        assert trio.current_time() - began < 0.2
        assert (await ask(client, "Maintenance/Status"))[7] == [NO_LEADER[1]]

        await until(lambda: node.service.is_leaderless)
        client.socket.each_tick()
        await client.run(0.1)
        assert client.answers[renewals].status == client.answers[idle].status == NO_LEADER
        assert not client.answers[patient].is_ended
        # After etcd's text, Go's client would give these watches up, and not resume them elsewhere.
        for code, text in (client.answers[watch].status, await status(client, "Watch/Watch", [b"k"])):
            assert (code, text[:16]) == ("14", "coord: no leader")

    play_on_cluster(scenario)


@pytest.mark.slow
def test_a_member_with_a_stalled_disk_still_has_a_leader_for_renewals() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        node = cluster.nodes[cluster.followers()[0]]
        client = GrpcClient(node)
        before = begin(client, "Lease/LeaseKeepAlive", 1, hasleader="true")
        await client.run(0.1)
        node.env.log_worker.hang()
        await cluster.client(await cluster.leader()).put(b"k", b"v")
        await until(lambda: node.service.is_leaderless, 10)
        after = begin(client, "Lease/LeaseKeepAlive", 1, hasleader="true")
        client.socket.each_tick()
        await client.run(0.2)
        for stream in (before, after):
            assert client.answers[stream].data
            assert not client.answers[stream].is_ended
        assert await status(client, "Watch/Watch", [b"k"], hasleader="true") == NO_LEADER

    play_on_cluster(scenario)


# ---- the order on a watch stream


@pytest.mark.slow
def test_the_requests_of_a_watch_stream_take_effect_in_order() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        client = GrpcClient(cluster.nodes[cluster.followers()[0]])
        stream = begin(client, "Watch/Watch", [b"now"])
        refused = [b"k", b"", 0, False, [9]]
        named = [b"k", b"", 0, False, [], False, 7]
        for request in ([refused], [[b"past", b"", 1]], [named], [None, [7]], [named], [None, None, []]):
            client.ask(stream, *request)
        await client.run()
        await ask(client, "KV/Put", b"past")
        await client.run(0.1)
        seen = [(one[1], one[2], one[3], len(one[7])) for one in client.messages(stream)]
        created = (True, False, 0)
        canceled = (False, True, 0)
        assert seen[:6] == [
            (0, *created),
            (-1, True, True, 0),
            (1, *created),
            (7, *created),
            (7, *canceled),
            (7, *created),
        ]
        assert seen[6:] == [(-1, False, False, 0), (1, False, False, 1)]

    play_on_cluster(scenario)


def test_creates_of_one_kind_share_a_read_index_round() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        stream = begin(client, "Watch/Watch", [b"k"])
        for _ in range(49):
            client.ask(stream, [b"k"])
        await trio.sleep(0.01)
        client.socket.take([client.machine.data_to_send()])
        assert len(node.reader.waiting) == 50

    play(scenario)


# ---- tokens


async def token_of_root(node: Node, client: GrpcClient) -> str:
    own = SimClient(node)
    await own.request(Method.CLUSTER_VERSION, [0])
    await own.write(Op.USER_ADD, ["root", bcrypt.hashpw(b"top", bcrypt.gensalt(4)).decode()])
    await own.write(Op.USER_GRANT, ["root", "root"])
    await own.write(Op.AUTH_ENABLE, [True])
    node.logins.token_life_s = 3.0
    return str((await ask(client, "Auth/Authenticate", "root", "top"))[1])


@pytest.mark.parametrize("use", ["new connections", "one connection", "renewals"])
def test_a_token_lasts_while_it_is_used_and_no_longer(use: str) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        token = await token_of_root(node, client)
        renewals, watches = (begin(client, one, token=token) for one in ("Lease/LeaseKeepAlive", "Watch/Watch"))
        for _ in range(5):
            if use == "renewals":
                client.send(renewals, prefixed(write("LeaseKeepAliveRequest", [1])))
                await client.run(0.02)
            else:
                user = client if use == "one connection" else GrpcClient(node)
                assert await status(user, "KV/Range", b"k", token=token) == OK
            await trio.sleep(2)
            client.socket.each_tick()
        assert await status(GrpcClient(node), "KV/Range", b"k", token=token) == OK

        await trio.sleep(3.5)
        assert await status(client, "KV/Range", b"k", token=token) == BAD_TOKEN
        client.ask(watches, [b"k"])
        await client.run(0.1)
        assert client.messages(watches)[-1][5] == f"rpc error: code = Unauthenticated desc = {BAD_TOKEN[1]}"

    play(scenario)


def test_a_node_prolongs_only_the_tokens_that_were_used_last(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.clients.logins.TOKENS_PROLONGED_MAX", 1)

    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        first = await token_of_root(node, client)
        await trio.sleep(1)
        second = (await ask(client, "Auth/Authenticate", "root", "top"))[1]
        await trio.sleep(3)
        for token in (first, second):
            assert await status(GrpcClient(node), "KV/Range", b"k", token=token) == OK
        await trio.sleep(2.5)
        assert await status(GrpcClient(node), "KV/Range", b"k", token=first) == BAD_TOKEN
        for _ in range(2):
            assert await status(GrpcClient(node), "KV/Range", b"k", token=second) == OK
            await trio.sleep(2.5)

    play(scenario)


def test_no_write_is_dropped_with_the_tokens_of_a_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.etcd.connection.TOKENS_MAX", 1)

    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        first = await token_of_root(node, client)
        await trio.sleep(1)
        second = (await ask(client, "Auth/Authenticate", "root", "top"))[1]
        await trio.sleep(1)
        third = (await ask(client, "Auth/Authenticate", "root", "top"))[1]
        late = client.call(end=False, token=first, **{":path": "/etcdserverpb.KV/Put"})
        streams = [begin(client, "KV/Put", b"k", token=token) for token in (second, third)]
        client.send(late, prefixed(write("PutRequest", [b"k"])), end=True)
        await client.run()
        assert [client.answers[stream].status for stream in (late, *streams)] == [OK] * 3

    play(scenario)


# ---- depth and size


def nested(levels: int, operation: list[Any]) -> bytes:
    request = write("TxnRequest", [[], [operation]])
    for _ in range(levels - 1):
        request = write("TxnRequest", [[], [[None, None, None, request]]])
    return request


@pytest.mark.parametrize("value_bytes", [1, 100 * KIB], ids=["whole", "in chunks"])
def test_transactions_nest_as_deep_as_by_coords_own_protocol(value_bytes: int) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        web = JsonClient(node)
        await SimClient(node).write(Op.PUT, [b"k", bytes(value_bytes)])
        served, refused = (
            client.call(nested(levels, [[b"k"]]), **{":path": "/etcdserverpb.KV/Txn"})
            for levels in (TXN_DEPTH_MAX, TXN_DEPTH_MAX + 1)
        )
        await client.run()
        assert client.answers[refused].status == ("3", "etcdserver: too many operations in txn request")
        data = client.answers[served].data
        assert (client.answers[served].status, bytes(value_bytes) in data) == (OK, True)

        operation = '{"request_range":{"key":"aw=="}}'
        for _ in range(TXN_DEPTH_MAX - 1):
            operation = '{"request_txn":{"success":[' + operation + "]}}"
        await web.post("/v3/kv/txn", {"success": [json.loads(operation)]}, end=True)
        await web.run()
        answer = json.loads(web.body)
        for _ in range(TXN_DEPTH_MAX - 1):
            answer = answer["responses"][0]["response_txn"]
        assert answer["responses"][0]["response_range"]["count"] == "1"

    play(scenario, SimHost(1, SimSettings(options={"max_txn_ops": 1_000}, segment_bytes=512 * KIB)))


def test_large_writes_that_arrive_together_get_entries_of_their_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.etcd.requester.FRAME_BYTES_MAX", 2_500)

    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        sizes = []
        writes = node.consensus.writes

        def measure(self: Any, *frame: Any) -> None:
            sizes.append(len(frame[4]) // 1_000)
            writes(*frame)

        monkeypatch.setattr(type(node.consensus), "writes", measure)
        streams = [begin(client, "KV/Put", b"k", bytes(1_000)) for _ in range(5)]
        await client.run()
        assert [client.answers[stream].status for stream in streams] == [OK] * 5
        assert (max(sizes), sum(sizes)) == (2, 5)

    play(scenario)


def test_the_space_of_a_compaction_is_free_when_defragment_returns() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        own = SimClient(node)
        for _ in range(20):
            await own.write(Op.PUT, [b"k", bytes(10 * KIB)])
        await trio.sleep(2)
        before = node.quota.in_use_bytes
        free_at = trio.current_time() + 1
        node.compactor.is_needed = lambda revision: trio.current_time() < free_at
        await own.write(Op.COMPACT, [node.revision])
        await ask(client, "Maintenance/Defragment")
        after = node.quota.in_use_bytes
        assert after < before / 4

    play(scenario)


@pytest.mark.slow
def test_the_leader_hears_of_freed_space_before_an_operator_disarms_the_alarm() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = cluster.nodes[await cluster.leader()]
        client = GrpcClient(leader)
        for _ in range(8):
            await ask(client, "KV/Put", b"k", bytes(10 * KIB))
        await trio.sleep(2)
        follower = cluster.nodes[cluster.followers()[0]]
        follower.quota.quota_bytes = follower.quota.in_use_bytes
        await until(leader.quota.is_raised)
        await ask(client, "KV/Compact", leader.revision)
        await ask(GrpcClient(follower), "Maintenance/Defragment")
        await ask(client, "Maintenance/Alarm", 2, follower.member_id, 1)
        leader.quota.decide()
        await client.run(0.1)
        assert await status(client, "KV/Put", b"k") == OK

    play_on_cluster(scenario)


# ---- members


@pytest.mark.slow
def test_peer_urls_are_listed_as_they_were_given_and_dialed_in_their_plain_form() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        node = cluster.nodes[cluster.followers()[0]]
        client = GrpcClient(node)
        await cluster.client(await cluster.leader()).request(Method.CLUSTER_VERSION, [0])
        _, (member, _, urls, *_), _ = await ask(client, "Cluster/MemberAdd", ["https://New:1"], True)
        assert urls == ["https://New:1"]
        taken = ("9", "etcdserver: Peer URLs already exists")
        assert await status(client, "Cluster/MemberAdd", ["http://new:1"], True) == taken
        await ask(client, "Cluster/MemberUpdate", member, ["https://new:2", "new:3"])
        listed = {one[0]: one[2] for one in (await ask(client, "Cluster/MemberList", True))[1]}
        assert listed[member] == ["https://new:2", "http://new:3"]
        assert node.machine.members[member].peer_urls == ("http://new:2", "http://new:3")

        # Release 0.2 has no such field, neither in rows nor in entries.
        await cluster.client(await cluster.leader()).request(Method.MEMBER_REMOVE, [[member]])
        await ask(client, "Cluster/MemberUpdate", node.member_id, [f"https://{node.name}:7380"])
        await set_old_version(cluster.nodes[await cluster.leader()], 2)
        await until(lambda: node.service.cluster_version == 2)
        assert not node.machine.members[node.member_id].given_urls
        await ask(client, "Cluster/MemberAdd", ["https://late:1"], True)
        await cluster.agree()
        assert not any(member.given_urls for member in node.machine.members.values())
        last = node.machine.applied_index
        assert b"https" not in repr(node.raft.log.slice(last, last)).encode()

    play_on_cluster(scenario)
