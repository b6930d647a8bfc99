"""A node's turn runs in the step of the task that read the data, once for everything that the task read."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack

import pytest
import trio
from attrs import define, field
from trio.testing import wait_all_tasks_blocked

from coord.loops.poller import current_poller
from coord.node.core.loop import Loop


@define(eq=False)
class Actor:
    """Records in which task its turns run, and what was in its inbox."""

    nursery: trio.Nursery
    loop: Loop = field(factory=lambda: Loop(trio.current_time, lambda turn, took_s: None))
    inbox: list[int] = field(factory=list)
    turns: list[tuple[str, list[int]]] = field(factory=list)
    error: Exception | None = None
    leaves_over: int = 0
    sockets: ExitStack = field(factory=ExitStack)
    _others: list[socket.socket] = field(factory=list)

    def turn(self) -> bool:
        if self.error is not None:
            raise self.error
        self.turns.append((trio.lowlevel.current_task().name.rpartition(".")[2], self.inbox))
        self.inbox = []
        self.leaves_over -= 1
        return self.leaves_over >= 0

    def take(self, number: int) -> None:
        self.inbox.append(number)
        self.loop.wake()

    async def connect(self, count: int, on_read: Callable[[], object] = lambda: None) -> None:
        """Have the poller read this many sockets, each of which fills the inbox."""
        poller = current_poller()
        assert poller is not None
        for number in range(count):
            mine, other = socket.socketpair()
            mine.setblocking(False)
            self.sockets.enter_context(mine)
            self._others.append(self.sockets.enter_context(other))

            def read(mine: socket.socket = mine, number: int = number) -> None:
                mine.recv(100)
                self.take(number)
                on_read()

            self.nursery.start_soon(poller.run_reader, mine.fileno(), read)
        await wait_all_tasks_blocked()

    async def arrive(self) -> None:
        """Let all sockets become readable at once."""
        self.turns.clear()
        for other in self._others:
            other.send(b"x")
        await wait_all_tasks_blocked()


def run(test: Callable[[Actor], Awaitable[None]]) -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            actor = Actor(nursery)
            with actor.sockets:
                nursery.start_soon(actor.loop.run, [(False, actor.turn)], bool)
                await wait_all_tasks_blocked()
                await test(actor)
                nursery.cancel_scope.cancel()
                with trio.CancelScope(shield=True):
                    await wait_all_tasks_blocked()

    trio.run(main)


def test_input_that_is_read_together_shares_a_pass_in_the_pollers_step() -> None:
    async def test(actor: Actor) -> None:
        await actor.connect(3)

        await actor.arrive()

        [(task, inbox)] = actor.turns
        assert task == "poller"
        assert sorted(inbox) == [0, 1, 2]

    run(test)


def test_a_wake_outside_the_poller_runs_in_the_loops_task() -> None:
    async def test(actor: Actor) -> None:
        await actor.connect(1)

        actor.take(7)
        await wait_all_tasks_blocked()

        assert actor.turns == [("run", [7])]

    run(test)


def test_leftover_work_of_a_turn_runs_in_the_loops_task() -> None:
    async def test(actor: Actor) -> None:
        await actor.connect(1)
        actor.leaves_over = 1

        await actor.arrive()

        assert actor.turns == [("poller", [0]), ("run", [])]

    run(test)


def test_a_failed_turn_ends_only_the_loop() -> None:
    async def test(actor: Actor) -> None:
        await actor.connect(1)
        actor.error = OSError("the disk is gone")
        await actor.arrive()

    with pytest.raises(ExceptionGroup) as caught:
        run(test)
    [error] = caught.value.exceptions
    assert str(error) == "the disk is gone"


def test_a_loop_that_was_ended_meanwhile_runs_no_turns() -> None:
    async def test(actor: Actor) -> None:
        await actor.connect(1, actor.nursery.cancel_scope.cancel)
        with trio.CancelScope(shield=True):
            await actor.arrive()

        assert actor.turns == []

    run(test)
