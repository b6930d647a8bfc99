"""Attempts and delays (S50), copies (S51) and costs of a queue, on a simulated node."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, suppress
from itertools import pairwise

import pytest
import trio
from attrs import evolve

from coord import QueueCounts, create_revision, op
from coord.client.driver import Driver
from coord.codec import encode
from coord.errors import FenceLost, InvalidArgument, LockLost, LockUnreachable, OutcomeUnknown, no_leader, no_space
from coord.protocol.ops import Op
from coord.protocol.queues.layout import due_time_s
from simulators.nodes.scenarios.safety import play
from tests.simulation.recipes.test_jobs import on_a_node
from tests.uninterrupted import uninterrupted

DAY_S = 86_400


async def keys(client):
    return [kv.key async for kv in client.range("q/", prefix=True)]


async def filled(client, *values):
    for value in values:
        await client.queue("q").put(value)
    return client.queue("q")


async def done(queue, session, **options):
    async with queue.claim(session, **options) as item:
        return item.value, item.attempt


async def fail(queue, session, error=KeyError, **options):
    with suppress(KeyError, SystemExit, KeyboardInterrupt, BaseExceptionGroup):
        async with queue.claim(session, **options):
            raise error


async def put_as_0_4(client, item_id, value):
    await client.txn(when=[create_revision(f"q/{item_id}") == 0], then=[op.put(f"q/{item_id}", value)])
    await client.put("q~coord-queue", b"")  # as `coord queue adopt` does


async def claim_as_0_4(client, session):
    """Return the keys of the item and of its owner."""
    kv = (await client.range_response("q/0", range_end="q/g")).kvs[0]
    held = b"q/held/item-" + kv.key[-16:]
    owner = b"q/held/owner-%x-7" % session.lease
    await client.txn(then=[op.put(owner, lease=session.lease), op.put(held, kv.value), op.delete(kv.key)])
    return held, owner


class Traffic:
    """Counts the writes and the bytes of answers of all clients."""

    def __init__(self, monkeypatch):
        self.writes = self.answer_bytes = 0
        call = Driver.call

        async def counted(driver, is_write, *rest, **options):
            self.writes += is_write
            answer = await call(driver, is_write, *rest, **options)
            self.answer_bytes += len(encode(answer.reply[2]))
            return answer

        monkeypatch.setattr(Driver, "call", counted)


# -- attempts


@on_a_node
async def test_a_stop_uses_no_attempt_and_an_error_does(client, session):
    queue = await filled(client, b"a")
    with trio.move_on_after(1):
        async with queue.claim(session):
            await trio.sleep_forever()
    for stop in (KeyboardInterrupt(), SystemExit(), SystemExit(143), BaseExceptionGroup("", [KeyboardInterrupt()])):
        await fail(queue, session, stop)
    async with queue.claim(session) as item:
        await item.hand_back()
    for error in (SystemExit(1), BaseExceptionGroup("", [KeyboardInterrupt(), KeyError()])):
        await fail(queue, session, error, retry_delays=[0])
    assert await done(queue, session, wait=0) == (b"a", 3)
    assert await keys(client) == []


@pytest.mark.slow
@pytest.mark.parametrize("has_failed", [False, True])
def test_an_item_whose_work_always_times_out_lets_the_others_pass(monkeypatch, has_failed):
    @on_a_node
    async def scenario(client, session):
        client.queue("q")._state.unix_time = trio.current_time
        queue = await filled(client, b"hangs", b"a", b"b")
        claims = []
        if has_failed:
            await fail(queue, session)
        for _ in range(7):
            with trio.move_on_after(5):
                async with queue.claim(session) as item:
                    claims.append((item.value, item.attempt))
                    await trio.sleep(10 if item.value == b"hangs" else 1)
        hung = b"hangs", 1 + has_failed
        assert claims == [hung] * 3 + [(b"a", 1), (b"b", 1)] + [hung] * 2

    scenario(monkeypatch)


@on_a_node
async def test_an_error_that_is_no_exception_uses_an_attempt(client, session):
    class PanicError(BaseException):
        """Extensions in Rust raise such an error, and so do gevent's timeouts."""

    queue = await filled(client, b"a", b"b")
    for error in (asyncio.CancelledError, GeneratorExit, PanicError):
        with pytest.raises(error):
            await fail(queue, session, error, attempts=1)
    assert [one.error[-10:] for one in await queue.list_set_aside()] == ["PanicError"]
    assert await done(queue, session) == (b"b", 1)


@pytest.mark.parametrize("is_applied", [True, False])
@pytest.mark.parametrize("is_cancelled", [True, False])
def test_a_claim_that_ends_during_its_take_uses_no_attempt(monkeypatch, is_applied, is_cancelled):
    @on_a_node
    async def scenario(client, session):
        queue = await filled(client, b"a")
        call = Driver.call

        async def slow(driver, is_write, *rest, **options):
            if is_write:
                monkeypatch.setattr(Driver, "call", call)
                if is_applied:
                    await call(driver, is_write, *rest, **options)
                await trio.sleep_forever()
            return await call(driver, is_write, *rest, **options)

        monkeypatch.setattr(Driver, "call", slow)
        if is_cancelled:
            with pytest.raises(trio.TooSlowError), trio.fail_after(1):
                await done(queue, session, attempts=1)
        assert await done(queue, session, wait=1, attempts=1) == (b"a", 1)
        assert await keys(client) == []

    scenario(monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize("attempts", [2, 5])
@pytest.mark.parametrize("work_s", [1, 3])
def test_an_item_that_kills_its_worker_takes_no_others_with_it(monkeypatch, attempts, work_s):
    monkeypatch.setattr("coord.client.recipes.queue.claim._ALONE_S", 2)

    @on_a_node
    async def scenario(client):
        queue = await filled(client, b"a", b"poison", b"b")
        finished = []

        async def work(session):
            with suppress(TimeoutError, LockUnreachable, LockLost):
                while True:
                    async with queue.claim(session, attempts=attempts, wait=3 * work_s) as item:
                        await trio.sleep(0.5 if item.value == b"poison" else work_s)
                        if item.value == b"poison":
                            await session.close()
                    finished.append(item.value)

        while (counts := await queue.counts()).waiting + counts.running:
            with suppress(ExceptionGroup):
                async with client.session(ttl=600) as session, trio.open_nursery() as workers:
                    for _ in range(3):
                        workers.start_soon(work, session)
        assert sorted(finished) == [b"a", b"b"]
        (aside,) = await queue.list_set_aside()
        assert (aside.value, aside.attempts, aside.error) == (
            b"poison",
            attempts,
            "its worker died, or lost its session",
        )

    scenario(monkeypatch)


@on_a_node
async def test_an_item_that_runs_alone_holds_up_others_only_for_a_while(client, session, monkeypatch):
    monkeypatch.setattr("coord.client.recipes.queue.claim._ALONE_S", 5)
    queue = await filled(client, b"a", b"b", b"c")
    for _ in range(2):
        with suppress(LockLost):
            async with queue.claim(session) as item:
                assert item.attempt == 2 or await done(queue, session, wait=0)
                await client.delete(item.key)
    async with queue.claim(session):
        with pytest.raises(TimeoutError):
            await done(queue, session, wait=0)
        began = trio.current_time()
        assert await done(queue, session) == (b"c", 1)
        assert 4.9 < trio.current_time() - began < 5.6


# -- delays


@pytest.mark.slow
@on_a_node
async def test_retries_wait_longer_and_longer_and_the_last_error_is_kept(client, session):
    queue = await filled(client, b"a")
    times = []
    for attempt in range(5):
        await fail(queue, session, KeyError(f"{attempt}\n" + "ä" * 500))
        times.append(trio.current_time())
    assert [b - a for a, b in pairwise(times)] == pytest.approx([0, 5, 20, 60], abs=0.1)
    (aside,) = await queue.list_set_aside()
    assert (aside.value, aside.attempts, aside.error) == (b"a", 5, "KeyError: '4\\n" + "ä" * 143)
    assert [await queue.put_back([aside.id]) for _ in range(2)] == [1, 0]
    assert await done(queue, session) == (b"a", 1)
    assert await keys(client) == []


@on_a_node
async def test_a_delay_belongs_to_its_item(client, session):
    queue = await filled(client, b"7", b"3", b"2", b"0")
    began = trio.current_time()
    await queue.put(b"5", delay=5)
    await fail(queue, session, retry_delays=[7])
    with suppress(KeyError):
        async with queue.claim(session) as item:
            item.retry_after(3)
            raise KeyError
    async with queue.claim(session) as item:
        await item.hand_back(delay=2)
    for value, attempt in ((b"0", 1), (b"2", 1), (b"3", 2), (b"5", None), (b"7", 2)):
        assert (await done(queue, session) if attempt else (await queue.get(), None)) == (value, attempt)
        assert 0 <= trio.current_time() - began - int(value) < 0.1
    assert await keys(client) == []


@on_a_node
async def test_a_retry_goes_first_and_a_delayed_put_takes_its_turn(client, session):
    queue = client.queue("q")
    queue._state.unix_time = trio.current_time
    await filled(client, b"retry", b"before")
    await fail(queue, session, retry_delays=[2])
    await queue.put(b"delayed", delay=1)
    await trio.sleep(3)
    await queue.put(b"after")
    assert [await queue.get() for _ in range(4)] == [b"retry", b"before", b"delayed", b"after"]


@pytest.mark.parametrize("wrong_by_s", [DAY_S, 400 * DAY_S])
def test_a_wrong_date_holds_no_item_back(wrong_by_s):
    async def scenario(cluster):
        node = cluster.node(await cluster.leader())
        right = node.env.wall_clock
        async with cluster.client() as wrong, cluster.client() as client, client.session() as session:
            await client.queue("q").put(b"later", delay=2 * DAY_S)
            node.leases.wall_clock = lambda: right() + wrong_by_s
            node.env = evolve(node.env, wall_clock=node.leases.wall_clock)
            await wrong.queue("q").put(b"a", delay=5)
            (key,) = [kv.key async for kv in client.range("q/ffff", prefix=True) if kv.value == b"a"]
            assert due_time_s(key[2:]) == pytest.approx(right() + wrong_by_s + 5, abs=0.1), "by the leader's clock"
            node.env = evolve(node.env, wall_clock=right)
            node.leases.wall_clock = right
            assert await done(client.queue("q"), session, wait=6) == (b"a", 1)
            assert (await client.queue("q").counts()).delayed == 1

    play(scenario, size=1)


@on_a_node
async def test_bad_delays_and_ids_change_nothing(client, session):
    queue = client.queue("q")
    for delay in (-1, float("nan"), 31 * DAY_S, "5", None, True):
        with pytest.raises((ValueError, TypeError), match="a delay must be"):
            await queue.put(b"", delay=delay)
    for delays in ([], 5, None, [-1], "5"):
        with pytest.raises((ValueError, TypeError), match="delay"):
            queue.claim(session, retry_delays=delays)
    with pytest.raises(TypeError, match="each item of ids"):
        await queue.put_back([7])
    for call in (queue.put_back("0" * 16), queue.put_back([""]), queue.list_set_aside(limit=0)):
        with pytest.raises((ValueError, TypeError)):
            await call
    assert await keys(client) == []


# -- counts


@on_a_node
async def test_a_queue_is_counted_listed_and_put_back(client, session):
    client.queue("q")._state.unix_time = trio.current_time
    queue = await filled(client, *(b"%d" % number for number in range(9)))
    for _ in range(6):
        await fail(queue, session, attempts=1)
    for delay in (1, 100):
        await queue.put(b"", delay=delay)
    await trio.sleep(10)
    async with queue.claim(session):
        assert await queue.counts() == QueueCounts(3, 1, 1, 6, pytest.approx(10, abs=1))
    first = await queue.list_set_aside(limit=5)
    rest = await queue.list_set_aside(after=first[-1].id)
    assert [(one.value, one.error) for one in first + rest] == [(b"%d" % number, "KeyError") for number in range(6)]
    assert (len(rest), await queue.put_back(), await queue.list_set_aside()) == (1, 6, [])
    assert (await queue.counts()).waiting == 9


@on_a_node
async def test_the_oldest_age_outlasts_a_compaction(client):
    queue = client.queue("q")
    assert await queue.counts() == QueueCounts(0, 0, 0, 0, None)
    queue._state.unix_time = trio.current_time
    await queue.put(b"")
    for _ in range(3):
        await trio.sleep(5)
        await client.compact(await client.put("other", b""))
    assert (await queue.counts()).oldest_age_s == pytest.approx(15, abs=1)


@on_a_node
async def test_other_keys_below_its_name_are_neither_counted_nor_read(client, session, monkeypatch):
    await client.txn(then=[op.put(f"q/{name}", b"") for name in ("config", "abc", "7" * 32)])
    client.queue("q")._state.unix_time = trio.current_time
    traffic = Traffic(monkeypatch)
    costs = []
    for nested in ("bulk", "dead", "fr"):
        await client.queue(f"q/{nested}").put(b"")
    for first in (0, 40):
        for nested in ("bulk", "dead", "fr"):
            await client.txn(then=[op.put(f"q/{nested}/{first + number:016x}", b"") for number in range(40)])
        queue = await filled(client, b"a")
        for item_id in ("e" * 16, "1" * 16):
            await put_as_0_4(client, item_id, item_id[:1].encode())
        await trio.sleep(2)
        counts = await queue.counts()
        assert (counts.waiting, counts.oldest_age_s) == (3, pytest.approx(2, abs=1))
        traffic.answer_bytes = 0
        assert [(await done(queue, session))[0] for _ in range(3)] == [b"a", b"e", b"1"]
        costs.append(traffic.answer_bytes)
    assert max(costs) < 300


@pytest.mark.slow
@pytest.mark.parametrize(
    ("items", "nested"), [(3, ["bulk"]), (0, ["1", "bulk"]), (120, [*map(str, range(300)), "dead"])]
)
def test_nested_queues_that_are_newer_than_the_items_are_not_counted(items, nested):
    async def scenario(cluster):
        async with cluster.client() as client:
            wall_clock = cluster.node(await cluster.leader()).env.wall_clock
            client.queue("q")._state.unix_time = lambda: wall_clock() + 600
            queue = await filled(client, *[b""] * items)
            for name in nested:
                await client.put_many({f"q/{name}~coord-queue": b"", f"q/{name}/{1:016x}": b""})
            await client.put_many({f"q/{nested[-1]}/{number:016x}": b"" for number in range(120)})
            await client.put(f"q/{'a' * 16}", b"", ttl=60)
            assert (await queue.counts()).waiting == items

    play(scenario, size=1)


# -- costs


@pytest.mark.slow
@on_a_node
async def test_a_claim_takes_two_writes_and_reads_no_more_in_a_long_queue(client, session, monkeypatch):
    queue = await filled(client, *[b""] * 90)
    traffic = Traffic(monkeypatch)
    costs = []
    async with AsyncExitStack() as claims:
        for count in (10, 25):
            for _ in range(count):
                await queue.put(b"", delay=1000)
                await fail(queue, session, attempts=1)
                await claims.enter_async_context(queue.claim(session))
            await trio.sleep(2)
            await done(queue, session)
            traffic.writes = traffic.answer_bytes = 0
            await done(queue, session)
            costs.append(traffic.answer_bytes)
            assert traffic.writes == 2
        await fail(queue, session)
        assert traffic.writes == 4
        assert await done(queue, session) == (b"", 2)
    assert costs[1] < 1.1 * costs[0]


@pytest.mark.slow
@on_a_node
async def test_busy_workers_keep_the_order_and_waste_few_writes(client, session, monkeypatch):
    queue = await filled(client, *(b"%d" % number for number in range(50)))
    fences = {}
    traffic = Traffic(monkeypatch)

    async def work():
        for _ in range(10):
            async with queue.claim(session) as item:
                fences[item.fence] = int(item.value)

    async with trio.open_nursery() as workers:
        for _ in range(5):
            workers.start_soon(work)
    assert all(abs(fences[fence] - place) < 5 for place, fence in enumerate(sorted(fences))), "only neighbours swap"
    assert traffic.writes == 2 * 50


@on_a_node
async def test_a_take_without_an_answer_takes_one_item(client, session, monkeypatch):
    queue = await filled(client, b"a", b"b")
    call = Driver.call

    async def lose_answer(driver, is_write, code, *rest, **options):
        answer = await call(driver, is_write, code, *rest, **options)
        if is_write and code == Op.TXN:
            monkeypatch.setattr(Driver, "call", call)
            raise OutcomeUnknown("no answer")
        return answer

    monkeypatch.setattr(Driver, "call", lose_answer)
    assert [await done(queue, session, wait=1) for _ in range(2)] == [(b"a", 1), (b"b", 1)]


@on_a_node
async def test_a_take_without_an_answer_adopts_no_other_claim_of_its_session(client, session, monkeypatch):
    queue = await filled(client, b"a")
    call = Driver.call

    async def hold(task_status):
        async with client.queue("q").claim(session, wait=0) as item:
            task_status.started(item.value)
            await trio.sleep_forever()

    async def lose_request(driver, is_write, code, *rest, **options):
        if is_write and code == Op.TXN:
            monkeypatch.setattr(Driver, "call", call)
            assert await nursery.start(hold) == b"a"
            await queue.put(b"b")
            raise OutcomeUnknown("no answer")
        return await call(driver, is_write, code, *rest, **options)

    monkeypatch.setattr(Driver, "call", lose_request)
    async with trio.open_nursery() as nursery:
        assert await done(queue, session, wait=5) == (b"b", 1)
        nursery.cancel_scope.cancel()


def test_a_get_whose_answer_is_lost_learns_from_the_retry_that_it_took_its_item(monkeypatch):
    async def scenario(cluster):
        member = await cluster.leader()
        async with cluster.client("rival") as rival, cluster.client("worker") as worker:
            queue = await filled(worker, b"a" * 20_000, b"b")
            call = Driver.call

            async def lose_answer():
                await trio.sleep(0.5)
                assert len(await keys(rival)) == 1
                cluster.reset(member, "worker")
                cluster.heal()

            async def unanswered(driver, is_write, *rest, **options):
                if is_write:
                    monkeypatch.setattr(Driver, "call", call)
                    cluster.slow(member, "worker", 5)
                    nursery.start_soon(lose_answer)
                return await call(driver, is_write, *rest, **options)

            monkeypatch.setattr(Driver, "call", unanswered)
            async with trio.open_nursery() as nursery:
                assert await queue.get() == b"a" * 20_000
            assert worker.counters.retries
            assert await queue.get() == b"b"

    play(scenario, size=1)


@on_a_node
async def test_a_take_that_is_refused_is_tried_again(client, session, monkeypatch):
    queue = await filled(client, b"a", b"b")
    call = Driver.call
    refusals = [no_space(), no_leader()]

    async def refuse(driver, is_write, *rest, **options):
        if is_write and refusals:
            raise refusals.pop(0)
        return await call(driver, is_write, *rest, **options)

    monkeypatch.setattr(Driver, "call", refuse)
    assert (await done(queue, session, wait=2), refusals) == ((b"a", 1), [])


# -- large items


async def put_largest(put):
    for size in range(8192, 0, -8):
        with suppress(InvalidArgument):
            await put(bytes(size))
            return size
    raise AssertionError


def on_a_small_node(scenario):
    def test():
        async def main(cluster):
            async with cluster.client() as client, client.session() as session:
                await scenario(client, session)

        play(main, size=1, max_request_bytes=8192)

    return test


@pytest.mark.slow
@on_a_small_node
async def test_the_largest_item_can_be_delayed_set_aside_and_put_back(client, session):
    queue = client.queue("q" * 100)
    size = await put_largest(queue.put)
    for delayed in (1, 0):
        await fail(queue, session, KeyError('"' * 999), attempts=2, retry_delays=[1])
        assert (await queue.counts()).delayed == delayed
    assert size > 5000
    assert await queue.put_back() == 1
    assert await done(queue, session) == (bytes(size), 1)


@on_a_small_node
async def test_an_item_of_0_4_that_is_too_large_is_set_aside(client, session):
    size = await put_largest(lambda value: put_as_0_4(client, "7" * 16, value))
    await put_as_0_4(client, "8" * 16, bytes(size - 500))
    queue = await filled(client, b"small")
    for _ in range(2):
        await fail(queue, session, KeyError("x" * 999), attempts=2, retry_delays=[1])
    assert await done(queue, session, attempts=2, wait=0) == (b"small", 1)
    await session.close()
    found = sorted((len(one.value), one.error[:21]) for one in await queue.list_set_aside())
    assert found == [(size - 500, "KeyError: 'xxxxxxxxxx"), (size, "the item is too large")]
    await client.put("q/set-aside/" + "f" * 16, b"behind")
    assert await queue.put_back() == 2
    assert [len(one.value) for one in await queue.list_set_aside()] == [size]


def test_an_item_above_a_lowered_limit_blocks_no_other():
    async def scenario(cluster):
        async with cluster.client() as client, client.session() as session:
            queue = await filled(client, bytes(6000), b"small")
            consensus = cluster.node(await cluster.leader()).consensus
            consensus.options = evolve(consensus.options, max_request_bytes=4096)
            assert await done(queue, session, wait=0) == (b"small", 1)
            assert await queue.get() == bytes(6000)

    play(scenario, size=1)


# -- copies


async def copy(client, kvs):
    """Write keys as an import does: in one revision, and without their leases."""
    await client.txn(then=[op.put(kv.key, kv.value) for kv in kvs])


@pytest.mark.parametrize("delay", [0, 1])
@pytest.mark.parametrize("deletes", [True, False], ids=["revert", "import"])
def test_an_item_that_a_copy_brings_back_gets_no_second_fence(monkeypatch, delay, deletes):
    @on_a_node
    async def scenario(client, session):
        queue = await filled(client, b"a", b"b")
        before = (await client.range_response("q/", prefix=True)).kvs
        async with queue.claim(session) as item:
            await item.hand_back(delay=delay)
        async with AsyncExitStack() as claims:
            while (await claims.enter_async_context(queue.claim(session))).value != b"a":
                await claims.aclose()
            if deletes:
                await client.delete("q/held/item-", prefix=True)
            await copy(client, before)
            assert await done(queue, session, wait=0) == (b"b", 1)
            with pytest.raises(TimeoutError):
                await done(queue, session, wait=1)
        assert await done(queue, session, wait=0) == (b"a", 1)
        assert await keys(client) == []

    scenario(monkeypatch)


@pytest.mark.slow
@on_a_node
async def test_a_copy_keeps_order_attempts_and_delays_and_owns_nothing(client, session):
    values = [b"%d" % number for number in range(20)]
    queue = await filled(client, b"delayed", b"held", *values)
    await fail(queue, session, retry_delays=[10])
    await fail(queue, session)
    async with queue.claim(session):
        exported = (await client.range_response("q/", prefix=True)).kvs
    await client.delete("q/", prefix=True)
    await copy(client, exported)
    found = [await done(queue, session, wait=60) for _ in range(22)]
    assert found == [(b"held", 3), *((one, 1) for one in values), (b"delayed", 2)]
    assert await keys(client) == []


@on_a_node
async def test_among_many_claims_a_stray_owner_hides_no_item(client, session):
    queue = await filled(client, *[b""] * 11)
    async with AsyncExitStack() as claims:
        for _ in range(10):
            await claims.enter_async_context(queue.claim(session))
        await fail(queue, session)
        await client.put("q/held/owner-1-1", b"")
        assert await done(queue, session, wait=2) == (b"", 2)


@on_a_node
async def test_a_claim_whose_key_is_deleted_has_no_fence_and_no_success(client, session):
    queue = await filled(client, b"a")
    with pytest.raises(LockLost):  # noqa: PT012
        async with queue.claim(session) as item:
            with uninterrupted():
                await client.delete(item.key)
                with pytest.raises(FenceLost):
                    await client.put("k", b"", fence=item)
    await client.put(b"q/held/record-" + item.key[-16:], b"{")
    assert await done(queue, session) == (b"a", 2)


# -- the keys that release 0.4 has stored


@on_a_node
async def test_random_ids_keep_their_order_also_among_delayed_items(client, session):
    ids = ["ffffffffffffffff", "8" * 16, "ffff000000000001", "0" * 16, "fffff00000000000", "9" * 16]
    await client.queue("q").put(b"later", delay=1000)
    for item_id in ids:
        await put_as_0_4(client, item_id, item_id.encode())
    assert (await client.queue("q").counts()).waiting == len(ids)
    assert [(await done(client.queue("q"), session, wait=0))[0].decode() for _ in ids] == ids


@pytest.mark.parametrize("succeeds", [True, False])
def test_a_worker_of_0_4_may_take_a_delayed_item(monkeypatch, succeeds):
    @on_a_node
    async def scenario(client, session):
        queue = await filled(client, b"a")
        await fail(queue, session, retry_delays=[2])
        held, owner = await claim_as_0_4(client, session)
        with pytest.raises(TimeoutError):
            await done(queue, session, wait=5)
        await client.txn(then=[op.delete(owner)] + [op.delete(held)] * succeeds)
        if not succeeds:
            assert await done(queue, session, wait=0) == (b"a", 3)
        with pytest.raises(TimeoutError):
            await done(queue, session, wait=0)
        assert await keys(client) == []

    scenario(monkeypatch)


@on_a_node
async def test_get_removes_the_records_that_0_4_has_left_and_then_waits_in_silence(client, monkeypatch):
    queue = client.queue("q")
    for _ in range(20):
        await queue.put(b"taken", delay=1)
    await client.delete("q/ffff", prefix=True)
    await queue.put(b"a", delay=1)
    with trio.fail_after(2):
        assert await queue.get() == b"a"
    traffic = Traffic(monkeypatch)
    with trio.move_on_after(1):
        await queue.get()
    assert traffic.answer_bytes < 500
    assert await keys(client) == []
