"""Jobs that run once, claims, partitions and keys with a TTL, on simulated clusters."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import partial
from inspect import signature
from types import SimpleNamespace

import pytest
import trio
from attrs import evolve

from coord import unfenced
from coord.client.driver import Driver
from coord.client.recipes.jobs import caller
from coord.errors import InvalidArgument, LockLost, OutcomeUnknown, RunFailed
from coord.protocol.markers import MARKER
from coord.protocol.ops import Op
from simulators.nodes.scenarios.safety import play
from simulators.programs.job_sim import COVERAGE_SEEDS, MUST_HAPPEN, run
from tests.long_runs import long_run

MORE = long_run(range(1000, 1000 + COVERAGE_SEEDS))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0])
def test_the_recipes_hold_under_faults(seed):
    assert run(seed).found == []


@pytest.mark.sim
@pytest.mark.parametrize("seed", MORE)
def test_more_seeds(reports, seed):
    assert reports.of_long_run(run, seed).found == []


@pytest.mark.sim
def test_the_long_run_covers_all_events(reports):
    happened = sum((report.happened for report in reports.of_all(run, MORE)), Counter())
    assert all(happened[name] for name in MUST_HAPPEN) or len(MORE) < COVERAGE_SEEDS, happened


def on_a_node(scenario):
    """Make a test of a scenario, which gets by name what it asks for."""

    def test(monkeypatch):
        monkeypatch.setenv("COORD_CLIENT_NAME", "web1")

        async def main(cluster):
            async with cluster.client() as client, client.session() as session, trio.open_nursery() as nursery:
                offered = {"client": client, "session": session, "nursery": nursery, "monkeypatch": monkeypatch}
                await scenario(*(offered[name] for name in signature(scenario).parameters))
                nursery.cancel_scope.cancel()

        play(main, size=1)

    return test


async def succeed(_):
    await trio.sleep(0.1)


async def fail(_):
    raise KeyError


async def keys(client, prefix=""):
    return [kv.key async for kv in client.range(prefix, prefix=True) if MARKER not in kv.key]


@on_a_node
async def test_a_failed_run_is_repeated_and_a_success_is_not(client, session):
    with pytest.raises(KeyError):
        await session.once("job", fail, id="a")
    with pytest.raises(RunFailed, match="KeyError"):
        await session.once("job", succeed, id="a", at_most_once=True)
    assert [await session.once("job", succeed, id=one) for one in "aaba"] == [True, False, True, False]
    found = [(one.id, one.status, one.took_ms, one.client) for one in await client.runs("job")]
    assert found == [("b", "succeeded", 100, "web1"), ("a", "succeeded", 100, "web1"), ("a", "failed", 0, "web1")]


@on_a_node
async def test_a_run_that_loses_its_lock_shows_as_lost(client, session):
    async def lose(held):
        assert (await client.runs("job"))[0].status == "running"
        await client.delete(held.key)

    with pytest.raises(LockLost):
        await session.once("job", lose, id="a")
    assert (await client.runs("job"))[0].status == "lost"
    assert await session.once("job", succeed, id="a")


@on_a_node
async def test_a_cancellation_after_the_work_keeps_its_success(client, session):
    await client.queue("q").put(b"a")
    with trio.CancelScope() as scope:
        async with client.queue("q").claim(session):
            scope.cancel()
    assert await keys(client) == []


@on_a_node
async def test_records_are_bounded_and_failures_push_out_no_success(client, session, monkeypatch):
    monkeypatch.setattr(caller, "RUNS_KEPT", 2)
    monkeypatch.setattr(caller, "IDS_KEPT", 3)
    for one, work in zip("zyxwwww", [succeed] * 3 + [fail] * 4, strict=True):
        with suppress(KeyError):
            await session.once("j", work, id=one)
    assert len(await client.runs("j")) == 2
    assert await keys(client, "j/once/id/") == [b"j/once/id/w", b"j/once/id/x", b"j/once/id/y"]
    with pytest.raises(RunFailed, match="has run for z long ago"):
        await session.once("j", succeed, id="z")


@on_a_node
async def test_a_clock_that_is_ahead_blocks_no_period(session, monkeypatch):
    async def once(ahead_s, **options):
        clock = SimpleNamespace(time=lambda: trio.current_time() + ahead_s)
        monkeypatch.setattr("coord.client.recipes.session.time", clock)
        return await session.once("job", succeed, every=40, **options)

    assert [await once(ahead_s) for ahead_s in (10**9, 40, 40, 0, 2)] == [True, True, False, True, False]
    await trio.sleep(40)
    with pytest.raises(RunFailed, match="too early, on web1"):
        await once(0, at_most_once=True)
    assert [await once(ahead_s) for ahead_s in (0, 0, -40)] == [True, False, False]


class Dates:
    """The clocks of all members and callers. The member `wrong` is `wrong_by_s` ahead."""

    def __init__(self, monkeypatch, cluster, wrong, wrong_by_s):
        self.monkeypatch = monkeypatch
        self.passed_s = 6000
        for name in cluster.names:
            node = cluster.node(name)
            node.env = evolve(node.env, wall_clock=self.clock(wrong_by_s if name == wrong else 0))
            node.leases.wall_clock = node.env.wall_clock

    def clock(self, ahead_s):
        return lambda: self.passed_s + trio.current_time() + ahead_s

    async def once(self, session, ahead_s, **options):
        self.monkeypatch.setattr("coord.client.recipes.session.time", SimpleNamespace(time=self.clock(ahead_s)))
        return await session.once("job", succeed, every=60, **options)


@pytest.mark.slow
@pytest.mark.parametrize("at_most_once", [False, True])
@pytest.mark.parametrize("wrong_by_s", [60, -60])
@pytest.mark.parametrize("on_leader", [True, False])
def test_a_wrong_date_on_a_members_host_skips_and_repeats_no_period(monkeypatch, on_leader, wrong_by_s, at_most_once):
    async def scenario(cluster):
        leader = await cluster.leader()
        wrong = next(name for name in cluster.names if (name == leader) == on_leader)
        dates = Dates(monkeypatch, cluster, wrong, wrong_by_s)
        async with cluster.client() as client, client.session() as session:
            once = partial(dates.once, session, at_most_once=at_most_once)
            assert await once(0)
            for _ in range(2):
                dates.passed_s += 60
                if wrong_by_s > 0 and at_most_once:
                    with pytest.raises(RunFailed, match="60 s ahead"):
                        await once(wrong_by_s)
                else:
                    assert await once(wrong_by_s) == (wrong_by_s > 0)
                assert [await once(0), await once(2)] == [True, False]

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("wrong_by_s", [60, -60])
def test_a_member_that_comes_back_settles_whether_a_run_was_early(monkeypatch, wrong_by_s):
    async def scenario(cluster):
        leader = await cluster.leader()
        wrong, away = (name for name in cluster.names if name != leader)
        await trio.sleep(3)
        dates = Dates(monkeypatch, cluster, wrong, wrong_by_s)
        await cluster.kill(away)
        async with cluster.client() as client, client.session() as session:
            assert await dates.once(session, max(wrong_by_s, 0))
            await cluster.start(away)
            await trio.sleep(3)
            dates = Dates(monkeypatch, cluster, wrong, wrong_by_s)
            assert await dates.once(session, 0) == (wrong_by_s > 0)
            dates.passed_s += 60
            assert await dates.once(session, min(wrong_by_s, 0)) == (wrong_by_s > 0)

    play(scenario)


def test_a_clock_that_is_behind_repeats_no_forgotten_period(monkeypatch):
    async def scenario(cluster):
        dates = Dates(monkeypatch, cluster, await cluster.leader(), -180)
        async with cluster.client() as client, client.session() as session:
            for _ in range(3):
                assert await dates.once(session, 0, at_most_once=True)
                dates.passed_s += 60
            with pytest.raises(RunFailed, match="180 s behind"):
                await dates.once(session, -180)

    monkeypatch.setattr(caller, "PERIODS_KEPT", 2)
    play(scenario)


@on_a_node
async def test_more_callers_than_a_node_gives_overviews_need_no_wait(session, monkeypatch):
    monkeypatch.setattr("coord.node.peers.fan_out.FAN_OUTS_OPEN_MAX", 1)
    async with trio.open_nursery() as callers:
        for name in "abcd":
            callers.start_soon(partial(session.once, name, succeed, every=60, wait=0))


@on_a_node
async def test_bad_arguments_change_nothing(client, session):
    for call in (
        *(partial(session.once, name, fail, id="a") for name in ("", "a\nb", "x" * 257, b"\xff")),
        *(partial(session.once, "j", fail, every=one) for one in (None, 0, -5, 1.5, "60", "daily", float("nan"))),
        partial(session.once, "j", fail, every=5, id="a"),
        partial(session.once, "j", fail, id=""),
        *(partial(session.partitions, "g", names, fail) for names in ([], ["a", "a"], [""], "abc", [1])),
        partial(client.queue("q").claim, session, attempts=0),
        *(partial(client.put, "k", b"", ttl=ttl) for ttl in (0, -1, "5")),
        partial(client.put, "k", b"", ttl=5, lease=session.lease),
        partial(client.put, "", b"", ttl=5),
    ):
        with pytest.raises((ValueError, TypeError, InvalidArgument)):
            await call()
    assert (await keys(client), len(await client.leases())) == ([], 1)


@on_a_node
async def test_a_key_expires_after_its_last_ttl(client):
    for key, ttl in (("a", 3), ("b", 3), ("b", 30), ("c", 3), ("c", None)):
        await client.put(key, b"", ttl=ttl)
    await trio.sleep(2.5)
    assert await keys(client) == [b"a", b"b", b"c"]
    await trio.sleep(3)
    assert await keys(client) == [b"b", b"c"]


@on_a_node
async def test_an_item_comes_back_first_and_is_then_set_aside(client, session):
    queue = client.queue("q")
    seen = []
    for value in (b"bad", b"good"):
        await queue.put(value)
    for _ in range(2):
        with suppress(LockLost):
            async with client.session() as dying, queue.claim(dying, attempts=2) as item:
                seen.append((item.value, item.attempt))
                await client.lease_revoke(dying.lease)
    async with queue.claim(session, attempts=2, wait=0) as item:
        assert [*seen, (item.value, item.attempt)] == [(b"bad", 1), (b"bad", 2), (b"good", 1)]
    assert await client.queue("q/set-aside").get() == b"bad"
    for wait in (0, 1):
        with pytest.raises(TimeoutError):
            await queue.claim(session, wait=wait).__aenter__()
    assert await keys(client) == []


@on_a_node
async def test_get_takes_a_claimed_item_only_when_it_has_come_back(client, session, nursery):
    queue = client.queue("q")
    got = []

    async def get():
        got.append(await queue.get())

    await queue.put(b"a")
    with suppress(KeyError):
        async with queue.claim(session):
            with unfenced():
                nursery.start_soon(get)
            await trio.sleep(1)
            assert not got
            raise KeyError
    await trio.sleep(1)
    assert (got, await keys(client)) == ([b"a"], [])


@on_a_node
async def test_each_transaction_may_be_applied_twice(client, session, monkeypatch):
    await client.queue("q").put(b"a")
    call = Driver.call
    last = None

    async def lose_first_answer(driver, is_write, code, arguments, *rest, **options):
        nonlocal last
        answer = await call(driver, is_write, code, arguments, *rest, **options)
        if is_write and code == Op.TXN and arguments is not last:
            last = arguments
            raise OutcomeUnknown("no answer")
        return answer

    monkeypatch.setattr(Driver, "call", lose_first_answer)
    async with client.queue("q").claim(session) as item:
        assert (item.value, item.attempt) == (b"a", 1)
    assert await keys(client) == []
    assert await session.once("job", succeed, id="a", at_most_once=True)
    assert [one.status for one in await client.runs("job")] == ["succeeded"]


@on_a_node
async def test_idle_workers_add_no_requests_to_an_item(client, session, nursery):
    async def work(queue):
        while True:
            async with queue.claim(session):
                await trio.sleep(0.05)

    requests = []
    for workers in (3, 40):
        queue = client.queue(f"q{workers}")
        for _ in range(workers):
            nursery.start_soon(work, queue)
        await trio.sleep(1)
        before = client._core.next_id()
        await queue.put(b"a")
        await trio.sleep(1)
        requests.append(client._core.next_id() - before)
        assert await keys(client, f"q{workers}/") == [], "an idle worker stores nothing"
    assert requests[1] <= requests[0] + 5


@on_a_node
async def test_a_worker_that_joins_or_leaves_moves_only_its_share(client, nursery):
    owners = {}
    starts = []
    scopes = [trio.CancelScope() for _ in range(4)]

    async def work(number, partition):
        assert partition.name not in owners
        owners[partition.name] = number
        starts.append(number)
        try:
            await trio.sleep_forever()
        finally:
            del owners[partition.name]

    async def worker(number):
        async with client.session() as session:
            with scopes[number]:
                await session.partitions("g", map(str, range(131)), partial(work, number))
            await trio.sleep_forever()

    for number in range(4):
        nursery.start_soon(worker, number)
        await trio.sleep(1)
        assert starts == [number] * (131 // (number + 1))
        starts.clear()
    scopes[0].cancel()
    await trio.sleep(1)
    assert (len(starts), Counter(owners.values())) == (33, {1: 44, 2: 44, 3: 43})


@on_a_node
async def test_an_error_of_the_work_frees_all_partitions(client, session):
    with pytest.raises(KeyError):
        await session.partitions("g", ["a", "b"], fail)
    assert await keys(client) == []
