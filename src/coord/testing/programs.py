"""Programs beside a simulated cluster. They run the code of coord's users, and can be paused, cut off and killed.

A program is a task with everything that it starts. Its clients are real ones. Their links go through the simulated
network, under the program's name.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import trio
from attrs import define, field

from coord.client.client import connect
from coord.client.connection.endpoints import Endpoint
from coord.protocol.ops import SUBPROTOCOL
from coord.testing.deterministic import Freezer, fork, process
from coord.testing.sim.network import SimNetwork
from coord.testing.sim.node import client_url
from coord.transport.link import CLIENT_PING_TIMEOUTS, Link, LinkFailed

OUTSIDE: Final = "test"
"""The name under which the simulated network knows clients that were opened outside of any launched program."""


@define(eq=False)
class Program:
    """A run of a program; made by `Cluster.launch`."""

    name: str
    process: str
    """A unique name for this run, such as `worker#2`. It is needed because the tasks of a killed run stay frozen while
    the next run of the same program executes."""
    is_paused: bool = False
    is_killed: bool = False
    ended: trio.Event = field(factory=trio.Event)
    """Set when the program has returned or was killed."""


@define(eq=False)
class Programs:
    """The application programs that a test has launched beside a simulated cluster.

    `by_name` has the newest run of each program.
    """

    network: SimNetwork
    freezer: Freezer
    randomness: random.Random
    by_name: dict[str, Program] = field(factory=dict)
    _launched: int = 0

    def __contains__(self, name: object) -> bool:
        return name in self.by_name

    def make(self, name: str) -> Program:
        """Register a new run of the program `name`. Raises `ValueError` if its previous run has not ended."""
        before = self.by_name.get(name)
        if before is not None and not before.ended.is_set():
            raise ValueError(f"{name} is already running")
        self._launched += 1
        program = self.by_name[name] = Program(name, f"{name}#{self._launched}")
        return program

    async def run(self, program: Program, main: Callable[[], Awaitable[object]]) -> None:
        """Run a program to its end. Its exceptions propagate, unless the program was killed."""
        process.set(program.process)
        try:
            await main()
        except Exception:
            if not program.is_killed:
                raise
        finally:
            program.ended.set()

    def pause(self, name: str) -> None:
        """Stop a program where it is, like SIGSTOP. Its links stay open and silent."""
        program = self.by_name[name]
        if not program.ended.is_set():
            program.is_paused = True
            self.network.stop(name)
            self.freezer.freeze(program.process)

    def resume(self, name: str) -> None:
        """Let a paused program continue."""
        program = self.by_name[name]
        if program.is_paused and not program.is_killed:
            program.is_paused = False
            self.network.resume(name)
            self.freezer.thaw(program.process)

    def kill(self, name: str) -> None:
        """End a program like SIGKILL.

        Its links break, and none of its code runs, not even a `finally`, until its tasks are cancelled when the cluster
        closes.
        """
        program = self.by_name[name]
        if not program.ended.is_set():
            program.is_killed = True
            self.network.kill(name)
            self.freezer.freeze(program.process)
            program.ended.set()

    def client(self, endpoints: Sequence[str], name: str, **options: Any) -> connect:
        """Return a client on the simulated network. Its links belong to the calling program, or else to `name`."""
        program = process.get().partition("#")[0] or name or OUTSIDE
        endpoint = self.network.endpoint(program, SUBPROTOCOL, CLIENT_PING_TIMEOUTS)

        async def dial(to: Endpoint, timeout: float) -> Link:
            with trio.move_on_after(timeout):
                return await endpoint.dial(client_url(to.host))
            raise LinkFailed(f"{to}: no answer within {timeout:g} s")

        clock = options.pop("clock", trio.current_time)
        options = {"profile": "", "namespace": "", **options}
        return connect(endpoints, name=name or program, random=fork(self.randomness), dial=dial, clock=clock, **options)
