"""Locks and leaderships are watched only if they are held for more than a moment."""

from __future__ import annotations

import pytest
import trio

from coord.client.client import Client
from coord.client.recipes.lock.held import WATCH_DELAY_S, KeyWatchers
from coord.client.recipes.session import Session
from coord.errors import LockLost
from coord.loops.current import current_loop
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, run, run_until_idle


class Owned:
    """An ownership, which may be lost already."""

    def __init__(self, *, is_lost: bool = False) -> None:
        self.is_over = is_lost
        self.is_watched = False

    async def watch_key(self) -> None:
        self.is_watched = True


def test_each_lock_that_is_still_held_is_watched() -> None:
    async def test(nursery: trio.Nursery) -> None:
        key_watchers = KeyWatchers(current_loop(), nursery)
        for _ in range(3):
            lasting = [Owned(), Owned()]
            over = Owned(is_lost=True)
            for owned in (lasting[0], over, lasting[1]):
                key_watchers.add(owned)
            await trio.sleep(2 * WATCH_DELAY_S)
            assert [owned.is_watched for owned in lasting] == [True, True]
            assert not over.is_watched

    run(test)


def test_a_lock_acquired_while_the_client_closes_wakes_no_task() -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with trio.open_nursery() as ending:
            key_watchers = KeyWatchers(current_loop(), ending)
            owned = Owned()
            key_watchers.add(owned)
            await trio.sleep(2 * WATCH_DELAY_S)
            ending.cancel_scope.cancel()
        late = Owned()
        key_watchers.add(late)
        await trio.sleep(2 * WATCH_DELAY_S)
        assert owned.is_watched
        assert not late.is_watched

    run(test)


def test_each_of_several_locks_in_a_row_is_watched() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async def lose_a_lock(session: Session) -> None:
            async with session.lock("a") as lock:
                await opened[1].delete(lock.key)
                await trio.sleep(1)

        async with opened[0].session(ttl=9) as session:
            for _ in range(2):
                with pytest.raises(LockLost, match="deleted"):
                    await lose_a_lock(session)

    run_scenario(scenario, count=2)


def test_a_lock_released_before_its_watch_begins_is_not_watched() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async with opened[0].session(ttl=9) as session, session.lock("a") as lock:
            pass
        with trio.fail_after(1):
            await lock._held.watch_key()

    run_scenario(scenario)


def test_a_block_with_one_write_asks_for_no_watch() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async with opened[0].session(ttl=9) as session, session.lock("a") as lock:
            await opened[0].put("b", b"", fence=lock)
            await trio.sleep(WATCH_DELAY_S / 2)
            assert not node.sessions[0].watches
            await trio.sleep(WATCH_DELAY_S)
            assert node.sessions[0].watches

    run_scenario(scenario)


def test_a_short_block_leaves_no_watch() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        client = opened[0]
        async with client.session(ttl=9) as session:
            async with session.lock("a"):
                pass
            tasks = client._nursery.child_tasks
            # Trio runs the tasks of one pass in random order, so the end of the block can fall between any two steps.
            for number in range(60):
                async with session.lock("a"):
                    await trio.sleep(WATCH_DELAY_S)
                    for _ in range(number % 4):
                        await trio.lowlevel.checkpoint()
                await run_until_idle()
                assert client._nursery.child_tasks == tasks
                assert not node.sessions[0].watches

    run_scenario(scenario)
