"""A slow request says who made it and where its time went, and never shows a secret."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest
import trio
import trio.testing

from coord.errors import CoordError, PermissionDenied
from coord.node.core.request import Request
from coord.node.core.slow_requests import SlowRequests
from coord.protocol.entries import NOTHING, Frame
from coord.protocol.ops import Method, Op
from coord.testing.cluster import Cluster, open_cluster
from coord.testing.sim.node import SimClient

pytestmark = pytest.mark.slow
SECRET = "MARKED"


def play(size: int, scenario: Callable[[Cluster, str], Awaitable[None]]) -> None:
    async def main() -> None:
        async with open_cluster(size) as cluster:
            leader = await cluster.leader()
            await trio.sleep(2)
            await scenario(cluster, leader)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def slow(cluster: Cluster, name: str, operation: str) -> dict[str, Any]:
    logged = cluster.members[name].host.log.of("client.request.slow")
    last = [event for event in logged if event["operation"] == operation][-1]
    stages = {stage: last[f"{stage}_ms"] for stage in ("queue", "sync", "quorum", "apply", "send")}
    assert sum(stages.values()) == pytest.approx(last["ms"], abs=1)
    return last | {"stage": max(stages, key=stages.__getitem__)}


def test_a_slow_disk_is_told_from_a_slow_reader_and_both_end_on_an_idle_node() -> None:
    async def scenario(cluster: Cluster, name: str) -> None:
        log = cluster.members[name].host.log
        async with cluster.client() as client:
            await client.put("jobs/big", bytes(20_000))
            assert not log.of("client.request.slow")
            cluster.slow_disk(name, 1.0, log_only=True)
            for _ in range(5):
                await client.put("jobs/7/state", b"x")
            cluster.slow_disk(name)
        put = slow(cluster, name, "put")
        assert (put["stage"], put["prefix"], put["outcome"]) == ("sync", b"jobs/7/", "done")
        assert put["client"]
        assert put["peer"]

        reader = SimClient(cluster.node(name), slow=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reader.get, b"jobs/big")
            await trio.sleep(1)
            reader.slow = False
        await trio.sleep(12)
        get = slow(cluster, name, "range")
        assert (get["stage"], get["bytes"] > 20_000) == ("send", True)
        lines = [json.loads(line) for line in log.output.lines]
        began = {line["seq"] for line in lines if "began" in line}
        assert began
        assert began == {line["began_seq"] for line in lines if "began_seq" in line}

    play(1, scenario)


def test_a_lagging_watcher_is_named() -> None:
    class Named(SimClient):
        program = "report.py"
        peer = "10.0.0.7:4000"

    async def scenario(cluster: Cluster, name: str) -> None:
        watcher = Named(cluster.node(name))
        await watcher.request(Method.WATCH_CREATE, [b"a"])
        watcher.slow = True
        await SimClient(cluster.node(name)).put(b"a", b"1")
        await trio.sleep(0.1)
        [event] = cluster.members[name].host.log.of("watch.client.lagging")
        assert (event["client"], event["peer"]) == (Named.program, Named.peer)

    play(1, scenario)


def test_a_slow_network_is_a_wait_for_the_quorum() -> None:
    async def scenario(cluster: Cluster, leader: str) -> None:
        followers = [name for name in cluster.names if name != leader]
        lease, _ = await SimClient(cluster.node(leader)).write(Op.LEASE_GRANT, [60])
        for name in followers:
            cluster.slow(name, leader, 0.4)
        for name in (leader, followers[0]):
            client = SimClient(cluster.node(name))
            await client.put(b"a", b"1")
            await client.get(b"a")
            await client.request(Method.LEASE_KEEP_ALIVE, [[lease]])
            await trio.sleep(0.3)
            assert {slow(cluster, name, one)["stage"] for one in ("put", "range", "lease_keep_alive")} == {"quorum"}

    play(3, scenario)


def test_reads_that_wait_no_longer_than_under_load_are_not_timed_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: Cluster, leader: str) -> None:
        for name in cluster.names:
            if name != leader:
                cluster.slow(name, leader, 0.015)
        client = SimClient(cluster.node(leader))
        timed = []
        monkeypatch.setattr(Request, "charge", lambda read, stage, now: timed.append(stage) or {})
        began = trio.current_time()
        for _ in range(20):
            await client.get(b"a")
        assert trio.current_time() - began > 20 * 0.01
        assert timed == []

    play(3, scenario)


def test_root_reads_the_events_without_a_quorum_and_they_hold_no_secret() -> None:
    async def misbehave(cluster: Cluster, name: str, token: str) -> None:
        client = SimClient(cluster.node(name))
        value = SECRET.encode()
        put = [int(Op.PUT), [b"k", value]]
        calls = [
            (client.request, Method.AUTHENTICATE, ["root", f"{SECRET}-wrong"]),
            (client.request, Method.AUTHENTICATE, ["root", "", f"{SECRET}.{token}"]),
            (client.write, Op.PUT, [b"k", value]),
            (client.request, Method.AUTHENTICATE, ["root", "", token]),
            (client.write, Op.PUT, [b"k", value]),
            (client.write, Op.PUT, [b"k", value, 77]),
            (client.write, Op.PUT, [b"k", value, SECRET]),
            (client.write, Op.TXN, [[[3, 0, b"k", value]], [put], [put]]),
            (client.request, Method.TXN, [[[3, 0, b"k", value]], [], []]),
            (client.write, Op.USER_ADD, ["bob", SECRET]),
            (client.request, Method.PASSWORD_HASH, [SECRET]),
            (client.request, Method.RANGE, [b"k"]),
        ]
        for call, code, arguments in calls:
            with suppress(CoordError):
                await call(code, arguments)

    async def scenario(cluster: Cluster, leader: str) -> None:
        async with cluster.client() as client:
            await client.set_cluster_version()
            for user in ("root", "ann"):
                await client.user_add(user, SECRET)
            await client.user_grant("root", "root")
            await client.auth_enable(insecure=True)
        token = await SimClient(cluster.node(leader)).request(Method.AUTHENTICATE, ["root", SECRET])
        last, other = [name for name in cluster.names if name != leader]
        cluster.slow(last, leader, 0.4)
        await misbehave(cluster, last, token)

        # S41: it still hears the leader, but no ReadIndex round is confirmed.
        cluster.node(last).consensus.handlers.to_reader = lambda reads: None
        with pytest.raises(CoordError):
            await SimClient(cluster.node(last)).request(Method.AUTHENTICATE, ["ann", SECRET])
        await trio.sleep(4)
        await SimClient(cluster.node(last)).request(Method.AUTHENTICATE, ["ann", SECRET])

        for name in (leader, other):
            await cluster.kill(name)
        await misbehave(cluster, last, token)
        async with cluster.client(endpoints=[last], user="ann", password=SECRET) as client:
            with pytest.raises(PermissionDenied):
                await client.events()
        async with cluster.client(endpoints=[last], user="root", password=SECRET) as client:
            page = await client.events()
            assert (await client.events(after_seq=page.last_seq - 1, boot=page.boot)).lines[0] == page.lines[-1]
            assert (await client.events(after_seq=page.last_seq, boot=page.boot + 1)).lines[0] == page.lines[0]

        log = cluster.members[last].host.log
        assert {"put", "txn", "range", "authenticate"} <= {one["operation"] for one in log.of("client.request.slow")}
        assert {one["outcome"] for one in log.of("client.request.slow")} > {"done"}
        logs = [member.host.log for member in cluster.members.values()]
        text = repr([page.lines, *(one.records for one in logs), *(one.output.lines for one in logs)])
        assert "client.login.refused" in text
        assert SECRET not in text
        assert token not in text

    play(3, scenario)


@pytest.mark.parametrize(
    ("proposed_at", "index", "sync_s", "apply_s"),
    [(500.25, 503, 1.25, 494), (500.75, 502, 0.5, 495), (999.25, 1001, 1.25, 0), (999.25, 1000, 0.25, 0), (5, 0, 0, 0)],
)
def test_a_late_write_finds_its_syncs_without_a_scan(
    proposed_at: float, index: int, sync_s: float, apply_s: float
) -> None:
    """The sync of entry n + 1 begins at second n, and takes half a second. Its commit comes 5 s after that start."""
    compared: list[int] = []

    class Index(int):
        def __ge__(self, other: int) -> bool:
            compared.append(other)
            return int(self) >= other

        def __lt__(self, other: int) -> bool:
            return not self >= other

    slow = SlowRequests(print, lambda: 1001.0, lambda: (1000.0, 1000))
    for second in range(1000):
        slow.synced(second - 0.25, 0.125, 5_000)  # of entries that the next write replaces
        slow.synced(second, 0.5, Index(second))
    slow.commits.extend((Index(second + 1), second + 5) for second in range(990))
    compared.clear()
    frame = Frame(0, 0, "", NOTHING, b"", [1, b"key", b"value"])
    slow.write_answered(None, frame, "", requests=1, times=(proposed_at, proposed_at), index=index)
    [answered] = slow.sending
    assert (answered.spent_s["sync"], answered.spent_s["apply"]) == (sync_s, apply_s)
    assert len(compared) < 50
