"""Works out who holds a semaphore whose users disagree about its permits, for listings and log lines. Pure.

S25: a key holds a permit if fewer keys are ahead than it allows itself, and than any of those allows. `locks/queue.py`
grants permits by that rule. `Locks.queue` looks only at each key's own number, and has to stay so, because a compaction
stores its result (S15).
"""

from __future__ import annotations

from attrs import evolve

from coord.limits import LOCK_CONTENDERS_MAX
from coord.mvcc.locks.holders import LockQueue
from coord.protocol.locks import SIDES


def allowed_by(prefix: bytes, noted_permits: int) -> int:
    """Return how many holders a key under `prefix` allows, given the permits in its note.

    A lock and a semaphore with one permit leave no note. Neither does the read-write lock `x`, whose keys set no limit
    for the semaphore `x/read` or `x/write`.
    """
    return noted_permits or (LOCK_CONTENDERS_MAX if prefix.endswith(SIDES) else 1)


def as_granted(queue: LockQueue) -> LockQueue:
    """Return the queue with the holders that a node admits, and with the lowest permits among those."""
    if queue.kind != "semaphore":
        return queue
    prefix = queue.name + b"/"
    lowest = queue.permits
    held = 0
    for one in queue.contenders:
        allowed = min(lowest, allowed_by(prefix, queue.noted_permits[one.key]))
        if held >= allowed:
            break
        lowest = allowed
        held += 1
    return evolve(queue, permits=lowest, held=held)
