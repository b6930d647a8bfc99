"""A node knows whose requests take its time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import trio

from coord.limits import RECENT_CLIENTS_KEPT
from coord.mvcc.auth.store import SYSTEM, Login
from coord.mvcc.machine import StateMachine
from coord.node.core.client_times import ClientTimes
from coord.node.core.request import CallbackSink
from coord.protocol.ops import Method
from coord.testing.cluster import Cluster
from coord.types import SortOrder, SortTarget

from .test_slow_requests import play


def take_time(monkeypatch: pytest.MonkeyPatch, method: str, is_costly: Callable[..., bool]) -> None:
    """Let calls of a method of the state machine take 20 ms."""
    original = getattr(StateMachine, method)

    def timed(machine: StateMachine, *arguments: Any) -> Any:
        trio.lowlevel.current_clock().jump(0.02 * is_costly(*arguments))
        return original(machine, *arguments)

    monkeypatch.setattr(StateMachine, method, timed)


def test_costly_reads_and_writes_count_for_their_clients_and_not_for_a_victim(monkeypatch: pytest.MonkeyPatch) -> None:
    take_time(monkeypatch, "range", lambda request: request.key == b"pods/")
    take_time(monkeypatch, "begin", lambda index, term, entry, is_awaited: "bulk/" in repr(entry))

    async def scenario(cluster: Cluster, name: str) -> None:
        async with (
            cluster.client(name="dashboard") as dashboard,
            cluster.client(name="loader") as loader,
            cluster.client(name="victim") as victim,
        ):
            for _ in range(5):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(victim.put, "jobs/1", b"x")
                    nursery.start_soon(victim.get, "jobs/1")
                    await dashboard.range_response(
                        "pods/", prefix=True, limit=10, sort_target=SortTarget.MOD, sort_order=SortOrder.DESCEND
                    )
            await loader.put("bulk/1", b"x")
        times = cluster.node(name).context.client_times.take()
        assert [(one.client, one.operation, one.prefix, round(one.spent_s, 3)) for one in times] == [
            ("dashboard", "range", b"pods/", 0.1),
            ("loader", "put", b"bulk/", 0.02),
        ]

    play(1, scenario)


def test_a_pause_within_a_step_and_the_nodes_own_reads_are_not_counted() -> None:
    times = ClientTimes()
    times.add(CallbackSink(SYSTEM, print), Method.RANGE, [b"a/"], 0.1)
    times.add(CallbackSink(Login("ann"), print), Method.RANGE, [b"a/"], 30)
    assert [(one.user, one.spent_s) for one in times.take()] == [("ann", 0.25)]
    assert times.take() == []


def test_the_clients_that_are_counted_have_a_limit() -> None:
    times = ClientTimes()
    for number in range(RECENT_CLIENTS_KEPT + 1):
        times.add(CallbackSink(Login(f"u{number}"), print), Method.RANGE, [b"a/"], 0.01)
    assert len(times.take()) == RECENT_CLIENTS_KEPT
