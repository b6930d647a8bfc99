"""Runs a thread for each partition that a worker owns, for the blocking client."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import partial

from coord.client.recipes.bridge import result_of, run_to_end, start_thread
from coord.client.recipes.lock.lock import BlockingHeld
from coord.client.recipes.locks.lease.sync import BlockingLeaseHolder
from coord.client.recipes.locks.session_pool.sync import pool_of
from coord.client.recipes.partitions import HeldName, Worker
from coord.client.recipes.workers.partitions import aio
from coord.client.recipes.workers.partitions.aio import Partition
from coord.client.recipes.workers.work.kinds import require_done
from coord.client.sync.driver import BlockingDriver
from coord.errors import ClientClosed, LockLost


class BlockingPartition(BlockingHeld, HeldName):
    """A partition that this worker owns; `BlockingSession.partitions` passes it to the work function.

    It fences the writes of that function, like a lock. Pass it to other writes as `fence=partition`.
    """


def work_on_share(session: BlockingLeaseHolder, worker: Worker, work: Callable[[BlockingPartition], object]) -> None:
    """Join the group, and run `work` in a thread for each owned partition, until the session closes or work fails.

    All those threads have ended when this returns or raises.
    """
    portal = session.driver.portal
    holder = session._holder_on(portal)
    running: set[Future[None]] = set()

    async def own(partition: Partition) -> None:
        outcome = start_thread(partial(_perform, session.driver, work, partition), f"coord partition {partition.name}")
        running.add(outcome)
        outcome.add_done_callback(running.discard)
        # Keep waiting even if cancelled. The partition must not go to another worker until its thread has ended.
        with portal.driver.loop.scope(shield=True):
            await result_of(outcome)

    try:
        run_to_end(portal, lambda: aio.work_on_share(holder, pool_of(portal).key_watchers, worker, own))
    except _Ended as ended:
        raise ended.args[0] from None
    except ClientClosed:
        # Closing the client has ended the tasks that were waiting for the work threads, so wait for the threads here.
        wait(running.copy())
        raise LockLost(f"{worker.name} is lost: the client was closed") from None


class _Ended(Exception):
    """Wraps an exception such as `SystemExit` from a work thread, to be re-raised in the caller's thread.

    Unwrapped, the client's event loop would take it as a signal to stop itself.
    """


def _perform(driver: BlockingDriver, work: Callable[[BlockingPartition], object], partition: Partition) -> None:
    try:
        owned = BlockingPartition(partition)
        with owned._as_block(driver):
            require_done(work(owned))
    except BaseException as error:
        if isinstance(error, Exception) and not isinstance(error, StopIteration):
            raise
        raise _Ended(error) from None
