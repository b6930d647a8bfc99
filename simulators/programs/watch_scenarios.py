"""Short scenarios about the watches of real clients. They have the form of `nodes.scenarios`.

The check of watches compares all received events with the committed entries. None may be missing.
"""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress
from typing import Any, Final

import trio
from attrs import define, field

from coord.client.client import Client
from coord.client.watch import Watch
from coord.errors import ApiError
from coord.testing.checks.history import History, WatchEvents, WatchProgress, WatchRecord
from coord.testing.cluster import Cluster
from coord.types import Event, KeyValue
from simulators.checks.watches import check_watches
from simulators.model.replay import replay
from simulators.nodes.scenarios.safety import Scenario

SELDOM: Final = "cfg/"
OFTEN: Final = "work/"


@define(eq=False)
class Watches:
    """A client's watches, with all that they received."""

    client: Client
    watches: AsyncExitStack
    history: History = field(factory=History)
    _open: list[tuple[Watch, WatchRecord]] = field(factory=list)

    async def watch(self, prefix: str, since: int = 0) -> None:
        """Watch a prefix until the end of the scenario."""
        key = prefix.encode()
        record = self.history.watch(WatchRecord(prefix, key, key[:-1] + b"0", since, self.history.tick()))
        watch = await self.watches.enter_async_context(self.client.watch(prefix, prefix=True, since=since))
        record.start = int(watch.next_revision)
        self._open.append((watch, record))

    async def catch_up(self) -> None:
        """Receive everything that has happened so far."""
        for watch, record in self._open:
            with trio.fail_after(60):
                last = await watch.request_progress(timeout=30)
                while not record.received or record.received[-1].revision < last:  # type: ignore[union-attr]
                    batch = await watch.__anext__()
                    events = [_wire(event) for event in batch.events]
                    item = WatchEvents(batch.revision, events) if events else WatchProgress(batch.revision)
                    record.received.append(item)

    @property
    def serving_members(self) -> list[str]:
        """The members that serve the watches."""
        return [one.endpoint.host for one in self.client._core.connections if one.subscriptions]


async def an_idle_watch_outlives_compactions(cluster: Cluster) -> None:
    """S30: other keys change, history is compacted up to the newest revision, and the watch's connection ends."""

    async def lose_the_leader(_: str) -> None:
        leader = await cluster.leader()
        await cluster.kill(leader)
        await cluster.start(leader)

    async def restart(name: str) -> None:
        await cluster.stop(name)
        await cluster.start(name)

    async def kill(name: str) -> None:
        await cluster.kill(name)
        await cluster.start(name)

    async def isolate(name: str) -> None:
        cluster.partition([name], [other for other in cluster.names if other != name])
        await cluster.advance(3.0)
        cluster.heal()

    async with cluster.client("follower") as client, AsyncExitStack() as stack:
        watches = Watches(client, stack)
        await watches.watch(SELDOM)
        for ends in (restart, kill, isolate, lose_the_leader, restart):
            await _be_busy_and_compact(cluster)
            await ends(*watches.serving_members)
            await _write(cluster, SELDOM)
            await watches.catch_up()
        _check(cluster, watches)


async def watches_that_share_a_connection_miss_nothing(cluster: Cluster) -> None:
    """S30: events of one watch, or answers to calls, say nothing of another watch that is behind."""
    async with cluster.client("follower") as client, AsyncExitStack() as stack:
        watches = Watches(client, stack)
        await watches.watch(SELDOM)
        await watches.watch(OFTEN)
        for round_ in range(6):
            await client.put(OFTEN + "mine", b"%d" % round_)
            async with trio.open_nursery() as nursery:
                for number in range(10):
                    nursery.start_soon(client.put, f"{(OFTEN, SELDOM)[number % 2]}{number}", b"v")
                # Its earlier events come from history, while the other watches get new ones.
                nursery.start_soon(watches.watch, SELDOM, max(int(client.revision), 2))
            if round_ % 2:
                for member in watches.serving_members:
                    cluster.reset("follower", member)
            await _write(cluster, SELDOM)
            await watches.catch_up()
        _check(cluster, watches)


async def progress_waits_for_the_start_of_a_watch(cluster: Cluster) -> None:
    """S40: a watch starts after the revision of its member, alone on its connection or beside another one."""

    async def write_slowly() -> None:
        for _ in range(6):
            await trio.sleep(0.5)
            await _write(cluster, SELDOM)

    async with cluster.client("follower") as client, cluster.client("others") as others:
        start = await others.put("other", b"v") + 5
        raw = cluster.connection(cluster.names[0])
        record = WatchRecord("raw", SELDOM.encode(), b"", start, 0)
        await raw.watch(record, lambda: 0)
        async with client.watch(OFTEN), client.watch(SELDOM, since=start) as watch, trio.open_nursery() as nursery:
            nursery.start_soon(write_slowly)
            with suppress(ApiError):
                await raw.progress()
            reported = [int(await watch.request_progress(timeout=30))]
        await raw.progress()
        reported += [item.revision for item in record.received if isinstance(item, WatchProgress)]
        assert len(reported) > 1
        assert min(reported) >= start - 1, f"a watch from revision {start} got progress {reported}"


async def _be_busy_and_compact(cluster: Cluster) -> None:
    async with cluster.client("others") as client:
        for number in range(20):
            last = await client.put("other", b"%d" % number)
        await client.compact(last)
        # Another member may learn of it only from a message that is still on its way.
        await cluster.advance(0.05)


async def _write(cluster: Cluster, prefix: str) -> None:
    async with cluster.client("others", timeout=30) as client:
        await client.put(prefix + "key", b"v")


def _check(cluster: Cluster, watches: Watches) -> None:
    found = check_watches(watches.history, replay(cluster.ledger).model)
    assert not found, found


def _wire(event: Event) -> list[Any]:
    return [int(event.type), _pair(event.kv), None if event.prev_kv is None else _pair(event.prev_kv)]


def _pair(pair: KeyValue) -> list[Any]:
    return list(pair)


SCENARIOS: Final[dict[str, Scenario]] = {
    scenario.__name__: scenario
    for scenario in (
        an_idle_watch_outlives_compactions,
        watches_that_share_a_connection_miss_nothing,
        progress_waits_for_the_start_of_a_watch,
    )
}
