"""Concurrent updates take turns, and none writes after its timeout."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from coord import DELETE, op, version
from coord.client.core.hand import Hand
from coord.client.updates.aio import Updates
from coord.client.updates.turns import IDLE_LINES_MAX, TURN_S, Lines, Seen, Turn
from coord.errors import AnswerGone, DeadlineExceeded, OutcomeUnknown
from coord.protocol.queues.deals import Wanted
from tests.client.updates.rig import add_one, before_write, delay, gather, is_tidy, requests_of, scenario


@scenario()
async def test_a_burst_costs_about_one_call_for_each_update(node, network, client):
    await client.put("n", b"0")
    before = client.counters.calls
    revisions = await gather(*[partial(client.update, "n", add_one)] * 50)
    assert client.counters.calls - before <= 55
    assert (len(set(revisions)), (await client.get("n")).value) == (50, b"50")
    assert is_tidy(client)


@scenario(2)
async def test_change_never_gets_a_value_from_before_its_call(node, network, client, other):
    await client.update("n", add_one)
    await other.put("n", b"7")
    seen = []
    await client.update("n", lambda value: seen.append(value) or value)
    assert seen == [b"7"]


@scenario()
async def test_only_delete_deletes_the_key(node, network, client):
    for returned in (None, DELETE):
        await client.update("n", lambda _, returned=returned: returned)
        assert await client.get("n") is None
    await client.put("n", b"")
    with pytest.raises(TypeError, match=r"coord\.DELETE"):
        await client.update("n", lambda _: None)
    assert (await client.get("n")).version == 1
    await client.update("n", lambda _: DELETE)
    assert await client.get("n") is None
    assert is_tidy(client)


def decline(value):
    raise LookupError(value)


@scenario(2)
async def test_waiting_updates_share_a_read_when_change_raises(node, network, client, other):
    for has_lost_a_race in (False, True):
        if has_lost_a_race:
            before_write(client, 1, partial(other.put, "n", b"5"))
            await client.update("n", add_one)
        made = requests_of(client)
        outcomes = await gather(*[partial(client.update, "n", decline)] * 50)
        assert {type(one) for one in outcomes} == {LookupError}
        assert made == ["deal" if has_lost_a_race else "range"] * 2
        assert is_tidy(client)


def test_a_declined_value_is_given_only_to_callers_that_began_before_it_was_read():
    lines = Lines()
    reader, early, late = (Turn(b"n", 5.0) for _ in range(3))
    line = lines.join(reader, 0.0)
    lines.join(early, 0.0)
    line.take(reader, 0.0)
    lines.join(late, 0.0)
    reader.declined = Seen(b"old", 1)
    lines.leave(reader, 0.0)
    line.take(early, 0.0)
    early.declined = line.known_to(early, 0.0)
    assert early.declined == Seen(b"old", 1)
    lines.leave(early, 0.0)
    line.take(late, 0.0)
    assert line.known_to(late, 0.0) is None


@scenario()
async def test_the_next_update_goes_ahead_after_a_second(node, network, client):
    before_write(client, 1, partial(trio.sleep, 3))
    began = trio.current_time()

    async def second():
        await trio.sleep(0.25)
        await client.update("n", add_one)
        return trio.current_time() - began

    _, took_s = await gather(partial(client.update, "n", add_one), second)
    assert took_s == pytest.approx(TURN_S, abs=0.01)
    assert (await client.get("n")).value == b"2"
    assert is_tidy(client)


@scenario()
async def test_a_caller_that_fails_or_is_cancelled_passes_its_turn_on(node, network, client):
    delay(client, 0.01)

    async def cancelled(after_s):
        with trio.move_on_after(after_s):
            await client.update("n", lambda value: value)

    calls = [partial(cancelled, 0.005), partial(cancelled, 0.015), partial(client.update, "n", lambda _: 1 / 0)]
    began = trio.current_time()
    outcomes = await gather(*calls, partial(client.update, "n", add_one), *calls)
    assert [type(one) for one in outcomes[2:4]] == [ZeroDivisionError, int]
    assert trio.current_time() - began < TURN_S / 2
    assert is_tidy(client)


@scenario(2)
async def test_no_write_begins_after_the_timeout(node, network, client, other):
    async def win_slowly():
        await other.put("n", b"100")
        await trio.sleep(6)

    before_write(client, 1, win_slowly)
    with pytest.raises(DeadlineExceeded, match="not changed"):
        await client.update("n", add_one)
    assert (await client.get("n")).value == b"100"


@scenario()
async def test_only_the_update_whose_write_was_sent_is_in_doubt(node, network, client):
    await client.put("n", b"0")

    async def fall_silent():
        node.is_silent = True

    before_write(client, 1, fall_silent)
    outcomes = await gather(*[partial(client.update, "n", add_one, timeout=0.2)] * 3)
    assert sorted(type(one).__name__ for one in outcomes) == ["DeadlineExceeded"] * 2 + [OutcomeUnknown.__name__]
    assert is_tidy(client)


@scenario()
async def test_an_overloaded_line_begins_no_write_at_the_last_moment(node, network, client):
    timeouts = []
    send = client._driver.send
    client._driver.send = lambda request, timeout: timeouts.append(timeout) or send(request, timeout)
    delay(client, 0.01)
    outcomes = await gather(*[partial(client.update, "n", add_one, timeout=0.5)] * 40)
    assert {type(one) for one in outcomes} == {int, DeadlineExceeded}
    assert min(timeouts) > 0.04


@scenario(2, versions=[6])
async def test_a_lost_race_whose_answer_is_gone_is_tried_again(node, network, client, other):
    async def lose():
        await other.increment("n", 10)
        raise AnswerGone("too large", 2, False)

    before_write(client, 1, lose)
    await client.update("n", add_one)
    before_write(client, 1, lose)
    assert await client.increment("n") == 22


@scenario()
async def test_the_client_remembers_few_keys(node, network, client):
    await gather(*(partial(client.update, f"k{number}", add_one) for number in range(IDLE_LINES_MAX + 5)))
    assert len(Updates.of(client._driver).lines.idle) == IDLE_LINES_MAX


def test_a_turn_that_is_never_ended_leaves_the_table():
    lines = Lines()
    forgotten = Turn(b"a", 5.0)
    assert lines.join(forgotten, 0.0).take(forgotten, 0.0)
    lines.join(Turn(b"b", 5.0), TURN_S)
    assert list(lines.active) == [b"b"]


@scenario(2)
async def test_after_a_lost_race_the_winner_asks_for_a_turn_before_its_next_write(node, network, client, other):
    before_write(client, 1, partial(other.put, "n", b"5"))
    await client.update("n", add_one)
    made = requests_of(client)
    await gather(*[partial(client.update, "n", add_one)] * 3)
    assert made == ["deal", "txn"] * 3


@scenario(2)
async def test_a_quick_update_does_not_time_out_behind_slow_ones(node, network, client, other):
    async with trio.open_nursery() as slow:

        async def lose_and_be_passed():
            await other.put("n", b"5")
            for number in range(1, 10):
                ask = Hand(number, other._driver.hint).ask(Wanted.TURN, [b"n"], [], 0, 2)
                slow.start_soon(other._driver.send, ask, 60)
            await trio.sleep(0.01)

        before_write(client, 1, lose_and_be_passed)
        began = trio.current_time()
        await client.update("n", add_one, timeout=1)
        assert trio.current_time() - began > 0.5
        slow.cancel_scope.cancel()
    assert (await client.get("n")).value == b"6"


@scenario()
async def test_a_large_value_is_not_kept_for_an_idle_key(node, network, client):
    for size, is_kept in ((64, True), (65, False)):
        await client.update("n", lambda _, size=size: bytes(size))
        assert (Updates.of(client._driver).lines.cached(b"n") is not None) == is_kept


@scenario(versions=[7])
async def test_a_transaction_takes_its_parts_from_generators_too(node, network, client):
    def puts(*keys):
        return (op.put(key, b"") for key in keys)

    await client.txn(then=puts("a", "b"))
    await client.txn(when=(version(key) == 9 for key in "a"), orelse=puts("c"))
    await client.txn(then=[op.txn(then=puts("d")), op.txn(when=[version("a") == 9], orelse=puts("e"))])
    assert b"".join([pair.key async for pair in client.range("", prefix=True)]) == b"abcde"
