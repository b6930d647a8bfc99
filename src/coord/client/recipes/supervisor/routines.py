"""What a slot does for a queue, for partitions and for a job. Bad arguments are refused before anything runs."""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Final

from coord.client.log import LOG
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.once.periods import schedule_of
from coord.client.recipes.partitions.aio import Partition
from coord.client.recipes.partitions.steps import worker_of
from coord.client.recipes.queue.aio import Queue
from coord.client.recipes.queue.claim import checked_retries
from coord.client.recipes.session.aio import Session
from coord.client.recipes.supervisor.slots import Handler, Routine, Slot
from coord.client.recipes.work.steps import checked_name
from coord.client.txn import Key, integer, key_bytes
from coord.errors import LockTimeout, RunFailed
from coord.types import LeaseId

CONCURRENCY_MAX: Final = 1000
_FIRST_PAUSE_S: Final = 1.0
_PARTITION_PAUSE_S_MAX: Final = 30.0
_JOB_PAUSE_S_MAX: Final = 600.0
_SLEEP_S_MAX: Final = 10.0
"""One long sleep would miss a period if the clock is set, or the host is suspended."""
_LATE_S: Final = 0.01
"""The clock of the event loop may run faster than the date."""


def consumers(
    name: Key, work: Handler, concurrency: int, attempts: int, retry_delays: Iterable[float]
) -> list[Routine]:
    """Return the routines that each claim one item after another."""
    name, delays_s = key_bytes(name), checked_retries(attempts, retry_delays)
    if not 1 <= integer(concurrency) <= CONCURRENCY_MAX:
        raise ValueError(f"concurrency is 1 to {CONCURRENCY_MAX}, not {concurrency}")

    async def consume(slot: Slot) -> None:
        queue = Queue(slot.driver, name, slot.driver.core.rotation.random)

        async def handle_item(session: Session) -> None:
            async with queue.claim(session, attempts=attempts, retry_delays=delays_s) as item:
                try:
                    await slot.perform(work, item)
                except Exception:
                    if item.attempt >= attempts and not item.is_lost:
                        LOG.error("%s has used its last attempt, and is set aside", item.name)
                    raise

        while True:
            await slot.attempt(handle_item)

    return [consume] * concurrency


def member(group: Key, names: Iterable[Key], work: Handler) -> Routine:
    """Return the routine that works on this process's share of the names."""
    listed = list(worker_of(LeaseDeadline(time.time, LeaseId(0)), group, names).names.values())

    async def share(slot: Slot) -> None:
        await slot.attempt(lambda session: session.partitions(group, listed, partial(_own, slot, work)))

    return share


async def _own(slot: Slot, work: Handler, partition: Partition) -> None:
    """Begin work again after a failure. To leave the group instead would stop the work on all other names."""
    loop, pause_s = slot.driver.loop, 0.0
    while True:
        began_at = loop.now()
        with suppress(Exception):  # the handler has logged it
            await work(partition)
            return
        if partition.is_lost:
            return
        had_recovered = loop.now() - began_at > _PARTITION_PAUSE_S_MAX
        pause_s = _longer(0.0 if had_recovered else pause_s, _PARTITION_PAUSE_S_MAX)
        await loop.sleep(pause_s)


def caller(
    name: Key, work: Handler, every: float | str | timedelta | None, cron: str | None, at_most_once: bool
) -> Routine:
    """Return the routine that calls a job in each period, until it has succeeded there."""
    checked_name(name, "the name of a job")
    schedule = schedule_of(every, cron)

    async def call(slot: Slot, session: Session) -> None:
        try:
            await session.once(name, partial(slot.perform, work), every=every, cron=cron, at_most_once=at_most_once)
        except (RunFailed, LockTimeout) as error:
            if slot.has_failed:
                raise
            LOG.error("a period is skipped: %s", error)

    async def call_in_each_period(slot: Slot) -> None:
        while True:
            began_at = due_at = time.time()
            ends_at, pause_s = schedule.next_start(began_at), 0.0
            while began_at <= (now := time.time()) < ends_at:
                if now < due_at:
                    await slot.driver.loop.sleep(min(min(due_at, ends_at) - now + _LATE_S, _SLEEP_S_MAX))
                else:
                    is_done, pause_s = await slot.attempt(partial(call, slot)), _longer(pause_s, _JOB_PAUSE_S_MAX)
                    due_at = ends_at if is_done else time.time() + pause_s

    return call_in_each_period


def _longer(pause_s: float, limit_s: float) -> float:
    return min(max(2 * pause_s, _FIRST_PAUSE_S), limit_s)
