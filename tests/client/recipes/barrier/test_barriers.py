"""Barriers and double barriers. A client that crashes does not block the others forever."""

from __future__ import annotations

import json
from contextlib import suppress
from random import Random
from typing import Any

import pytest
import trio

from coord.client import requests
from coord.client.client import Client
from coord.client.recipes.barrier import Party, party_of
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.session import Session
from coord.client.steps import CallCluster, Steps, ask_once
from coord.errors import BarrierBroken, ResourceExhausted, SessionLost, no_space
from coord.mvcc.writes.admission import grows
from coord.protocol.ops import Op
from coord.types import LeaseId
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.machine_node import MachineNode, RecipeStepper
from tests.client.trio_fakes import Network, run_until_idle

NAME = "step-1"
PREFIX = b"step-1/party/"
ROUND = PREFIX + b"round"
SUMMARY = PREFIX + b"finished-1"


def watches(node: MachineNode) -> int:
    return sum(len(session.watches) for session in node.sessions)


def test_a_barrier_blocks_all_waiters_until_it_is_released() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        passed: list[float] = []

        async def wait(client: Client) -> None:
            await client.barrier("maintenance").wait()
            passed.append(trio.current_time())

        barrier = opened[0].barrier("maintenance")
        await barrier.wait()
        assert await barrier.hold(b"by me")
        assert not await opened[1].barrier(b"maintenance").hold(b"by her")
        assert node.rig.get(b"maintenance")[5] == b"by me"
        async with trio.open_nursery() as nursery:
            for client in opened:
                nursery.start_soon(wait, client)
            await trio.sleep(5)
            # Neither an outage nor a new value releases the barrier.
            network.cut(ONE)
            await trio.sleep(60)
            network.down.clear()
            await opened[0].put("maintenance", b"still")
            await trio.sleep(10)
            assert passed == []
            released_at = trio.current_time()
            assert await opened[1].barrier("maintenance").release()
        assert passed == [released_at] * 2
        assert not await barrier.release()
        await run_until_idle()
        assert watches(node) == 0

    run_scenario(scenario, 2)


def test_a_barrier_with_a_lease_is_released_when_its_session_ends() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        barrier = opened[0].barrier("maintenance")
        async with trio.open_nursery() as nursery:
            async with opened[0].session() as session:
                assert await barrier.hold(lease=session.lease)
                nursery.start_soon(barrier.wait)
                await trio.sleep(30)
            with trio.fail_after(1):
                await barrier.wait()

    run_scenario(scenario)


def test_parties_enter_and_leave_together_round_after_round() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        entered: list[int] = []
        left: list[int] = []

        async def take_part(number: int) -> None:
            async with opened[number % len(opened)].session() as session:
                for step in range(4):
                    await trio.sleep(number)
                    async with session.double_barrier(NAME, 3):
                        entered.append(step)
                        assert len(entered) > 3 * step
                        assert len(left) == 3 * step, "nobody enters while one of the round before is inside"
                        await trio.sleep(3 - number)
                        assert entered.count(step) == 3, "all were let in together"
                    left.append(step)
                    assert entered.count(step) == 3

        async with trio.open_nursery() as nursery:
            for number in range(3):
                nursery.start_soon(take_part, number)
        assert sorted(left) == sorted(3 * [0, 1, 2, 3])
        await run_until_idle()
        assert node.rig.keys() == []
        assert watches(node) == 0

    run_scenario(scenario, 2)


def test_extra_parties_form_the_next_round() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        inside: set[int] = set()
        most = 0

        async def take_part(number: int) -> None:
            nonlocal most
            async with opened[0].session() as session, session.double_barrier(NAME, 2):
                inside.add(number)
                most = max(most, len(inside))
                await trio.sleep(1)
                assert len(inside) == 2
                await trio.sleep(number / 10)
                inside.discard(number)

        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(take_part, number)
        assert most == 2
        assert node.rig.keys() == []

    run_scenario(scenario)


def test_a_party_that_fails_blocks_no_other_and_breaks_the_barrier() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        left: list[str] = []

        async def stay(name: str) -> None:
            async with opened[0].session() as session:
                with pytest.raises(BarrierBroken, match="double barrier 'step-1' is broken"):
                    async with session.double_barrier(NAME, 3):
                        await trio.sleep(1)
                left.append(name)

        failed_at: list[float] = []

        async def fail_midway(session: Session) -> None:
            async with session.double_barrier(NAME, 3):
                failed_at.append(trio.current_time())
                raise ZeroDivisionError

        async def raise_inside() -> None:
            async with opened[0].session() as session:
                with pytest.raises(ZeroDivisionError):
                    await fail_midway(session)
                assert trio.current_time() == failed_at[0], "it waits for nobody"
                await trio.sleep(10)

        async def crash_inside() -> None:
            with pytest.raises(SessionLost):
                await lose_session()

        async def lose_session() -> None:
            async with opened[1].session() as session, session.double_barrier(NAME, 3):
                node.expire(session.lease)
                await trio.sleep(0.5)
                left.append("who has lost its session goes on")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(stay, "one")
            nursery.start_soon(raise_inside)
            nursery.start_soon(crash_inside)
        assert len(left) == 2
        assert node.rig.keys() == []

    run_scenario(scenario, 2)


def test_a_stale_round_key_blocks_no_party() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async def take_part() -> None:
            async with opened[0].session() as session, session.double_barrier(NAME, 2):
                pass

        for left_behind in (b'{"1": 5, "2": 6}', b"foreign", b"[1]", b'{"1": "5"}', b"[" * 5000):
            node.guarded(None, Op.PUT, [b"step-1/party/round", left_behind])
            async with trio.open_nursery() as nursery:
                nursery.start_soon(take_part)
                nursery.start_soon(take_part)
            assert node.rig.keys() == []

    run_scenario(scenario)


def test_losing_the_session_while_waiting_to_enter_raises() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        client = opened[0]

        async def enter(how: str) -> None:
            async with client.session() as session, trio.open_nursery() as nursery:

                async def wait() -> None:
                    async with session.double_barrier(how, 2):
                        raise AssertionError("it is alone")

                async def wait_until_timeout() -> None:
                    with pytest.raises(SessionLost):
                        await wait()

                nursery.start_soon(wait_until_timeout)
                await trio.sleep(1)
                with pytest.raises(ValueError, match="use a separate session for each task"):
                    await wait()
                if how == "expired":
                    node.expire(session.lease)
                elif how == "cut off":
                    network.cut(ONE)
                elif how == "deleted":
                    await client.delete(b"deleted/party/%x" % session.lease)
                elif how == "closed":
                    await session.close()
                elif how == "silence":
                    network.stop(ONE)

        for how in ("expired", "deleted", "closed", "cut off", "silence"):
            with trio.fail_after(15):
                await enter(how)
            network.down.clear()
        network.resume(ONE)
        async with client.session() as session:
            network.stop(ONE)
            with pytest.raises(SessionLost, match="no renewal"):
                await session.double_barrier(NAME, 2).__aenter__()
        with pytest.raises(ValueError, match="1 to 10000 parties, not 0"):
            client.session().double_barrier(NAME, 0)

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("steps", range(1, 40))
def test_cancelling_at_any_step_leaves_nothing(steps: int) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async def take_part(seconds: float) -> None:
            async with opened[0].session() as session:
                for _ in range(2):
                    with suppress(BarrierBroken):
                        async with session.double_barrier(NAME, 2):
                            await trio.sleep(seconds)

        async with trio.open_nursery() as others:
            others.start_soon(take_part, 0)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(take_part, 0)
                for _ in range(steps):
                    await trio.lowlevel.checkpoint()
                nursery.cancel_scope.cancel()
            await run_until_idle()
            others.cancel_scope.cancel()
        await run_until_idle()
        assert node.rig.keys() == []
        assert node.leases_left == []
        assert watches(node) == 0

    run_scenario(scenario)


def a_party(node: MachineNode, number: int, size: int) -> Party:
    lease = LeaseId(100 + number)
    node.guarded(None, Op.LEASE_GRANT, [10, lease])
    lease_deadline = LeaseDeadline(lambda: 0.0, lease)
    lease_deadline.acknowledged(0.0, 10)
    return party_of(lease_deadline, NAME, size)


def begins_round(request: Any) -> bool:
    return request.code == Op.TXN and any(
        put[1][0] == b"step-1/party/round" for put in request.arguments[1] if put[0] == Op.PUT
    )


def test_a_round_that_is_written_late_does_not_end_another() -> None:
    node = MachineNode()
    one, two, three = (a_party(node, number, 2) for number in range(3))
    first = RecipeStepper(node, one.enter())
    second = RecipeStepper(node, two.enter())
    first.go_on()
    while not begins_round(second.step.request if isinstance(second.step, CallCluster) else second.asked[-1]):
        second.go()
    late = second.step.request
    # The second party is cancelled while this write is in flight. Meanwhile others meet.
    RecipeStepper(node, two.leave()).go_on()
    third = RecipeStepper(node, three.enter())
    third.go_on()
    assert third.is_done
    node.guarded(None, late.code, late.arguments)
    first.go_on()
    assert first.is_done
    waiting = RecipeStepper(node, one.finish())
    waiting.go_on()
    assert not waiting.is_done, "the third is inside"
    RecipeStepper(node, three.leave()).go_on()
    waiting.go_on()
    assert isinstance(waiting.error, BarrierBroken)
    RecipeStepper(node, one.leave()).go_on()
    assert node.rig.keys() == []


@pytest.mark.nightly_but(36)
@pytest.mark.parametrize("seed", range(60))
def test_in_every_order_no_party_enters_alone_or_waits_forever(seed: int) -> None:
    randomness = Random(seed)
    node = MachineNode()
    size = randomness.choice([1, 2, 3])
    crowd = size * randomness.choice([1, 2, 3])
    parties: list[Party] = []
    steppers: dict[int, RecipeStepper] = {}
    stages: dict[int, str] = {}
    gathered: dict[int, int] = {}

    begun = 0
    for number in range(crowd):
        parties.append(a_party(node, number, size))
        steppers[number] = RecipeStepper(node, parties[number].enter())
        stages[number] = "entering"
    for _ in range(100_000):
        able = [number for number, stepper in steppers.items() if not stepper.is_blocked and stages[number] != "out"]
        if not able:
            break
        number = randomness.choice(able)
        stepper = steppers[number]
        if not stepper.is_done:
            stepper.go()
            continue
        assert stepper.error is None
        if stages[number] == "entering":
            round_ = json.loads(node.rig.get(b"step-1/party/round")[5])
            assert len(round_) == size
            gathered[number] = min(round_.values())
            begun += sum(begins_round(request) for request in stepper.asked)
            # Parties of two different rounds are never inside at the same time.
            inside = {gathered[other] for other, stage in stages.items() if stage == "inside"}
            assert inside <= {gathered[number]}
            stages[number] = "inside"
        elif stages[number] == "inside":
            steppers[number] = RecipeStepper(node, parties[number].finish())
            stages[number] = "waiting"
        elif stages[number] == "leaving":
            stages[number] = "out"
        else:
            others = [other for other, of in gathered.items() if of == gathered[number]]
            assert all(stages[other] in ("leaving", "waiting", "out") for other in others)
            assert len(others) == size
            steppers[number] = RecipeStepper(node, parties[number].leave())
            stages[number] = "leaving"
    assert set(stages.values()) == {"out"}
    if crowd == size:
        assert begun <= 2, "only the first and the last say that they are complete"
    assert node.rig.keys() == []


def live(node: MachineNode, party: Party, fate: str, finished: set[bytes], told: dict[Party, bool]) -> Steps[None]:
    """Pass the barrier, or fail in the way that `fate` says."""
    yield from party.enter()
    if fate in ("finishes", "dies waiting", "is cancelled waiting"):
        finished.add(party.key)
    if fate == "finishes":
        told[party] = True
        with suppress(BarrierBroken):
            yield from party.finish()
            told[party] = False
    elif fate.endswith("waiting"):
        steps = party.finish()
        report = next(steps)
        if fate == "dies waiting":
            yield report
        yield from ask_once(requests.range_(b"a moment", {}, 0))
    if fate.startswith("dies"):
        node.expire(party.lease_deadline.lease)
    else:
        yield from party.leave()


@pytest.mark.nightly_but(36)
@pytest.mark.parametrize("seed", range(60))
def test_in_every_order_all_are_told_exactly_if_one_has_not_finished(seed: int) -> None:
    """Some parties are so slow that later rounds pass meanwhile. No party needs the history."""
    randomness = Random(seed)
    node = MachineNode()
    size = randomness.choice([2, 3, 5])
    fates = [*6 * ["finishes"], "fails", "dies", "dies waiting", "is cancelled waiting"]
    finished: set[bytes] = set()
    told: dict[Party, bool] = {}
    speeds = {}
    for number in range(3 * size):
        steps = live(node, a_party(node, number, size), randomness.choice(fates), finished, told)
        speeds[RecipeStepper(node, steps)] = randomness.choice([1, 30])
    while able := [one for one in speeds if not (one.is_done or one.is_blocked)]:
        randomness.choices(able, [speeds[one] for one in able])[0].go()
        if randomness.random() < 0.1:
            node.rig.write(Op.COMPACT, node.rig.machine.revision)
    assert [(one.is_done, one.error) for one in speeds] == 3 * size * [(True, None)]
    rounds = [json.loads(kv[5]) for _, events in node.history for _, kv, _ in events if kv[0] == ROUND and kv[5]]
    round_of = {PREFIX + lease.encode(): listed for listed in rounds for lease in listed}
    assert told == {one: any(PREFIX + lease.encode() not in finished for lease in round_of[one.key]) for one in told}
    last = RecipeStepper(node, live(node, a_party(node, 99, 1), "finishes", finished, told))
    last.go_on()
    assert node.rig.keys() == [], "the next use removes what the dead have left"


def test_a_party_that_failed_unseen_breaks_the_barrier() -> None:
    node = MachineNode()
    slow, fast = (a_party(node, number, 2) for number in range(2))
    told: dict[Party, bool] = {}
    waiting = RecipeStepper(node, live(node, slow, "finishes", set(), told))
    waiting.go_on()
    # The fast party comes and goes between two reads of the slow one.
    RecipeStepper(node, live(node, fast, "fails", set(), told)).go_on()
    assert node.rig.keys() == [slow.key, SUMMARY, ROUND]
    waiting.go_on()
    assert (waiting.is_done, waiting.error) == (True, None)
    assert told == {slow: True}
    assert node.rig.keys() == []


@pytest.mark.slow
@pytest.mark.nightly_but(4)
@pytest.mark.parametrize("order", ["oldest first", "newest first", "shuffled"])
@pytest.mark.parametrize("last_fate", ["finishes", "dies"])
def test_a_party_makes_no_more_requests_in_a_crowd(order: str, last_fate: str) -> None:
    def requests_of_each(size: int) -> float:
        node = MachineNode()
        parties = [a_party(node, number, size) for number in range(size)]
        told: dict[Party, bool] = {}
        steppers: list[RecipeStepper] = []

        def run_alone(steps: Steps[None]) -> None:
            steppers.append(RecipeStepper(node, steps))
            while able := [one for one in steppers if not (one.is_done or one.is_blocked)]:
                for one in able:
                    one.go_on()

        def end(party: Party) -> Steps[None]:
            told[party] = True
            with suppress(BarrierBroken):
                yield from party.finish()
                told[party] = False
            yield from party.leave()

        for party in parties:
            run_alone(party.enter())
        if order != "oldest first":
            parties.reverse() if order == "newest first" else Random(1).shuffle(parties)
        if last_fate == "dies":
            dead = parties.pop()
        for party in parties:
            run_alone(end(party))
        if last_fate == "dies":
            node.expire(dead.lease_deadline.lease)
            run_alone(ask_once(requests.range_(b"a moment", {}, 0)))
        assert told == dict.fromkeys(parties, last_fate == "dies")
        assert node.rig.keys() == []
        return sum(len(one.asked) for one in steppers) / size

    assert requests_of_each(32) <= 8.1


def test_a_party_in_a_full_store_keeps_no_other_waiting() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        guarded = node.guarded

        def refuse_growth(guard: Any, op: int, arguments: list[Any]) -> Any:
            if grows(op, arguments):
                raise no_space()
            return guarded(guard, op, arguments)

        async with opened[0].session() as session:
            with pytest.raises(ResourceExhausted):
                async with session.double_barrier(NAME, 1):
                    node.guarded = refuse_growth
            assert node.rig.keys() == []

    run_scenario(scenario)


def test_no_party_enters_with_an_expired_lease() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async with opened[0].session() as session:
            # The session has not learned yet that its lease has ended.
            node.expire(session.lease)
            with pytest.raises(SessionLost, match="its lease has expired or was revoked"):
                async with session.double_barrier(NAME, 1):
                    raise AssertionError("entered")

    run_scenario(scenario)
