"""Clients that wait for each promise of `simulators.checks.progress`, again and again."""

from __future__ import annotations

import random
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final

import trio
from attrs import define, field

from coord.client.client import Client
from coord.client.recipes.session import Session
from coord.client.watch import Watch
from coord.errors import ApiError, ConnectionLost, CoordError
from coord.mvcc.auth.store import ROOT, is_auth_error
from coord.node.node import Node
from coord.testing.cluster import Cluster
from simulators.checks.progress import DEAD_TTL, LEASE, LOCK, NEAR, READ, SESSION, TTL, WATCH, ProgressChecker
from simulators.nodes.workloads.auth import ROOT_PASSWORD

LOCK_NAMES: Final = (b"p/lock", b"p/lock", b"p/lock/a")
"""Two clients hand one lock to each other. The keys of the third lie among theirs."""
_KEY: Final = b"p/key"


@define(eq=False)
class Probes:
    """Real clients of a cluster whose members `healthy` are a quorum, and get no fault."""

    cluster: Cluster
    checker: ProgressChecker
    healthy: Sequence[str]
    names: list[str] = field(factory=list)
    """Of the clients, in the network."""
    _written: int = 0
    """The revision of the last acknowledged put of the watched key."""
    _held: set[bytes] = field(factory=set)

    async def start(self, nursery: trio.Nursery) -> None:
        """Return when all watches and sessions exist. The probes run until they are cancelled."""
        members = sorted(self.cluster.names, key=self.healthy.__contains__)
        for name in (members[0], members[-1]):
            await nursery.start(self._watch, [name])
        await nursery.start(self._watch, members)
        for lock, endpoints in zip(LOCK_NAMES, (members, self.healthy[:1] or members, members), strict=True):
            await nursery.start(self._keep_session, endpoints, lock)
        nursery.start_soon(self._leave_leases, nursery)
        for name in members:
            nursery.start_soon(self._read, name)
        nursery.start_soon(self._write)
        nursery.start_soon(self._count_time)

    def client(self, job: str, endpoints: Sequence[str]) -> AbstractAsyncContextManager[Client]:
        """Return a new client, which logs in as root if there are users."""
        self.names.append(name := f"{job}{len(self.names)}")
        timeout_s = 5 * self.checker.election_s
        return self.cluster.client(name, endpoints=endpoints, timeout=timeout_s, user=ROOT, password=ROOT_PASSWORD)

    async def sleep(self, election_timeouts: float) -> None:
        """Let time pass."""
        await trio.sleep(election_timeouts * self.checker.election_s)

    def _nodes(self) -> list[Node]:
        return [member.node for member in self.cluster.processes if member.node is not None]

    async def _count_time(self) -> None:
        while True:
            await self.sleep(0.11)  # out of step with the nodes' ticks
            self.checker.advance(0.11 * self.checker.election_s)

    async def _write(self) -> None:
        async with self.client("writer", self.healthy) as client:
            while True:
                with suppress(ApiError):
                    self._written = await client.put(_KEY, bytes(200))
                await self.sleep(0.3)

    async def _watch(self, endpoints: Sequence[str], task_status: trio.TaskStatus[None]) -> None:
        async with self.client("watcher", endpoints) as client:
            who = f"{self.names[-1]} at {', '.join(endpoints)}"
            started = task_status.started
            may_rest = len(endpoints) == 1 and endpoints[0] not in self.healthy
            while True:
                # A watch that ends with an error is not silent. Its history or its user may be gone.
                with suppress(ApiError):
                    async with client.watch(_KEY) as watch:
                        started()
                        started = trio.TASK_STATUS_IGNORED.started
                        await self._follow(watch, who, may_rest=may_rest)
                await self.sleep(0.5)

    async def _follow(self, watch: Watch, who: str, *, may_rest: bool) -> None:
        """For a client that knows a healthy member, it is not enough to say that the watch is not live."""

        def is_due() -> bool:
            return watch.next_revision <= self._written and (watch.is_live or not may_rest)

        while True:
            with self.checker.expect(WATCH, who, is_due):
                while not (await anext(watch)).events:
                    pass

    async def _keep_session(self, endpoints: Sequence[str], lock: bytes, task_status: trio.TaskStatus[None]) -> None:
        async with self.client("holder", endpoints) as client, client.session(ttl=TTL) as session:
            who = f"{self.names[-1]} at {', '.join(endpoints)}"
            task_status.started()
            while True:
                self.checker.kept[SESSION.text] += 1
                try:
                    await self._lock(session, lock, who)
                except CoordError as error:
                    if session.is_lost:
                        break
                    if not (isinstance(error, ApiError) and is_auth_error(error)):
                        self.checker.fail(LOCK, f"{who} got {error!r}")
                await self.sleep(0.5)
            self.checker.fail(SESSION, f"{who} has lost it")

    async def _lock(self, session: Session, name: bytes, who: str) -> None:
        def is_free() -> bool:
            # A store at its quota takes no contender's key. The call must then wait, and not fail.
            return name not in self._held and not any(node.quota.is_raised() for node in self._nodes())

        with self.checker.expect(LOCK, who, is_free):
            async with session.lock(name):
                self._held.add(name)
                try:
                    await self.sleep(1)
                finally:
                    self._held.discard(name)

    async def _leave_leases(self, nursery: trio.Nursery) -> None:
        async with self.client("leaver", self.healthy) as client:
            while True:
                with suppress(ApiError):
                    granted = await client.lease_grant(round(DEAD_TTL * self.checker.election_s))
                    nursery.start_soon(self._await_end, granted.id)
                await self.sleep(3)

    async def _await_end(self, lease: int) -> None:
        with self.checker.expect(LEASE, f"lease {lease:x}"):
            while max(self._nodes(), key=lambda node: node.machine.applied_index).machine.lease_ttl(lease):
                await self.sleep(0.5)

    async def _read(self, name: str) -> None:
        member = self.cluster.members[name]
        while True:
            with self.checker.expect(READ, f"a reader at {name}", lambda: is_ready(member.node)):
                while not await self._is_served(name):
                    await self.sleep(0.2)
            await self.sleep(3)  # so that readiness has to rest on its own rounds too

    async def read_near(self, round_trips_s: dict[str, float], randomness: random.Random) -> None:
        """Write now and then, and read serializably, at these distances from the members (S29)."""
        async with self.client("near", self.cluster.names) as client:
            for name, round_trip_s in round_trips_s.items():
                # Answers take no time, so that of a write arrives before the near member knows of the commit.
                self.cluster.network.slow(self.names[-1], name, round_trip_s)
            seen = 0
            while True:
                with suppress(ApiError):
                    if randomness.random() < 0.3:
                        seen = await client.put(b"p/near", b"")
                    header = (await client.range_response(b"p/near", serializable=True)).header
                    if header.revision < seen:
                        self.checker.fail(NEAR, f"revision {header.revision} came after {seen}")
                    seen = header.revision
                    if (leader := self.cluster.leader_now()) is not None:
                        self.checker.kept[NEAR.text] += header.member_id != self.cluster.node(leader).member_id
                await self.sleep(randomness.random())

    async def _is_served(self, name: str) -> bool:
        connection = self.cluster.connection(name)
        try:
            await connection.get(_KEY, READ.bound * self.checker.election_s)
        except ApiError, ConnectionLost:
            return False
        finally:
            connection.close()
        return True


def is_ready(node: Node | None) -> bool:
    """Return what `/readyz` says."""
    return node is not None and all(error is None for error in node.service.health().values())
