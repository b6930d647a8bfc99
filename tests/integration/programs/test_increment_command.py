"""`coord increment` through a failover (S18)."""

from __future__ import annotations

import sys

import pytest
import trio
from attrs import define, field

import coord
from tests.cli.runners import clean_environ
from tests.integration.processes import ProcessCluster
from tests.integration.programs.test_exactly_once import TIMEOUT_S, ReplyDropper

pytestmark = pytest.mark.slow


@define(eq=False)
class Failover:
    """Kills the leader as soon as the counter exists, before any node's answer reaches the command."""

    cluster: ProcessCluster
    client: coord.Client
    key: str
    relays: list[Relay] = field(factory=list)
    has_happened: bool = False
    lock: trio.Lock = field(factory=trio.Lock)

    async def before_answer(self) -> None:
        async with self.lock:
            if self.has_happened or await self.client.get(self.key) is None:
                return
            self.cluster[await trio.to_thread.run_sync(self.cluster.leader)].kill()
            # After this, a command that only read the counter again would print a wrong number.
            assert await self.client.increment(self.key, 100) == 107
            self.has_happened = True
            for relay in self.relays:
                relay._break_links()


@define(eq=False)
class Relay(ReplyDropper):
    failover: Failover = field(kw_only=True)

    async def _forward(self, source: trio.SocketStream, target: trio.SocketStream, is_answer: bool) -> None:
        while data := await source.receive_some():
            if is_answer:
                await self.failover.before_answer()
            await target.send_all(data)

    async def _serve(self, client: trio.SocketStream) -> None:
        async with client:
            await super()._serve(client)


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("flags", [[], ["--ttl=1h"]], ids=["add", "create with a lease"])
def test_the_number_is_right_if_the_leader_dies_between_applying_and_answering(
    shared: ProcessCluster, flags: list[str]
) -> None:
    key = f"builds{len(flags)}"

    async def increment() -> None:
        async with coord.connect(shared.endpoints, timeout=TIMEOUT_S) as client, trio.open_nursery() as nursery:
            failover = Failover(shared, client, key)
            failover.relays = [Relay(node.client_port, failover=failover) for node in shared.nodes.values()]
            for relay in failover.relays:
                nursery.start_soon(relay.run)
            done = await trio.run_process(
                [sys.executable, "-m", "coord", "increment", key, "--by=7", *flags],
                env=clean_environ(
                    COORD_ENDPOINTS=",".join(f"127.0.0.1:{relay.port}" for relay in failover.relays),
                    COORD_COMMAND_TIMEOUT="60s",
                    COORD_DIAL_TIMEOUT="60s",
                ),
                capture_stdout=True,
                capture_stderr=True,
                check=False,
            )
            assert failover.has_happened
            assert (done.returncode, done.stdout, done.stderr) == (0, b"7\n", b"")
            assert await client.increment(key, 0) == 107
            nursery.cancel_scope.cancel()

    trio.run(increment)
