"""Each call ends at its deadline, and is counted once."""

from __future__ import annotations

import json

import pytest
import trio

from coord.etcd.encoding.protobuf import write
from coord.node.node import Node
from coord.observe.metrics import render
from coord.protocol.ops import Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play
from tests.observe.test_metrics import samples

from .in_memory import WATCH, GrpcClient

LOCK = "/v3lockpb.Lock/Lock"
EXPIRED = ("4", "context deadline exceeded")


def sleepers(client: GrpcClient) -> int:
    return sum(task.name == "deadlines" for task in client.connection._nursery.child_tasks)


def test_a_lock_that_waits_beyond_its_timeout_leaves_the_queue() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        other = SimClient(node)
        leases = [(await other.write(Op.LEASE_GRANT, [60]))[0] for _ in range(2)]
        client.open(LOCK, "LockRequest", b"l", leases[0], end=True)
        await client.run(0.2)
        late = client.call(write("LockRequest", [b"l", leases[1]]), grpc_timeout="1S", **{":path": LOCK})
        await client.run(0.9)
        assert not client.answers[late].is_ended
        await client.run(0.2)
        assert client.answers[late].status == EXPIRED
        keys = client.open("/etcdserverpb.KV/Range", "RangeRequest", b"l/", b"l0", end=True)
        await client.run(0.2)
        assert [pair[0] for pair in client.messages(keys, "RangeResponse")[0][1]] == [b"l/%x" % leases[0]]

    play(scenario)


def test_calls_end_each_at_its_own_deadline_and_then_no_timer_is_left() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        watch = write("WatchRequest", [[b"k"]])
        streams = [
            client.call(watch, end=False, grpc_timeout="900m", **{":path": WATCH}),
            client.call(end=False, grpc_timeout="100m"),
            client.call(watch, end=False, grpc_timeout="500m", **{":path": WATCH}),
            client.call(watch, end=False, **{":path": WATCH}),
        ]
        for ended in ([1], [1, 2], [0, 1, 2]):
            await client.run(0.34)
            assert [at for at, stream in enumerate(streams) if client.answers[stream].is_ended] == ended
        assert {client.answers[stream].status for stream in streams[:3]} == {EXPIRED}
        assert (node.watches.watch_count, sleepers(client)) == (1, 0)

    play(scenario)


def test_the_timer_goes_with_its_connection() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        client.call(end=False, grpc_timeout="1H")
        await client.run(0.1)
        assert sleepers(client) == 1
        client.socket.close()
        await trio.sleep(0.1)
        assert sleepers(client) == 0

    play(scenario)


def test_a_write_whose_time_is_up_when_it_arrives_is_not_done() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        revision = node.revision
        stream = client.call(write("PutRequest", [b"k", b"v"]), grpc_timeout="0n")
        await client.run(0.1)
        assert (client.answers[stream].status, node.revision) == (EXPIRED, revision)

    play(scenario)


@pytest.mark.parametrize(("timeout", "status", "code"), [("200000000n", "504", 4), ("soon", "400", 3)])
def test_a_call_in_json_has_a_timeout_too(timeout: str, status: str, code: int) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        stream = client.request("POST", "/v3/kv/range", b"{", end=False, grpc_timeout=timeout)
        await client.run(0.3)
        answer = client.answers[stream]
        assert (answer.headers[":status"], json.loads(answer.data)["code"]) == (status, code)

    play(scenario)


@pytest.mark.parametrize("path", [LOCK, "/v3electionpb.Election/Observe", "/etcdserverpb.KV/Put"])
def test_a_call_that_ends_without_a_request_does_not_wait(path: str) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        stream = client.call(**{":path": path})
        await client.run(0.1)
        assert "without sending a request" in client.answers[stream].status[1]

    play(scenario)


def test_calls_are_counted_by_method_and_status() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        reset = client.watch(b"k")
        _ = client.watch(b"other")
        client.open("/etcdserverpb.KV/Made-up", "PutRequest", end=True)
        await client.run(0.1)
        for key in (b"k", b"k", b""):
            client.open("/etcdserverpb.KV/Put", "PutRequest", key, end=True)
            await client.run(0.1)
        client.request("POST", "/v3/kv/put", b'{"key": "eA=="}')
        client.open("/etcdserverpb.KV/Range", "RangeRequest", b"k", end=True)
        client.machine.reset_stream(reset, 8)
        await client.run(0.1)

        def count(name: str, method: str, code: str = "") -> float:
            begin = (
                f"grpc_server_{name}{{"
                + (code and f'grpc_code="{code}",')
                + f'grpc_method="{method}",grpc_service="etcd'
            )
            (found,) = (value for series, value in samples(render(client.metrics)).items() if series.startswith(begin))
            return found

        assert count("started_total", "Put") == count("handling_seconds_count", "Put") == 4
        assert [count("handled_total", "Put", code) for code in ("OK", "InvalidArgument")] == [3, 1]
        assert count("handled_total", "Range", "OK") == 1
        assert (count("started_total", "Watch"), count("handled_total", "Watch", "Canceled")) == (2, 1)
        assert (count("msg_received_total", "Watch"), count("msg_sent_total", "Watch")) == (2, 4)
        assert "Made-up" not in render(client.metrics)
        client.socket.close()
        await trio.sleep(0.1)
        assert count("handled_total", "Watch", "Canceled") == 2

    play(scenario)
