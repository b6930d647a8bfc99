"""A lock contender that writes the outcome of its block before it releases the lock. This module does no I/O."""

from __future__ import annotations

from contextlib import suppress
from typing import Self

from attrs import define, evolve, field

from coord.client import op, requests
from coord.client.fence import KeyFence
from coord.client.recipes.lease.deadline import LeaseDeadline, call_until_lost
from coord.client.recipes.lock.contender import Contender
from coord.client.requests import Request
from coord.client.responses import TxnResponse
from coord.client.steps import Steps, call
from coord.client.txn import Operation
from coord.errors import FenceLost


class TimeLimitExceeded(TimeoutError):
    """The error that is stored for a queue item or a job run whose work exceeded its time limit."""

    def __init__(self, limit_s: float) -> None:
        super().__init__(f"the work exceeded its time limit of {limit_s:g} s")


@define(eq=False)
class Work(Contender):
    """The base class of queue claims and job calls: a lock contender that also records how its work ended."""

    unrecorded: list[Operation] | None = field(default=None, init=False)
    """The writes that record the work's outcome, until the cluster has confirmed them. They are safe to apply twice."""

    def clone(self, lease_deadline: LeaseDeadline) -> Self:
        """Return a fresh contender with the same arguments, whose key uses the given lease."""
        return evolve(self, lease_deadline=lease_deadline)

    @property
    def guard(self) -> KeyFence:
        """The fence for the contender's own bookkeeping writes, so that they fail once it is no longer the owner."""
        return KeyFence(self.owner_key, self.create_revision)

    @property
    def may_have_work(self) -> bool:
        """True if `leave` has writes to make besides the delete of the contender's key."""
        return self.unrecorded is not None

    def note_outcome(self, error: BaseException | None) -> None:
        """Prepare the writes, in `unrecorded`, for a block that raised `error`, or that succeeded if it is None."""
        raise NotImplementedError

    def record(self) -> Steps[None]:
        """Write the prepared outcome, retrying through outages. Raises `SessionLost` or `FenceLost`."""
        if self.unrecorded is not None:
            yield from call_until_lost(self, self._fenced(self.unrecorded))
            self.unrecorded = None

    def leave(self) -> Steps[object]:
        """Delete the contender's key, together with writing any outcome that is not yet recorded.

        Otherwise a cancellation right after the work finished would make the next owner repeat that work.
        """
        if self.unrecorded is not None:
            with suppress(FenceLost):
                # S53: including the delete of the key makes this transaction a lock release, which no rate limit
                # delays.
                yield from call(self._fenced([*self.unrecorded, op.delete(self.key)]))
            self.unrecorded = None
        return (yield from super().leave())

    def _fenced(self, writes: list[Operation]) -> Request[TxnResponse]:
        return requests.txn([], writes, [], fence=self.guard)
