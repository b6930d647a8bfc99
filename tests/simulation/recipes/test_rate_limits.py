"""`rate_limit` on simulated clusters: wrong clocks, restricted users, full stores and faults."""

from __future__ import annotations

import time
from functools import partial

import pytest
import trio
from attrs import evolve

from coord import CoordError, Limit, LockLost, OutcomeUnknown
from coord.client.updates.buckets import key_of
from coord.client.updates.rates import CLOCK_KEPT_S, LIMITS_MAX, SWEPT
from coord.errors import QuotaExceeded
from simulators.nodes.scenarios.safety import others
from simulators.nodes.scenarios.safety import play as play_scenario
from tests.client.connection import test_auth_changes
from tests.client.updates.rig import before_write, gather
from tests.client.updates.test_rate_limit import EPOCH_S, FULL, KEY, PREFIX, SWEEPER, keys, refusal


def set_date(cluster, epoch_s=EPOCH_S):
    for member in cluster.members.values():
        member.host.settings = evolve(member.host.settings, epoch_s=epoch_s)


def play(scenario, seed=1, **options):
    """Run a scenario on a cluster that can add to buckets."""

    async def dated(cluster):
        set_date(cluster)
        await scenario(cluster)

    play_scenario(dated, seed, founds_newest=True, **options)


def test_the_clock_of_a_host_does_not_matter(monkeypatch):
    async def scenario(cluster):
        async with cluster.client("a") as one, cluster.client("b") as two:
            waits = []
            for number, client in enumerate([one, two] * 8):
                now_s = 1_800_000_000 + 300 * number
                with monkeypatch.context() as patch:
                    patch.setattr(time, "time", partial(float, now_s))
                    patch.setattr(time, "time_ns", partial(int, now_s * 10**9))
                    waits.append(await refusal(client))
            assert waits.count(0) == 10

    play(scenario, size=1)


@pytest.mark.parametrize("ahead_s", [-300, 300])
def test_the_limit_holds_again_soon_after_the_leaders_clock_has_jumped(ahead_s):
    async def scenario(cluster):
        async with cluster.client("a") as one, cluster.client("b") as two:
            await refusal(one, cost=10)
            set_date(cluster, EPOCH_S + ahead_s)
            await trio.sleep(CLOCK_KEPT_S)
            assert [await refusal(client) for client in [one, two] * 8].count(0) == 10

    play(scenario, size=1)


@pytest.mark.slow
def test_a_restricted_user_in_a_namespace():
    async def scenario(cluster, root):
        set_date(cluster)
        await root.auth_enable(insecure=True)
        await root.role_add("one")
        await root.role_grant("one", "readwrite", b"app/" + KEY)
        await root.user_revoke("bob", "app")
        await root.user_grant("bob", "one")
        sweeper = b"app/" + key_of(PREFIX, SWEEPER.encode(), 100)
        await root.role_grant("one", "readwrite", sweeper)
        await root.put(b"app/" + PREFIX + b"x", b"0" * 19)
        for user in ("ann", "bob"):
            async with cluster.client(user, user=user, password="old", namespace="app/") as client:
                await client.rate_limit_together([Limit("r", 10, 100), Limit("r", 10, 100, key=SWEEPER)], cost=5)
                assert bool(await refusal(client, cost=5, limit=9)) is True
        assert [kv.key async for kv in root.range("", prefix=True)] == [b"app/" + KEY, sweeper]

    test_auth_changes.play(scenario)


def test_a_full_quota_makes_room_for_a_new_bucket_if_one_is_idle():
    async def scenario(cluster):
        async with cluster.client() as client:
            await client.quota_set(PREFIX, keys_max=1)
            await refusal(client)
            with pytest.raises(QuotaExceeded):
                await refusal(client, key="last")
            await trio.sleep(11)
            assert await refusal(client, key="last") == 0
            assert await keys(client) == [key_of(PREFIX, b"last", 100)]

    play(scenario, size=1)


@pytest.mark.parametrize("length", [1, 50, 300])
def test_a_sweep_fits_the_smallest_limit_on_requests(length):
    async def scenario(cluster):
        async with cluster.client() as client:
            for number in range(SWEPT):
                await client.put(b"%sx%02d%s" % (PREFIX, number, b"k" * length), FULL)
            await refusal(client, key=SWEEPER)
            await trio.sleep(1)
            assert await keys(client) == [key_of(PREFIX, SWEEPER.encode(), 100)]

    play(scenario, size=1, max_request_bytes=1024)


def test_its_writes_are_never_fenced():
    async def scenario(cluster):
        async with cluster.client("a") as client, cluster.client("b") as other:

            async def work():
                async with client.lock("job"):
                    with trio.CancelScope(shield=True):
                        before_write(client, 1, partial(other.delete, "job/", prefix=True, fence=False))
                        admitted.append(await refusal(client))
                        await client.put("fenced", b"")

            admitted = []
            with pytest.raises(LockLost):
                await work()
            assert (admitted, await keys(client)) == ([0], [KEY])

    play(scenario, size=1)


def test_a_write_whose_answer_is_lost_spends_once():
    async def scenario(cluster):
        async with cluster.client("a") as client, trio.open_nursery() as nursery:

            async def reconnect():
                await trio.sleep(0.5)
                cluster.reset("n1", "a")
                cluster.heal()

            async def lose_the_answer():
                cluster.cut("n1", "a")
                nursery.start_soon(reconnect)

            before_write(client, 1, lose_the_answer)
            assert await gather(*[partial(refusal, client, 10, 10_000)] * 3) == [0] * 3
            assert [await refusal(client, 10, 10_000) for _ in range(10)].count(0) == 7
            # The answer is kept even for the most limits with long keys.
            limits = [Limit("r", 10, 10_000, key=str(key) * 2000) for key in range(LIMITS_MAX)]
            await client.rate_limit_together(limits)
            before_write(client, 1, lose_the_answer)
            assert (await client.rate_limit_together(limits)).remaining == 8

    play(scenario, size=1)


@pytest.mark.slow
@pytest.mark.parametrize("idle_s", [2.5, 10])
def test_without_a_quorum_it_fails_as_update_does_whatever_the_wait(idle_s):
    async def scenario(cluster):
        _, *followers = await others(cluster)
        async with cluster.client("a") as client:
            await refusal(client)
            for name in followers:
                await cluster.kill(name)
            await trio.sleep(idle_s)
            calls = (partial(refusal, client, wait=wait) for wait in (0, 60, None))
            with trio.fail_after(6):
                errors = await gather(partial(client.update, "k", bytes), *calls)
            assert len({type(error) for error in errors}) == 1
            assert not isinstance(errors[0], OutcomeUnknown)

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_no_more_than_the_limit_passes_while_leaders_fail(seed):
    async def scenario(cluster):
        admitted = []

        async def call(client, wait):
            while True:
                try:
                    await client.rate_limit("r", 5, 1, wait=wait, timeout=1)
                    admitted.append(trio.current_time())
                except CoordError:
                    await trio.sleep(0.2)

        async def program(name):
            async with cluster.client(name) as client:
                await gather(*(partial(call, client, wait) for wait in (0, 1, None)))

        await cluster.leader()
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for name in "abc":
                nursery.start_soon(program, name)
            for _ in range(2):
                await trio.sleep(2)
                await cluster.kill(leader := await cluster.leader())
                await trio.sleep(1)
                await cluster.start(leader)
            nursery.cancel_scope.cancel()
        assert len(admitted) >= 20
        assert all(count <= 5 + 5 * (at - began) for count, at in enumerate(admitted, 1))

    play(scenario, seed)
