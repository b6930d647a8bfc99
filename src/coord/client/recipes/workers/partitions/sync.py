"""Runs a thread for each name that a worker owns."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress

from coord.client.recipes.locks.lease.sync import BlockingLeaseHolder, LossEvent
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.runner.steps import StepsTimeout
from coord.client.recipes.runner.sync import Runner
from coord.client.recipes.workers.partitions.steps import LEFT, MOVED, HeldName, Worker
from coord.client.recipes.workers.work.kinds import require_done
from coord.client.sync import threads


class BlockingPartition(HeldName):
    """A name that this worker owns; `BlockingSession.partitions` gives it to the work.

    Pass it to writes as `fence=partition`, like a lock.
    """

    def __init__(self, contender: Contender) -> None:
        super().__init__(contender)
        self._loss = LossEvent()
        self._working = threading.Lock()
        """Held while its work runs."""

    @property
    def lost(self) -> threading.Event:
        """An event that is set when the work has to end."""
        if self.is_lost:  # the clock may know it first
            self._loss.set()
        return self._loss.event

    def end(self, why: str) -> None:
        """Mark it as lost, and wake the threads that wait for this."""
        super().end(why)
        self._loss.set()


def work_on_share(session: BlockingLeaseHolder, worker: Worker, work: Callable[[BlockingPartition], object]) -> None:
    """Start and stop work until something fails, or the session is lost. All work has ended by then."""
    owned: dict[Contender, BlockingPartition] = {}
    errors: list[BaseException] = []
    is_leaving = False
    runner = Runner(session.driver, lambda: is_leaving or bool(errors) or session.is_lost)

    def own(partition: BlockingPartition) -> None:
        try:
            _work_until_lost(partition, work)
            del owned[partition._contender]
            with suppress(StepsTimeout):
                runner.run(worker.give_up(partition))
        except BaseException as error:
            errors.append(error)
        finally:
            session.dependents.discard(partition)

    try:
        with suppress(StepsTimeout):
            while True:
                to_stop, to_start = runner.run(worker.next_changes())
                for partition in filter(None, map(owned.get, to_stop)):
                    partition.end(MOVED)
                for one in to_start:
                    partition = owned[one] = BlockingPartition(one)
                    session.dependents.add(partition)
                    threads.start(own, partition, name=f"coord partition {one.name}")
    finally:
        is_leaving, rest = True, owned.copy().values()
        for partition in rest:
            partition.end(LEFT)
        for partition in rest:
            with partition._working:
                pass
    if errors:
        raise errors[0]


def _work_until_lost(partition: BlockingPartition, work: Callable[[BlockingPartition], object]) -> None:
    try:
        with partition._working:
            partition.check()
            require_done(work(partition))
    except Exception as error:
        if not partition._is_loss(error):
            raise
    partition.lost.wait()
