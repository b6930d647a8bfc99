"""A queue's put leaves the allowance beyond a quota to claims and locks, whatever its `then` has."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import trio

import coord
from coord import op
from coord.client.core.namespace import Namespace
from coord.client.recipes.queue import quota_check
from coord.errors import CoordError, PermissionDenied, QuotaExceeded
from coord.limits import QUOTA_ALLOWANCE_BYTES_MIN
from coord.protocol.features import QUOTAS
from coord.protocol.ops import Method, Op
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.blocking_rig import a_client, served
from tests.client.recipes.lock.test_default_fence import recorded

THENS = {
    "delete": lambda lease: [op.delete("outbox")],
    "range": lambda lease: [op.delete("outbox/", prefix=True)],
    "absent key in the prefix": lambda lease: [op.delete("s/absent"), op.get("s/", prefix=True)],
    "lease": lambda lease: [op.put("seen", lease=lease)],
    "nested": lambda lease: [op.txn(then=[op.txn(then=[op.delete("outbox")])])],
    "branch that does not run": lambda lease: [op.txn(orelse=[op.delete("outbox")])],
}
OUTBOX = [op.delete("outbox")]


def limit(node, prefix=b"s/", *, size_bytes=0, keys=0):
    node.set_cluster_version(QUOTAS.since)
    node.guarded(None, Op.QUOTA_SET, [prefix, size_bytes, keys])
    return node.rig.machine.quotas.by_prefix[prefix]


def asked(node):
    """Return a list that gets the method of each read."""
    methods, ask = [], node.ask
    node.ask = lambda method, arguments: methods.append(method) or ask(method, arguments)
    return methods


async def put_at_once(clients, count, value=b"order", **options):
    """Return how many puts have passed."""
    passed = []

    async def put(client):
        with suppress(QuotaExceeded):
            passed.append(await client.queue("s/q").put(value, **options))

    async with trio.open_nursery() as nursery:
        for client in clients * count:
            nursery.start_soon(put, client)
    assert all(passed)
    return len(passed)


@pytest.mark.slow
@pytest.mark.parametrize("then", THENS)
@pytest.mark.parametrize("is_fenced", [False, True])
def test_puts_stop_at_the_quota_and_a_worker_can_claim(then, is_fenced):
    async def scenario(node, _, opened):
        quota = limit(node, keys=8)
        async with opened[0].session() as session, session.lock("a") as lock:
            await put_at_once(opened, 20, then=THENS[then](session.lease), fence=is_fenced and lock)
            assert quota.keys.used == 8
            async with opened[0].queue("s/q").claim(session, wait=0), session.lock("s/lock"):
                pass

    run_scenario(scenario)


@pytest.mark.parametrize("namespace", ["", "team/"])
@pytest.mark.parametrize("delay", [0, 9])
@pytest.mark.parametrize("unit", ["size_bytes", "keys"])
def test_the_client_refuses_exactly_what_the_node_would(unit, delay, namespace):
    async def scenario(node, _, opened):
        opened[0]._core.namespace = Namespace(namespace) if namespace else None
        queue, prefix = opened[0].queue("s/q"), namespace.encode() + b"s/"
        quota = limit(node, prefix, keys=99)
        limit(node, b"other/", keys=1)
        used = []
        for _ in range(2):
            await queue.put(b"order", delay=delay)
            used.append(quota.keys.used if unit == "keys" else quota.size.used)
        fitting = 2 * used[1] - used[0]
        limit(node, prefix, **{unit: fitting - 1})
        refusals = []
        for then in [], OUTBOX:
            with pytest.raises(QuotaExceeded) as raised:
                await queue.put(b"order", delay=delay, then=then)
            refusals.append((raised.value.text, raised.value.details))
        assert refusals[0] == refusals[1]
        limit(node, prefix, **{unit: fitting})
        assert await queue.put(b"order", delay=delay, then=OUTBOX)

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("then", "passes"),
    [
        ([op.delete("s/outbox/1")], True),
        ([op.txn(), op.get("s/outbox/2"), op.delete("s/outbox/1")], True),
        ([op.delete("s/outbox/1"), op.get("s/new")], True),
        ([op.delete("s/outbox/", prefix=True), op.put("s/new")], True),
        ([op.txn(when=[coord.version("s/outbox/1") == 1], then=[op.delete("s/outbox/1")])], True),
        ([op.txn(when=[coord.version("s/outbox/1") == 2], orelse=[op.delete("s/outbox/1")])], True),
        ([op.delete("s/outbox/1"), op.put("s/outbox/2", bytes(100))], True),
        ([op.delete("s/outbox/1"), op.put("s/outbox/2", bytes(200))], False),
        ([op.delete("s/outbox/1"), op.put("s/new")], False),
        ([op.txn(orelse=[op.delete("s/outbox/1")])], False),
        ([op.delete("s/outbox/1"), op.delete("s/outbox/1"), op.put("s/new")], False),
    ],
)
def test_a_full_prefix_takes_a_put_that_adds_nothing(then, passes):
    async def scenario(node, _, opened):
        await opened[0].put_many({"s/outbox/1": bytes(100), "s/outbox/2": bytes(100)})
        limit(node, size_bytes=1, keys=1)
        assert await put_at_once(opened, 1, then=then) == passes

    run_scenario(scenario)


def test_a_put_that_keeps_a_value_frees_nothing():
    async def scenario(node, _, opened):
        await opened[0].put("s/large", bytes(100))
        limit(node, size_bytes=1)
        assert not await put_at_once(opened, 1, then=[*OUTBOX, op.put("s/large", ignore_value=True)])

    run_scenario(scenario)


def test_a_false_condition_is_no_refusal():
    async def scenario(node, _, opened):
        limit(node, size_bytes=1)
        assert await opened[0].queue("s/q").put(b"a", when=[coord.version("outbox") == 1], then=OUTBOX) is False

    run_scenario(scenario)


def test_keys_that_may_not_be_read_count_as_not_freed():
    async def scenario(node, _, opened):
        def deny(method, arguments):
            if method == Method.TXN:
                raise PermissionDenied("etcdserver: permission denied")
            return ask(method, arguments)

        quota = limit(node, keys=8)
        ask, node.ask = node.ask, deny
        await put_at_once(opened, 20, then=OUTBOX)
        assert quota.keys.used == 8

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("size", "beyond"), [(4000, 0), (400, QUOTA_ALLOWANCE_BYTES_MIN // 2)])
def test_a_crowd_of_clients_leaves_the_allowance(size, beyond):
    async def scenario(node, _, opened):
        quota = limit(node, size_bytes=10 * size)
        assert await put_at_once(opened, 10, bytes(size), then=OUTBOX)
        assert 9 * size < quota.size.used <= 10 * size + beyond

    run_scenario(scenario, 40)


@pytest.mark.parametrize(("size", "writes_sent"), [(4000, 4), (5000, 1), (400, 1)])
def test_other_producers_cannot_starve_a_put(monkeypatch, size, writes_sent):
    monkeypatch.setattr(quota_check, "CROWD", 3)
    monkeypatch.setattr(quota_check, "QUOTA_ALLOWANCE_BYTES_MIN", 0)

    async def scenario(node, _, opened):
        def come_first(guard, code, arguments):
            guarded(None, Op.PUT, [b"s/q/%016x" % len(writes), b""])
            return guarded(guard, code, arguments)

        await opened[0].queue("s/q").put(b"")
        limit(node, size_bytes=6000)
        guarded, node.guarded = node.guarded, come_first
        writes = recorded(node)
        assert await opened[0].queue("s/q").put(bytes(size), when=[coord.version("a") == 0], then=OUTBOX)
        assert len(writes) == writes_sent

    run_scenario(scenario)


def test_the_manual_gives_the_room_for_operations_near_a_quota():
    async def scenario(node, _, opened):
        limit(node, size_bytes=9000)
        when = [coord.version(f"k{number}") == 0 for number in range(115)]
        then = [op.delete(f"k{number}") for number in range(115)]
        async with opened[0].lock("a") as one, opened[0].lock("b") as other:
            assert await opened[0].queue("s/q").put(bytes(3000), delay=9, when=when, then=then, fence=[one, other])

    run_scenario(scenario)


def test_only_a_put_that_could_pass_a_quota_reads_and_far_from_one_only_once():
    async def scenario(node, _, opened):
        limit(node, keys=100_000)
        await opened[0].queue("s/q").put(b"")
        methods = asked(node)
        await put_at_once(opened, 1, then=[op.put("a"), op.put("b", prev_kv=True), op.get("c")])
        assert methods == []
        for _ in range(3):
            await put_at_once(opened, 150, then=OUTBOX)
        assert sorted(methods) == [Method.ALARM_LIST] * 450 + [Method.QUOTA_LIST] * 450

    run_scenario(scenario)


def test_a_put_that_waits_for_its_turn_neither_polls_nor_scans_the_queue():
    async def scenario(node, _, opened):
        limit(node, keys=30)
        await opened[0].queue("s/q").put(b"")
        methods, writes = asked(node), recorded(node)
        await put_at_once(opened, 40, then=OUTBOX)
        assert methods.count(Method.QUOTA_LIST) <= 2 * 40
        assert {len(when) for _, (when, _, _) in writes} == {3}

    run_scenario(scenario)


@pytest.mark.parametrize(("size", "count"), [(100_000, 1), (10, 20)])
def test_puts_take_no_turns_for_their_size_or_for_a_quota_elsewhere(size, count):
    async def scenario(node, _, opened):
        limit(node, size_bytes=2_000_000)
        limit(node, b"other/", size_bytes=1)
        methods = asked(node)
        await put_at_once(opened, count, bytes(size), then=OUTBOX)
        assert methods.count(Method.QUOTA_LIST) == count

    run_scenario(scenario)


def test_a_key_that_two_branches_put_counts_with_its_larger_value():
    async def scenario(node, _, opened):
        limit(node, size_bytes=200)
        either = op.txn(then=[op.put("s/a", bytes(300))], orelse=[op.put("s/a")])
        assert not await put_at_once(opened, 1, then=[*OUTBOX, either])

    run_scenario(scenario)


def test_threads_of_a_blocking_client_stop_at_the_quota():
    def put(_):
        with suppress(QuotaExceeded):
            client.queue("s/q").put(b"a", then=OUTBOX)

    with served() as (node, listener), a_client(listener) as client, ThreadPoolExecutor(8) as pool:
        quota = limit(node, keys=8)
        list(pool.map(put, range(30)))
        assert quota.keys.used == 8


@pytest.mark.parametrize("end", ["outage", "cancelled"])
def test_puts_that_wait_for_their_turn_end_together_and_leave_the_line(end):
    async def scenario(node, network, opened):
        async def put():
            with suppress(CoordError):
                await opened[0].queue("s/q").put(b"a", then=OUTBOX)

        def interrupt(method, arguments):
            if method == Method.TXN:
                node.ask = ask
                network.cut(ONE) if end == "outage" else nursery.cancel_scope.cancel()
            return ask(method, arguments)

        await opened[0].queue("s/q").put(b"a")
        limit(node, keys=30)
        ask, node.ask = node.ask, interrupt
        with trio.fail_after(3 * opened[0]._driver.timeout):
            async with trio.open_nursery() as nursery:
                for _ in range(20):
                    nursery.start_soon(put)
        producers = opened[0]._driver.recipe_states[quota_check.Producers]
        assert (producers.size_bytes, producers.keys, producers.line) == (0, 0, {})

    run_scenario(scenario)


def test_a_forked_child_waits_for_no_put_of_its_parent():
    states, parent, child = {}, object(), object()
    first = quota_check.producers_of(states, parent)
    assert quota_check.producers_of(states, parent) is first
    assert quota_check.producers_of(states, child) is not first
