"""`update_together` changes several keys at one revision."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from coord import DELETE
from coord.client.updates.aio import Updates
from coord.errors import AnswerGone, DeadlineExceeded
from tests.client.updates.rig import add_one, before_write, delay, gather, is_tidy, requests_of, scenario

once = partial(scenario, versions=[7])


def add_to_all(values):
    return [add_one(value) for value in values]


@once()
async def test_changed_values_are_written_at_one_revision_and_keep_their_leases(node, network, client):
    lease = (await client.lease_grant(60)).id
    await client.put_many({"kept": b"k", "gone": b"g", "changed": b""}, lease=lease)
    seen = []
    revision = await client.update_together(
        ["new", "kept", b"gone", "changed", "absent", "never"],
        lambda values: seen.append(values) or (b"", b"k", DELETE, b"c", None, DELETE),
    )
    assert seen == [[None, b"k", b"g", b"", None, None]]
    stored = {
        pair.key: (pair.value, pair.lease, pair.mod_revision == revision)
        async for pair in client.range("", prefix=True)
    }
    assert stored == {b"new": (b"", 0, True), b"kept": (b"k", lease, False), b"changed": (b"c", lease, True)}
    assert is_tidy(client)


@once(2)
async def test_a_change_of_a_key_that_is_only_read_repeats_the_call_without_another_read(node, network, client, other):
    before_write(client, 1, partial(other.put, "source", b"late"))
    made = requests_of(client)
    await client.update_together(["source", "copy"], lambda values: [values[0], values[0] or b"early"])
    assert (made, (await client.get("copy")).value) == (["txn", "txn", "deal", "txn"], b"late")


@once(2)
async def test_under_a_fence_a_failed_write_still_reads_the_keys_if_they_are_few(node, network, client, other):
    async with client.lock("lock"):
        await trio.sleep(1)
        before_write(client, 1, partial(other.put, "a", b"5"))
        made = requests_of(client)
        await client.update_together(["a", "b"], add_to_all)
        assert made == ["txn", "txn", "deal", "txn"]


@once()
async def test_a_call_that_gets_no_turn_at_a_later_key_times_out_and_frees_the_earlier_ones(node, network, client):
    before_write(client, 1, partial(trio.sleep, 3))
    waiting = [partial(client.update, "b", add_one)] * 2

    async def late():
        await trio.sleep(0.1)
        with pytest.raises(DeadlineExceeded):
            await client.update_together(["a", "b"], add_to_all, timeout=0.5)
        await client.update("a", add_one, timeout=0.01)

    assert (await gather(*waiting, late))[-1] is None
    assert [pair.value async for pair in client.range("", prefix=True)] == [b"1", b"2"]


@once(2)
async def test_a_repeated_call_forgets_what_it_wanted_to_write_before(node, network, client, other):
    before_write(client, 1, partial(other.put, "owner", b"other"))
    await client.update_together(["owner", "note"], lambda values: values if values[0] else [b"me", b"mine"])
    assert [pair.value async for pair in client.range("", prefix=True)] == [b"other"]


@once()
async def test_a_call_that_gets_its_turn_too_late_for_a_write_frees_it_and_fails_at_its_deadline(node, network, client):
    delay(client, 0.05)
    began = trio.current_time()

    async def late():
        await trio.sleep(0.01)
        with pytest.raises(DeadlineExceeded):
            await client.update_together(["a", "b"], add_to_all, timeout=1.7)
        return trio.current_time() - began

    async def look():
        await trio.sleep(1.5)
        return is_tidy(client)

    # Each of these calls has the turn at `b` for 0.2 s.
    outcomes = await gather(late, look, *[partial(client.update_together, ["b", "z"], add_to_all)] * 7)
    assert outcomes[:2] == [pytest.approx(1.71, abs=0.01), True]
    assert await client.get("a") is None


@once()
async def test_mistakes_are_refused_and_change_nothing(node, network, client):
    await client.put("b", b"")
    for keys, change, error, words in [
        ("ab", add_to_all, TypeError, "keys must be a list, not str"),
        ({"a", "b"}, add_to_all, TypeError, "not set"),
        ([], add_to_all, ValueError, "1 to 64 keys, but got 0"),
        ([f"k{number}" for number in range(65)], add_to_all, ValueError, "but got 65"),
        (["a", "b", b"b"], add_to_all, ValueError, "b'b' is given twice"),
        (["a", "b"], lambda _: None, TypeError, "a value for each key, not None"),
        (["a", "b"], lambda _: [b"1"], ValueError, "got 2 values.*returned 1"),
        (["a", "b"], lambda _: [b"1", None], TypeError, r"b'b', which exists.*coord\.DELETE"),
        (["a", "b"], lambda _: [b"1", "text"], TypeError, "bytes"),
    ]:
        with pytest.raises(error, match=words):
            await client.update_together(keys, change)
    assert [(pair.key, pair.version) async for pair in client.range("", prefix=True)] == [(b"b", 1)]
    assert is_tidy(client)


@once()
async def test_callers_take_turns_with_each_other_and_with_update_in_whatever_order_they_name_the_keys(
    node, network, client
):
    delay(client, 0.001)
    made = requests_of(client)
    began = trio.current_time()
    together = [partial(client.update_together, keys, add_to_all) for keys in (["a", "b"], ["b", "a"], ["c", "b"])]
    await gather(*[*together, partial(client.update, "b", add_one)] * 20)
    assert len(made) <= 2 * 80
    assert trio.current_time() - began < 0.5
    assert [pair.value async for pair in client.range("", prefix=True)] == [b"40", b"80", b"20"]
    assert is_tidy(client)


@once()
async def test_later_callers_do_not_pass_one_that_still_waits_at_another_key(node, network, client):
    delay(client, 0.01)

    async def arrive(place, keys):
        await trio.sleep(place / 1000)
        return await client.update_together(keys, add_to_all)

    calls = [["a"], ["a"], ["a", "b"], ["b"], ["b", "c"], ["c"]]
    revisions = await gather(*(partial(arrive, place, keys) for place, keys in enumerate(calls)))
    assert revisions == sorted(revisions)
    assert is_tidy(client)


@once()
async def test_a_call_that_waits_at_a_busy_key_holds_up_its_other_keys_only_for_one_turn(node, network, client):
    delay(client, 0.05)

    async def arrive(after_s, keys):
        await trio.sleep(after_s)
        await client.update_together(keys, add_to_all)
        return trio.current_time() - began

    began = trio.current_time()
    busy = [partial(arrive, 0, ["a", "z"])] * 15
    *_, both, other = await gather(*busy, partial(arrive, 0.01, ["a", "b"]), partial(arrive, 0.02, ["b"]))
    assert (both, other) == pytest.approx((3.2, 1.21), abs=0.01)
    pace = Updates.of(client._driver).lines.idle[b"b"].pace
    assert pace.round_s == pytest.approx(0.2), "the wait at `a` would lengthen the rests at `b`"
    assert is_tidy(client)


@once(2)
async def test_a_lost_race_makes_the_client_pace_itself_at_the_keys_on_which_it_lost(node, network, client, other):
    before_write(client, 1, partial(other.put, "a", b"5"))
    await client.update_together(["a", "b"], lambda values: [add_one(values[0]), None])
    for key, asks_for_turns in (("a", True), ("b", False)):
        made = requests_of(client)
        await gather(*[partial(client.update, key, add_one)] * 3)
        assert (made.count("deal") == 3) == asks_for_turns


@once(2)
async def test_a_write_whose_answer_is_gone_is_repeated_only_if_it_has_failed(node, network, client, other):
    async def lose_answer(succeeded):
        await other.put("a", b"10")
        raise AnswerGone("too large", 99, succeeded)

    before_write(client, 1, partial(lose_answer, False))
    await client.update_together(["a"], add_to_all)
    assert (await client.get("a")).value == b"11"
    before_write(client, 1, partial(lose_answer, True))
    assert await client.update_together(["a"], add_to_all) == 99
    assert (await client.get("a")).value == b"10"


@once(2)
async def test_no_write_begins_after_the_timeout(node, network, client, other):
    async def win_slowly():
        await other.put("b", b"100")
        await trio.sleep(2)

    before_write(client, 1, win_slowly)
    with pytest.raises(DeadlineExceeded, match="within 1 s"):
        await client.update_together(["a", "b"], add_to_all, timeout=1)
    assert await client.get("a") is None
    assert is_tidy(client)
