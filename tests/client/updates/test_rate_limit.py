"""`rate_limit` on each event loop: its limit, its waiters, its sweeps, and the requests that it takes."""

from __future__ import annotations

import math
from functools import partial

import pytest
import trio

import coord
from coord import OverLimit
from coord.client.updates.aio import Updates
from coord.client.updates.buckets import key_of
from coord.client.updates.rates import RateState
from coord.errors import AnswerGone, ClientClosed, DeadlineExceeded, OutcomeUnknown, no_space, too_many_requests
from coord.protocol.ops import Method
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.updates.rig import before_write, delay, gather, requests_of

PREFIX = b"r/bucket/"
KEY = key_of(PREFIX, b"", 100)
FULL = b"0" * 19
BUSY = b"9" * 19


def scenario(count=1):
    """Run a test with `count` clients of a node whose time is the virtual time."""

    def decorate(test):
        async def play(node, network, clients):
            ask = node.ask
            node.ask = lambda method, arguments: (
                [[], False, int((1000 + trio.current_time()) * 1000)]
                if method == Method.LOCKS
                else ask(method, arguments)
            )
            await test(network, *clients)
            for client in clients:
                state = RateState.of(client._driver)
                assert not state.batches
            assert not node.leases_left

        def played():
            run_scenario(play, count, leader_id=7)

        played.__name__ = test.__name__
        return played

    return decorate


async def refusal(client, limit=10, period=100, **options):
    """Return 0 if a call is admitted, or else how long it is told to wait."""
    try:
        await client.rate_limit("r", limit, period, **options)
    except OverLimit as error:
        return round(error.retry_after_s, 1)
    return 0


async def duration(call):
    began = trio.current_time()
    await call()
    return round(trio.current_time() - began, 1)


async def keys(client):
    return [kv.key for kv in (await client.range_response(PREFIX, prefix=True)).kvs]


@scenario(2)
async def test_clients_share_the_limit_of_each_key(network, one, two):
    delay(one, 0.001)
    delay(two, 0.001)
    waits = await gather(*[partial(refusal, one), partial(refusal, two)] * 8)
    assert sorted(waits) == [0] * 10 + [10] * 6
    assert await refusal(one, key="other", cost=10) == 0
    await trio.sleep(29)
    assert [await refusal(two, cost=cost) for cost in (3, 2, 1)] == [1, 0, 1]


@scenario(2)
async def test_a_refusal_writes_nothing_and_sees_a_reset(network, client, other):
    assert await refusal(client, cost=10) == 0
    words = requests_of(client)
    assert [await refusal(client), await refusal(client, wait=9)] == [10, 10]
    assert words == ["range_page"] * 2
    await other.delete(KEY)
    assert await refusal(client, cost=10) == 0
    await other.delete(KEY)
    assert await refusal(client, cost=10) == 0


@scenario()
async def test_bad_arguments_are_refused_before_any_request(network, client):
    words = requests_of(client)
    bad = {"name": [""], "limit": [0], "cost": [0, 11], "period": [0, math.nan, 10**9 + 1], "wait": [-0.5, math.nan]}
    for name, values in bad.items():
        for value in values:
            with pytest.raises(ValueError, match=f"^(the )?{name} "):
                await client.rate_limit(**{"name": "r", "limit": 10, "period": 1, name: value})
    with pytest.raises(TypeError, match="key must be"):
        await client.rate_limit("r", 1, 1, key=7)
    assert words == []


@scenario()
async def test_callers_share_requests(network, client):
    delay(client, 0.01)
    words = requests_of(client)
    assert sorted(await gather(*[partial(refusal, client, 90, 900)] * 100)) == [0] * 90 + [10] * 10
    assert words == ["locks", "range_page", "txn"]
    await trio.sleep(3)
    words.clear()
    await gather(*(partial(refusal, client, key=str(key)) for key in range(20)))
    assert sorted(words) == ["locks", *["range_page"] * 20, *["txn"] * 20]


@scenario()
async def test_a_bucket_is_read_again_only_if_it_may_have_been_swept(network, client):
    await refusal(client, 10, 1)
    words = requests_of(client)
    await trio.sleep(1)
    await refusal(client, 10, 1)
    assert words == ["txn"]
    await trio.sleep(1.2)
    await refusal(client, 10, 1)
    assert words == ["txn", "range_page", "txn"]


@scenario()
async def test_waiters_get_their_units_in_turn(network, client):
    await refusal(client, cost=10)
    words = requests_of(client)
    waits = await gather(*[partial(duration, partial(client.rate_limit, "r", 10, 100, wait=None, timeout=1))] * 5)
    assert sorted(waits) == [10, 20, 30, 40, 50]
    assert (words.count("txn"), len(words) <= 8) == (3, True)
    assert await duration(partial(client.rate_limit, "r", 10, 100, cost=10, wait=101)) == 100
    assert await duration(partial(refusal, client, cost=10, wait=99)) == 0


@scenario(4)
async def test_no_waiting_client_starves(network, *clients):
    served = [0] * 4

    async def work(number):
        delay(clients[number], 0.001 * 4**number)
        with trio.move_on_after(20):
            while True:
                await clients[number].rate_limit("r", 1, 0.5, wait=None)
                served[number] += 1

    await gather(*(partial(work, number) for number in range(4)))
    assert sum(served) <= 41
    assert min(served) >= 9


@scenario()
async def test_a_cancelled_waiter_has_spent_only_what_it_had_booked(network, client):
    await refusal(client, cost=10)
    for cost in (2, 10):
        with trio.move_on_after(1):
            await client.rate_limit("r", 10, 100, cost=cost, wait=None)
    assert await refusal(client) == 28


@scenario()
async def test_the_end_of_one_caller_fails_no_other(network, client):
    delay(client, 0.1)

    async def cancelled():
        with trio.move_on_after(0.05):
            await refusal(client, key="alone")

    async def later(**options):
        await trio.sleep(0.01)
        return await refusal(client, **options)

    # The first caller asks for the time, and leaves. The others take 0.2 s each for the time, the read and the write.
    outcomes = await gather(cancelled, partial(later, timeout=0.1), partial(later, timeout=0.5), later)
    assert [type(one) for one in outcomes] == [type(None), DeadlineExceeded, OutcomeUnknown, int]
    assert await refusal(client, cost=10) == pytest.approx(20, abs=1)
    assert await keys(client) == [KEY]


@scenario()
async def test_closing_the_client_ends_a_wait(network, client):
    async def close():
        await trio.sleep(1)
        client._driver.close()

    await refusal(client, cost=10)
    began = trio.current_time()
    *errors, _ = await gather(partial(refusal, client, wait=None), partial(refusal, client, cost=9, wait=None), close)
    assert [type(error) for error in errors] == [ClientClosed] * 2
    assert trio.current_time() - began < 2


@scenario()
async def test_a_write_whose_answer_is_gone_is_made_again_from_a_read(network, client):
    async def gone():
        await client.put(KEY, b"%019d" % ((1100 + trio.current_time()) * 10**9))
        raise AnswerGone("gone")

    before_write(client, 1, gone)
    words = requests_of(client)
    assert await refusal(client) == 10
    assert words == ["locks", "range_page", "txn", "range_page"]


@scenario()
async def test_a_new_bucket_sweeps_the_full_ones_of_the_next_four(network, client):
    values = (FULL, BUSY, b"foreign", FULL, FULL)
    others = {PREFIX + b"%d" % number: value for number, value in enumerate(values, 1)}
    await client.put_many({PREFIX + b"0": FULL, **others})
    await refusal(client)
    assert await keys(client) == [PREFIX + b"0", KEY, PREFIX + b"2", PREFIX + b"3", PREFIX + b"5"]
    await trio.sleep(100)
    await refusal(client)
    assert PREFIX + b"5" in await keys(client)


@scenario(2)
async def test_a_sweep_spares_a_bucket_that_was_used_meanwhile_and_other_keys(network, client, other):
    async def use():
        await trio.sleep(0.35)  # between the read and its answer
        await other.put(PREFIX + b"1", BUSY)

    await client.put_many({PREFIX + b"1": FULL, PREFIX + b"2": FULL, b"r/bucket0": FULL})
    delay(client, 0.1)
    await gather(use, partial(refusal, client))
    assert await keys(other) == [KEY, PREFIX + b"1"]
    assert await other.get("r/bucket0")


@scenario()
async def test_idle_buckets_do_not_pile_up(network, client):
    for key in range(100, 0, -1):
        await refusal(client, 10, 0.1, key=f"{key:03}")
        await trio.sleep(0.02)
    assert len(await keys(client)) <= 15


async def fail(error):
    raise error


@scenario()
async def test_without_space_a_new_bucket_sweeps_four_round_the_end(network, client):
    await client.put_many({**{PREFIX + b"%d" % number: FULL for number in range(5)}, PREFIX + b"z": BUSY})
    before_write(client, 1, partial(fail, no_space()))
    assert await refusal(client, key="123456789") == 0
    assert await keys(client) == [PREFIX + b"3", PREFIX + b"4", key_of(PREFIX, b"123456789", 100), PREFIX + b"z"]


@scenario()
async def test_an_error_of_a_sweep_is_ignored(network, client):
    await client.put(PREFIX + b"0", FULL)
    before_write(client, 1, partial(fail, too_many_requests()))
    before_write(client, 1, partial(fail, no_space()))
    assert await refusal(client) == 0
    assert await keys(client) == [PREFIX + b"0", KEY]


@scenario()
async def test_other_refused_writes_are_not_tried_again(network, client):
    for error in (too_many_requests(), no_space()):
        before_write(client, 1, partial(fail, error))
        with pytest.raises(coord.ResourceExhausted):
            await refusal(client)
        assert await refusal(client) == 0


@scenario()
async def test_without_a_connection_it_fails_as_update_does(network, client):
    await refusal(client)
    network.cut(ONE)
    await trio.sleep(0.1)
    errors = await gather(partial(client.update, "k", bytes), partial(refusal, client, wait=None))
    assert [type(error) for error in errors] == [coord.ConnectionFailed] * 2


@scenario()
async def test_a_sweep_looks_at_four_and_writes_only_if_one_is_full(network, client):
    await client.put_many({PREFIX + b"0": FULL, **{PREFIX + b"%d" % number: BUSY for number in range(1, 5)}})
    before_write(client, 1, partial(fail, no_space()))
    words = requests_of(client)
    assert await refusal(client) == 0
    assert words == ["locks", "range_page", "txn", "range_page", "range_page", "txn"]
    assert PREFIX + b"0" in await keys(client)


@scenario()
async def test_each_write_takes_a_turn_so_that_a_busy_client_can_rest(network, client):
    async def later():
        await trio.sleep(0.25)
        await refusal(client)

    delay(client, 0.1)
    await gather(partial(refusal, client), later)
    lines = Updates.of(client._driver).lines
    assert (lines.active.get(KEY) or lines.idle[KEY]).joined == 2


@scenario()
async def test_a_forked_child_shares_no_batch_with_its_parent(network, client):
    state = RateState.of(client._driver)
    state.updates.forks -= 1
    assert RateState.of(client._driver) is not state


@scenario(2)
async def test_a_client_that_has_lost_a_race_reads_first(network, client, other):
    before_write(client, 1, partial(refusal, other))
    await refusal(client)
    words = requests_of(client)
    await refusal(client)
    assert words == ["range_page", "txn"]


@scenario()
async def test_without_a_known_leader_it_reads_first(network, client):
    await refusal(client)
    words = requests_of(client)
    client._driver.core.rotation.leader_id = 0
    await refusal(client)
    assert words == ["range_page", "txn"]


@scenario()
async def test_the_read_does_not_grow_with_the_keys(network, client):
    async def noted(request, timeout):
        answers.append(await send(request, timeout))
        return answers[-1]

    await client.put_many({PREFIX + b"%d" % number: BUSY for number in range(1, 20)})
    answers, send = [], client._driver.send
    client._driver.send = noted
    await refusal(client)
    assert len(answers[1].kvs) == 5


@scenario(2)
async def test_a_late_answer_about_the_time_refuses_no_call_below_the_limit(network, client, other):
    await refusal(client)
    await trio.sleep(3)
    send = client._driver.send

    async def late(request, timeout):
        client._driver.send = send
        answer = await send(request, timeout)
        await trio.sleep(0.5)
        return answer

    client._driver.send = late
    await refusal(client)
    assert [await refusal(one, 1000, 0.1, key="quick") for one in (other, client)] == [0, 0]


@scenario()
async def test_limits_of_two_periods_hold_under_one_name(network, client):
    admitted = []
    for _ in range(10):
        admitted.append(sum([not (await refusal(client, 2, 1) or await refusal(client, 5, 3600)) for _ in range(4)]))
        await trio.sleep(1)
    assert admitted == [2, 2, 1] + [0] * 7


@scenario()
async def test_a_changed_limit_does_not_refill_the_bucket(network, client):
    assert await refusal(client, 10, cost=10) == 0
    assert await refusal(client, 20) == 5
