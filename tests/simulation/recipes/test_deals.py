"""Real clients ask simulated members for items and turns: what a crowd costs, and what ends or resumes a wait."""

from __future__ import annotations

import logging
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from random import Random

import pytest
import trio

from coord.client.driver import Driver
from coord.client.updates.aio import Updates
from coord.codec import decode
from coord.errors import Code, DeadlineExceeded, LockUnreachable, PermissionDenied, Unavailable
from coord.mvcc.auth.store import SYSTEM
from coord.node.core.request import CallbackSink
from coord.node.deals.waits import DealWaits
from coord.protocol.ops import Method
from coord.protocol.peer.messages import Call
from simulators.nodes.scenarios.safety import others, play
from tests.client.updates.rig import add_one, gather


def on(size, **options):
    """Make a test of a scenario, which gets the cluster and a nursery before the test's own arguments."""

    def decorate(scenario):
        def test(request):
            code = scenario.__code__
            arguments = map(request.getfixturevalue, code.co_varnames[2 : code.co_argcount])

            async def main(cluster):
                async with trio.open_nursery() as nursery:
                    await scenario(cluster, nursery, *arguments)
                    nursery.cancel_scope.cancel()

            play(main, size=size, founds_newest=True, **options)

        return test

    return decorate


@asynccontextmanager
async def crowd(cluster, count, **options):
    """Open clients that are tied to the members in turn."""
    async with AsyncExitStack() as stack:
        tied = (
            cluster.client(f"c{one}", endpoints=[cluster.names[one % len(cluster.names)]], **options)
            for one in range(count)
        )
        yield [await stack.enter_async_context(one) for one in tied]


def requests(cluster):
    counts = (member.host.listener.metrics.client_requests_total for member in cluster.members.values())
    return sum(count for of_member in counts for name, count in of_member.items() if name != "lease_keep_alive")


def callers(cluster):
    return len(cluster.node(cluster.leader_now()).dealer.tables.callers)


async def keep_getting(client, got):
    while True:
        got.append(await client.queue("q").get())


async def keep_claiming(client, got):
    async with client.session(600) as session:
        while True:
            async with client.queue("q").claim(session) as item:
                got.append(item.value)


async def worker_at(cluster, member, got, name="worker", **options):
    async with cluster.client(name, endpoints=[member] if member else (), **options) as client:
        await keep_getting(client, got)


async def add_app(root, *ranges):
    for name in ("root", "app"):
        await root.user_add(name, "secret")
    await root.user_grant("root", "root")
    await root.role_add("app")
    await root.user_grant("app", "app")
    for key, options in ranges:
        await root.role_grant("app", "readwrite", key, **options)
    await root.auth_enable(insecure=True)


ROOT, APP = ({"user": name, "password": "secret"} for name in ("root", "app"))

# -- what a crowd costs


@pytest.mark.slow
@pytest.mark.parametrize(("work", "workers", "allowed"), [(keep_claiming, 16, 5), (keep_getting, 24, 4)])
def test_an_item_for_idle_workers_at_three_members_takes_few_requests(work, workers, allowed):
    async def scenario(cluster):
        got = []
        async with crowd(cluster, workers + 1) as (producer, *clients), trio.open_nursery() as nursery:
            for client in clients:
                nursery.start_soon(work, client, got)
            await cluster.advance(2)
            before = requests(cluster)
            for number in range(20):
                await producer.queue("q").put(b"%d" % number)
                await cluster.advance(0.05)
            assert got == [b"%d" % number for number in range(20)]
            assert requests(cluster) - before <= allowed * 20
            nursery.cancel_scope.cancel()

    play(scenario, founds_newest=True)


@pytest.mark.slow
@pytest.mark.parametrize("padding", [0, 9000])
def test_a_crowd_updates_one_key_with_few_requests(padding):
    async def scenario(cluster):
        async def count(client):
            for _ in range(4):
                await client.update("n", lambda value: add_one(value).ljust(padding))

        async with crowd(cluster, 30, namespace="shop/") as clients:
            before = requests(cluster)
            assert await gather(*(partial(count, client) for client in clients)) == [None] * 30
            assert requests(cluster) - before < 5 * 120
            assert int((await clients[0].get("n")).value) == 120

    play(scenario, founds_newest=True)


@pytest.mark.slow
@on(3)
async def test_transfers_of_many_clients_between_few_keys_all_succeed(cluster, nursery):
    attempts = []

    def move(values):
        attempts.append(values)
        return [b"%d" % (int(value or 0) + by) for value, by in zip(values, (-1, 1), strict=True)]

    random = Random(1)
    async with crowd(cluster, 20) as clients:
        calls = [partial(client.update_together, random.sample("abcdefghij", 2), move) for client in clients * 10]
        assert all(isinstance(outcome, int) for outcome in await gather(*calls))
        assert len(attempts) <= 4 * len(calls)
        assert sum([int(pair.value) async for pair in clients[0].range("a", range_end="k")]) == 0


@on(1)
async def test_callers_whose_change_raises_pass_their_turns_on_at_once(cluster, nursery):
    def sell(value):
        if value == b"2":
            raise LookupError
        return add_one(value)

    async with crowd(cluster, 12) as clients:
        began = trio.current_time()
        outcomes = await gather(*(partial(client.update, "n", sell) for client in clients))
        assert sum(isinstance(one, LookupError) for one in outcomes) == 10
        assert trio.current_time() - began < 0.2


@on(1)
async def test_a_wait_for_a_turn_ends_with_the_timeout_and_writes_nothing(cluster, nursery):
    async def hold(hand):
        await cluster.connection("n1").request(Method.DEAL, [3, hand, [b"n"], [], 2000], 5)

    async with crowd(cluster, 1) as (client,):
        await client.put("n", b"0")
        for hand in range(1, 9):
            nursery.start_soon(hold, hand)
        await client.update("n", add_one)
        Updates.of(client._driver).lines.idle[b"n"].pace.note_rival(trio.current_time())
        began = trio.current_time()
        with pytest.raises(DeadlineExceeded):
            await client.update_together(["n", "m"], lambda _: [b"2", b"2"], timeout=1)
        assert trio.current_time() - began == pytest.approx(1, abs=0.01)
        assert (await client.get("n")).value == b"1"


# -- what resumes a wait


async def kill_leader(cluster, leader, follower):
    await cluster.kill(leader)


async def silence_leader(cluster, leader, follower):
    cluster.silence(leader)


async def stop_leader(cluster, leader, follower):
    await cluster.stop(leader)


async def reset_links(cluster, leader, follower):
    cluster.reset(leader, follower)


async def hand_over(cluster, leader, follower):
    async with cluster.client() as client:
        await client.move_leader(cluster.members[follower].member_id)


@pytest.mark.slow
@pytest.mark.parametrize("fault", [kill_leader, silence_leader, stop_leader, reset_links, hand_over])
def test_a_wait_at_a_follower_resumes(fault):
    async def scenario(cluster):
        leader, follower, other = await others(cluster)
        got = []
        async with trio.open_nursery() as nursery, cluster.client(endpoints=[other], timeout=20) as producer:
            nursery.start_soon(worker_at, cluster, follower, got)
            await cluster.advance(1)
            await fault(cluster, leader, follower)
            await producer.queue("q").put(b"a")
            await cluster.advance(1)
            assert (got, callers(cluster)) == ([b"a"], 1)
            nursery.cancel_scope.cancel()

    play(scenario, founds_newest=True)


@pytest.mark.slow
@on(3)
async def test_a_worker_leaves_a_member_that_is_cut_off(cluster, nursery):
    leader, *rest = await others(cluster)
    got = []
    nursery.start_soon(worker_at, cluster, "", got)
    await cluster.advance(1)
    cluster.partition([leader], rest)
    async with cluster.client(endpoints=rest, timeout=20) as producer:
        await producer.queue("q").put(b"a")
    await cluster.advance(4)
    assert got == [b"a"]


@pytest.mark.slow
@pytest.mark.parametrize("end", ["cancel", "kill the worker", "kill its member"])
def test_no_item_is_dealt_to_a_wait_that_has_ended(end):
    async def scenario(cluster):
        leader, follower, _ = await others(cluster)
        got = []

        async def wait():
            async with cluster.client(endpoints=[follower]) as client:
                with scope:
                    await client.queue("q").get()
                await trio.sleep_forever()

        scope = trio.CancelScope()
        cluster.launch("gone", wait)
        await cluster.advance(1)
        async with trio.open_nursery() as nursery, cluster.client() as producer:
            nursery.start_soon(worker_at, cluster, leader, got)
            if end == "cancel":
                scope.cancel()
            else:
                await cluster.kill("gone" if end == "kill the worker" else follower, power=False)
            await cluster.advance(0.5)
            await producer.queue("q").put(b"a")
            await cluster.advance(0.05)
            assert got == [b"a"]
            nursery.cancel_scope.cancel()

    play(scenario, founds_newest=True)


@pytest.mark.parametrize("claims", [True, False])
def test_a_lone_worker_that_is_cancelled_after_its_deal_still_gets_the_items_in_order(monkeypatch, claims):
    async def scenario(cluster):
        _, follower, _ = await others(cluster)
        call = Driver.call

        async def cancelled(driver, is_write, code, *rest, **options):
            answer = await call(driver, is_write, code, *rest, **options)
            if code == Method.DEAL and not scope.cancel_called:
                scope.cancel()
                await trio.lowlevel.checkpoint()
            return answer

        async with cluster.client(endpoints=[follower]) as client:
            for value in (b"a", b"b"):
                await client.queue("q").put(value)
            monkeypatch.setattr(Driver, "call", cancelled)
            got = []
            with trio.CancelScope() as scope:
                await (keep_claiming if claims else keep_getting)(client, got)
            with trio.move_on_after(0.2):
                await keep_getting(client, got)
            assert got == [b"a", b"b"]

    play(scenario, founds_newest=True)


@on(1)
async def test_a_cancel_ends_a_wait_and_a_member_of_a_later_release_is_refused(cluster, nursery, monkeypatch):
    node = cluster.node("n1")
    replies = []
    sink = CallbackSink(SYSTEM, lambda reply: replies.append(decode(reply)[2:]))
    for request_id, method, arguments in ((1, Method.DEAL, [1, 7, [b"q/"], [], 500]), (2, Method.CANCEL, [1])):
        node.dispatcher.dispatch(sink, request_id, method, 1000, arguments)
        await cluster.advance(0.2)
    assert (replies[0], replies[1][1][0], callers(cluster)) == ([[1]], Code.CANCELED, 0)
    monkeypatch.setattr(DealWaits, "_send_reply", lambda _, call, reply: sink.reply(reply))
    for later in ([9, 7, [], [], 0], [1, 7, [b"q/"], [], 500, False, 1, "more"]):
        assert node.deals.receive(Call(2, node.member_id, 3, Method.DEAL, 1000, later))
    assert [error[0] for _, error in replies[2:]] == [Code.INVALID_ARGUMENT, Code.UNIMPLEMENTED]


@on(3)
async def test_a_frozen_worker_delays_an_item_by_half_a_second(cluster, nursery):
    _, follower, _ = await others(cluster)
    cluster.launch("frozen", worker_at, cluster, follower, [], "")
    await cluster.advance(1)
    cluster.pause("frozen")
    got = []
    nursery.start_soon(worker_at, cluster, follower, got)
    async with cluster.client() as producer:
        await cluster.advance(1)
        await producer.queue("q").put(b"a")
        for after_s, expected in ((0.4, []), (0.2, [b"a"])):
            await cluster.advance(after_s)
            assert got == expected


@on(3)
async def test_items_are_due_by_the_clock_of_the_leader_even_if_that_is_corrected(cluster, nursery):
    leader, follower, _ = await others(cluster)
    right = cluster.node(leader).leases.wall_clock
    cluster.node(follower).leases.wall_clock = lambda: right() + 500
    got = []
    nursery.start_soon(worker_at, cluster, follower, got)
    async with cluster.client() as producer, cluster.client() as late:
        await producer.queue("q").put(b"a", delay=3)
        for after_s, expected in ((2.9, []), (0.15, [b"a"])):
            await cluster.advance(after_s)
            assert got == expected
        cluster.node(leader).leases.wall_clock = lambda: right() + 86_400
        await late.queue("q").put(b"b", delay=100)
        await cluster.advance(1)
        cluster.node(leader).leases.wall_clock = right
        await cluster.advance(1)
        assert got == [b"a", b"b"]


@on(3)
async def test_a_deposed_leader_reports_no_empty_queue_and_gives_no_turn(cluster, nursery):
    leader, *rest = await others(cluster)
    await cluster.advance(1)
    cluster.partition([leader], rest)
    for wanted, key in ((2, b"q/"), (3, b"n")):
        with pytest.raises((Unavailable, DeadlineExceeded)):
            await cluster.connection(leader).request(Method.DEAL, [wanted, 1, [key], [], 100], 5)


# -- users


@pytest.mark.slow
@on(3)
async def test_a_worker_needs_only_the_ranges_of_its_queue_and_only_while_it_may_read_them(cluster, nursery):
    _, follower, _ = await others(cluster)
    own = [("q/0", {"range_end": "q/ffffg"}), ("q/records/", {"prefix": True}), ("q/held/", {"prefix": True})]
    async with cluster.client(**ROOT) as root:
        await add_app(root, *own, ("q/set-aside/", {"prefix": True}))
        async with cluster.client(endpoints=[follower], **APP) as client, client.session() as session:
            await root.queue("q").put(b"a")
            async with client.queue("q").claim(session) as item:
                assert item.value == b"a"
            with pytest.raises(PermissionDenied):
                await client.queue("other").get()
            with pytest.raises(PermissionDenied):
                await client._driver.call(False, Method.DEAL, [3, 1, [b"q/1"], [b"secret"], 100])

            async def forbid():
                await cluster.advance(1)
                await root.role_revoke("app", "q/held/", prefix=True)

            nursery.start_soon(forbid)
            with pytest.raises(PermissionDenied), trio.fail_after(2):
                await client.queue("q").get()
            assert callers(cluster) == 0


@pytest.mark.slow
@on(3)
async def test_the_waits_for_a_queue_are_one_watch_and_beyond_the_limit_a_worker_polls(cluster, nursery):
    leader, follower, _ = await others(cluster)
    async with cluster.client(**ROOT) as root:
        await add_app(root, ("", {"prefix": True}))
        await root.user_limit("app", watches=1)
        async with cluster.client(endpoints=[follower], **APP) as client:
            got = []

            async def get(name):
                got.append(await client.queue(name).get())

            for name in ("q", "q", "q", "other"):
                nursery.start_soon(get, name)
                await cluster.advance(0.2)
            assert [cluster.node(one).watches.by_user["app"] for one in (leader, follower)] == [0, 1]
            assert callers(cluster) == 3
            for name in ("other", "q", "q", "q"):
                await root.queue(name).put(name.encode())
                await cluster.advance(1)
            assert got == [b"other", b"q", b"q", b"q"]
            assert not cluster.node(follower).watches.by_user


# -- members of 2.0


@pytest.mark.slow
@pytest.mark.parametrize("old", ["member", "leader"])
def test_with_an_old_member_a_worker_names_the_step_and_an_update_goes_on(monkeypatch, caplog, old):
    async def scenario(cluster):
        _, follower, _ = await others(cluster)
        async with (
            crowd(cluster, 3) as clients,
            cluster.client(endpoints=[follower]) as client,
            trio.open_nursery() as nursery,
        ):
            with monkeypatch.context() as patch:
                if old == "member":
                    patch.delitem(cluster.node(follower).dispatcher._handlers, Method.DEAL)
                else:
                    receive = DealWaits.receive
                    patch.setattr(
                        DealWaits, "receive", lambda waits, one: not hasattr(one, "method") and receive(waits, one)
                    )
                await client.queue("q").put(b"a")
                async with client.session() as session:
                    for wait in (0, 2):
                        with pytest.raises(LockUnreachable, match="upgrade all members"):
                            await client.queue("q").claim(session, wait=wait).__aenter__()
                await gather(*(partial(one.update, "n", add_one) for one in (*clients, client) * 3))
                assert (await client.get("n")).value == b"12"
                caplog.clear()
                got = []
                nursery.start_soon(keep_getting, client, got)
                await cluster.advance(3)
                assert ["upgrade all members" in one.message for one in caplog.records] == [True]
            await cluster.advance(1)
            assert got == [b"a"]
            nursery.cancel_scope.cancel()

    with caplog.at_level(logging.WARNING, "coord"):
        play(scenario, founds_newest=True)
