"""A double barrier with `wait`: a party either enters with the others, or leaves without breaking their round."""

from __future__ import annotations

import math
from itertools import product
from typing import Any

import pytest
import trio

from coord.client.client import Client
from coord.client.core.retry import is_outage
from coord.client.recipes.barrier import Party
from coord.client.steps import Steps
from coord.errors import CoordError, InvalidArgument, PermissionDenied, SessionLost, request_too_large
from coord.limits import MAX_TXN_OPS_DEFAULT
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.barrier.test_barriers import NAME, a_party, begins_round, watches
from tests.client.recipes.blocking_rig import a_client, served
from tests.client.recipes.machine_node import MachineNode, RecipeStepper
from tests.client.trio_fakes import Network, run_until_idle


def test_a_party_leaves_on_time_and_the_others_keep_waiting() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async def take_part() -> None:
            async with opened[0].session() as other, other.double_barrier(NAME, 3):
                await trio.sleep(20)

        async with opened[0].session() as session, trio.open_nursery() as nursery:
            nursery.start_soon(take_part)
            barrier = session.double_barrier(NAME, 3, wait=5)
            began = trio.current_time()
            with pytest.raises(TimeoutError, match="double barrier 'step-1' was not entered within 5 s: fewer than 3"):
                await barrier.__aenter__()
            assert trio.current_time() - began == pytest.approx(5)
            assert len(node.rig.keys()) == 1
            nursery.start_soon(take_part)
            async with barrier:
                await trio.sleep(10)  # the limit holds neither for the block nor for its end
        await run_until_idle()
        assert (node.rig.keys(), watches(node)) == ([], 0)

    run_scenario(scenario)


def test_a_thread_times_out() -> None:
    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        with pytest.raises(TimeoutError, match=r"within 0\.01 s"), session.double_barrier(NAME, 2, wait=0.01):
            pytest.fail("the party is alone")
        with session.double_barrier(NAME, 1, wait=1e-9):
            pass


@pytest.mark.parametrize("is_silent", [False, True])
def test_an_outage_is_no_timeout_also_at_the_next_try(is_silent: bool) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async def begin_outage() -> None:
            await trio.sleep(1)
            (network.stop if is_silent else network.cut)(ONE)

        async with opened[0].session(ttl=600) as session, trio.open_nursery() as nursery:
            nursery.start_soon(begin_outage)
            for _ in range(2):
                with trio.fail_after(60 if is_silent else 6), pytest.raises(CoordError) as raised:
                    await session.double_barrier(NAME, 2, wait=2).__aenter__()
                assert is_outage(raised.value)
            network.resume(ONE) if is_silent else network.down.clear()
            await trio.sleep(30)
            assert node.rig.keys() == []

    run_scenario(scenario)


def test_a_session_that_ends_during_the_last_read_is_no_timeout() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async with opened[0].session(ttl=3) as session:
            network.stop(ONE)
            with pytest.raises(SessionLost):
                await session.double_barrier(NAME, 2, wait=1).__aenter__()

    run_scenario(scenario)


def test_only_a_party_whose_time_is_up_asks_once_more_and_gets_that_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(party: Party) -> Steps[bool]:
        yield from party.probe()
        raise PermissionDenied("no longer")

    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async with opened[0].session() as session:
            async with session.double_barrier(NAME, 1, wait=1):
                pass
            with pytest.raises(PermissionDenied, match="no longer"):
                await session.double_barrier(NAME, 2, wait=1).__aenter__()
            assert node.rig.keys() == []

    monkeypatch.setattr(Party, "enter_or_withdraw", refuse)
    run_scenario(scenario)


def test_a_wait_must_be_a_number_above_zero() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        session = opened[0].session()
        for wait in 0, -1, math.nan:
            with pytest.raises(ValueError, match="above 0 seconds"):
                session.double_barrier(NAME, 2, wait=wait)
        with pytest.raises(TypeError, match="wait must be"):
            session.double_barrier(NAME, 2, wait="1")

    run_scenario(scenario)


def test_a_round_keeps_to_the_clusters_limit_on_compares() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async with opened[0].session() as session:
            session._holder.driver.core.max_txn_ops = 5
            async with session.double_barrier(NAME, 1) as barrier:
                assert barrier._party.ops_max == 5

    run_scenario(scenario)


def waiting(node: MachineNode, number: int, size: int) -> Party:
    party = a_party(node, number, size)
    RecipeStepper(node, party.enter()).go_on()
    return party


def test_in_every_order_the_round_has_both_parties_or_does_not_begin() -> None:
    outcomes = set()
    for order in product((0, 1), repeat=6):
        node = MachineNode()
        first = RecipeStepper(node, waiting(node, 0, 2).enter_or_withdraw())
        second = RecipeStepper(node, a_party(node, 1, 2).enter())
        for stepper in [(first, second)[turn] for turn in order]:
            if not stepper.is_done and not stepper.is_blocked:
                stepper.go()
        first.go_on()
        second.go_on()
        assert (first.error, second.error) == (None, None)
        assert first.outcome == second.is_done, order
        assert len(node.rig.keys()) == (4 if first.outcome else 1)
        outcomes.add(first.outcome)
    assert outcomes == {False, True}


def test_a_party_that_is_listed_or_alone_reads_once() -> None:
    node = MachineNode()
    party = waiting(node, 0, 2)
    waiting(node, 1, 2)
    for one, is_listed in (party, True), (waiting(node, 2, 2), False):
        last = RecipeStepper(node, one.enter_or_withdraw())
        last.go_on()
        assert last.outcome is is_listed
        assert [request.is_write for request in last.asked] == ([False] if is_listed else [False, True])


def test_a_party_whose_time_is_up_begins_no_round_with_one_that_has_left() -> None:
    node = MachineNode()
    first = waiting(node, 0, 2)
    last = RecipeStepper(node, a_party(node, 1, 2).enter_or_withdraw())
    last.go()
    third = a_party(node, 2, 2)
    RecipeStepper(node, third.enter()).go()
    while not begins_round(last.step.request):
        last.go()
    assert len(last.step.request.arguments[0]) == 3, "the third party is not of this round"
    for party in first, third:
        RecipeStepper(node, party.leave()).go_on()
    last.go_on()
    assert last.outcome is False
    assert node.rig.keys() == []


def test_the_last_party_of_a_large_round_enters_however_short_its_wait() -> None:
    node = MachineNode()
    size = MAX_TXN_OPS_DEFAULT + 1
    for number in range(size - 1):
        RecipeStepper(node, a_party(node, number, size).enter()).go()
    last = RecipeStepper(node, a_party(node, size, size).enter_or_withdraw())
    last.go_on()
    assert last.outcome is True
    _arrival, _glance, _read, write, _read_again = last.asked
    assert len(write.arguments[0]) == MAX_TXN_OPS_DEFAULT


@pytest.mark.parametrize("enter", [Party.enter, Party.enter_or_withdraw])
@pytest.mark.parametrize(("fitting", "tried"), [(5, [10, 5]), (1, [10, 5, 2, 1]), (0, [10, 5, 2, 1])])
def test_a_round_whose_compares_are_refused_begins_with_fewer(enter: Any, fitting: int, tried: list[int]) -> None:
    class StrictNode(MachineNode):
        def guarded(self, guard: Any, op: int, arguments: Any) -> Any:
            if is_strict and len(arguments[0]) > fitting:
                raise request_too_large()
            return super().guarded(guard, op, arguments)

    is_strict = False
    node = StrictNode()
    for number in range(8):
        waiting(node, number, 9)
    last = RecipeStepper(node, enter(a_party(node, 8, 9)))
    last.go()
    is_strict = True
    last.go_on()
    assert [len(request.arguments[0]) for request in last.asked if begins_round(request)] == tried
    assert last.is_done
    assert isinstance(last.error, InvalidArgument) if not fitting else last.error is None
