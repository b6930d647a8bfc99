"""`queue.put` with `when` and `then` writes the item and `then` at one revision, or neither."""

from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest

import coord
from coord import op
from coord.errors import AnswerGone, FenceLost, InvalidArgument, OutcomeUnknown, QuotaExceeded
from coord.protocol.features import QUOTAS
from coord.protocol.ops import Op
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.lock.test_default_fence import delete_unnoticed, recorded

FIRST = {"when": [coord.version("cursor") == 0], "then": [op.put("cursor", b"1")]}


def revisions(node, start=b"cursor", end=b"q0"):
    """Return the revisions that have created the cursor and the keys of the queue."""
    return [kv[1] for kv in node.select(start, end)]


async def hold(stack, client, count):
    return [await stack.enter_async_context(client.lock(f"a{number}")) for number in range(count)]


def fail_once(node, error, *, is_applied):
    """Answer the next write of the cursor with `error`."""
    guarded = node.guarded

    def answer(guard, code, arguments):
        if "cursor" not in repr(arguments):
            return guarded(guard, code, arguments)
        node.guarded = guarded
        if is_applied:
            guarded(guard, code, arguments)
        raise error

    node.guarded = answer


@pytest.mark.parametrize("fences", [0, 1, 2])
@pytest.mark.parametrize(("size", "delay"), [(1, 0), (3000, 0), (1, 9)])
def test_both_are_written_at_one_revision_or_neither_is(fences, size, delay):
    async def scenario(node, _, opened):
        queue = opened[0].queue("q")
        async with AsyncExitStack() as stack:
            fence = await hold(stack, opened[0], fences) or None
            assert await queue.put(bytes(size), delay=delay, fence=fence, **FIRST) is True
            written = [node.revision] * (3 if delay else 2)
            assert revisions(node) == written
            writes = recorded(node)
            assert await queue.put(bytes(size), delay=2 * delay, fence=fence, **FIRST) is False
            assert (revisions(node), node.revision, len(writes)) == (written, written[0], 1)

    run_scenario(scenario)


def test_each_part_may_be_left_out_or_be_an_iterator():
    async def scenario(node, _, opened):
        queue = opened[0].queue("q")
        assert await queue.put(b"a", when=iter(FIRST["when"])) is True
        assert await queue.put(b"b", then=iter(FIRST["then"])) is True
        assert await queue.put(b"c", when=iter(FIRST["when"])) is False
        writes = recorded(node)
        assert await queue.put(b"d") is True
        ((_, (when, then, orelse)),) = writes
        assert (len(when), len(then), len(orelse)) == (3, 1, 0), "a plain put pays nothing for `when`"
        assert [kv[5] for kv in node.select(b"q/", b"q0")] == [b"a", b"b", b"d"]

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3000])
@pytest.mark.parametrize("fences", [0, 2])
@pytest.mark.parametrize("parts", [FIRST, {"then": FIRST["then"]}, {}])
def test_a_taken_id_is_no_false_condition(monkeypatch, parts, fences, size):
    monkeypatch.setattr("coord.client.recipes.queue.memory.time", SimpleNamespace(time=lambda: 1e9))

    async def scenario(node, _, opened):
        await opened[1].queue("q").put(b"other")
        async with AsyncExitStack() as stack:
            fence = await hold(stack, opened[0], fences) or None
            writes = recorded(node)
            assert await opened[0].queue("q").put(bytes(size), fence=fence, **parts) is True
            assert len([one for one in writes if "q/held/" in repr(one)]) == 2
        assert [kv[5] for kv in node.select(b"q/", b"q0")] == [b"other", bytes(size)]

    run_scenario(scenario, 2)


@pytest.mark.parametrize("lost", [0, 1])
@pytest.mark.parametrize("version", [0, 7])
def test_a_lost_fence_raises_whether_or_not_the_condition_holds(lost, version):
    async def scenario(node, _, opened):
        async with AsyncExitStack() as stack:
            locks = await hold(stack, opened[0], 2)
            delete_unnoticed(node, locks[lost].key)
            when = [coord.version("cursor") == version]
            with pytest.raises(FenceLost) as caught:
                await opened[0].queue("q").put(b"a", when=when, then=FIRST["then"], fence=[k.export() for k in locks])
            assert (caught.value.details[0], revisions(node)) == (locks[lost].key, [])

    run_scenario(scenario)


@pytest.mark.parametrize("is_applied", [False, True])
def test_an_answer_that_is_gone_leaves_one_item_and_a_complete_run(is_applied):
    async def scenario(node, _, opened):
        async def work(run):
            fail_once(node, AnswerGone("too large", 2, is_applied), is_applied=is_applied)
            assert await opened[0].queue("q").put(b"a", **FIRST) is True
            assert revisions(node) == [node.revision] * 2
            run._completion.note_return(is_lost=True)
            assert run._completion.is_complete

        async with opened[0].session() as session:
            await session.once("a", work, id="1")

    run_scenario(scenario)


def test_an_answer_that_is_gone_needs_no_fence():
    async def scenario(node, _, opened):
        fail_once(node, AnswerGone("too large", 2, True), is_applied=True)
        assert await opened[0].queue("q").put(b"a", **FIRST) is True

    run_scenario(scenario)


def test_a_block_that_ends_while_an_answer_is_gone_no_longer_fences_the_put():
    async def scenario(node, _, opened):
        def end_block(guard, code, arguments):
            node.guarded = guarded
            lock._held.leave_block(None)
            raise AnswerGone("too large", 2, False)

        queue = opened[0].queue("q")
        await queue.put(b"first")
        async with opened[0].lock("a") as lock:
            writes = recorded(node)
            guarded, node.guarded = node.guarded, end_block
            assert await queue.put(b"a", **FIRST) is True
            assert [repr(lock.key) in repr(one) for one in writes] == [False]

    run_scenario(scenario)


def test_a_plain_put_fits_a_low_limit_of_operations_under_a_lock():
    async def scenario(node, _, opened):
        async with opened[0].lock("a") as lock:
            opened[0]._driver.core.max_txn_ops = 3
            writes = recorded(node)
            await opened[0].queue("q").put(b"a")
            assert list(writes[-1][0]) == [lock.key, lock.fence]

    run_scenario(scenario)


def test_an_unknown_outcome_is_not_sent_under_another_id():
    async def scenario(node, _, opened):
        fail_once(node, OutcomeUnknown("no answer"), is_applied=True)
        with pytest.raises(OutcomeUnknown):
            await opened[0].queue("q").put(b"a", then=FIRST["then"], when=[coord.version("absent") == 0])
        assert revisions(node) == [node.revision] * 2

    run_scenario(scenario)


@pytest.mark.parametrize("is_given", [False, True])
@pytest.mark.parametrize("part", ["when", "then"])
def test_no_size_of_transaction_turns_the_fence_into_a_guard(part, is_given):
    """A guard would let the put exceed a quota."""

    async def scenario(node, _, opened):
        queue = opened[0].queue("q")
        parts = {
            "when": [coord.version(f"k{number}") == 0 for number in range(128)],
            "then": [op.put(f"k{number}", b"") for number in range(128)],
        }
        async with opened[0].lock("a") as lock:
            fence = lock if is_given else None
            writes = recorded(node)
            assert await queue.put(b"a", fence=fence, **{part: parts[part][:120]})
            with pytest.raises(InvalidArgument, match="too many operations"):
                await queue.put(b"a", fence=fence, **{part: parts[part]})
            assert {guard is None for guard, _ in writes} == {True}

    run_scenario(scenario)


def test_nested_locks_of_a_session_take_no_room_from_a_large_put():
    async def scenario(node, _, opened):
        async with AsyncExitStack() as stack:
            await hold(stack, opened[0], 8)
            writes = recorded(node)
            assert await opened[0].queue("q").put(b"a", when=[coord.version("k") == 0] * 120)
            assert {guard is None for guard, _ in writes} == {True}

    run_scenario(scenario)


def test_the_manual_gives_the_room_under_two_fences():
    async def scenario(node, _, opened):
        async with AsyncExitStack() as stack:
            fence = await hold(stack, opened[0], 2)
            when = [coord.version(f"k{number}") == 0 for number in range(117)]
            then = [op.put(f"k{number}", b"") for number in range(117)]
            assert await opened[0].queue("q").put(bytes(3000), delay=9, when=when, then=then, fence=fence)

    run_scenario(scenario)


def test_an_error_of_an_iterator_is_passed_on():
    async def scenario(node, _, opened):
        with pytest.raises(TypeError, match="a value must be bytes"):
            await opened[0].queue("q").put(b"a", then=(op.put("k", one) for one in ["text"]))

    run_scenario(scenario)


def test_a_full_prefix_refuses_the_item_and_then():
    async def scenario(node, _, opened):
        node.set_cluster_version(QUOTAS.since)
        node.guarded(None, Op.QUOTA_SET, [b"q/", 0, 1])
        queue = opened[0].queue("q")
        await queue.put(b"a")
        async with AsyncExitStack() as stack:
            locks = await hold(stack, opened[0], 2)
            for fence in (None, locks[0], locks):
                with pytest.raises(QuotaExceeded):
                    await queue.put(b"b", fence=fence, **FIRST)
        assert len(revisions(node)) == 1

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("parts", "text"),
    [
        ({"when": FIRST["when"][0]}, "when must be a list"),
        ({"then": None}, "then must be a list"),
        ({"when": [True]}, "each item of when"),
        ({"then": FIRST["when"]}, "each item of then"),
    ],
)
def test_wrong_parts_are_named_before_anything_is_written(parts, text):
    async def scenario(node, _, opened):
        with pytest.raises(TypeError, match=text):
            await opened[0].queue("q").put(b"a", **parts)
        assert node.rig.keys() == []

    run_scenario(scenario)
