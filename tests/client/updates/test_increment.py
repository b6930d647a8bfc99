"""Counters: their values, and the write that concurrent increments share."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from coord.client.fence import KeyFence
from coord.client.updates import increments
from coord.client.updates.counter_values import DIGITS_MAX
from coord.client.updates.turns import Lines
from coord.errors import ConnectionFailed, DeadlineExceeded, FenceLost, OutcomeUnknown, PermissionDenied
from tests.client.recipes.async_rig import ONE
from tests.client.updates.rig import add_one, before_write, delay, gather, is_tidy, scenario


@scenario()
async def test_it_returns_the_new_value_and_keeps_the_lease(node, network, client):
    assert [await client.increment("n", by) for by in (0, 1, 5, -10, 2**70)] == [0, 1, 6, -4, 2**70 - 4]
    lease = (await client.lease_grant(60)).id
    await client.put("n", b"007", lease=lease)
    assert await client.increment("n") == 8
    pair = await client.get("n")
    assert (pair.value, pair.lease) == (b"8", lease)


@scenario()
async def test_other_values_and_amounts_are_refused(node, network, client):
    fence = KeyFence(b"lock", await client.put("lock", b""))
    for value in (b"", b"x", b"1.0", b" 1", b"1\n", b"+1", b"1_0", b"-", "٣".encode(), b"9" * DIGITS_MAX, b"1" * 5000):
        revision = await client.put("n", value)
        for given in (None, fence):
            with pytest.raises(ValueError, match="counter"):
                await client.increment("n", fence=given)
        assert (await client.get("n")).mod_revision == revision
    for by in (1.5, "1", None, True):
        with pytest.raises(TypeError, match="by must be an integer"):
            await client.increment("m", by)
    assert is_tidy(client)


@scenario()
async def test_an_amount_that_is_too_large_fails_alone(node, network, client):
    outcomes = await gather(partial(client.increment, "n", 10**DIGITS_MAX * 2), partial(client.increment, "n"))
    assert (type(outcomes[0]), outcomes[1]) == (ValueError, 1)


@scenario()
async def test_an_old_guess_causes_no_error(node, network, client):
    await client.increment("n", 10**DIGITS_MAX - 1)
    await client.delete("n")
    assert await client.increment("n") == 1


@scenario(2)
async def test_concurrent_increments_share_writes_and_get_distinct_numbers(node, network, one, two):
    delay(one, 0.01)
    delay(two, 0.01)
    numbers = await gather(*[partial(one.increment, "n"), partial(two.increment, "n")] * 50)
    assert sorted(numbers) == list(range(1, 101))
    assert (await one.get("n")).version <= 4
    assert is_tidy(one)


@scenario()
async def test_the_timeout_or_cancellation_of_the_first_caller_fails_no_other(node, network, client):
    await client.increment("n", 0)
    delay(client, 0.1)

    async def cancelled():
        with trio.move_on_after(0.15):
            await client.increment("n")

    outcomes = await gather(
        cancelled,
        partial(client.increment, "n", 10, timeout=0.15),
        partial(client.increment, "n", 100, timeout=0),
        partial(client.increment, "n", 1000),
    )
    assert [type(one) for one in outcomes] == [type(None), OutcomeUnknown, DeadlineExceeded, int]
    assert (await client.get("n")).value == b"1011"
    assert is_tidy(client)


@scenario()
async def test_nothing_is_sent_once_all_callers_have_left(node, network, client):
    delay(client, 0.1)
    with trio.move_on_after(0.25):
        await client.increment("n")
    with pytest.raises(DeadlineExceeded):
        await client.increment("n", timeout=0)
    await trio.sleep(1)
    assert await client.get("n") is None
    assert is_tidy(client)


@scenario()
async def test_a_write_that_is_sent_twice_counts_once(node, network, client):
    await client.increment("n")
    node.is_silent = True

    async def reconnect():
        await trio.sleep(0.1)
        node.is_silent = False
        network.cut(ONE, is_down=False)

    outcomes = await gather(reconnect, *[partial(client.increment, "n")] * 3)
    assert (sorted(outcomes[1:]), (await client.get("n")).value) == ([2, 3, 4], b"4")


@scenario()
async def test_the_numbers_of_a_write_in_doubt_are_not_used_again(node, network, client):
    await client.increment("n")
    node.is_silent = True
    with pytest.raises(OutcomeUnknown):
        await client.increment("n", timeout=0.2)
    node.is_silent = False
    assert await client.increment("n") == 3


@scenario()
async def test_without_a_connection_nothing_is_in_doubt(node, network, client):
    await client.increment("n")
    network.cut(ONE)
    await trio.sleep(0.1)
    outcomes = await gather(partial(client.increment, "n", timeout=1), partial(client.increment, "n"))
    assert [type(one) for one in outcomes] == [ConnectionFailed] * 2


@scenario()
async def test_after_a_write_without_an_answer_the_next_increments_are_not_in_doubt(node, network, client):
    await client.increment("n")
    node.is_silent = True
    with pytest.raises(OutcomeUnknown):
        await client.increment("n", timeout=0.2)
    outcomes = await gather(*(partial(client.increment, "n", timeout=timeout) for timeout in (0.1, 0.2)))
    assert [type(one) for one in outcomes] == [DeadlineExceeded] * 2


@scenario()
async def test_the_shortest_timeout_decides_when_another_node_is_asked(node, network, client):
    await client.increment("n")
    send = client._driver.send
    waits = []
    client._driver.send = lambda request, timeout: waits.append(request.attempt_timeout_s) or send(request, timeout)
    await gather(partial(client.increment, "n", timeout=60), partial(client.increment, "n", timeout=2))
    assert waits == [0.5]


@scenario()
async def test_fenced_increments_begin_no_write_at_the_last_moment(node, network, client):
    fence = KeyFence(b"lock", await client.put("lock", b""))
    await client.increment("n", 0)
    await trio.sleep(10)
    timeouts = []
    send = client._driver.send
    client._driver.send = lambda request, timeout: timeouts.append(timeout) or send(request, timeout)
    delay(client, 0.01)
    outcomes = await gather(*[partial(client.increment, "n", fence=fence, timeout=0.5)] * 40)
    assert {type(one) for one in outcomes} == {int, DeadlineExceeded}
    assert 0.04 < min(timeouts) <= max(timeouts) < 0.51
    assert is_tidy(client)


@scenario(2)
async def test_a_lost_fence_fails_only_its_own_increment(node, network, client, other):
    fence = KeyFence(b"lock", await client.put("lock", b""))
    assert await client.increment("n", 2, fence=fence) == 2
    before_write(client, 1, partial(other.delete, "lock"))
    outcomes = await gather(partial(client.increment, "n", 10, fence=fence), partial(client.increment, "n"))
    assert (type(outcomes[0]), outcomes[1]) == (FenceLost, 3)


@scenario(2)
async def test_a_cached_value_that_is_no_counter_is_read_again(node, network, client, other):
    await client.update("n", lambda _: b"text")
    await other.put("n", b"5")
    assert await client.increment("n") == 6


@scenario(2)
async def test_an_increment_whose_write_was_refused_is_not_in_doubt_at_its_timeout(node, network, client, other):
    await client.increment("n")
    # The next write meets a value that it cannot use, and its answer takes longer than the short timeout.
    await other.put("n", b"text")
    delay(client, 0.1)
    outcomes = await gather(partial(client.increment, "n", timeout=0.3), partial(client.increment, "n"))
    assert [type(one) for one in outcomes] == [DeadlineExceeded, ValueError]


@scenario()
async def test_a_late_increment_with_a_short_timeout_shortens_the_wait_for_a_turn(node, network, client):
    await client.increment("n", 0)
    before_write(client, 1, partial(trio.sleep, 3))

    async def after(delay_s, timeout):
        await trio.sleep(delay_s)
        return await client.increment("n", timeout=timeout)

    outcomes = await gather(partial(client.update, "n", add_one), partial(after, 0.01, 5), partial(after, 0.02, 0.4))
    assert outcomes[1:] == [1, 2]


@scenario()
async def test_a_shared_write_begins_however_little_time_its_first_caller_has_left(node, network, client):
    await client.increment("n", 0)
    delay(client, 0.045)

    async def after(delay_s, timeout):
        await trio.sleep(delay_s)
        return await client.increment("n", timeout=timeout)

    calls = partial(client.increment, "n"), partial(after, 0.001, 0.1), partial(after, 0.002, 5)
    assert [type(one) for one in await gather(*calls)] == [int, OutcomeUnknown, int]


@scenario()
async def test_each_caller_of_a_failed_write_gets_an_error_of_its_own(node, network, client):
    await client.increment("n")
    node.refusals = [PermissionDenied("etcdserver: permission denied")]
    first, second = await gather(*[partial(client.increment, "n")] * 2)
    assert (type(first), type(second), first is second) == (PermissionDenied, PermissionDenied, False)


@scenario()
async def test_an_unexpected_exception_in_the_shared_task_fails_only_the_waiting_calls(node, network, client):
    bug = ZeroDivisionError()

    async def broken(*_):
        await trio.sleep(1)
        raise bug

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(increments, "await_turns", broken)
        patch.setattr(Lines, "leave", lambda *_: None)
        assert await gather(*[partial(client.increment, "n")] * 3) == [bug] * 3
    assert is_tidy(client)
    assert await client.increment("n") == 1


def test_an_unexpected_exception_that_no_call_waits_for_is_logged(monkeypatch, caplog):
    @scenario(versions=[7])
    async def play(node, network, client):
        assert await client.increment("n") == 1

    monkeypatch.setattr(Lines, "leave", lambda *_: 1 / 0)
    play()
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [ZeroDivisionError]
