"""Lists of queues and jobs take few round trips, and their gauges read only what has changed (S47)."""

from __future__ import annotations

import random
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from attrs import evolve
from prometheus_client.parser import text_string_to_metric_families

from coord.client import requests
from coord.client.batched_reads import together
from coord.client.recipes.queue.inspect import counts_of_all
from coord.client.recipes.runner import run
from coord.client.steps import Reply, call
from coord.client.work_keys.job_status import status_of_all
from coord.client.work_keys.queue_counts import QueueCounts, counts_at
from coord.errors import DeadlineExceeded, LockLost, PermissionDenied
from coord.mvcc.index.key_index import KeyIndex
from coord.observe.metrics import Metrics, render
from coord.protocol.ops import Method
from coord.protocol.queues.layout import NO_OLD_IDS, delayed_id, timed_id
from coord.server.monitoring import catalog_gauges, metrics
from simulators.nodes.scenarios.safety import play
from tests.simulation.recipes.test_jobs import fail, succeed


def test_a_list_takes_a_few_round_trips_however_many_names_it_has():
    async def scenario(cluster):
        async with cluster.client("far") as client, client.session() as session:
            await session.once("job", succeed, id="a")
            runs = (await client.get("job/once/runs")).value
            for number in range(30):
                await client.put_many({f"q{number}~coord-queue": b"", b"q%d/%s" % (number, timed_id(1)): b""})
                await client.put_many({f"once/old{number}": b"", f"old{number}/once/runs": runs})
            cluster.slow("far", await cluster.leader(), 0.1)
            for steps, count in ((counts_of_all(client.queue("q")._state), 30), (status_of_all(), 31)):
                began_at = trio.current_time()
                found = await run(client._driver, steps)
                assert (len(found), list(found)) == (count, sorted(found))
                assert 2 <= (trio.current_time() - began_at) // 0.1 <= 7

    play(scenario, size=1)


async def counted(client, prefix):
    """Return the counts of a queue at the Unix time 100, and the methods of the requests that they took."""
    methods = []

    def steps():
        counting, reply = counts_at(prefix, 100), None
        try:
            while True:
                step = counting.send(reply)
                methods.append(step.request.code)
                reply = yield step
        except StopIteration as end:
            return end.value

    return await run(client._driver, steps()), methods


@pytest.mark.slow
def test_one_range_counts_a_short_queue_as_the_transaction_counts_a_long_one():
    ids = [timed_id(1), timed_id(2), b"0" * 16, delayed_id(50), delayed_id(60), delayed_id(150), b"f" * 16]
    names = [kind + one for one in ids for kind in (b"", b"records/", b"set-aside/", b"held/item-", b"held/owner-")]
    names += [b"-", b"a", b"a/" + ids[0], ids[0] + b"/x", b"ffffg", b"records/ffff", b"set-aside/x", b"z"]

    async def scenario(cluster):
        rng = random.Random(1)
        async with cluster.client() as client:
            lease = (await client.lease_grant(600)).id
            for number in range(30):
                prefix = b"q%d/" % number
                await client.put(b"q%d~coord-queue" % number, NO_OLD_IDS * (number % 2))
                for name in rng.sample(names, number + 1):
                    await client.put(prefix + name, b"", lease=lease if rng.random() < 0.2 else 0)
                short, methods = await counted(client, prefix)
                assert set(methods) <= {Method.RANGE, Method.HISTORY, Method.NEWEST_WRITES}
                assert methods.count(Method.RANGE) in (1, 3), "an old id takes a look at the markers"
                await client.put_many({prefix + b"~%d" % filler: b"" for filler in range(30 - number)})
                long, methods = await counted(client, prefix)
                assert (short, methods[1]) == (long, Method.TXN)

    play(scenario, size=1)


def test_a_user_who_may_not_read_the_whole_prefix_still_gets_counts():
    steps = counts_at(b"q/", 100)
    next(steps)
    assert steps.throw(PermissionDenied("no")).request.code == Method.TXN


def play_together(count, answer):
    """Return the outcomes, and how many reads each round had."""
    steps = together({key: call(requests.range_(b"%d" % key, {}, 0)) for key in range(count)}, reads_max=10)
    widths = []
    results = None
    try:
        while True:
            widths.append(len(steps.send(results).requests))
            results = [answer(len(widths), place) for place in range(widths[-1])]
    except StopIteration as end:
        return end.value, widths


def test_a_limit_slows_a_list_and_an_outage_fails_it():
    late = DeadlineExceeded("late")
    reply = Reply(None, True)
    found, widths = play_together(45, lambda trip, place: late if trip == 1 and place >= 2 else reply)
    assert (list(found), widths) == (list(range(45)), [10, 2, 3, 4, 6, 8, 10, 10])
    with pytest.raises(DeadlineExceeded):
        play_together(45, lambda *_: late)


def test_a_list_leaves_out_what_the_user_may_not_read():
    found, _ = play_together(3, lambda _, place: PermissionDenied("no") if place == 1 else Reply(None, True))
    assert list(found) == [0, 2]


def with_gauges(scenario, prefixes=()):
    """`count` updates the gauges, and returns how many queues and jobs it has read."""

    def test(monkeypatch):
        clock = SimpleNamespace(time=lambda: 6000 + trio.current_time())
        read = []
        for module in ("server.monitoring.catalog_gauges", "client.recipes.session"):
            monkeypatch.setattr(f"coord.{module}.time", clock)
        monkeypatch.setattr(catalog_gauges, "_AT_ONCE", 2)
        monkeypatch.setattr(catalog_gauges, "together", lambda recipes: read.extend(recipes) or together(recipes))

        async def main(cluster):
            node = cluster.node(await cluster.leader())
            node.env = evolve(node.env, wall_clock=clock.time)
            node.leases.wall_clock = clock.time
            counter = catalog_gauges.CatalogCounter(Metrics(), node, prefixes)

            async def count():
                read.clear()
                assert await counter.update()
                return len(read)

            async with cluster.client() as client, client.session() as session:
                await scenario(client, session, counter.metrics, count)

        play(main, size=1)

    return test


@with_gauges
async def test_the_gauges_follow_each_step_of_an_item_and_read_no_other_queue(client, session, gauges, count):
    def items():
        return {state: number for state, number in gauges.queue_items.items() if number}

    for name in "abcde":
        await client.queue(name).put(b"")
    assert (await count(), gauges.queues, items()) == (5, 5, {"waiting": 5})
    age_s = gauges.queue_oldest_item_age_seconds
    await trio.sleep(20)
    assert (await count(), gauges.queue_oldest_item_age_seconds - age_s) == (0, pytest.approx(20, abs=1))
    with suppress(KeyError):
        async with client.queue("b").claim(session, attempts=1):
            assert (await count(), items()) == (1, {"waiting": 4, "running": 1})
            raise KeyError
    await client.queue("c").get()
    await client.queue("d").put(b"", delay=10)
    assert (await count(), items()) == (3, {"waiting": 3, "delayed": 1, "set_aside": 1})
    assert await count() == 0
    await trio.sleep(11)
    assert (await count(), items()) == (1, {"waiting": 4, "set_aside": 1})
    await client.delete("e", prefix=True)
    assert (await count(), gauges.queues) == (0, 4)
    await client.compact(await client.put("other", b"") - 1)
    assert await count() == 0
    await client.queue("a").get()
    await client.compact(await client.put("other", b""))
    await trio.sleep(1)
    assert (await count(), items()) == (4, {"waiting": 2, "set_aside": 1})


@with_gauges
async def test_the_gauges_follow_a_job_and_read_no_other(client, session, gauges, count):
    async def lose(held):
        assert (await count(), gauges.jobs_failing) == (1, 0)
        with trio.CancelScope(shield=True):
            await client.delete(held.key)
            assert (await count(), gauges.jobs_failing) == (1, 1)

    for name in "ab":
        await session.once(name, succeed, every=10)
    assert (await count(), gauges.jobs, gauges.jobs_failing, gauges.jobs_overdue) == (2, 2, 0, 0)
    await trio.sleep(21)
    assert (await count(), gauges.jobs_overdue) == (0, 2)
    await client.delete("a/once/schedule")
    assert (await count(), gauges.jobs_overdue) == (1, 1)
    with suppress(LockLost):
        await session.once("a", lose, id="1")
    await count()
    await client.put("b/once/runs", b"damaged")
    assert (await count(), gauges.jobs, gauges.jobs_failing) == (1, 2, 2)


@pytest.mark.slow
@with_gauges
async def test_a_count_of_ten_thousand_queues_reads_only_their_names_and_the_change(client, session, gauges, count):
    def unread(*_):
        yield from ()
        return QueueCounts(0, 0, 0, 0, None)

    for start in range(0, 10_000, 100):
        await client.put_many({f"q{number}~coord-queue": b"" for number in range(start, start + 100)})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(catalog_gauges, "_AT_ONCE", 500)
        with pytest.MonkeyPatch.context() as first_count:
            first_count.setattr(catalog_gauges, "counts_at", unread)
            assert await count() == gauges.queues == 10_000
        asked = []
        reply_of = catalog_gauges.reply_of_own_node
        patch.setattr(catalog_gauges, "reply_of_own_node", lambda *call: asked.append(call) or reply_of(*call))
        await client.queue("q5000").put(b"")
        assert (await count(), gauges.queue_items["waiting"]) == (1, 1)
    assert len(asked) < 20


def test_the_index_finds_a_change_in_the_middle_of_a_long_queue():
    index = KeyIndex()
    for number in range(2000):
        index.put(b"q/%04d" % number, 1)
    index.put(b"r", 2)
    assert not index.may_have_other_keys(b"q/", b"q0", 1)
    index.delete(b"q/1000", 3)
    assert [index.may_have_other_keys(b"q/", b"q0", revision) for revision in (2, 3)] == [True, False]
    for number in range(0, 2000, 100):
        index.put(b"q/%04d+" % number, 4)
    assert index.may_have_other_keys(b"q/0001", b"q0", 3)


def test_counting_stays_fresh_within_a_tenth_of_the_time():
    assert [metrics._pause_after(took_s) for took_s in (0, 0.2, 2, 10)] == [5, 10, 30, 90]


def named(gauges, name):
    """Return the values of a metric by their labels, as Prometheus reads them."""
    families = text_string_to_metric_families(render(gauges).encode().decode())
    (family,) = (one for one in families if one.name == f"coord_named_{name}")
    return {" ".join(sample.labels.values()): sample.value for sample in family.samples}


@partial(with_gauges, prefixes=("shop/", "b"))
async def test_only_the_selected_queues_and_jobs_are_named_and_only_while_they_exist(client, session, gauges, count):
    for name in ("shop", "shop/mail", "shop/mail", "shopping", "a/shop/mail"):
        await client.queue(name).put(b"")
    await client.queue("bank").put(b"", delay=600)
    for name in ("shop/broken", "shop/good", "other"):
        await session.once(name, succeed, id="a")
    await client.put("shop/broken/once/runs", b"damaged")
    await session.once("shop/late", succeed, every=1)
    with suppress(KeyError):
        await session.once("shop/failing", fail, id="a")
    await count()
    await trio.sleep(20)
    await count()
    items = named(gauges, "queue_items")
    assert len(items) == 3 * 4
    assert {key: one for key, one in items.items() if one} == {
        "shop waiting": 1,
        "shop/mail waiting": 2,
        "bank delayed": 1,
    }
    ages_s = named(gauges, "queue_oldest_item_age_seconds")
    assert ages_s == pytest.approx({"shop": 20, "shop/mail": 20, "bank": 0}, abs=2)
    assert ages_s["bank"] == gauges.names_left_out == 0
    assert named(gauges, "job_failing") == {"shop/broken": 1, "shop/failing": 1, "shop/good": 0, "shop/late": 0}
    assert named(gauges, "job_overdue") == {"shop/broken": 0, "shop/failing": 0, "shop/good": 0, "shop/late": 1}
    await client.delete("shop", prefix=True)
    await count()
    assert "shop" not in render(gauges)


@partial(with_gauges, prefixes=("*",))
async def test_names_with_odd_bytes_get_distinct_labels(client, session, gauges, count):
    labels = {b"\xff": r"\xff", rb"\xff": r"\\xff", b'a"\n': r'a"\n', "büro".encode(): "büro"}
    for name in labels:
        await client.queue(name).put(b"")
    await count()
    assert named(gauges, "queue_oldest_item_age_seconds").keys() == set(labels.values())


@partial(with_gauges, prefixes=("q",))
async def test_the_names_beyond_the_limit_are_left_out_and_counted(client, session, gauges, count):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(catalog_gauges, "NAMED_IN_METRICS_MAX", 2)
        for name in ("q4", "q3", "q2", "other"):
            await client.queue(name).put(b"")
            await count()
        await session.once("q1", succeed, id="a")
        await count()
    assert [*named(gauges, "job_failing"), *named(gauges, "queue_oldest_item_age_seconds")] == ["q1", "q2"]
    assert (gauges.names_left_out, gauges.queue_items["waiting"]) == (2, 4)
