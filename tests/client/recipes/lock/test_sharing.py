"""One lock, leadership or other object used by many tasks, repeatedly, and in wrong ways."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any

import pytest
import trio

from coord.client.client import Client
from coord.client.recipes.session import Session
from coord.errors import ClientClosed, LockLost, LockTimeout, OwnershipLost, SessionLost
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, run_until_idle

Make = Callable[[Session], AbstractAsyncContextManager[Any]]
OWNINGS: dict[str, Make] = {
    "lock": lambda session: session.lock("a"),
    "read_lock": lambda session: session.read_lock("a"),
    "write_lock": lambda session: session.write_lock("a"),
    "semaphore": lambda session: session.semaphore("a", 2),
    "lead": lambda session: session.lead("a", b"me"),
}
ownings = pytest.mark.parametrize("make", OWNINGS.values(), ids=OWNINGS)
EVERYTHING: dict[str, Make] = {
    **OWNINGS,
    "register": lambda session: session.register("a", "10.0.0.5:80"),
    "register with a check": lambda session: session.register("a", "10.0.0.5:80", check=lambda: True),
    "double_barrier": lambda session: session.double_barrier("a", 1),
}
everything = pytest.mark.parametrize("make", EVERYTHING.values(), ids=EVERYTHING)


def a_scenario(work: Callable[[MachineNode, Session, Client], Any]) -> None:
    """Run `work` beside another task, which must stay unaffected, and check that nothing is left behind."""

    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        client = opened[0]
        async with trio.open_nursery() as nursery, client.session() as session:
            other_tasks = trio.CancelScope()

            async def other_task() -> None:
                with other_tasks:
                    while True:
                        await client.put("alive", b"")
                        await trio.sleep(1)

            nursery.start_soon(other_task)
            await work(node, session, client)
            await run_until_idle()
            assert node.keys_below(b"a/") == []
            assert not session._holder.keys.reservations
            assert session._holder.dependents == {}
            session.check()
            assert not other_tasks.cancel_called
            await client.put("alive", b"")
            other_tasks.cancel()

    run_scenario(scenario)


@everything
def test_an_object_is_entered_again_after_its_block(make: Make) -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared = make(session)
        for _ in range(3):
            async with shared:
                await run_until_idle()
                assert node.keys_below(b"a/")
            assert node.keys_below(b"a/") == []

    a_scenario(work)


@pytest.mark.slow
@ownings
def test_tasks_that_share_an_object_have_it_one_after_the_other(make: Make) -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared = make(session)
        inside = 0
        fences = []

        async def one() -> None:
            nonlocal inside
            async with shared as held:
                inside += 1
                assert inside == 1
                fences.append(held.fence)
                await client.put("k", b"v", fence=held)
                await trio.sleep(5)
                held.check()
                inside -= 1
            with pytest.raises(OwnershipLost, match="released"):
                held.check()
            assert held.fence in fences

        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(one)
        assert fences == sorted(set(fences))
        assert len(fences) == 5

    a_scenario(work)


def test_the_timeout_also_limits_the_wait_for_another_task() -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        for wait_s in (0, 2):
            shared = session.lock("a", wait=wait_s)

            async def late(shared: Any = shared, wait_s: float = wait_s) -> None:
                began = trio.current_time()
                with pytest.raises(LockTimeout, match="another task or thread of this process"):
                    await shared.__aenter__()
                assert trio.current_time() - began == pytest.approx(wait_s)

            async with shared, trio.open_nursery() as nursery:
                nursery.start_soon(late)
                nursery.start_soon(late)

    a_scenario(work)


def test_a_cancelled_waiter_is_skipped() -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared = session.lock("a")
        got = []

        async def one(name: str, scope: trio.CancelScope) -> None:
            with scope:
                async with shared:
                    got.append(name)

        scopes = [trio.CancelScope() for _ in range(4)]
        async with trio.open_nursery() as nursery, shared:
            for name, scope in zip("abcd", scopes, strict=True):
                nursery.start_soon(one, name, scope)
                await run_until_idle()
            scopes[0].cancel()
            scopes[2].cancel()
            await run_until_idle()
        assert got == ["b", "d"]

    a_scenario(work)


def test_a_loss_ends_the_block_of_its_holder_and_the_next_one_goes_on() -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared = session.lock("a")
        ended = []

        async def hold() -> None:
            async with shared as held:
                await client.delete(held.key)
                await trio.sleep_forever()

        async def first() -> None:
            with pytest.raises(LockLost, match="deleted"):
                await hold()
            ended.append("first")

        async def second() -> None:
            async with shared as held:
                await trio.sleep(10)
                held.check()
            ended.append("second")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(first)
            await run_until_idle()
            nursery.start_soon(second)
        assert ended == ["first", "second"]

    a_scenario(work)


def test_the_end_of_the_session_ends_all_waits() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        ended: list[str] = []

        async def one(shared: Any) -> None:
            try:
                async with shared:
                    await trio.sleep_forever()
            except (LockLost, SessionLost) as error:
                ended.append(type(error).__name__)

        async with trio.open_nursery() as nursery, opened[0].session() as session:
            shared = session.lock("a")
            for _ in range(3):
                nursery.start_soon(one, shared)
            await trio.sleep(1)
        assert sorted(ended) == ["LockLost", "SessionLost", "SessionLost"]
        with pytest.raises(SessionLost, match="closed"):
            await shared.__aenter__()

    run_scenario(scenario)


@everything
def test_reentering_is_refused_and_the_lock_stays_held(make: Make) -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared = make(session)
        for inner in (shared, make(session)):
            async with shared:
                with pytest.raises(
                    ValueError,
                    match=r"already holds or is waiting for .*: exit the `with` block that requested it first",
                ):
                    await inner.__aenter__()
                await run_until_idle()
                assert node.keys_below(b"a/")

    a_scenario(work)


@pytest.mark.parametrize("kind", sorted(EVERYTHING.keys() - {"lock", "write_lock"}))
def test_another_object_of_the_session_is_refused_to_another_task(kind: str) -> None:
    make = EVERYTHING[kind]

    async def work(node: MachineNode, session: Session, client: Client) -> None:
        async def other() -> None:
            with pytest.raises(ValueError, match="use a separate session for each task"):
                await make(session).__aenter__()

        async with make(session), trio.open_nursery() as nursery:
            nursery.start_soon(other)

    a_scenario(work)


@everything
def test_leaving_without_entering_or_twice_does_nothing(make: Make) -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared = make(session)
        with trio.fail_after(5):
            await shared.__aexit__(None, None, None)
            async with shared:
                pass
            await shared.__aexit__(None, None, None)
            async with shared:
                await run_until_idle()
                assert node.keys_below(b"a/")

    a_scenario(work)


@ownings
def test_a_task_does_not_leave_the_block_of_another(make: Make) -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared = make(session)

        async def other() -> None:
            with pytest.raises(RuntimeError, match="only the task that entered its block may exit that block"):
                await shared.__aexit__(None, None, None)

        async with shared as held, trio.open_nursery() as nursery:
            nursery.start_soon(other)
            await run_until_idle()
            held.check()

    a_scenario(work)


def test_a_task_may_leave_the_block_of_a_task_that_has_ended() -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared = session.lock("a")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(shared.__aenter__)
        assert node.keys_below(b"a/")
        await shared.__aexit__(None, None, None)

    a_scenario(work)


def test_locks_are_left_in_any_order() -> None:
    """A program that walks along a list acquires the next lock before it releases the last one."""

    async def work(node: MachineNode, session: Session, client: Client) -> None:
        before = session.lock("a/0")
        first = await before.__aenter__()
        for number in range(1, 5):
            after = session.lock(f"a/{number}")
            held = await after.__aenter__()
            await before.__aexit__(None, None, None)
            assert len(node.keys_below(b"a/")) == 1
            before = after
        assert first.is_lost
        # Losing the remaining lock still ends its block.
        await client.delete(held.key)
        try:
            await trio.sleep_forever()
        except trio.Cancelled as error:
            with pytest.raises(LockLost, match="deleted"):
                await before.__aexit__(type(error), error, error.__traceback__)
        await trio.sleep(1)

    a_scenario(work)


def test_a_scope_of_the_program_that_is_still_open_is_reported_after_the_release() -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared = session.lock("a")
        await shared.__aenter__()
        scope = trio.CancelScope()
        scope.__enter__()
        with pytest.raises(RuntimeError, match="within its child"):
            await shared.__aexit__(None, None, None)
        with suppress(RuntimeError):
            scope.__exit__(None, None, None)
        await trio.sleep(1)

    a_scenario(work)


def test_a_lock_that_was_made_before_its_session_was_entered() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        session = opened[0].session()
        shared = session.lock("a")
        with pytest.raises(SessionLost, match="not entered"):
            await shared.__aenter__()
        async with session, shared as held:
            assert held.key == b"a/%x" % session.lease

    run_scenario(scenario)


def test_the_shared_lock_object_is_no_fence() -> None:
    """With a shared fence, a task that lost the lock could write as the next holder."""

    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared: Any = session.lock("a")
        async with shared:
            with pytest.raises(AttributeError, match="fence=held"):
                await client.put("k", b"v", fence=shared)
            for attribute in ("fence", "key", "is_lost"):
                with pytest.raises(AttributeError, match=f"use held.{attribute}"):
                    getattr(shared, attribute)
        with pytest.raises(AttributeError, match="no attribute 'acquire'"):
            shared.acquire()

    a_scenario(work)


def test_a_proclaimed_value_lasts_for_one_leadership() -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        shared = session.lead("a", b"candidate")
        async with shared as leadership:
            await leadership.proclaim(b"ready")
        async with shared as leadership:
            assert leadership.value == b"candidate"

    a_scenario(work)


def test_a_view_of_a_service_is_entered_by_many_and_again() -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        api = client.discover("api")

        async def use(seconds: float) -> None:
            async with api:
                await trio.sleep(seconds)
                assert api.pick().address == "10.0.0.5:80"
                assert not api.is_stale

        async with session.register("api", "10.0.0.5:80"):
            for _ in range(2):
                async with trio.open_nursery() as nursery:
                    for seconds in (1, 3, 2):
                        nursery.start_soon(use, seconds)
                assert api.is_stale
                await api.__aexit__(None, None, None)

    a_scenario(work)


def test_a_watch_and_an_observation_serve_one_task_at_a_time_and_can_be_reentered() -> None:
    async def work(node: MachineNode, session: Session, client: Client) -> None:
        watch = client.watch("k")
        owners = client.observe("a")
        for number in range(3):
            async with watch, owners:
                with pytest.raises(ValueError, match="create another one"):
                    await watch.__aenter__()
                with pytest.raises(ValueError, match="create another one"):
                    await owners.__aenter__()
                await client.put("k", b"%d" % number)
                batch = await anext(watch)
                assert [event.kv.value for event in batch.events] == [b"%d" % number]
                assert await anext(owners) is None
            with pytest.raises(ClientClosed):
                await anext(watch)
        await run_until_idle()
        assert node.sessions[0].watches == {}

    a_scenario(work)
