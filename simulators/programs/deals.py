"""What the simulators of queues share: faults at the moment of a deal, a worker of release 2.0, and a check of waits.

A deal and its take are milliseconds apart, so random faults hardly ever fall between them.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import Context, ContextVar
from typing import Any, Final
from unittest.mock import patch

import trio
from attrs import define, field

import coord
from coord import op
from coord.client.recipes.queue import deal
from coord.client.recipes.queue.claim import LOST
from coord.client.responses import ranges_of
from coord.client.work_keys.queue_keys import delete_with_record, get_oldest
from coord.mvcc.index.key_index import CREATE, LEASE, MOD
from coord.node.deals.waits import DealWaits
from coord.protocol.peer.messages import Call
from coord.protocol.queues import layout as layout
from coord.testing.cluster import Cluster
from coord.testing.deterministic import process
from coord.types import prefix_end

QUEUE: Final = "jobs"
_PREFIX: Final = QUEUE.encode() + b"/"
WAIT_S_MAX: Final = 4.0
"""Without faults, no worker waits longer beside a free item."""
KILLED: Final = "workers killed after a deal"
FROZEN: Final = "workers frozen after a deal"
CANCELLED: Final = "workers cancelled after a deal"
LOST_ANSWER: Final = "answers to takes lost"
LOST_REPLY: Final = "replies of the dealer lost"
TIED: Final = "clients tied to a follower"
OLD: Final = "items taken as in 2.0"
EVENTS: Final = (KILLED, FROZEN, CANCELLED, LOST_ANSWER, LOST_REPLY, TIED, OLD)
_CHANCE: Final = 0.06
"""Of each fault, for each deal."""


@define(eq=False)
class Wait:
    """A worker's wait for an item."""

    process: str
    scope: trio.CancelScope
    is_over: bool = False


_wait: ContextVar[Wait | None] = ContextVar("wait", default=None)


@define(eq=False)
class OldClaim:
    """An item that a worker of release 2.0 holds."""

    session: coord.Session
    value: bytes
    fence: int
    has_ended: bool = False

    @property
    def is_lost(self) -> bool:
        """Whether the worker would find its claim lost at this moment."""
        return self.has_ended or self.session.is_lost


@define(eq=False)
class Deals:
    """Causes the `drawn` events until `ends_at`, and knows which workers wait."""

    cluster: Cluster
    nursery: trio.Nursery
    randomness: random.Random
    drawn: tuple[str, ...]
    ends_at: float
    found: list[str] = field(factory=list)
    happened: Counter[str] = field(factory=Counter)
    _waits: list[Wait] = field(factory=list)

    def has(self, event: str) -> bool:
        """Return whether the seed has drawn an event, and the faults still last."""
        return event in self.drawn and trio.current_time() < self.ends_at

    def endpoints(self) -> list[str]:
        """Return the members that a new client knows. An empty list means all."""
        if not (self.has(TIED) and self.randomness.random() < 0.6):
            return []
        self.happened[TIED] += 1
        return [self.randomness.choice([name for name in self.cluster.names if name != self.cluster.leader_now()])]

    @contextmanager
    def wait(self) -> Iterator[Wait]:
        """Surround a `get` or a claim, which a fault may cancel. A claim sets `is_over` when it has its item."""
        with trio.CancelScope() as scope, _wait.set(wait := Wait(process.get(), scope)):
            self._waits.append(wait)
            try:
                yield wait
            finally:
                self._waits.remove(wait)

    def waiting(self) -> list[Wait]:
        """Return the open waits of the programs that live."""
        living = {one.process for one in self.cluster.programs.by_name.values() if not one.ended.is_set()}
        return [wait for wait in self._waits if wait.process in living and not wait.is_over]

    # -- faults

    def _strikes(self, event: str) -> bool:
        if not (self.has(event) and self.randomness.random() < _CHANCE):
            return False
        self.cluster.trace("fault", kind=event)
        self.happened[event] += 1
        return True

    def after_deal(self) -> None:
        """Perhaps strike the calling worker, which was dealt an item and has not sent its take yet."""
        if (wait := _wait.get()) is None:
            return
        cluster = self.cluster
        name = wait.process.partition("#")[0]
        if self._strikes(KILLED):
            cluster.programs.kill(name)
        elif self._strikes(FROZEN):
            cluster.pause(name)
            self._later(self.randomness.choice((0.3, 1.0, 7.0)), lambda: cluster.resume(name))
        elif self._strikes(CANCELLED):
            wait.scope.cancel()
        elif self._strikes(LOST_ANSWER):
            for member in cluster.names:
                cluster.cut(member, name)
            self._later(0.05, lambda: self._reconnect(name))

    def before_reply(self, call: Call) -> None:
        """Perhaps break the link on which the leader is about to answer a follower's call."""
        names = [name for name, one in self.cluster.members.items() if one.member_id in (call.sender, call.to)]
        if self._strikes(LOST_REPLY):
            self.cluster.reset(*names)

    def _reconnect(self, program: str) -> None:
        for member in self.cluster.names:
            self.cluster.reset(member, program)
            self.cluster.network.heal(member, program)

    def _later(self, seconds: float, end_fault: Callable[[], None]) -> None:
        async def end() -> None:
            await trio.sleep_until(min(trio.current_time() + seconds, self.ends_at))
            end_fault()

        # A task of the worker's own process would be frozen with it.
        Context().run(self.nursery.start_soon, end)

    # -- release 2.0

    @asynccontextmanager
    async def claim_as_2_0(self, client: coord.Client, ttl_s: int) -> AsyncIterator[OldClaim]:
        """Claim an undelayed item without asking the dealer. Raises `coord.LockTimeout` if there is none soon.

        The item comes back with the end of the session, unless the block ends normally.
        """
        async with client.session(ttl=ttl_s) as session:
            worker = b"%x-old" % session.lease
            in_line = _PREFIX + b"waiting/worker-" + worker
            await client.put(in_line, b"", lease=session.lease)
            for _ in range(10):
                await trio.sleep(self.randomness.choice((0.0, 0.02, 0.3)))
                front = get_oldest(_PREFIX + layout.FIRST, _PREFIX + layout.DELAYED, 1, keys_only=False)
                if not (kvs := ranges_of(await client.txn(then=[front]))[0].kvs):
                    continue
                (kv,) = kvs
                item_id = layout.id_of(kv)
                held, owner = _PREFIX + layout.HELD_ITEM + item_id, _PREFIX + layout.HELD_OWNER + item_id
                record = layout.Record(item_id.decode(), attempts=1, error=LOST, is_lost=True, version=1)
                is_free = [coord.create_revision(owner) == 0, coord.create_revision(held) == 0]
                take = [op.put(owner, worker, lease=session.lease), op.put(held, kv.value), op.delete(in_line)]
                take += [op.put(_PREFIX + layout.HELD_RECORD + item_id, record.encode())]
                take += delete_with_record(_PREFIX, kv.key)
                taken = await client.txn(when=[coord.mod_revision(kv.key) == kv.mod_revision, *is_free], then=take)
                if taken.succeeded and not session.is_lost:
                    break
            else:
                raise coord.LockTimeout("the queue has no item")
            self.happened[OLD] += 1
            claim = OldClaim(session, kv.value, taken.header.revision)
            try:
                yield claim
            finally:
                claim.has_ended = True
            is_own = coord.create_revision(owner) == claim.fence
            if not (
                await client.txn(when=[is_own], then=[*delete_with_record(_PREFIX, held), op.delete(owner)])
            ).succeeded:
                raise coord.LockLost("the claim has ended")

    # -- the check

    async def check_waits(self) -> None:
        """Report the first worker that waits for too long beside a free item. Start this when the faults have ended."""
        since: dict[tuple[Wait, bytes, int], float] = {}
        while True:
            now = trio.current_time()
            pairs = [(wait, *item) for item in self._free_items() for wait in self.waiting()]
            since = {pair: since.get(pair, now) for pair in pairs}
            for (wait, key, _), began in since.items():
                if now - began > WAIT_S_MAX:
                    self.found.append(f"{wait.process} has waited beside the free item {key!r} since {began:.1f}")
                    return
            await trio.sleep(0.5)

    def _free_items(self) -> Iterator[tuple[bytes, int]]:
        """Yield the key and mod revision of each item that is due and has no owner, without the dealer's help."""
        if (leader := self.cluster.leader_now()) is None:
            return
        node = self.cluster.node(leader)
        index = node.machine.index
        states = {
            key: state for key in index.keys.slice(_PREFIX, prefix_end(_PREFIX), 10_000) if (state := index.state(key))
        }
        fences = {state[CREATE] for state in states.values() if state[LEASE]}
        not_due = layout.delayed_id(node.leases.wall_clock())
        for key, state in states.items():
            name = key.removeprefix(_PREFIX)
            is_back = name.startswith(layout.HELD_ITEM) and state[MOD] not in fences
            if is_back or (layout.is_id(name) and name < not_due):
                yield key, state[MOD]


@asynccontextmanager
async def open_deals(cluster: Cluster, seed: int, ends_at: float, *, has_events: bool = True) -> AsyncIterator[Deals]:
    """Return the `Deals` of a run, with about two thirds of the events."""
    randomness = random.Random(f"deals {seed}")
    drawn = tuple(event for event in EVENTS if has_events and randomness.random() < 2 / 3)
    item_of, send_reply = deal._item_of, DealWaits._send_reply

    def dealt(*arguments: Any) -> Any:
        deals.after_deal()
        return item_of(*arguments)

    def reply(waits: DealWaits, call: Call, encoded: bytes) -> None:
        deals.before_reply(call)
        send_reply(waits, call, encoded)

    with patch.object(deal, "_item_of", dealt), patch.object(DealWaits, "_send_reply", reply):
        async with trio.open_nursery() as nursery:
            deals = Deals(cluster, nursery, randomness, drawn, ends_at)
            yield deals
            nursery.cancel_scope.cancel()
