"""Programs that run jobs once, claim items and share partitions, and what an outsider sees of them."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import datetime
from typing import Final

import trio
from attrs import define, field

import coord
from coord.errors import CoordError, RunFailed
from coord.testing.cluster import Cluster
from simulators.programs.beliefs import Belief, Observer, Owned
from simulators.programs.deals import OLD, QUEUE, Deals
from simulators.programs.recipe_programs import EFFECT, TTL_S

NAMES: Final = tuple(f"shard-{number}" for number in range(7))
NEW_NAME: Final = "shard-7"
"""Only some programs list it, as in a deploy."""
ATTEMPTS: Final = 2
PERIOD_S: Final = 4.0
REPORT: Final = "report"
PAYMENT: Final = "payment"
"""The job that runs at most once."""
TICK: Final = "tick"
"""The job with a period of one second."""
MOVED: Final = "moved"
"""The job whose callers differ in schedule and zone, as in a deploy. All fire within 2 s of each tenth second."""
SCHEDULES: Final = (("0/10 * * * * *", None), ("1/10 * * * * *", "UTC"), ("0/10 * * * * *", "WEST+0:00:02"))
DELAYS_S: Final = (0.0, 0.0, 0.0, 3.0)
WAITS_S: Final = (None, None, None, 0.0, 0.02, 1.0)


_DATES: Final[tuple[Callable[[float], float], ...]] = (float, float, lambda now: now / 3, lambda now: now + 10_000)
"""What a host's clock shows: the right time, one that falls behind, or one that is far ahead."""
_date: ContextVar[Callable[[float], float]] = ContextVar("date", default=float)


def unix_time() -> float:
    """Return the virtual time as the calling program's host has it."""
    return _date.get()(trio.current_time())


class WorkFailed(Exception):
    """An error of the program's own."""


@define(eq=False)
class JobObserver(Observer):
    """Also knows what work has begun, and what has ended."""

    may_rewind: bool = False
    """Reverts and imports change queues and jobs, so that work may be repeated or lost."""
    due_at: dict[str, float] = field(factory=dict)
    """For each item, the earliest time at which its delay may be over."""
    began: Counter[str] = field(factory=Counter)
    stopped: Counter[str] = field(factory=Counter)
    """How often the work on each item was cancelled. That may have used no attempt."""
    finished: set[str] = field(factory=set)
    """The work that has run to its end."""
    recorded: set[str] = field(factory=set)
    """The work whose success a recipe has reported."""
    working: dict[str, tuple[str, coord.Session]] = field(factory=dict)
    """Who works on each name."""
    schedules: set[object] = field(factory=set)
    """Those that `MOVED` is known to have stored."""
    changes: set[int] = field(factory=set)
    """The tenth seconds around which a schedule may have been new. It begins at its next firing in any case."""

    @contextmanager
    def owning(self, owned: Owned, name: str, kind: str, run: str, session: coord.Session) -> Iterator[None]:
        """Check an owner. While a session lives, its work must have ended before the next owner's begins."""
        self.enter(belief := Belief(owned, name, kind, run))
        if (other := self.working.get(name)) and other[0] in self.running.values() and not other[1].is_lost:
            self.report_violation(f"{run} owns {name} while {other[0]} still works on it")
        own = self.working[name] = run, session
        try:
            yield
        finally:
            if self.working.get(name) is own:
                del self.working[name]
            if self.may_rewind and kind == "item" and belief in self.beliefs:
                # A revert may bring a finished item back while its worker still waits for the answer to its delete.
                self.beliefs.remove(belief)

    def begin(self, work: str, times_max: int) -> None:
        """Check work that begins."""
        self.began[work] += 1
        self.happened["repeats"] += self.began[work] > 1
        if trio.current_time() < self.due_at.get(work, 0):
            self.report_violation(f"{work} began before its delay was over")
        if self.may_rewind:
            return
        if work in self.recorded:
            self.report_violation(f"{work} is repeated after its recorded success")
        if self.began[work] > times_max:
            self.report_violation(f"{work} began {self.began[work]} times")

    def succeed(self, work: str) -> None:
        """Check a success that a recipe reports."""
        self.recorded.add(work)
        if work not in self.finished:
            self.report_violation(f"{work} counts as done, and nobody finished it")


@define(eq=False)
class JobProgram:
    """One run of a program."""

    cluster: Cluster
    observer: JobObserver
    deals: Deals
    randomness: random.Random
    run: str

    async def main(self) -> None:
        """Use all three recipes under one session after the other, until the end."""
        _date.set(self.randomness.choice(_DATES))
        while not self.observer.is_over:
            with suppress(CoordError):
                async with (
                    self.cluster.client(
                        endpoints=self.deals.endpoints(), timeout=self.randomness.choice((1.0, 4.0))
                    ) as client,
                    client.session(ttl=TTL_S) as session,
                    trio.open_nursery() as nursery,
                ):
                    jobs = self._once, self._tick, self._moved
                    claims = self._claim, self._claim, self._claim_in_own_session, self._claim_as_2_0
                    for step in (*jobs, self._put, *claims, self._share):
                        nursery.start_soon(self._repeat, step, client, session)
                    while not (session.is_lost or self.observer.is_over):  # noqa: ASYNC110
                        await trio.sleep(0.5)
                    self.observer.happened["sessions lost"] += session.is_lost
                    nursery.cancel_scope.cancel()
            await trio.sleep(0.2)

    async def _repeat(self, step: Callable[..., Awaitable[None]], client: coord.Client, session: coord.Session) -> None:
        while True:
            await trio.sleep(self.randomness.choice((0.1, 1.0, 3.0)))
            limit_s = 1000.0 if self.observer.is_calm else self.randomness.choice((0.03, 1.0, 8.0, 8.0, 1000.0))
            with trio.move_on_after(limit_s * self.randomness.uniform(0.3, 1)), suppress(CoordError, WorkFailed):
                await step(client, session)

    async def _work(self, work: str, times_max: int) -> None:
        self.observer.begin(work, times_max)
        await trio.sleep(self.randomness.choice((0.0, 0.1, 0.1 if self.observer.is_calm else 3.0)))
        if self.randomness.random() < 0.35:
            raise WorkFailed
        self.observer.finished.add(work)

    async def _once(self, client: coord.Client, session: coord.Session) -> None:
        name = self.randomness.choice((REPORT, REPORT, PAYMENT))
        period = str(int(trio.current_time() / PERIOD_S) + self.randomness.choice((0, 0, 0, -1, 1000)))

        async def work(run: coord.Run) -> None:
            with self.observer.owning(run, name, "job", self.run, session):
                await self._work(f"{name} {period}", 1 if name == PAYMENT else 1000)
                await client.put(EFFECT + name, b"%d" % run.fence, fence=run)

        try:
            has_run = await session.once(name, work, id=period, at_most_once=name == PAYMENT)
        except RunFailed:
            self.observer.happened["repeats refused"] += 1
        else:
            self.observer.happened["runs spared"] += not has_run
            self.observer.succeed(f"{name} {period}")

    async def _tick(self, _: coord.Client, session: coord.Session) -> None:
        async def work(run: coord.Run) -> None:
            with self.observer.owning(run, TICK, "job", self.run, session):
                await self._work(f"{TICK} {run.id}", 1000)
                ran.append(f"{TICK} {run.id}")

        ran: list[str] = []
        try:
            if await session.once(TICK, work, every=1):
                self.observer.succeed(*ran)
        except RunFailed:
            self.observer.happened["periods refused"] += 1

    async def _moved(self, _: coord.Client, session: coord.Session) -> None:
        async def work(run: coord.Run) -> None:
            tenth = round(datetime.fromisoformat(run.id).timestamp() / 10)
            ran.append(f"{MOVED} {run.id if tenth in self.observer.changes else tenth}")
            with self.observer.owning(run, MOVED, "job", self.run, session):
                await self._work(ran[0], 1000)

        ran: list[str] = []
        cron, timezone = schedule = self.randomness.choice(SCHEDULES)
        if schedule not in self.observer.schedules and (unix_time() + 2) % 10 < 4:
            self.observer.changes.add(round(unix_time() / 10))
        with suppress(RunFailed):
            if await session.once(MOVED, work, cron=cron, timezone=timezone):
                self.observer.succeed(*ran)
            self.observer.schedules.add(schedule)
            self.observer.happened["calls beside another schedule"] += len(self.observer.schedules) > 1

    async def _put(self, client: coord.Client, _: coord.Session) -> None:
        # Several items at once make the leader deal to several claims of a client.
        for _item in range(0 if self.observer.is_calm else self.randomness.choice((1, 1, 3))):
            item = b"item %d" % len(self.observer.put)
            self.observer.put[item] = False
            delay_s = self.randomness.choice(DELAYS_S)
            self.observer.due_at[item.decode()] = trio.current_time() + delay_s
            await client.queue(QUEUE).put(item, delay=delay_s)
            self.observer.put[item] = True

    async def _claim(self, client: coord.Client, session: coord.Session) -> None:
        delay_s = self.randomness.choice(DELAYS_S)
        wait = self.randomness.choice(WAITS_S)
        with self.deals.wait() as waiting:
            async with client.queue(QUEUE).claim(session, attempts=ATTEMPTS, wait=wait, retry_delays=[delay_s]) as item:
                waiting.is_over = True
                work = item.value.decode()
                with self.observer.owning(item, work, "item", self.run, session):
                    try:
                        await self._work(work, min(item.attempt, ATTEMPTS) + self.observer.stopped[work])
                    except trio.Cancelled:
                        self.observer.stopped[work] += 1
                        raise
            self.observer.succeed(work)

    async def _claim_as_2_0(self, client: coord.Client, _: coord.Session) -> None:
        if self.deals.has(OLD):
            async with self.deals.claim_as_2_0(client, TTL_S) as item:
                with self.observer.owning(item, work := item.value.decode(), "item", self.run, item.session):
                    await self._work(work, 1)
            self.observer.succeed(work)

    async def _claim_in_own_session(self, client: coord.Client, _: coord.Session) -> None:
        async with client.session(ttl=TTL_S) as session:
            await self._claim(client, session)

    async def _share(self, client: coord.Client, session: coord.Session) -> None:
        async def work(partition: coord.Partition) -> None:
            with self.observer.owning(partition, partition.name, "partition", self.run, session):
                try:
                    await client.put(EFFECT + partition.name, b"%d" % partition.fence, fence=partition)
                    await trio.sleep_forever()
                except trio.Cancelled:
                    with trio.CancelScope(shield=True):
                        await trio.sleep(0.25)
                    raise

        await session.partitions("pool", [*NAMES, *self.randomness.choice(((), (), (NEW_NAME,)))], work)
