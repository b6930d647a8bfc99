"""S27: writes with more than one fence, and the steps that take several names."""

import pytest

import coord
from coord import op
from coord.client import fence_txn
from coord.client.fence import FENCES_MAX, KeyFence, all_fences, fence_text
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.lock.contender import enter_if_free, locks_of
from coord.codec import encode
from coord.errors import FenceLost, LockLost, OutcomeUnknown, PutsFailed
from coord.limits import ANSWER_BYTES_KEPT
from coord.protocol.ops import Op
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.machine_node import MachineNode, RecipeStepper


async def put_many(client, fence):
    try:
        return len(await client.put_many({"k": b"v", "l": b"v"}, fence=fence))
    except PutsFailed as failed:
        raise failed.outcomes[1] from None


async def txn(client, fence, version):
    then = [op.put("k", b"then")]
    answer = await client.txn(when=[coord.version("none") == version], then=then, orelse=[op.delete("k")], fence=fence)
    return answer.succeeded, [type(one) for one in answer.responses]


async def put(client, fence):
    return (await client.put_response("k", b"v", prev_kv=True, fence=fence)).prev_kv.value


async def update(client, fence):
    return await client.update("k", lambda old: old + b"+", fence=fence) == client.revision


WRITES = {
    "put": put,
    "put_many": put_many,
    "update": update,
    "delete": lambda client, fence: client.delete("k", fence=fence),
    "then": lambda client, fence: txn(client, fence, 0),
    "orelse": lambda client, fence: txn(client, fence, 1),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_needs_every_fence_and_answers_as_without(write):
    async def scenario(node, _, opened):
        client = opened[0]
        held = [KeyFence(key, await client.put(key, b"")) for key in (b"a", b"b", b"c", b"d")]
        results = []
        for fence in (None, held[:2], held, fence_text(held)):
            await client.put("k", b"old")
            results.append((await write(client, fence), getattr(await client.get("k"), "value", None)))
        assert results == results[:1] * 4
        before = await client.put("k", b"old")
        for count in (2, 4):
            for lost in range(count):
                fences = held[:count]
                fences[lost] = KeyFence(held[lost].key, 1)
                with pytest.raises(FenceLost) as raised:
                    await write(client, fences)
                assert raised.value.details == fences[lost]
        assert node.revision == before

    run_scenario(scenario)


def test_the_largest_refusal_is_small_enough_to_be_recorded():
    _, _, failure = fence_txn.arguments([KeyFence(b"a", 1)] * (FENCES_MAX - 1), Op.TXN, [[[]], [], []])
    assert len(encode([False, [[int(Op.TXN), 2**60, [True, []]]] * len(failure)])) <= ANSWER_BYTES_KEPT


def test_no_part_of_the_fences_passes_for_all():
    fences = [KeyFence(b"a/1", 12), KeyFence(b"\xff", 13)]
    text = fence_text(fences)
    for wrong in ([], [fences[0], None], [fences], fences * 33, *(text[:end] for end in range(len(text)))):
        with pytest.raises((TypeError, ValueError), match="fence="):
            all_fences(wrong)


def entering():
    node = MachineNode()
    node.guarded(None, Op.LEASE_GRANT, [10, 7])
    return node, RecipeStepper(node, enter_if_free(locks_of(LeaseDeadline(lambda: 0, 7), "ab", b""), False))


def test_a_write_of_unknown_outcome_is_undone_before_the_names_are_taken_singly():
    node, stepper = entering()
    node.guarded(None, Op.TXN, stepper.step.request.arguments)
    stepper.step = stepper.steps.throw(OutcomeUnknown("no answer"))
    stepper.go_on()
    assert stepper.outcome is False
    assert not node.keys_below(b"")


def test_a_recorded_answer_proves_no_ownership():
    node, stepper = entering()
    stepper.go(was_sent_once=False)
    node.guarded(None, Op.DELETE_RANGE, [b"b/7"])
    stepper.go_on()
    assert isinstance(stepper.error, LockLost)
