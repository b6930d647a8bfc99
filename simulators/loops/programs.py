"""What the simulated programs do, as users would: they count, lock, follow a watch, and take from a queue.

Callers are cancelled at random moments, in each way that their event loop has.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import Enum
from functools import partial
from random import Random
from typing import Final

from attrs import define, field

from coord.client import op
from coord.client.client import Client, connect
from coord.client.core.retry import expired_in_doubt
from coord.client.recipes.queue.queue import Queue
from coord.client.recipes.session import Session
from coord.errors import ConnectionFailed, CoordError, DeadlineExceeded, OutcomeUnknown, PutsFailed, Unavailable
from coord.testing.deterministic import fork
from simulators.loops.faults import LOCKS
from simulators.loops.network import TICK_S
from simulators.loops.world import Owner, World

TTL_S: Final = 2
QUEUE: Final = "jobs"
RECOVERS_S: Final = 2.5
"""After a fault, every call is answered within this time."""
_LIMITS_S: Final = (0.0, 1 * TICK_S, 2 * TICK_S, 4 * TICK_S, 10 * TICK_S, 0.5)
_UNLIMITED_S: Final = 1000.0
_CLEANUP_S: Final = 3.0
"""How long a recipe may clean up, besides the client's timeout."""
_REFUSALS: Final = (Unavailable, DeadlineExceeded, ConnectionFailed)


class Outcome(Enum):
    """What a program knows of its write."""

    DONE = "done"
    UNKNOWN = "unknown"
    REFUSED = "refused"
    CANCELLED = "cancelled"


@define(eq=False)
class Attempt:
    """A write of `number` to `key`. Each number is written to a key only once, and in order."""

    key: bytes
    number: int
    outcome: Outcome = Outcome.CANCELLED
    revision: int = 0
    settles: bool = True
    """False if a write that was given up may still be applied after it, because an older one was open (S18)."""
    is_evicted: bool = False
    """True if it was sent twice, and its client's record was gone (S17). A small table is a fault that lasts."""


@define(eq=False)
class CallLog:
    """What the programs did, and what they saw."""

    attempts: list[Attempt] = field(factory=list)
    seen: list[tuple[int, list[tuple[int, bytes, bytes]]]] = field(factory=list)
    """For each follower, the revision from which it watched, and its events: revision, key and value."""
    added: dict[bytes, bool] = field(factory=dict)
    """For each item, whether it is known to be in the queue."""
    taken: Counter[bytes] = field(factory=Counter)
    gets_in_doubt: int = 0


async def limited(world: World, randomness: Random, limit_s: float, work: Callable[[], Awaitable[None]]) -> bool:
    """Cancel `work` after `limit_s`. Return whether that happened before its end."""
    way = randomness.randrange(3)
    if world.on == "asyncio" and way == 0:
        try:
            async with asyncio.timeout(limit_s):
                await work()
        except TimeoutError:
            return True
        return False
    if world.on == "asyncio" and way == 1:
        task = asyncio.ensure_future(work())
        timer = asyncio.get_running_loop().call_later(limit_s, task.cancel)
        await asyncio.wait((task,))
        timer.cancel()
        if not task.cancelled():
            task.result()
        return task.cancelled()
    with world.loop.within(limit_s) as scope:
        await work()
    return scope.cancelled_caught


@define(eq=False)
class Program:
    """One client, and the tasks that share it."""

    world: World
    call_log: CallLog
    randomness: Random
    name: str
    timeout: float
    tasks: int

    def connect(self) -> connect:
        """Return a new client, to be entered."""
        return connect(
            self.world.network.names,
            timeout=self.timeout,
            name=self.name,
            random=fork(self.randomness),
            dial=self.world.network.dial,
            clock=self.world.loop.clock(),
        )

    async def run(self) -> None:
        """Open clients, one after the other, until the end."""
        world = self.world
        run = 0
        while not world.is_over:
            run += 1
            lasts_s = self.randomness.choice((2.0, 10.0, 1000.0))
            try:
                async with self.connect() as client:
                    world.drivers.append(client._driver)
                    await self._use(client, f"{self.name}.{run}", world.loop.now() + lasts_s)
                    world.drivers.remove(client._driver)
            except ConnectionFailed:
                world.happened["failed connects"] += 1

    async def _use(self, client: Client, run: str, until: float) -> None:
        def is_over() -> bool:
            return self.world.is_over or self.world.loop.now() >= until

        async with self.world.loop.nursery() as nursery:
            for index in range(self.tasks):
                nursery.start_soon(self._count, client, fork(self.randomness), f"{run}.{index}", is_over)
            take = partial(self._queue, client.queue(QUEUE))
            others = (self._lock, self._lock, take, take, self._follow)
            # A client that makes one call at a time gets no help from the next call if it forgets to send one.
            for work in others if self.randomness.random() < 0.7 else ():
                nursery.start_soon(work, client, fork(self.randomness), is_over)

    async def _pause(self, randomness: Random) -> None:
        # Full ticks, so that a caller is often cancelled at the very moment when it is answered.
        ticks = self.world.loop.now() // TICK_S + randomness.choice((0, 1, 8, 200, 1000))
        await self.world.loop.sleep_until((ticks + 1) * TICK_S)

    # ---- counting

    async def _count(self, client: Client, randomness: Random, name: str, is_over: Callable[[], bool]) -> None:
        key = b"count/%s" % name.encode()
        number = 0
        lowest = 0
        while not is_over():
            await self._pause(randomness)
            number += 1
            some = [Attempt(key, number)]
            if randomness.random() < 0.2:
                some = [Attempt(b"%s/%d" % (key, index), number) for index in range(3)]
            sequence = client._core.sequencer.sequence
            for attempt in some:
                attempt.settles = sequence.given_up <= sequence.low
            self.call_log.attempts += some
            await self._write(client, randomness, some)
            if some[0].key != key:
                continue
            if some[0].outcome is Outcome.DONE and some[0].settles:
                lowest = number
            if randomness.random() < 0.3:
                with suppress(*_REFUSALS):
                    pair = await client.get(key)
                    found = 0 if pair is None else int(pair.value)
                    if not lowest <= found <= number:
                        self.world.report_violation(f"{key!r} is {found}, not {lowest} to {number}")

    async def _write(self, client: Client, randomness: Random, some: list[Attempt]) -> None:
        world = self.world
        began_s = world.running_s
        limit_s = randomness.choice(_LIMITS_S) if randomness.random() < 0.3 else _UNLIMITED_S
        timeout = self.timeout if randomness.random() < 0.7 else self.timeout / 2
        is_cancelled = await limited(world, randomness, limit_s, lambda: self._try(client, randomness, some, timeout))
        lasted_s = world.running_s - began_s
        if lasted_s > min(limit_s, timeout) + TICK_S:
            world.report_violation(
                f"{some[0]} took {lasted_s:g} s, with a timeout of {timeout:g} and limit {limit_s:g}"
            )
        if not is_cancelled and some[0].outcome is Outcome.CANCELLED:
            world.report_violation(f"{some[0]} ended as if it was cancelled")
        if (
            world.calm_s() > RECOVERS_S
            and not is_cancelled
            and any(one.outcome is not Outcome.DONE and not one.is_evicted for one in some)
        ):
            world.report_violation(f"{some[0]} failed after {world.calm_s():g} s without a fault")
        for attempt in some:
            world.happened[f"writes {attempt.outcome.value}"] += 1
            world.trace(attempt.outcome.value, key=attempt.key, number=attempt.number, revision=attempt.revision)

    async def _try(self, client: Client, randomness: Random, some: list[Attempt], timeout: float) -> None:
        value = b"%d" % some[0].number
        outcomes: list[int | Exception]
        try:
            if len(some) > 1:
                outcomes = list(await client.put_many([(one.key, value) for one in some], timeout=timeout))
            elif randomness.random() < 0.3:
                outcomes = [(await client.txn(then=[op.put(some[0].key, value)], timeout=timeout)).header.revision]
            else:
                outcomes = [await client.put(some[0].key, value, timeout=timeout)]
        except PutsFailed as failed:
            outcomes = list(failed.outcomes)
        except CoordError as error:
            outcomes = [error] * len(some)
        for attempt, outcome in zip(some, outcomes, strict=True):
            if isinstance(outcome, OutcomeUnknown):
                attempt.outcome = Outcome.UNKNOWN
                attempt.is_evicted = outcome.text == expired_in_doubt().text
            elif isinstance(outcome, _REFUSALS):
                attempt.outcome = Outcome.REFUSED
            elif isinstance(outcome, Exception):
                self.world.report_violation(f"{attempt} was answered {outcome!r}")
            else:
                attempt.outcome = Outcome.DONE
                attempt.revision = outcome

    async def _limited(self, randomness: Random, limit_s: float, work: Callable[[], Awaitable[None]]) -> None:
        """Do `work` once, or again and again until it is cancelled.

        A cancellation may come while something must be finished. It must take effect after that.
        """

        async def repeat() -> None:
            await work()
            while limit_s < _UNLIMITED_S:
                await self._pause(randomness)
                await work()

        began_s = self.world.running_s
        await limited(self.world, randomness, limit_s, repeat)
        late_s = self.world.running_s - began_s - limit_s
        if late_s > self.timeout + _CLEANUP_S:
            self.world.report_violation(f"{work} went on for {late_s:g} s after it was cancelled")

    # ---- locks

    async def _lock(self, client: Client, randomness: Random, is_over: Callable[[], bool]) -> None:
        world = self.world
        while not is_over():
            await self._pause(randomness)
            began_quiet = world.is_quiet
            with suppress(CoordError):
                async with client.session(ttl=TTL_S) as session:
                    await client.put(b"keep/%x" % session.lease, b"", lease=session.lease)
                    for _ in range(randomness.randint(1, 5)):
                        limit_s = randomness.choice((*_LIMITS_S, 2.0)) if randomness.random() < 0.3 else _UNLIMITED_S
                        await self._limited(randomness, limit_s, lambda: self._own(client, session, randomness))
                    if session.is_lost:
                        world.happened["sessions lost"] += 1
                        if began_quiet:
                            world.report_violation(f"a session was lost, and no fault was left: {session.why_lost}")

    async def _own(self, client: Client, session: Session, randomness: Random) -> None:
        name = randomness.choice(LOCKS)
        with suppress(CoordError):
            async with session.lock(name, wait=randomness.choice((None, 0.0, 0.5, 3.0))) as lock:
                owner = Owner(name, session.lease, lock)
                self.world.own(owner)
                for _ in range(randomness.randint(1, 3)):
                    await client.put(b"effect/" + name.encode(), b"%d" % lock.fence, fence=lock)
                    self.world.check_owner(owner)
                    await self._pause(randomness)
                    self.world.check_owner(owner)

    # ---- watches and queues

    async def _follow(self, client: Client, randomness: Random, is_over: Callable[[], bool]) -> None:
        """Follow all counts, by one watch after the other."""
        since = self.world.cluster.machine.revision + 1
        events: list[tuple[int, bytes, bytes]] = []
        self.call_log.seen.append((since, events))

        async def receive(last: float = math.inf) -> None:
            nonlocal since
            async with client.watch("count/", prefix=True, since=since) as batches:
                while since <= last:
                    batch = await anext(batches)
                    events.extend((batch.revision, event.kv.key, event.kv.value) for event in batch.events)
                    since = batch.revision + 1

        while not is_over():
            with suppress(*_REFUSALS):
                await limited(self.world, randomness, randomness.choice((*_LIMITS_S, 1.0, 5.0)), receive)
        last = max((revision for revision, _, _ in self.world.cluster.events(b"count/")), default=0)
        with suppress(*_REFUSALS), self.world.loop.within(self.timeout):
            await receive(last)
        if self.world.is_quiet and since <= last:
            self.world.report_violation(f"a watch did not get beyond revision {since} of {last}")

    async def _queue(self, queue: Queue, _: Client, randomness: Random, is_over: Callable[[], bool]) -> None:
        """Put items and take some. The tasks of a program take turns."""
        world = self.world
        call_log = self.call_log

        async def take() -> None:
            call_log.gets_in_doubt += 1
            try:
                call_log.taken[await queue.get()] += 1
                call_log.gets_in_doubt -= 1
            except OutcomeUnknown:
                world.happened["gets of unknown outcome"] += 1
            except BaseException:
                call_log.gets_in_doubt -= 1
                raise

        while not is_over():
            await self._pause(randomness)
            item = b"%d" % len(call_log.added)
            call_log.added[item] = False
            with suppress(*_REFUSALS, OutcomeUnknown):
                await queue.put(item)
                call_log.added[item] = True
            with suppress(*_REFUSALS, OutcomeUnknown):
                await self._limited(randomness, randomness.choice((*_LIMITS_S, 2.0)), take)
