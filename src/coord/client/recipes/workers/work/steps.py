"""A contender that records how its block has ended, before it leaves. Pure."""

from __future__ import annotations

from contextlib import suppress
from typing import Self

from attrs import define, evolve, field

from coord.client import op, requests
from coord.client.fence import KeyFence
from coord.client.recipes.locks.lease.deadline import LeaseDeadline, call_until_lost
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.requests import Request
from coord.client.responses import TxnResponse
from coord.client.steps import Steps, call
from coord.client.txn import Operation
from coord.errors import FenceLost


class TimeLimitExceeded(TimeoutError):
    """How the record of an item or a run says that its work has lasted too long."""

    def __init__(self, limit_s: float) -> None:
        super().__init__(f"it has passed its time limit of {limit_s:g} s")


@define(eq=False)
class Work(Contender):
    """A contender for a piece of work."""

    unrecorded: list[Operation] | None = field(default=None, init=False)
    """The writes of the outcome, until the cluster has them. They do no harm if they are applied twice."""

    def clone(self, lease_deadline: LeaseDeadline) -> Self:
        """Return a new contender like this one, under the current lease of its session."""
        return evolve(self, lease_deadline=lease_deadline)

    @property
    def guard(self) -> KeyFence:
        """The fence for its own writes."""
        return KeyFence(self.owner_key, self.create_revision)

    def note_outcome(self, error: BaseException | None) -> None:
        """Set `unrecorded` for a block that has ended with `error`."""
        raise NotImplementedError

    def record(self) -> Steps[None]:
        """Write the outcome, through any outage. Raises `SessionLost` or `FenceLost`."""
        if self.unrecorded is not None:
            yield from call_until_lost(self, self._fenced(self.unrecorded))
            self.unrecorded = None

    def leave(self) -> Steps[object]:
        """Remove the key with the outcome, or a cancellation would make the next owner repeat finished work."""
        if self.unrecorded is not None:
            with suppress(FenceLost):
                # S53: with this delete it is a release, which waits at no limit.
                yield from call(self._fenced([*self.unrecorded, op.delete(self.key)]))
            self.unrecorded = None
        return (yield from super().leave())

    def _fenced(self, writes: list[Operation]) -> Request[TxnResponse]:
        return requests.txn([], writes, [], fence=self.guard)
