"""The loops that a supervisor's tasks run for a queue, for a group of partitions, and for a periodic job.

The functions that build these loops validate their arguments at once, before the supervisor runs.
"""

from __future__ import annotations

import math
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from datetime import timedelta
from functools import partial
from typing import Final, cast

from attrs import define

from coord.client.core.retry import is_at_limit, is_outage
from coord.client.log import LOG
from coord.client.recipes.jobs.caller import Caller, Retries, job_of, record_late
from coord.client.recipes.jobs.periods import schedule_of, start_within_s
from coord.client.recipes.jobs.zones import host_zone, zone_of
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.partitions import Partition, worker_of
from coord.client.recipes.queue.claim import Consumer, checked_retries
from coord.client.recipes.queue.item import Item
from coord.client.recipes.queue.queue import Queue
from coord.client.recipes.runner import run
from coord.client.recipes.session import Session
from coord.client.recipes.supervisor.slots import Durations, Handler, NotRun, Routine, Slot
from coord.client.txn import Key, integer, key_bytes
from coord.client.work_keys.records import checked_name
from coord.errors import CoordError, LockLost, LockTimeout, LockUnreachable, QuotaExceeded, RunFailed, SessionLost
from coord.system import real_time
from coord.types import LeaseId

CONCURRENCY_MAX: Final = 1000
_FIRST_PAUSE_S: Final = 1.0
_PAUSE_S_MAX: Final = 30.0
_REFUSED_PAUSES_S: Final = (1, 2, 4, 8, 16, 32)
"""The backoff, in seconds, for work that a rate limit or a quota has rejected. The pauses add up to about the time that
a 1 MiB item needs at a rate limit of 16 KiB per second."""
_LATE_RECORD_S_MIN: Final = 10.0
_SLEEP_S_MAX: Final = 10.0
"""A job's loop checks the wall clock at least this often. One long sleep could miss a period if the clock is set, or
the host is suspended."""
_FAKED_SLEEP_S_MAX: Final = 0.25
"""The same while freezegun fakes the time. The sleep is real, and a test that moves the clock waits for the job."""
_LATE_S: Final = 0.01
"""Sleeps are extended by this much, so that they do not end just before the target time. The event loop's clock may run
slightly faster than the wall clock."""


@define(eq=False)
class _Backoff:
    """The backoff before failed work on one partition is restarted.

    It is kept across sessions, because the work itself may be what causes the session to be lost.
    """

    pause_s: float = 0.0
    due_at: float = -math.inf

    async def wait(self, slot: Slot) -> None:
        while (loop := slot.driver.loop).now() < self.due_at:
            await loop.sleep(self.due_at - loop.now() + _LATE_S)

    def pause(self, slot: Slot, *, had_recovered: bool) -> None:
        self.pause_s = _FIRST_PAUSE_S if had_recovered else min(max(2 * self.pause_s, _FIRST_PAUSE_S), _PAUSE_S_MAX)
        self.due_at = slot.driver.loop.now() + self.pause_s


def consumers(
    name: Key, work: Handler, concurrency: int, attempts: int, retry_delays: Iterable[float], time_limit: float | None
) -> list[Routine]:
    """Return `concurrency` routines, each of which claims and processes the queue's items one after another."""
    name = key_bytes(name)
    delays_s = checked_retries(attempts, retry_delays)
    if not 1 <= integer(concurrency) <= CONCURRENCY_MAX:
        raise ValueError(f"concurrency must be 1 to {CONCURRENCY_MAX}, but is {concurrency}")
    durations = Durations(time_limit)

    async def consume(slot: Slot) -> None:
        queue = Queue(slot.driver, name, slot.driver.core.rotation.random)

        async def handle_item(session: Session) -> None:
            try:
                async with queue.claim(session, attempts=attempts, retry_delays=delays_s) as item:
                    if delay_s := item._consumer.missed_delay_s:
                        LOG.warning(
                            "the previous worker on %s died or lost its session, so the item will be retried in %g s",
                            item.name,
                            delay_s,
                        )
                        await item.hand_back(delay=delay_s)
                    await _work_on_item(slot, work, durations, item)
            finally:
                if (held := slot.held) is not None and _has_failed_last_attempt(cast("Consumer", held.contender)):
                    LOG.error(
                        "%s failed on its last attempt, so it is set aside and will not be retried unless it is put "
                        "back",
                        held.name,
                    )

        while True:
            await slot.attempt(handle_item)

    return [consume] * concurrency


def _has_failed_last_attempt(consumer: Consumer) -> bool:
    return consumer.attempt >= consumer.attempts and consumer.has_failed


async def _work_on_item(slot: Slot, work: Handler, durations: Durations, item: Item) -> None:
    try:
        await _perform_through_limits(slot, work, durations, item)
    except NotRun:
        await item.hand_back()
    except Exception as error:
        failed_at = slot.driver.loop.now()
        if not item._held.is_over and await slot.is_failure_of_stop(error):
            LOG.warning(
                "the work on %s failed during a shutdown, so the item is returned to the queue and this does not count "
                "as an attempt",
                item.name,
            )
            await item.hand_back()
        item.retry_after(max(item._consumer.retry_delay_s - (slot.driver.loop.now() - failed_at), 0))
        raise
    except BaseException:
        if durations.limit_s is None and slot.held is item._held and not item._held.is_over and slot.has_overrun:
            item._consumer.note_overrun()
        raise


async def _perform_through_limits(slot: Slot, work: Handler, durations: Durations, item: Item) -> None:
    """Run the work on an item, without using up an attempt if a rate limit or a quota rejects its writes (S53).

    After a rate limit, the item stays claimed while the work is retried a few times, and is then handed back. Claiming
    it again for each retry would rewrite the item, which could use up the rate before the work gets to write. After a
    quota error, the item is handed back at once, because the work on other items may free space.
    """
    pauses_s = iter(_REFUSED_PAUSES_S)
    while True:
        try:
            await slot.perform(work, durations, item)
            return
        except Exception as error:
            is_full = _is_caused_by(error, lambda one: isinstance(one, QuotaExceeded))
            if item._held.is_over or not (is_full or _is_caused_by(error, is_at_limit)):
                raise
        slot.has_failed = False
        LOG.warning(
            "the work on %s was refused by a %s, so it will be retried and this does not count as an attempt",
            item.name,
            "storage quota" if is_full else "per-user limit",
        )
        if is_full or (pause_s := next(pauses_s, None)) is None:
            await item.hand_back(delay=_REFUSED_PAUSES_S[min(item._consumer.stops, len(_REFUSED_PAUSES_S) - 1)])
        elif await slot.stops_within(pause_s):
            await item.hand_back()


def _is_caused_by(error: BaseException | None, is_cause: Callable[[BaseException], bool], depth: int = 8) -> bool:
    """Return whether `error`, or an exception in its `__cause__` chain, satisfies `is_cause`.

    For an exception group, that must hold for every member. `depth` stops the search if the chain has a cycle.
    """
    if error is None or not depth:
        return False
    if isinstance(error, BaseExceptionGroup):
        return all(_is_caused_by(one, is_cause, depth - 1) for one in error.exceptions)
    return is_cause(error) or _is_caused_by(error.__cause__, is_cause, depth - 1)


def member(group: Key, names: Iterable[Key], work: Handler) -> Routine:
    """Return the routine that joins a partition group, and runs `work` on each partition that this process owns."""
    listed = list(worker_of(LeaseDeadline(time.time, LeaseId(0)), group, names).names.values())
    backoffs: defaultdict[object, _Backoff] = defaultdict(_Backoff)

    async def share(slot: Slot) -> None:
        def own(partition: Partition) -> Awaitable[None]:
            return _own(slot, work, backoffs[partition.name], partition)

        await slot.attempt(lambda session: session.partitions(group, listed, own))

    return share


async def _own(slot: Slot, work: Handler, backoff: _Backoff, partition: Partition) -> None:
    """Run `work` on one partition, and restart it with a backoff after each failure.

    Letting the error propagate would make the worker leave the group, and stop the work on all its other partitions.
    """
    lease = partition._held.contender.lease_deadline
    while not partition.is_lost:
        await backoff.wait(slot)
        began_at = lease.clock()
        has_failed = False
        try:
            await work(partition)
            return
        # The exception of the program's work function is not logged here, because the supervisor's wrapper around that
        # function has already logged it.
        except Exception:
            has_failed = not partition.is_lost
        finally:
            if has_failed or lease.is_lost:
                # Reset the restart backoff if the work on the partition ran for a long time, but count only the time
                # until the session's lease expired. Work that ran long because it blocked the event loop has not
                # recovered.
                had_recovered = min(lease.clock(), lease.expires_at) - began_at > _PAUSE_S_MAX
                backoff.pause(slot, had_recovered=had_recovered)


def caller(
    name: Key,
    work: Handler,
    every: float | str | timedelta | None,
    cron: str | None,
    timezone: str | None,
    start_within: float | str | timedelta | None,
    at_most_once: bool,
    time_limit: float | None,
) -> Routine:
    """Return the routine that calls a job in every period, and retries it until that period has succeeded."""
    checked_name(name, "the name of a job")
    schedule = schedule_of(every, cron, host_zone(time.time()) if timezone is None else zone_of(timezone))
    start_within_s(start_within)
    durations = Durations(time_limit)
    retries = Retries()
    again_at = 0.0

    async def call(slot: Slot, session: Session) -> None:
        nonlocal schedule, again_at
        job = job_of(name, every, None, at_most_once, time.time, cron, timezone, start_within)
        job.is_supervised = True
        job.retries = retries
        try:
            await session._once(job, partial(slot.perform, work, durations), None)
        except (RunFailed, LockTimeout, LockUnreachable) as error:
            # An outage that ends the call before its wait is over skips no run: the slot tries again.
            if slot.has_failed or is_outage(error):
                raise
            LOG.error("a scheduled run of a job is skipped: %s", error)
        except LockLost, SessionLost:
            if not await _record_late(slot, schedule.next_start(time.time()) - time.time()):
                raise
        finally:
            schedule = job.schedule or schedule  # the call may have switched to the job's stored time zone
            again_at = job.again_at_s

    async def call_in_each_period(slot: Slot) -> None:
        while True:
            began_at = due_at = time.time()
            ends_at = schedule.next_start(began_at)
            while began_at <= (now := time.time()) < ends_at:
                if now < due_at:
                    longest_s = _FAKED_SLEEP_S_MAX if real_time.is_faked() else _SLEEP_S_MAX
                    await slot.driver.loop.sleep(min(min(due_at, ends_at) - now + _LATE_S, longest_s))
                else:
                    is_done = await slot.attempt(partial(call, slot))
                    ends_at = schedule.next_start(began_at)
                    due_at = (again_at or ends_at) if is_done else time.time() + _FIRST_PAUSE_S

    return call_in_each_period


async def _record_late(slot: Slot, period_left_s: float) -> bool:
    """Try to record the success of a run that finished its work but lost its lock, and return whether that worked.

    Retry through outages for the rest of the period, because until then this process would otherwise run the job again.
    """
    if (held := slot.held) is None or held.is_overdue:
        return False
    with slot.driver.loop.within(max(period_left_s, _LATE_RECORD_S_MIN)):
        while True:
            try:
                is_recorded = await run(slot.driver, record_late(cast("Caller", held.contender)))
            except CoordError as error:
                slot.outlast(error)
                await slot.driver.loop.sleep(slot.pause_s)
            else:
                outcome = (
                    "its work had already finished, and the run was recorded as successful"
                    if is_recorded
                    else "the run was not recorded as successful, so the job may run again for this period"
                )
                LOG.warning("%s; %s", held.loss_error(), outcome)
                return is_recorded
    return False
