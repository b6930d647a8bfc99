"""`rate_limit` on each event loop: its limit, its waiters, its sweeps, and the requests that it takes."""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial
from itertools import count
from zlib import crc32

import pytest
import trio

import coord
from coord import Allowance, Limit, OverLimit
from coord.client.updates.aio import Updates
from coord.client.updates.buckets import key_of
from coord.client.updates.rates import BOOKINGS_MAX, SWEEPERS, SWEPT, RateState
from coord.errors import (
    AnswerGone,
    ClientClosed,
    DeadlineExceeded,
    OutcomeUnknown,
    Unimplemented,
    no_space,
    too_many_requests,
)
from coord.protocol.ops import Method
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.updates.rig import before_write, delay, gather

PREFIX = b"r/bucket/"
KEY = key_of(PREFIX, b"", 100)
FULL = b"0" * 19
BUSY = b"9" * 19
EPOCH_S = 1_800_000_000
SWEEPER = next(key for key in map(str, count()) if not crc32(key_of(PREFIX, key.encode(), 100)) % SWEEPERS)
assert crc32(KEY) % SWEEPERS


def scenario(size=1, *, versions=(6, 7), epoch_s=EPOCH_S):
    """Run a test with `size` clients of a node whose time is the virtual time, once at each cluster version."""

    def decorate(test):
        async def play(version, node, network, clients):
            node.set_cluster_version(version)
            ask = node.ask
            node.ask = lambda method, arguments: (
                [[], False, int((epoch_s + trio.current_time()) * 1000)]
                if method == Method.LOCKS
                else ask(method, arguments)
            )
            await test(network, *clients)
            for client in clients:
                state = RateState.of(client._driver)
                assert not state.batches
                assert not state.updates.lines.active
            assert not node.leases_left

        def played():
            for version in versions:
                run_scenario(partial(play, version), size, release=coord.__version__, leader_id=7)

        played.__name__ = test.__name__
        return played

    return decorate


def steps_of(client):
    """Return a list that gets a word for each request that a client makes from now on."""
    send = client._driver.send
    words = []

    def noted(request, timeout):
        name = "write" if request.is_write else Method(request.code).name.lower()
        words.append("read" if name == "txn" else name)
        return send(request, timeout)

    client._driver.send = noted
    return words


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
    words = steps_of(client)
    assert [await refusal(client), await refusal(client, wait=9)] == [10, 10]
    assert words == ["read"] * 2
    await other.delete(KEY)
    assert await refusal(client, cost=10) == 0
    await other.delete(KEY)
    assert await refusal(client, cost=10) == 0


@scenario()
async def test_bad_arguments_are_refused_before_any_request(network, client):
    words = steps_of(client)
    bad = {"name": [""], "limit": [0], "cost": [0, 11], "period": [0, math.nan, 10**9 + 1], "wait": [-0.5, math.nan]}
    for name, values in bad.items():
        for value in values:
            with pytest.raises(ValueError, match=f"^(the )?{name} "):
                await client.rate_limit(**{"name": "r", "limit": 10, "period": 1, name: value})
    with pytest.raises(TypeError, match="key must be"):
        await client.rate_limit("r", 1, 1, key=7)
    for limits in ([], [Limit("r", 1, period) for period in range(1, 10)], [Limit("r", 1, 1), Limit("r", 2, 1)]):
        with pytest.raises(ValueError, match=r"^limits must"):
            await client.rate_limit_together(limits)
    for limits, name in ((Limit("r", 1, 1), "limits"), ([("r", 1, 1)], "limits"), ([Limit("r", "1", 1)], "limit")):
        with pytest.raises(TypeError, match=f"{name} must be"):
            await client.rate_limit_together(limits)
    assert words == []


@scenario(versions=[7])
async def test_callers_share_requests(network, client):
    delay(client, 0.01)
    words = steps_of(client)
    assert sorted(await gather(*[partial(refusal, client, 90, 900)] * 100)) == [0] * 90 + [10] * 10
    assert [word for word in words if word != "range_page"] == ["locks", "status", "write"]
    await trio.sleep(3)
    words.clear()
    await gather(*(partial(refusal, client, key=str(key)) for key in range(80)))
    assert (words.count("locks"), words.count("write"), words.count("read")) == (1, 80, 0)
    assert 5 <= words.count("range_page") <= 15


@scenario(16, versions=[7])
async def test_a_call_is_one_write_however_many_clients_share_the_bucket(network, *clients):
    async def work(client):
        delay(client, 0.01)
        await client.rate_limit("r", 96, 96_000)
        words = steps_of(client)
        left.extend([(await client.rate_limit("r", 96, 96_000)).remaining for _ in range(5)])
        return words

    left = []
    assert await gather(*(partial(work, client) for client in clients)) == [["write"] * 5] * 16
    assert (len(set(left)), min(left)) == (80, 0)
    assert await refusal(clients[0], 96, 96_000)


@scenario(2, epoch_s=1000)
async def test_a_leader_without_a_date_keeps_the_limit(network, one, two):
    assert [await refusal(client) for client in [one, two] * 6] == [0] * 10 + [10] * 2


@scenario()
async def test_a_foreign_or_impossible_value_counts_as_a_full_bucket(network, client):
    for value in (b"", b"7", b"foreign", BUSY):
        await client.put(KEY, value)
        assert [await refusal(client, cost=5) for _ in range(3)] == [0, 0, 50]


@scenario(versions=[7])
async def test_a_cluster_that_has_gone_back_gets_a_compare_and_set(network, client):
    await refusal(client, cost=5)
    before_write(client, 1, partial(fail, Unimplemented("too old")))
    words = steps_of(client)
    assert [await refusal(client, cost=cost) for cost in (4, 1, 1)] == [0, 0, 10]
    assert words == ["write", "read", "write", "read", "write", "read"]


@scenario()
async def test_the_result_tells_what_is_left(network, client):
    assert await client.rate_limit("r", 10, 100, cost=3) == Allowance(7, 30)
    await trio.sleep(15)
    assert await client.rate_limit("r", 10, 100, cost=8) == Allowance(0, pytest.approx(95, abs=0.01))
    waited = await client.rate_limit("r", 10, 100, wait=10)
    assert waited
    assert waited == Allowance(0, 100)
    assert (await client.rate_limit("tiny", 10**6, 1e-6)).remaining == 10**6 - 1


@scenario(2)
async def test_several_limits_are_spent_together_or_not_at_all(network, one, two):
    async def admit(client, limits):
        with suppress(OverLimit):
            return await client.rate_limit_together(iter(limits))

    hour, minute = Limit("r", 30, 3600), Limit("s", 10, 60, key="ann")
    for limits in ([hour, minute], [minute, hour]):
        await one.delete("", prefix=True)
        assert await admit(one, limits) == Allowance(9, 6)
        outcomes = await gather(*[partial(admit, client, limits) for client in (one, two)] * 15)
        assert sorted(left.remaining for left in outcomes if left) == [*range(9)]
        assert (await two.rate_limit("r", 30, 3600)).remaining == 19
    tied = await admit(two, [Limit("t", 2, period) for period in (1, 2, 3, 8, 4, 5, 6, 7)])
    assert tied == Allowance(1, 4)


@scenario()
async def test_waiters_for_several_limits_keep_the_one_that_they_share(network, client):
    async def wait(key):
        await client.rate_limit_together([Limit("r", 1, 20, key=key), Limit("all", 1, 1)], wait=30)
        return round(trio.current_time() - began)

    for key in "abcd":
        await refusal(client, 1, 20, key=key)
    began = trio.current_time()
    assert sorted(await gather(*(partial(wait, key) for key in "abcd"))) == [20, 21, 22, 23]
    with pytest.raises(OverLimit):
        await client.rate_limit_together([Limit("r", 1, 20, key="a"), Limit("all", 1, 1)], wait=10)


@scenario()
async def test_the_limit_holds_after_a_stall(network, client):
    async def call():
        await client.rate_limit("r", 10, 1, wait=30, timeout=20)
        return trio.current_time()

    await call()
    before_write(client, 1, partial(trio.sleep, 4))
    passed = await gather(*[call] * 70)
    assert max(sum(start <= one < start + 1 for one in passed) for start in passed) <= 20


@scenario()
async def test_only_a_waiter_books_again_and_only_within_its_wait(network, client):
    await refusal(client, key="learns the time")
    before_write(client, 1, partial(trio.sleep, 50))
    # Two are due at once, and so 50 s late. The third is due after 20 s, which is late by less than 0.4 periods.
    assert sorted(await gather(*[partial(refusal, client, cost=4, wait=25, timeout=99)] * 3)) == [0, 10, 10]
    await client.delete(KEY)
    before_write(client, 1, partial(trio.sleep, 50))
    words = steps_of(client)
    assert await refusal(client, timeout=99) == 0
    assert words.count("write") == 1


@scenario()
async def test_ordinary_delays_cause_no_second_booking(network, client):
    await refusal(client, 10, 1)
    before_write(client, 1, partial(trio.sleep, 0.35))
    words = steps_of(client)
    await gather(*[partial(refusal, client, 10, 1, wait=5)] * 20)
    assert words.count("write") == 1
    # At a cluster that is always slow, a waiter books again only once.
    delay(client, 0.4)
    for _ in range(3):
        await refusal(client, 10, 0.1, wait=None)
    assert words.count("write") == 1 + 4


@scenario()
async def test_a_waiter_that_is_always_late_passes_all_the_same(network, client):
    async def block_the_loop():
        while True:
            trio.lowlevel.current_clock().jump(0.5)
            await trio.lowlevel.checkpoint()

    words = steps_of(client)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(block_the_loop)
        with trio.fail_after(200):
            assert await refusal(client, 1000, 0.1, wait=1, timeout=99) == 0
        nursery.cancel_scope.cancel()
    assert words.count("write") == BOOKINGS_MAX


@scenario(versions=[7])
async def test_a_sweeper_sweeps_again_only_if_it_may_have_been_swept(network, client):
    await refusal(client, 100, key=SWEEPER)
    words = steps_of(client)
    await trio.sleep(1.9)
    await refusal(client, 1000, key=SWEEPER)
    assert words == ["write"]
    await trio.sleep(1.2)
    await refusal(client, key=SWEEPER)
    assert words == ["write", "locks", "range_page", "write"]


@scenario()
async def test_waiters_get_their_units_in_turn(network, client):
    await refusal(client, cost=10)
    words = steps_of(client)
    waits = await gather(*[partial(duration, partial(client.rate_limit, "r", 10, 100, wait=None, timeout=1))] * 5)
    assert sorted(waits) == [10, 20, 30, 40, 50]
    assert (words.count("write"), words.count("read") <= 6) == (3, True)
    assert await duration(partial(client.rate_limit, "r", 10, 100, cost=10, wait=101)) == 100
    assert await duration(partial(refusal, client, cost=10, wait=99)) == 0


@pytest.mark.slow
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


@scenario(versions=[7])
async def test_the_end_of_one_caller_fails_no_other(network, client):
    delay(client, 0.1)

    async def cancelled():
        with trio.move_on_after(0.05):
            await refusal(client, key="alone")

    async def later(**options):
        await trio.sleep(0.01)
        return await refusal(client, **options)

    # The first caller asks for the time, and leaves. For the others, time, version and write take 0.2 s each.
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


@scenario(versions=[7])
async def test_a_write_whose_answer_is_gone_is_made_again_from_a_read(network, client):
    async def gone():
        await client.put(KEY, b"%019d" % ((EPOCH_S + 100 + trio.current_time()) * 10**9))
        raise AnswerGone("gone")

    before_write(client, 1, gone)
    words = steps_of(client)
    assert await refusal(client) == 10
    assert words == ["locks", "status", "write", "read"]


@scenario()
async def test_a_new_sweeper_deletes_the_full_ones_among_the_next_buckets(network, client):
    values = (BUSY, b"foreign", *[FULL] * (SWEPT - 1))
    others = {PREFIX + b"x%02d" % number: value for number, value in enumerate(values)}
    await client.put_many({PREFIX + b"0": FULL, **others})
    await refusal(client)
    assert len(await keys(client)) == SWEPT + 3
    client._driver.core.max_txn_ops = 8
    await refusal(client, key=SWEEPER)
    kept = [PREFIX + name for name in (b"x00", b"x01", b"x%d" % SWEPT)]
    assert await keys(client) == [PREFIX + b"0", KEY, key_of(PREFIX, SWEEPER.encode(), 100), *kept]


@scenario(2)
async def test_a_sweep_spares_a_bucket_that_was_used_meanwhile_and_other_keys(network, client, other):
    async def use():
        await trio.sleep(0.55)  # between the read and its answer
        await other.put(PREFIX + b"x", BUSY)

    await client.put_many({PREFIX + b"x": FULL, PREFIX + b"y": FULL, b"r/bucket0": FULL})
    delay(client, 0.1)
    await gather(use, partial(refusal, client, key=SWEEPER))
    assert (await keys(other))[1:] == [PREFIX + b"x"]
    assert await other.get("r/bucket0")


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@scenario(versions=[7])
async def test_idle_buckets_do_not_pile_up(network, client):
    for key in range(1100, 0, -1):
        await refusal(client, 10, 0.1, key=f"{key:04}")
        await trio.sleep(0.002)
    assert len(await keys(client)) <= 3 * SWEPT
    assert len(RateState.of(client._driver).seen) == 1024


async def fail(error):
    raise error


@scenario()
async def test_without_space_a_new_bucket_sweeps_round_the_end(network, client):
    await client.put_many({**{PREFIX + b"%02d" % number: FULL for number in range(SWEPT)}, PREFIX + b"z": BUSY})
    before_write(client, 1, partial(fail, no_space()))
    assert await refusal(client, key="123456789") == 0
    assert await keys(client) == [PREFIX + b"31", key_of(PREFIX, b"123456789", 100), PREFIX + b"z"]


@scenario()
async def test_an_error_of_a_sweep_is_ignored(network, client):
    await client.put(PREFIX + b"0", FULL)
    before_write(client, 1, partial(fail, too_many_requests()))
    before_write(client, 1, partial(fail, no_space()))
    assert await refusal(client) == 0
    assert await keys(client) == [PREFIX + b"0", KEY]


@scenario()
async def test_only_a_lack_of_space_is_tried_again_and_only_once(network, client):
    for errors in ([too_many_requests()], [no_space(), no_space()]):
        for error in errors:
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


@scenario(versions=[6])
async def test_each_compare_and_set_takes_a_turn_so_that_a_busy_client_can_rest(network, client):
    for _ in range(3):
        await refusal(client)
    line = Updates.of(client._driver).lines.idle[KEY]
    assert (line.joined, line.cached.value) == (2, (await client.get(KEY)).value)


@scenario()
async def test_a_forked_child_shares_no_batch_with_its_parent(network, client):
    state = RateState.of(client._driver)
    state.updates.forks -= 1
    assert RateState.of(client._driver) is not state


@scenario()
async def test_without_a_known_leader_it_reads_first(network, client):
    await refusal(client)
    words = steps_of(client)
    client._driver.core.rotation.leader_id = 0
    await refusal(client)
    assert words == ["read", "write"]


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


@scenario(2, versions=[7])
async def test_a_call_that_was_expected_to_fail_pays_when_the_bucket_has_been_reset(network, client, other):
    await refusal(client, cost=6)
    await other.delete(KEY)
    assert await gather(*[partial(refusal, client, cost=4)] * 2) == [0, 0]
    assert await refusal(other, cost=4) == 20


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@scenario(2, versions=[7])
async def test_a_client_remembers_the_buckets_that_it_has_used_last(network, client, other):
    await refusal(other, cost=10)
    await refusal(client)
    for key in range(1100):
        await refusal(client, cost=10, key=str(key))
        if key == 500:
            await refusal(client)
    words = steps_of(client)
    assert [await refusal(client, key=key) for key in ("", "1099")] == [10, 10]
    assert words == ["read", "read"]


@scenario(versions=[7])
async def test_a_stall_excuses_no_later_one(network, client):
    async def stall(seconds):
        before_write(client, 1, partial(trio.sleep, seconds))
        words = steps_of(client)
        await refusal(client, 10, 1, wait=30, timeout=20)
        return words.count("write")

    assert [await stall(4), await stall(0), await stall(2)] == [2, 1, 2]
    before_write(client, 1, partial(trio.sleep, 4))
    await refusal(client, 10, 1, timeout=20)
    # This write is quick, and then the program stands still.
    words = steps_of(client)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(gather, *[partial(refusal, client, 10, 1, wait=30)] * 11)
        await trio.sleep(0.05)
        writes = words.count("write")
        trio.lowlevel.current_clock().jump(2)
    assert words.count("write") == writes + 1
