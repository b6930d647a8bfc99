"""A program that keeps its client from renewing is told so. An outage is not blamed on the program."""

from __future__ import annotations

import asyncio
import re
import threading
from typing import Any

import pytest
import trio

import coord
from coord.client.client import Client
from coord.client.recipes.lease.keepalive import KeepAlive
from coord.client.recipes.lease.stalls import STALLS_KEPT, Stalls
from coord.errors import LockLost
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.blocking_rig import ManualClock, a_client, served, wait_until
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network

LATE = "no renewal of its lease was acknowledged in time (TTL 10 s)"


def paused(duration: str) -> str:
    return f"this process was paused {duration}, or a call blocked all its threads"


@pytest.mark.parametrize(
    ("steps", "why", "logged"),
    [
        ("stall 12", f"{LATE}, because {paused('for 11.5 to 12.5 s')}", 1),
        ("stall 12, run 1", f"{LATE}, because {paused('for 11.5 to 12.5 s')}", 1),
        ("stall 2, run 20", "", 0),
        ("stall 4, run 20", "", 1),
        ("cut 20", LATE, 0),
        ("stall 4, run 1, cut 20", LATE, 1),
        ("cut 2, stall 3, run 20", f"{LATE}; meanwhile, {paused('for 2.5 to 3.5 s')}", 1),
        ("cut 2, stall 3, run 0.5, stall 4", f"{LATE}, because {paused('2 times, for 6.0 to 8.0 s in all')}", 2),
    ],
)
def test_a_loss_names_its_cause(steps: str, why: str, logged: int, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        clock: Any = trio.lowlevel.current_clock()
        async with opened[0].session(ttl=10) as session:
            await trio.sleep(0.5)
            for action, seconds in map(str.split, steps.split(",")):
                if action == "cut":
                    network.stop(ONE)
                if action == "stall":
                    clock.jump(float(seconds))
                else:
                    await trio.sleep(float(seconds))
            assert session.why_lost == why

    run_scenario(scenario)
    assert caplog.text.count("sessions could not be renewed: this process was paused") == logged


def test_a_blocking_lock_names_the_pause(caplog: pytest.LogCaptureFixture) -> None:
    clock = ManualClock()
    with served() as (_, listener), a_client(listener, clock=clock) as client, client.session() as session:
        with pytest.raises(LockLost, match=r"because this process was paused for .*30\.0 s"), session.lock("a"):
            clock.advance(client, 30)
        wait_until(lambda: f"is lost: {LATE}, because this process was paused" in caplog.text)


def test_the_deleted_key_does_not_hide_the_pause() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        clock: Any = trio.lowlevel.current_clock()

        async def hold() -> None:
            async with opened[0].session() as session, session.lock("a") as lock:
                clock.jump(30)
                lock._held.end("its key was deleted")

        with pytest.raises(LockLost, match="because this process was paused"):
            await hold()

    run_scenario(scenario)


def test_a_stall_counts_before_the_clients_thread_knows_the_session(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = ManualClock()
    add = KeepAlive.add

    def add_late(keepalive: KeepAlive, session: Any) -> None:
        clock.now += 30
        add(keepalive, session)

    monkeypatch.setattr(KeepAlive, "add", add_late)
    with served() as (_, listener), a_client(listener, clock=clock) as client, client.session() as session:
        assert session.lost.wait(30)
        assert session.why_lost == f"{LATE}, because {paused('for 30.0 s')}"


def test_a_process_that_has_computed_was_not_paused(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = ManualClock()
    monkeypatch.setattr("coord.client.recipes.lease.stalls.boot_time", clock)
    monkeypatch.setattr("time.process_time", lambda: clock.now / 4)
    stalls = Stalls(clock)
    for _ in range(2 * STALLS_KEPT):
        stalls.note_run()
        clock.now += 7
    assert "blocked the client for 7.0 s, with code that holds the GIL" in stalls.describe(stalls.sleeps[-1])
    assert len(stalls.sleeps) == STALLS_KEPT + 1


@pytest.mark.slow
def test_a_blocked_loop_is_reported_with_its_line_while_it_is_blocked(caplog: pytest.LogCaptureFixture) -> None:
    async def hold(endpoint: str) -> None:
        async with coord.connect(endpoint) as client, client.session(ttl=4) as session, session.lock("a") as lock:
            while not lock.is_lost:
                threading.Event().wait(0.1)
            assert (
                len(
                    re.findall(
                        f"sessions may expire, because their leases are not being renewed: so far, {blocked}",
                        caplog.text,
                    )
                )
                == 1
            )

    blocked = r"this program blocked its event loop for .* s, at .*test_stalls.py:\d+ in hold"
    with served() as (_, listener), pytest.raises(LockLost, match=f"because {blocked}"):
        asyncio.run(hold(listener.endpoint))
    wait_until(lambda: all(thread.name != "coord watchdog" for thread in threading.enumerate()))
