"""Calls over long and narrow links, in a simulated cluster (S29, S45)."""

from __future__ import annotations

from functools import partial
from itertools import permutations

import pytest
import trio

from coord import op
from coord.errors import ApiError, CoordError, DeadlineExceeded
from coord.testing import open_cluster, run_seeded
from coord.testing.sim.node import SimSettings

pytestmark = pytest.mark.slow
FAR_S = 0.17
NEAR_S = 0.02
VALUES = {f"data/{number}": bytes(1_000) for number in range(10)}


def play(scene, seed=1, size=3):
    async def main():
        async with open_cluster(size, seed=seed) as sim:
            await scene(sim)

    run_seeded(seed, main)


async def took_s(call):
    began = trio.current_time()
    await call
    return trio.current_time() - began


async def beside_a_follower(sim):
    """Put the program `app` and one follower far from the rest, and return that follower."""
    near = min(set(sim.names) - {await sim.leader()})
    for one, other in permutations([*sim.names, "app"], 2):
        if (one in (near, "app")) != (other in (near, "app")):
            sim.slow(one, other, FAR_S / 2)
    return near


async def read_for(client, seconds):
    """Return how long the last read took."""
    for _ in range(2 * seconds):
        await client.get("k", serializable=True)
        await trio.sleep(0.5)
    return await took_s(client.get("k", serializable=True))


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("seed", range(2))
def test_serializable_reads_find_the_near_member_and_others_stay_at_the_leader(seed):
    async def scene(sim):
        await beside_a_follower(sim)
        async with sim.client("app", namespace="shop/") as client:
            await client.put("k", b"v")
            await trio.sleep(10)
            assert len(client._core.connections) == 2
            assert await read_for(client, 2) < NEAR_S
            assert len(client._core.connections) <= 3
            assert await took_s(anext(client.range("k", prefix=True, serializable=True))) < NEAR_S
            assert await took_s(client.txn(then=[op.get("k", serializable=True)])) < NEAR_S
            mixed = await client.txn(then=[op.get("k", serializable=True), op.get("k")])
            limited = await client.range_response("k", limit=1)
            assert mixed.header.member_id == limited.header.member_id == sim.node(await sim.leader()).member_id

    play(scene, seed, 5)


def test_reads_stay_at_the_leader_on_a_lan_and_follow_a_later_change():
    async def scene(sim):
        leader = sim.node(await sim.leader())
        async with sim.client("app") as client:
            await trio.sleep(5)
            dialed = sim.network.dialed
            await read_for(client, 3)
            assert (await client.range_response("k", serializable=True)).header.member_id == leader.member_id
            assert sim.network.dialed == dialed
            await beside_a_follower(sim)
            assert await read_for(client, 9) < NEAR_S

    play(scene)


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_near_member_that_lags_shows_nothing_older_than_the_answer_to_a_write(is_refused):
    async def scene(sim):
        near = await beside_a_follower(sim)
        async with sim.client("app") as client, sim.client("other", endpoints=[await sim.leader()]) as other:
            assert await read_for(client, 5) < NEAR_S
            sim.node(near).applier.is_held = True
            await (other if is_refused else client).put("k", b"new")
            if is_refused:
                with pytest.raises(ApiError, match="lease not found"):
                    await client.put("k", b"", lease=7)
            assert (await client.get("k", serializable=True)).value == b"new"

    play(scene)


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("fault", ["cut", "kill", "pause"])
def test_a_program_that_only_reads_leaves_a_near_member_that_fails_and_comes_back(fault):
    async def scene(sim):
        near = await beside_a_follower(sim)
        far = sorted(set(sim.names) - {near})
        async with sim.client("app") as client, sim.client("other", endpoints=far) as other:
            assert await read_for(client, 5) < NEAR_S
            if fault == "cut":
                sim.partition([near], far)
            elif fault == "kill":
                await sim.kill(near)
            else:
                sim.pause(near)
            await other.put("k", b"new")
            assert await read_for(client, 6) < FAR_S + NEAR_S
            assert (await client.get("k", serializable=True)).value == b"new"
            if fault == "cut":
                sim.network.heal()
            elif fault == "kill":
                await sim.start(near)
            else:
                sim.resume(near)
            assert await read_for(client, 22) < NEAR_S

    play(scene)


async def narrowed(sim, client, seconds):
    """Let all values take so long to reach the client. Return a list that gets the size of each large answer."""
    await client.put_many({**VALUES, "large": b"".join(VALUES.values())})
    await trio.sleep(5)
    for name in sim.names:
        sim.narrow(name, "app", 10_000 / seconds)
    sizes = []

    def on_send(link, message):
        if link.peer == "app" and len(message) > 5_000:
            sizes.append(len(message))

    sim.network.on_send = on_send
    return sizes


LARGE_ANSWERS = {
    "list": (12, lambda client: client.range_response("data/", prefix=True)),
    "get": (7, lambda client: client.get("large")),
    "txn": (7, lambda client: client.txn(then=[op.get("large")])),
    "write": (7, lambda client: client.txn(then=[op.get("large"), op.put("k", b"")])),
    "delete": (7, lambda client: client.delete_response("data/", prefix=True, prev_kv=True)),
}


@pytest.mark.nightly_but(2)
@pytest.mark.parametrize("name", LARGE_ANSWERS)
def test_an_answer_that_keeps_arriving_is_fetched_once_and_outlasts_the_timeout(name):
    seconds, call = LARGE_ANSWERS[name]

    async def scene(sim):
        async with sim.client("app") as client, client.watch("other"):
            sizes = await narrowed(sim, client, seconds)
            assert seconds < await took_s(call(client)) < seconds + 1
            assert len(sizes) == 1

    play(scene)


def test_small_calls_and_a_lock_do_not_wait_behind_a_list():
    async def scene(sim):
        async with sim.client("app") as client, client.lock("job"):
            sizes = await narrowed(sim, client, 15)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(LARGE_ANSWERS["list"][1], client)
                await trio.sleep(1)
                assert await took_s(client.get("k")) < 1.5
                assert await took_s(client.put("k", b"")) < 1.5
            assert len(sizes) == 1

    play(scene)


@pytest.mark.parametrize("size", [1, 3])
def test_an_answer_that_stalls_is_asked_for_elsewhere_or_times_out(size):
    async def scene(sim):
        async def stall():
            await trio.sleep(6)
            sim.cut(await sim.leader(), "app")

        async with sim.client("app") as client, trio.open_nursery() as nursery:
            await narrowed(sim, client, 8)
            nursery.start_soon(stall)
            if size == 3:
                assert 14 < await took_s(client.range_response("data/", prefix=True)) < 15.5
            else:
                with trio.fail_after(11.1), pytest.raises(DeadlineExceeded):
                    await client.range_response("data/", prefix=True)

    play(scene, size=size)


@pytest.mark.parametrize("size", [1, 3])
def test_a_large_get_behind_a_list_gets_its_time(size):
    async def scene(sim):
        async with sim.client("app") as client, trio.open_nursery() as nursery:
            await narrowed(sim, client, 7)
            nursery.start_soon(LARGE_ANSWERS["list"][1], client)
            await trio.sleep(0.3)
            assert len((await client.get("large")).value) == 10_000

    play(scene, size=size)


def test_a_read_ends_although_each_of_its_links_breaks_halfway():
    async def scene(sim):
        async def reset():
            while True:
                await trio.sleep(3)
                sim.network.reset(sim.names[0], "app")

        async with sim.client("app") as client, trio.open_nursery() as nursery:
            await narrowed(sim, client, 8)
            nursery.start_soon(reset)
            with trio.fail_after(15), pytest.raises(CoordError):
                await client.get("large")
            nursery.cancel_scope.cancel()

    play(scene, size=1)


@pytest.fixture
def large_segments(monkeypatch):
    monkeypatch.setattr("coord.testing.cluster.SimSettings", partial(SimSettings, segment_bytes=2**19))


LARGE_WRITES = {
    "put": lambda client: client.put("k", bytes(120_000)),
    # The default fence would add its bytes to each of these puts.
    "beyond the window": lambda client: client.put_many({f"{n:04}": bytes(93) for n in range(1_200)}, fence=False),
}


@pytest.mark.parametrize("name", LARGE_WRITES)
def test_a_write_that_keeps_arriving_is_sent_once_and_costs_no_lock(name, large_segments):
    async def scene(sim):
        sizes = []
        async with sim.client("app") as client, client.lock("job"):
            await trio.sleep(2.2)
            await client.put("k", b"")
            for member in sim.names:
                sim.narrow("app", member, 10_000)
            sim.network.on_send = lambda link, message: link.name == "app" and sizes.append(len(message))
            assert 11 < await took_s(LARGE_WRITES[name](client)) < 14
            assert sum(sizes) < 130_000

    play(scene)


def test_a_large_write_on_a_lan_without_a_quorum_ends_at_its_timeout(large_segments):
    async def scene(sim):
        async with sim.client("app") as client:
            await client.put("k", b"")
            await trio.sleep(2)
            for pair in permutations(sim.names, 2):
                sim.cut(*pair)
            with trio.fail_after(5.1), pytest.raises(CoordError):
                await LARGE_WRITES["put"](client)

    play(scene)


def test_a_user_reads_near_and_only_what_it_may():
    async def scene(sim):
        async with sim.client("admin") as admin:
            await admin.put("shop/k", b"v")
            await admin.set_cluster_version()
            for name in ("root", "shop"):
                await admin.user_add(name, "secret")
                await admin.role_add(name)
                await admin.user_grant(name, name)
            await admin.role_grant("shop", "read", "shop/k")
            await admin.auth_enable(insecure=True)
        await beside_a_follower(sim)
        async with sim.client("app", user="shop", password="secret", namespace="shop/") as client:
            assert await read_for(client, 5) < NEAR_S
            assert (await client.get("k", serializable=True)).value == b"v"
            with pytest.raises(ApiError, match="permission denied"):
                await client.get("other", serializable=True)

    play(scene)
