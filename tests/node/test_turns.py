"""What a follower does first: the leader waits for its write and its acknowledgement, and nobody for the rest."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from attrs import evolve
from trio.testing import wait_all_tasks_blocked

from coord.node.turns import may_apply_later
from coord.protocol.ops import Method
from coord.protocol.peer.messages import TimeoutNow
from coord.raft.core import Raft
from coord.types import Role
from tests.node.cluster_rig import ClusterRig, play_on_cluster, until

PUTS = 40
SLOW_S = 0.003


def at_the_end_of_writes(monkeypatch: pytest.MonkeyPatch, *, is_slow: bool, is_watched: bool) -> list[tuple[int, bool]]:
    """Put keys one by one. Whenever a follower's Raft learns of a write, note its apply lag and if a message waits."""
    seen: list[tuple[int, bool]] = []
    persisted = Raft.persisted

    async def scenario(cluster: ClusterRig) -> None:
        client = cluster.client(await cluster.leader())
        await cluster.agree()
        for name in cluster.followers():
            if is_slow:
                cluster.hosts[name].slow_down(SLOW_S, log_only=True, delay_s_min=SLOW_S)
            if is_watched:
                await cluster.client(name).request(Method.WATCH_CREATE, [b"k", b"l"])
        followers = [cluster.nodes[name] for name in cluster.followers()]

        def note(raft: Raft, *completion: Any) -> None:
            seen.extend((node.applier.lag, bool(node.peers.touched)) for node in followers if node.raft is raft)
            persisted(raft, *completion)

        monkeypatch.setattr(Raft, "persisted", note)
        for number in range(PUTS):
            await client.put(b"k", b"%d" % number)

    play_on_cluster(scenario)
    assert len(seen) >= PUTS
    return seen


@pytest.mark.parametrize("is_slow", [False, True])
def test_an_acknowledgement_leaves_before_anything_else_is_done(monkeypatch: pytest.MonkeyPatch, is_slow: bool) -> None:
    assert not any(is_unsent for _, is_unsent in at_the_end_of_writes(monkeypatch, is_slow=is_slow, is_watched=False))


@pytest.mark.slow
@pytest.mark.parametrize("is_watched", [False, True])
def test_a_follower_applies_after_its_write_unless_somebody_waits(
    monkeypatch: pytest.MonkeyPatch, is_watched: bool
) -> None:
    late = sum(lag for lag, _ in at_the_end_of_writes(monkeypatch, is_slow=True, is_watched=is_watched))
    assert late == 0 if is_watched else late > PUTS / 2


def test_a_follower_whose_log_hangs_applies_and_serves_reads() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        client = cluster.client(await cluster.leader())
        for name in cluster.followers():
            await client.put(b"k", b"old")
            cluster.hosts[name].hang_disk(log=True, store=False)
            await client.put(b"k", b"new")
            await until(lambda node=cluster.nodes[name]: not node.applier.lag, within_s=0.2)
            assert await cluster.client(name).get(b"k") == b"new"
            cluster.hosts[name].repair_disk()

    play_on_cluster(scenario)


@pytest.mark.parametrize(
    ("part", "name", "value"),
    [
        ("applier", "began_at", 4),
        ("loop", "runs_all", True),
        ("log", "committed", 9),
        ("log", "applied", 0),
        ("raft", "role", Role.LEADER),
        ("consensus", "is_idle", False),
        ("reader", "is_idle", False),
        ("watches", "watch_count", 1),
        ("locks", "load", 1),
    ],
)
def test_apply_waits_only_if_that_delays_nobody(part: str, name: str, value: object) -> None:
    log = SimpleNamespace(applied=1, committed=8, last_index=9, bytes_above=lambda index: (9 - index) * 1024)
    node = SimpleNamespace(
        log=log,
        clock=lambda: 6,
        options=SimpleNamespace(tick_s=2),
        loop=SimpleNamespace(runs_all=False),
        log_writer=SimpleNamespace(is_starting=False),
        applier=SimpleNamespace(began_at=5),
        raft=SimpleNamespace(role=Role.FOLLOWER, log=log),
        consensus=SimpleNamespace(is_idle=True),
        reader=SimpleNamespace(is_idle=True),
        watches=SimpleNamespace(watch_count=0),
        locks=SimpleNamespace(load=0),
    )
    assert may_apply_later(node)
    setattr(getattr(node, part), name, value)
    assert not may_apply_later(node)
    node.log_writer.is_starting = True
    assert may_apply_later(node) == (name in ("began_at", "committed"))


def test_a_follower_applies_small_entries_together_but_at_once_for_a_transfer() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        client = cluster.client(await cluster.leader())
        await cluster.agree()
        node = min((cluster.nodes[name] for name in cluster.followers()), key=lambda one: one.member_id)
        node.options = evolve(node.options, heartbeat_s=1_000)  # only the limit for apply follows this
        for _ in range(100):
            await client.put(b"k", b"v")
            if node.applier.lag > 2 and node.log_writer.is_idle:
                break
        assert node.applier.lag > 2
        node.consensus.received(TimeoutNow(node.leader_id, node.member_id, node.raft_term))
        await wait_all_tasks_blocked()
        assert node.raft.role is Role.CANDIDATE

    play_on_cluster(scenario)
