"""A party of a double barrier costs the same bytes in any crowd, and few parties know enough for all."""

from __future__ import annotations

import json
import math
from contextlib import suppress
from random import Random
from typing import Any

import pytest
import trio

from coord.client.client import Client
from coord.client.recipes.barrier import Party
from coord.client.steps import AwaitChange, Steps
from coord.codec import encode
from coord.errors import BarrierBroken, SessionLost
from coord.protocol.ops import Op
from tests.client.fake_node import is_in
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.barrier.test_barriers import NAME, PREFIX, ROUND, SUMMARY, a_party, live
from tests.client.recipes.barrier.test_wait import waiting
from tests.client.recipes.machine_node import MachineNode, RecipeStepper
from tests.client.trio_fakes import Network, run_until_idle


class MeteredNode(MachineNode):
    """Counts the bytes of requests, answers and watch events."""

    size_bytes = 0

    def guarded(self, guard: Any, op: int, arguments: Any) -> Any:
        return self._counted(arguments, super().guarded(guard, op, arguments))

    def ask(self, method: int, arguments: Any) -> Any:
        return self._counted(arguments, super().ask(method, arguments))

    def _counted(self, arguments: Any, result: Any) -> Any:
        self.size_bytes += len(encode([arguments, result]))
        return result

    def step(self, stepper: RecipeStepper) -> None:
        for change in stepper.step.changes() if isinstance(stepper.step, AwaitChange) else ():
            for revision, events in self.history:
                seen = [one for one in events if is_in(one[1][0], change.key, change.range_end)]
                if revision >= change.since and (seen := [one for one in seen if one[0] or not change.only_deletes]):
                    self.size_bytes += len(encode(seen))
                    break
        stepper.go()


def settle(*steppers: RecipeStepper) -> None:
    while able := [one for one in steppers if not (one.is_done or one.is_blocked)]:
        for one in able:
            one.go_on()


def end_wait(stepper: RecipeStepper) -> None:
    """Let the time of a wait pass, if it has a limit."""
    if stepper.is_blocked and stepper.step.timeout_s != math.inf:
        stepper._advance(lambda: stepper.steps.send(None))


def withdraw(party: Party) -> Steps[None]:
    yield from party.enter_or_withdraw()
    yield from party.leave()


@pytest.mark.slow
@pytest.mark.nightly_but(3)
@pytest.mark.parametrize("is_burst", [False, True])
@pytest.mark.parametrize("fate", ["finishes", "fails", "every other dies", "withdraws", "two rounds"])
def test_a_party_costs_no_more_bytes_in_a_crowd(fate: str, is_burst: bool) -> None:
    def bytes_of_each(crowd: int) -> float:
        node = MeteredNode()
        size = {"withdraws": crowd + 1, "two rounds": crowd // 2}.get(fate, crowd)
        steppers = []
        for number in range(crowd):
            party = a_party(node, number, size)
            own = "fails" if fate == "fails" else "dies" if fate.endswith("dies") and number % 2 else "finishes"
            steps = withdraw(party) if fate == "withdraws" else live(node, party, own, set(), {})
            steppers.append(RecipeStepper(node, steps))
            while (not is_burst or number == crowd - 1) and (
                able := [one for one in steppers if not (one.is_done or one.is_blocked)]
            ):
                for one in able:
                    node.step(one)
        assert {(one.is_done, one.error) for one in steppers} == {(True, None)}
        return node.size_bytes / crowd

    assert bytes_of_each(64) < 1.15 * bytes_of_each(16)


def old_party(node: MachineNode, number: int) -> bytes:
    """Put the key of a party of release 2.0."""
    party = a_party(node, number, 1)
    node.guarded(None, Op.PUT, [party.key, b"2", party.lease_deadline.lease])
    return party.key


def begin_as_old_release(node: MachineNode, size: int) -> None:
    kvs = sorted(node.select(PREFIX, PREFIX + b"fg"), key=lambda kv: kv[1])[:size]
    node.guarded(None, Op.PUT, [ROUND, json.dumps({kv[0][len(PREFIX) :].decode(): kv[1] for kv in kvs}).encode()])


@pytest.mark.parametrize("line", ["nnno", "onno", "nonn", "nnnon", "xnnno", "nxnno"])
def test_all_enter_a_round_that_has_no_summary(line: str) -> None:
    """In `line`, `n` is a party of this release, `o` one of 2.0, and `x` one that dies while it waits."""
    node = MachineNode()
    steppers = {}
    for number, kind in enumerate(line):
        if kind == "o":
            old_party(node, number)
        else:
            steppers[number] = RecipeStepper(node, a_party(node, number, 9).enter())
            steppers[number].go_on()
    if "x" in line:
        del steppers[line.index("x")]
        node.expire(100 + line.index("x"))
    begin_as_old_release(node, 4)
    settle(*steppers.values())
    assert [one.is_done for one in steppers.values()] == [number < 4 + line.count("x") for number in steppers]
    assert {one.error for one in steppers.values()} == {None}
    assert node.rig.get(SUMMARY)[3] == 1, "one write wakes all"


@pytest.mark.parametrize("has_old_finished", [False, True])
def test_the_verdict_counts_the_parties_of_a_list(has_old_finished: bool) -> None:
    node = MachineNode()
    old, party = old_party(node, 0), a_party(node, 1, 9)
    told: dict[Party, bool] = {}
    stepper = RecipeStepper(node, live(node, party, "finishes", set(), told))
    stepper.go_on()
    begin_as_old_release(node, 2)
    count = b"%bfinished-%d" % (PREFIX, node.revision)
    if has_old_finished:
        node.guarded(None, Op.PUT, [count, b""])
    node.guarded(None, Op.DELETE_RANGE, [old])
    stepper.go_on()
    assert (told, node.rig.keys()) == ({party: not has_old_finished}, [])


def test_a_party_that_has_left_writes_no_summary() -> None:
    node = MachineNode()
    stepper = RecipeStepper(node, a_party(node, 0, 9).enter())
    stepper.go_on()
    begin_as_old_release(node, 1)
    while isinstance(stepper.step, AwaitChange) or not stepper.step.request.is_write:
        stepper.go()
    node.expire(100)
    stepper.go_on()
    assert node.rig.keys() == [ROUND]


@pytest.mark.parametrize("summary", [b"foreign", b"99999 2", b"1 2 3", None])
def test_a_summary_that_is_wrong_or_old_lets_nobody_in(summary: bytes | None) -> None:
    node = MachineNode()
    stepper = RecipeStepper(node, a_party(node, 0, 2).enter())
    stepper.go()
    if summary is None:
        node.guarded(None, Op.PUT, [SUMMARY, b"%d 2" % node.revision])
    node.guarded(None, Op.PUT, [ROUND, b'{"1": 99999}'])
    if summary is not None:
        node.guarded(None, Op.PUT, [SUMMARY, summary])
    stepper.go_on()
    assert not stepper.is_done


def test_a_list_that_is_deleted_before_it_is_read_lets_nobody_in() -> None:
    node = MachineNode()
    node.guarded(None, Op.PUT, [ROUND, b"{}"])
    stepper = RecipeStepper(node, a_party(node, 0, 2).enter())
    stepper.go()
    stepper.go()
    node.guarded(None, Op.DELETE_RANGE, [ROUND])
    stepper.go_on()
    assert stepper.is_blocked


def test_a_party_that_gives_up_alone_asks_for_nothing_twice() -> None:
    node = MachineNode()
    stepper = RecipeStepper(node, withdraw(a_party(node, 0, 2)))
    stepper.go_on()
    assert [request.is_write for request in stepper.asked] == [True, False, True, True, False]


def test_a_summary_without_a_round_is_removed() -> None:
    node = MachineNode()
    node.guarded(None, Op.PUT, [SUMMARY, b"1 2"])
    RecipeStepper(node, withdraw(a_party(node, 0, 2))).go_on()
    assert node.rig.keys() == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_foreign_keys_among_the_parties_are_no_parties(seed: int) -> None:
    node = MachineNode()
    randomness = Random(seed)
    told: dict[Party, bool] = {}
    steppers = []
    for number in range(3):
        assert not told
        foreign = [PREFIX + b"1-%d-%d" % (number, count) for count in range(randomness.randrange(4))]
        for key in foreign:
            node.guarded(None, Op.PUT, [key, b"3"])
        steppers.append(RecipeStepper(node, live(node, a_party(node, number, 3), "finishes", set(), told)))
        settle(*steppers)
    end_wait(steppers[-1])
    settle(*steppers)
    assert list(told.values()) == [False] * 3
    assert all(one.is_done for one in steppers)


def test_a_foreign_key_hides_no_party_that_is_inside() -> None:
    node = MachineNode()
    node.guarded(None, Op.PUT, [PREFIX + b"1-foreign", b""])
    parties = [a_party(node, number, 2) for number in range(2)]
    entering = [RecipeStepper(node, party.enter()) for party in parties]
    settle(*entering)
    assert all(one.is_done for one in entering)
    finishing = RecipeStepper(node, parties[1].finish())
    finishing.go_on()
    assert not finishing.is_done


def test_a_later_party_begins_the_round_if_the_first_and_the_last_do_not() -> None:
    node = MachineNode()
    for number in range(2):
        RecipeStepper(node, a_party(node, number, 2).enter()).go()
    extras = [RecipeStepper(node, a_party(node, number, 2).enter()) for number in range(2, 6)]
    settle(*extras)
    assert [one.step.timeout_s for one in extras] == [math.sqrt(place) for place in (1, 2, 3, 4)]
    assert node.keys_below(ROUND) == []
    end_wait(extras[0])
    settle(*extras)
    assert list(json.loads(node.rig.get(ROUND)[5])) == ["64", "65"]
    assert {one.step.timeout_s for one in extras} == {math.inf}


def test_the_last_party_begins_the_round_while_the_first_is_paused() -> None:
    node = MachineNode()
    waiting(node, 0, 2)
    last = RecipeStepper(node, a_party(node, 1, 2).enter())
    last.go_on()
    assert last.is_done


def test_a_party_whose_arrival_was_repeated_keeps_its_place() -> None:
    node = MachineNode()
    first = waiting(node, 0, 3)
    RecipeStepper(node, a_party(node, 1, 3).enter()).go()
    again = RecipeStepper(node, Party.clone(first, first.lease_deadline).enter())
    again.go_on()
    assert again.step.key == ROUND, "it is still the head of the line"


def test_a_waiter_behind_another_notices_that_its_key_is_deleted() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async def wait(session: Any) -> None:
            with suppress(SessionLost, BarrierBroken):
                await session.double_barrier(NAME, 3).__aenter__()
            nursery.cancel_scope.cancel()

        async with opened[0].session() as one, opened[0].session() as other:
            with trio.fail_after(1):
                async with trio.open_nursery() as nursery:
                    for session in one, other:
                        nursery.start_soon(wait, session)
                        await run_until_idle()
                    await opened[0].delete(PREFIX + b"%x" % other.lease)

    run_scenario(scenario)
