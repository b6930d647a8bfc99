"""Items have ids, by which they are put once, listed and removed. A queue takes no key that is not its own."""

from __future__ import annotations

import logging.handlers
from contextlib import AsyncExitStack, suppress
from functools import partial
from unittest.mock import patch

import pytest
import trio

from coord import op
from coord.client.recipes.queue import inspect, listing
from coord.client.recipes.runner import run
from coord.client.work_keys import catalog, old_ids
from coord.errors import FailedPrecondition, FenceLost, LockLost, PermissionDenied, Unavailable
from coord.node.deals.item_lookup import KEPT_S, ItemLookup
from coord.protocol.ops import Method
from coord.protocol.queues.layout import NO_OLD_IDS, Record, delayed_id, timed_id
from tests.client.updates.rig import gather
from tests.simulation.recipes.test_deals import APP, ROOT, add_app, crowd, on, requests
from tests.simulation.recipes.test_jobs import on_a_node
from tests.simulation.recipes.test_queues import Traffic, done, fail, keys
from tests.uninterrupted import uninterrupted

OLD = "2027011000000001"


async def states(queue):
    return [(one.id, one.state, one.attempts) for one in await queue.items()]


async def finish_as_2_0(client):
    """Delete all waiting items, and leave their names."""
    await client.delete("q/0", range_end="q/g")
    await client.delete("q/records/", prefix=True)


async def put_back_as_2_0(client, item_id):
    value = (await client.get(f"q/set-aside/{item_id}")).value
    await client.txn(then=[op.delete(f"q/set-aside/{item_id}"), op.put(f"q/{item_id}", value)])


async def marker(client):
    return (await client.get("q~coord-queue")).value


async def first_use(client):
    await run(client._driver, catalog.declare_queue(b"q/", "", catalog.ask_once, set()))


# -- ids


@on_a_node
async def test_an_id_is_taken_in_every_state_of_its_item_and_free_afterwards(client, session):
    queue = client.queue("q")

    async def is_taken_as(state, attempts):
        assert not await queue.put(b"twice", id="a", then=[op.put("written", b"")])
        assert await states(queue) == [("a", state, attempts)]

    assert await queue.put(b"1", id="a")
    await is_taken_as("waiting", 0)
    async with queue.claim(session) as item:
        await is_taken_as("running", 1)
        assert (item.id, item.name, await queue.remove("a")) == ("a", "item a of queue 'q'", False)
        await item.hand_back()
    await is_taken_as("waiting", 0)
    for attempt in (1, 2):
        await fail(queue, session, retry_delays=[5])
        await is_taken_as("delayed", attempt)
        await trio.sleep(6)
        await is_taken_as("waiting", attempt)
    async with queue.claim(session) as item:
        assert (item.id, item.value) == ("a", b"1")
        await is_taken_as("running", 3)
    assert (await keys(client), await client.get("written")) == ([], None)
    assert await queue.put(b"2", id="a", delay=1)
    await is_taken_as("delayed", 0)
    assert (await queue.get(), await keys(client)) == (b"2", [])


@pytest.mark.slow
@pytest.mark.parametrize("item_id", [None, "a", OLD, "ü/ ~coord-queue", "x" * 256])
@pytest.mark.parametrize("state", ["waiting", "delayed", "retried", "handed back", "retried and lost"])
def test_an_item_is_removed_by_its_id_and_leaves_no_key(monkeypatch, item_id, state):
    @on_a_node
    async def scenario(client, session):
        queue = client.queue("q")
        await queue.put(b"", id=item_id, delay=100 * (state == "delayed"))
        (listed,) = await queue.items()
        if state.startswith("retried"):
            await fail(queue, session, retry_delays=[1])
        if state in ("handed back", "retried and lost"):
            async with queue.claim(session) as item:
                assert item.id == listed.id == (item_id or item.id)
                await item.hand_back()
        assert not await queue.put(b"", id=listed.id)
        assert [await queue.remove(listed.id) for _ in range(2)] == [True, False]
        assert await keys(client) == []

    scenario(monkeypatch)


@on(3)
async def test_of_many_clients_that_put_one_id_one_succeeds(cluster, nursery):
    async with crowd(cluster, 6, namespace="shop/") as clients:
        puts = [partial(one.queue("q").put, b"", id="a", delay=place % 2) for place, one in enumerate(clients * 2)]
        assert sorted(await gather(*puts)) == [False] * 11 + [True]
        assert sorted(await gather(*(partial(one.queue("q").remove, "a") for one in clients))) == [False] * 5 + [True]


@pytest.mark.parametrize("delays", [(600, 0), (0, 600), (600, 600)])
@pytest.mark.parametrize("ids", [("a", None), (None, "a")])
def test_an_item_of_the_same_microsecond_does_not_share_a_name(monkeypatch, ids, delays):
    @on_a_node
    async def scenario(client, session):
        queue = client.queue("q")
        monkeypatch.setattr(queue._state, "unix_time", lambda: 1e9)
        for item_id, delay in zip(ids, delays, strict=True):
            queue._state._last_us = 0  # as in another client
            await queue.put(b"named" if item_id else b"other", id=item_id, delay=delay)
        assert [one.value for one in await queue.items() if one.id == "a"] == [b"named"]

    scenario(monkeypatch)


@on_a_node
async def test_a_false_condition_takes_no_id_and_wrong_ids_are_refused(client):
    queue = client.queue("q")
    assert not await queue.put(b"", id="a", when=[catalog.create_revision("absent") > 0])
    for wrong in ("", "x" * 257, 7, b"a"):
        for call in (partial(queue.put, b"", id=wrong), partial(queue.remove, wrong)):
            with pytest.raises((TypeError, ValueError), match="id"):
                await call()
    assert await keys(client) == []


@on_a_node
async def test_a_former_holder_removes_nothing(client, session):
    await client.queue("q").put(b"", id="a")
    with suppress(LockLost):
        async with session.lock("l") as lock:
            with uninterrupted():
                await client.delete(lock.key)
                with pytest.raises(FenceLost):
                    await client.queue("q").remove("a")
    assert len(await client.queue("q").items()) == 1


@on_a_node
async def test_names_that_2_0_has_left_are_free_and_are_swept_four_at_a_time(client):
    queue = client.queue("q")
    for number in range(20):
        await queue.put(b"", id=f"left-{number}", delay=number % 2)
    await finish_as_2_0(client)
    assert not await queue.remove("left-1")
    counts = []
    for _ in range(5):
        assert await queue.put(b"", id="left-1")
        await queue.get()
        counts.append(len([key for key in await keys(client) if b"to-show" in key]))
    assert (counts, await keys(client)) == ([16, 12, 8, 4, 0], [])


@on_a_node
async def test_a_sweep_spares_the_names_of_items_in_every_state(client, session):
    queue = client.queue("q")
    for name in ("aside", "retried", "running", "waiting"):
        await queue.put(b"", id=name)
    await fail(queue, session, attempts=1)
    await fail(queue, session, retry_delays=[100])
    async with queue.claim(session):
        before = await keys(client)
        for _ in range(3):
            assert not await queue.put(b"", id="waiting")
        assert await keys(client) == before


@on_a_node
async def test_an_item_that_is_set_aside_frees_its_id_and_is_not_put_back_as_a_duplicate(client, session):
    queue = client.queue("q")
    await queue.put(b"first", id="a")
    await fail(queue, session, attempts=1)
    assert ([one.id for one in await queue.list_set_aside()], await queue.remove("a")) == (["a"], False)
    assert await queue.list_set_aside(after="a") == []
    assert (await queue.put_back(["a"]), await queue.put(b"", id="a")) == (1, False)
    await fail(queue, session, attempts=1)
    assert await queue.put(b"second", id="a")
    (aside,) = await queue.list_set_aside()
    assert (aside.id.endswith("c0d"), await queue.put_back(), await queue.put_back([aside.id])) == (True, 0, 0)
    assert await queue.get() == b"second"
    assert (await queue.put_back(), await states(queue)) == (1, [("a", "waiting", 0)])
    assert (await queue.put(b"", id="a"), await queue.get(), await keys(client)) == (False, b"first", [])


@on_a_node
async def test_an_item_that_2_0_puts_back_has_its_id_again_and_leaves_a_newer_ones_alone(client, session):
    queue = client.queue("q")
    await queue.put(b"first", id="a")
    await fail(queue, session, attempts=1)
    first_id = (await queue.list_set_aside())[0].key[-16:].decode()
    await put_back_as_2_0(client, first_id)
    assert not await queue.put(b"", id="a")
    await fail(queue, session, attempts=1)
    assert await queue.put(b"second", id="a", delay=100)
    await put_back_as_2_0(client, first_id)
    assert (await queue.get(), await queue.put(b"", id="a")) == (b"first", False)


@pytest.mark.slow
@on_a_node
async def test_items_are_listed_if_a_transaction_has_room_for_fewer_reads(client, monkeypatch):
    monkeypatch.setattr(listing, "_GETS_MAX", 1_000)
    ids = [f"{number:03}" for number in range(130)]
    for item_id in ids:
        await client.queue("q").put(b"", id=item_id)
    assert [one.id for one in await client.queue("q").items()] == ids


@on_a_node
async def test_items_are_listed_in_pages_past_other_keys(client, session, monkeypatch):
    monkeypatch.setattr(listing, "_PAGE_ITEMS", 2)
    queue = client.queue("q")
    names = [f"item-{number}" for number in range(7)]
    for name in names:
        await queue.put(name.encode(), id=name, delay=100 * (name >= "item-5"))
    await client.put_many({f"q/{other}": b"" for other in (OLD, "0/1", "0/2", "0/3", "config")})
    async with AsyncExitStack() as claims:
        for _ in range(3):
            await claims.enter_async_context(queue.claim(session))
        whole = await queue.items()
        assert [(one.id, one.value.decode()) for one in whole] == list(zip(names, names, strict=True))
        for place, item in enumerate(whole):
            for after in (item, item.id):
                assert await queue.items(limit=3, after=after) == whole[place + 1 : place + 4]
    assert await queue.items(after=whole[0]) == whole[3:]
    for wrong in ({"after": "item-0"}, {"limit": 0}):
        with pytest.raises(ValueError, match=r"after|limit"):
            await queue.items(**wrong)


@pytest.mark.slow
@on(1)
async def test_an_id_costs_the_same_beside_many_delayed_items(cluster, nursery, monkeypatch):
    follow = ItemLookup.follow
    followed = []
    monkeypatch.setattr(ItemLookup, "follow", lambda table, key: (followed.append(key), follow(table, key)))
    async with cluster.client() as client:
        queue = client.queue("q")
        await queue.put(b"", id="kept", delay=1000)
        traffic = Traffic(monkeypatch)
        due_s = cluster.node("n1").leases.wall_clock() + 10**6
        costs = []
        for first, count in ((0, 100), (100, 1000)):
            for number in range(first, first + count):
                record = Record(timed_id(number).decode(), delay_s=10**6).encode()
                await client.put_many({b"q/" + (at := delayed_id(due_s, number)): b"", b"q/records/" + at: record})
            assert await queue.remove(timed_id(first).decode())
            followed.clear()
            before, traffic.answer_bytes = requests(cluster), 0
            assert await queue.put(b"", id="a", delay=1000)
            assert not await queue.put(b"", id="a")
            assert await queue.remove("a")
            assert await queue.remove(timed_id(first + 1).decode())
            costs.append((requests(cluster) - before, len(followed), pytest.approx(traffic.answer_bytes, rel=0.1)))
        assert costs[0][:2] == costs[1][:2]
        assert costs[0][2] == costs[1][2].expected
        tables = cluster.node("n1").dealer.tables
        tables.expire(now := cluster.node("n1").clock() + KEPT_S)
        tables.step(now)
        assert not tables.open


@pytest.mark.slow
@on(1)
async def test_a_role_without_the_names_works_like_a_worker_of_2_0(cluster, nursery):
    own = ["q/records/", "q/held/item-", "q/held/owner-", "q/held/record-", "q/set-aside/"]
    async with cluster.client(**ROOT) as root:
        await add_app(root, ("q/0", {"range_end": "q/ffffg"}), *((one, {"prefix": True}) for one in own))
        await root.queue("q").put(b"", id="secret")
        async with cluster.client(**APP) as client, client.session() as session:
            queue = client.queue("q")
            await fail(queue, session, attempts=1)
            assert await queue.put_back([one.id for one in await queue.list_set_aside()]) == 1
            async with queue.claim(session) as item:
                assert item.id != "secret"
                with pytest.raises(PermissionDenied):
                    await client._driver.call(False, Method.DEAL, [4, 1, [b"q/"], [b"q/" + item.id.encode()], 0])
        assert await root.queue("q").put(b"", id="secret")


@on(1)
async def test_an_old_member_takes_new_ids_and_cannot_look_one_up(cluster, nursery, monkeypatch):
    monkeypatch.delitem(cluster.node("n1").dispatcher._handlers, Method.DEAL)
    async with cluster.client() as client:
        assert [await client.queue("q").put(b"", id=name) for name in "ab"] == [True, True]
        with pytest.raises(Unavailable, match="upgrade all members"):
            await client.queue("q").remove("a")


# -- keys that look like items


@on_a_node
async def test_a_queue_leaves_keys_with_old_ids_alone_and_warns_once(client, session):
    queue = client.queue("q")
    await queue.put(b"a")
    orders = {f"q/{start + number}": b"order" for start in (int(OLD), 9 * 10**15) for number in range(150)}
    await client.put_many(orders)
    await queue.put(b"b")
    assert ((await queue.counts()).waiting, len(await queue.items()), await queue.remove(OLD)) == (2, 2, False)
    logging.getLogger("coord").addHandler(said := logging.handlers.BufferingHandler(9))
    try:
        assert [(await done(queue, session))[0] for _ in range(2)] == [b"a", b"b"]
        with pytest.raises(TimeoutError):
            await done(queue, session, wait=1)
    finally:
        logging.getLogger("coord").removeHandler(said)
    (warning,) = said.buffer
    assert f"run: coord queue adopt q {warning.args[0][3:-1]}" in warning.getMessage()
    assert await keys(client) == sorted(key.encode() for key in orders)
    assert await run(client._driver, inspect.adopt(queue._state, b"q/", OLD.encode()))
    assert (await queue.get(), len(await keys(client))) == (b"order", 299)


@on(1)
async def test_without_a_marker_old_ids_are_refused_until_they_are_adopted(cluster, nursery):
    async with cluster.client(namespace="my shop/") as client, client.session() as session:
        queue = client.queue("q")
        for item_id in ("9" * 16, OLD):
            await client.put(f"q/{item_id}", item_id.encode())
        await queue.put(b"new")
        for take in (queue.get, partial(done, queue, session), partial(done, queue, session, wait=0)):
            with pytest.raises(FailedPrecondition, match=r"q/\d{16}.*run: coord queue adopt --namespace 'my shop/' q$"):
                await take()
        assert (await client.get("q~coord-queue"), (await queue.counts()).waiting) == (None, 1)
        await run(client._driver, catalog.adopt_old_ids(b"q/", ""))
        await first_use(client)
        assert (await marker(client), (await queue.counts()).waiting, len(await queue.items())) == (b"", 3, 3)
        assert [await queue.get() for _ in range(3)] == [b"9" * 16, OLD.encode(), b"new"]
        await first_use(client)
        assert await marker(client) == NO_OLD_IDS
        await client.put(f"q/{OLD}", b"")
        await run(client._driver, catalog.adopt_old_ids(b"q/", ""))
        assert await queue.get() == b""


@on_a_node
async def test_the_refusal_ends_when_the_last_such_key_is_deleted(client, session):
    await client.put_many({f"q/{digit * 16}": b"" for digit in "12"})
    for digit in "21":
        with pytest.raises(FailedPrecondition, match=digit * 16):
            await client.queue("q").get()
        await client.delete(f"q/{digit * 16}")
    with pytest.raises(TimeoutError):
        await done(client.queue("q"), session, wait=1)


@pytest.mark.slow
@pytest.mark.parametrize("has_marker", [True, False])
@pytest.mark.parametrize("place", ["held/item-", "set-aside/", "records/", "held/record-", None])
def test_a_queue_gets_its_note_only_once_it_has_no_old_item_in_any_state(monkeypatch, place, has_marker):
    monkeypatch.setattr(old_ids, "_PAGE", 2)

    @on_a_node
    async def scenario(client):
        if has_marker:
            await client.put("q~coord-queue", b"")
        for kind in ("", "held/item-", "set-aside/", "0/"):
            await client.put_many({f"q/{kind}{timed_id(number).decode()}": b"" for number in range(5)})
        await client.put(f"q/{'a' * 16}", b"", ttl=600)
        if place:
            await client.put(f"q/{place}{'f' * 16 if 'record' in place else OLD}", Record(OLD).encode())
        await first_use(client)
        assert await marker(client) == (b"" if place else NO_OLD_IDS)

    scenario(monkeypatch)


@on_a_node
async def test_a_long_queue_gets_its_note_later_and_a_programs_value_stays(client, monkeypatch):
    monkeypatch.setattr(old_ids, "_PAGE", 2)
    monkeypatch.setattr(old_ids, "_ITEMS_MAX", 3)
    await client.put_many({"q~coord-queue": b""} | {b"q/" + timed_id(number): b"" for number in range(4)})
    for expected in (b"", NO_OLD_IDS):
        await first_use(client)
        assert await marker(client) == expected
        await client.delete(b"q/" + timed_id(0))
    await client.put("q~coord-queue", b"mine")
    await first_use(client)
    assert await marker(client) == b"mine"


@on_a_node
async def test_a_cancelled_search_of_a_long_queue_is_not_repeated(client, monkeypatch):
    monkeypatch.setattr(old_ids, "_PAGE", 2)
    await client.put_many({"q~coord-queue": b""} | {b"q/" + timed_id(number): b"1" for number in range(5)})
    state = client.queue("q")._state

    def ask(request):
        if state._searched:
            raise TimeoutError
        return catalog.ask_once(request)

    with pytest.raises(TimeoutError):
        await run(client._driver, state.declare(b"q/", ask))
    for _ in range(3):
        assert (await client.queue("q").get(), await marker(client)) == (b"1", b"")
    await trio.sleep(61)
    assert (await client.queue("q").get(), await marker(client)) == (b"1", NO_OLD_IDS)


@on_a_node
async def test_an_old_id_that_is_held_or_set_aside_stays_an_item(client, session):
    queue = client.queue("q")
    await first_use(client)
    await client.put(f"q/held/item-{OLD}", b"a")
    await fail(queue, session, attempts=2)
    await put_back_as_2_0(client, OLD)
    await fail(queue, session, attempts=1, wait=0)
    assert await queue.put_back([OLD]) == 1
    await client.compact(await client.put("other", b""), physical=True)
    assert (await queue.items())[0].id.endswith("c0d")
    await client.put(f"q/set-aside/{OLD}", b"b")
    assert [await client.queue(name).get() for name in ("q", "q/set-aside")] == [b"a", b"b"]


@pytest.mark.parametrize("others", [0, 40])
def test_all_readers_take_what_2_0_has_put_back_for_an_item(monkeypatch, others):
    @on_a_node
    async def scenario(client):
        async def seen():
            spared = await run(client._driver, catalog.read_with_notes())
            listed = [item.id for item in await queue.items() if item.value]
            return (await queue.counts()).waiting - others, listed, [one for one in ids if spared.owner_of(b"q/" + one)]

        queue = client.queue("q")
        await first_use(client)
        ids = _, own, gone = [str(int(OLD) + number).encode() for number in range(3)]
        await client.put_many({b"q/set-aside/" + one: b"item" for one in ids})
        await put_back_as_2_0(client, gone.decode())
        assert await queue.get() == b"item"
        await put_back_as_2_0(client, OLD)
        await client.put(b"q/" + own, b"mine")
        await client.delete(b"q/set-aside/" + own)
        for _ in range(others):
            await queue.put(b"")
        assert await seen() == (1, [OLD], [OLD.encode(), gone])

        await client.compact(await client.put("other", b""), physical=True)
        assert await seen() == (0, [], [])
        assert not await queue.remove(OLD)

    scenario(monkeypatch)


@on_a_node
async def test_only_the_history_that_can_have_a_put_back_item_is_read(client):
    await first_use(client)
    await client.put_many(dict.fromkeys((b"q/0" + b"0" * 15, b"q/" + b"a" * 16), b"mine"))
    with patch.object(old_ids, "newest_writes", wraps=old_ids.newest_writes) as read:
        for below, reads in ((b"cfg/", 0), (b"q", 1), (b"q/a", 2)):
            await run(client._driver, catalog.read_with_notes(below=below))
            assert read.call_count == reads
        read.reset_mock()
        await client.queue("q").counts()
    ranges = [(call.args[0].key, call.args[0].range_end) for call in read.call_args_list]
    assert ranges
    assert not any(start <= b"q/set-aside/" + timed_id(1_800_000_000 * 10**6) < end for start, end in ranges)


@on_a_node
async def test_a_note_changes_which_keys_are_spared_but_not_since_when(client):
    declared = await client.put("q~coord-queue", b"")
    for is_spared in (True, False):
        spared = await run(client._driver, catalog.read_with_notes(declared))
        assert bool(spared.owner_of(f"q/{OLD}".encode())) == is_spared
        own = [timed_id(1), delayed_id(1), f"set-aside/{OLD}".encode(), b"held/to-find-a"]
        assert all(spared.owner_of(b"q/" + end) for end in own)
        await first_use(client)
    assert not (await run(client._driver, catalog.read_with_notes(declared - 1))).markers
