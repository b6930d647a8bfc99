"""The recipes with real clients on simulated clusters: scenarios, random seeds, and a cancellation at every await."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable

import pytest
import trio

from coord.client.client import Client
from coord.errors import LockTimeout
from coord.protocol.markers import MARKER
from coord.testing import Cluster
from simulators.nodes.scenarios.safety import play
from simulators.programs.recipe_scenarios import SCENARIOS
from simulators.programs.recipe_sim import (
    COVERAGE_SEEDS,
    KINDS,
    MUST_HAPPEN,
    MUST_HAPPEN_TO_LOCKS,
    ONE_BY_ONE,
    Plan,
    Report,
    run,
    run_locks,
)
from tests.long_runs import long_run
from tests.simulation.conftest import Reports

SEEDS = range(len(KINDS))
MORE = long_run(range(1000, 1000 + COVERAGE_SEEDS))
RARE = {"ownerships lost", "sessions lost", "resigned"}
"""Too rare for so few seeds. The command expects them over many seeds."""


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_each_scripted_scenario_passes(name: str) -> None:
    play(SCENARIOS[name])


def played(seed: int) -> Report:
    plan = Plan.of(seed)
    plan.seconds = 20.0
    plan.kinds = KINDS[seed]
    plan.programs = 3
    plan.tracks = 2
    plan.faults = (
        "pause program",
        "cut off",
        "kill program",
        "drop answers",
        "reset links",
        "kill",
        "pause",
        "isolate",
    )
    return run(seed, plan=plan)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS, ids=lambda seed: "-".join(KINDS[seed]))
def test_ownership_is_exclusive_and_nothing_is_left(reports: Reports, seed: int) -> None:
    assert reports.of(played, seed).found == []


@pytest.mark.nightly
@pytest.mark.slow
def test_one_fault_at_a_time_costs_no_session() -> None:
    """S30: this holds if the program's own node is silent, and if the leader is."""
    plan = Plan.of(1)
    plan.seconds = 40.0
    plan.kinds = KINDS[0]
    plan.programs = 3
    plan.tracks = 0
    plan.faults = ONE_BY_ONE
    plan.options["client_records_max"] = 10_000
    assert run(1, plan=plan).found == []


@pytest.mark.slow
def test_the_seeds_cover_the_common_events(reports: Reports) -> None:
    happened = sum((report.happened for report in reports.of_all(played, SEEDS)), Counter())
    never = [name for name in MUST_HAPPEN if not happened[name] and name not in RARE]
    assert not never, happened


@pytest.mark.slow
def test_the_calls_of_locks_keep_their_promises() -> None:
    report = run_locks(5)
    assert report.found == []
    assert [name for name in MUST_HAPPEN_TO_LOCKS if not report.happened[name]] == []


@pytest.mark.sim
@pytest.mark.parametrize("seed", MORE)
@pytest.mark.parametrize("simulate", [run, run_locks])
def test_more_seeds(reports: Reports, simulate: Callable[[int], Report], seed: int) -> None:
    assert reports.of_long_run(simulate, seed).found == []


@pytest.mark.sim
def test_the_long_run_covers_all_events(reports: Reports) -> None:
    happened = sum((report.happened for report in reports.of_all(run, MORE)), Counter())
    never = [name for name in MUST_HAPPEN if not happened[name]]
    assert not never or len(MORE) < COVERAGE_SEEDS, happened


# -- a cancel at every await ------------------------------------------------------------------------------------------

Recipe = Callable[[Client, str], Awaitable[None]]
STEP_S = 0.0009
"""Shorter than the latency of a message, so that each wait for a message is cancelled."""


async def session(client: Client, name: str) -> None:
    async with client.session(60):
        pass


async def lock(client: Client, name: str) -> None:
    async with client.session(60) as one, one.lock(name):
        await client.put("effect", b"")


async def contended(client: Client, name: str) -> None:
    """Hold a lock while a second client waits for it."""
    async with client.session(60) as one, client.session(60) as other, trio.open_nursery() as nursery:
        held = trio.Event()

        async def hold() -> None:
            async with one.write_lock(name):
                held.set()
                await trio.sleep(0.005)

        nursery.start_soon(hold)
        await held.wait()
        async with other.read_lock(name):
            pass


async def timed_out(client: Client, name: str) -> None:
    async with client.session(60) as one, client.session(60) as other, one.semaphore(name, 1):
        with pytest.raises(LockTimeout):
            async with other.semaphore(name, 1, wait=0.01):
                raise AssertionError("not reached")


async def election(client: Client, name: str) -> None:
    async with client.observe(name) as owners, client.session(60) as one, one.lead(name, value=b"a") as leadership:
        await leadership.proclaim(b"b")
        async for owner in owners:
            if owner is not None and owner.value == b"b":
                break
        await leadership.resign()


async def registry(client: Client, name: str) -> None:
    async with client.discover(name) as view, client.session(60) as one, one.register(name, "here") as registration:
        await registration.wait_registered()
        while not view.instances:
            await view.changed()
        await registration.update({"zone": "a"})


async def double_barrier(client: Client, name: str) -> None:
    async def take_part() -> None:
        async with client.session(60) as one, one.double_barrier(name, 2):
            pass

    async with trio.open_nursery() as nursery:
        nursery.start_soon(take_part)
        nursery.start_soon(take_part)


async def barrier(client: Client, name: str) -> None:
    async with client.session(60) as one:
        await client.put(name, b"", lease=one.lease)
        with trio.move_on_after(0.01):
            await client.barrier(name).wait()


async def queue(client: Client, name: str) -> None:
    with trio.move_on_after(0.01):
        await client.queue(name).get()


RECIPES = (session, lock, contended, timed_out, election, registry, double_barrier, barrier, queue)


@pytest.mark.slow
@pytest.mark.parametrize("recipe", RECIPES, ids=lambda recipe: recipe.__name__)
def test_a_cancel_at_any_await_leaves_nothing(recipe: Recipe) -> None:
    """No key, lease, watch or task stays, and the call ends within a second."""

    async def scenario(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.put("effect", b"")
            await recipe(client, "name/0")
            await cluster.advance(1.0)
            tasks = len(client._nursery.child_tasks)
            was_cancelled = True
            count = 0
            while was_cancelled:
                count += 1
                began = trio.current_time()
                with trio.move_on_after(count * STEP_S) as scope:
                    await recipe(client, f"name/{count}")
                was_cancelled = scope.cancelled_caught
                assert trio.current_time() - began < count * STEP_S + 1.0
                await _assert_nothing_left(cluster, client, tasks)
            assert count > 5

    play(scenario)


async def _assert_nothing_left(cluster: Cluster, client: Client, tasks: int) -> None:
    await cluster.advance(0.05)
    left = [pair.key async for pair in client.range("", prefix=True, keys_only=True) if MARKER not in pair.key]
    assert left == [b"effect"]
    assert await client.leases() == []
    assert sum(cluster.node(name).watches.watch_count for name in cluster.names) == 0
    assert len(client._nursery.child_tasks) == tasks
