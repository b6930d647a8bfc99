"""Gives writes the sequence numbers by which the cluster recognizes a retry and applies it only once. Pure.

A write is held back until the client has registered with the cluster, and a sequence number is available.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from attrs import define, field

from coord.client.core.calls import NEVER, Call
from coord.client.core.retry import ATTEMPT_TIMEOUT_S_MAX
from coord.client.core.sequence import SequenceNumbers
from coord.errors import ApiError, OutcomeUnknown
from coord.protocol.ops import Op

_REGISTER: Final = int(Op.REGISTER)
_DELETE: Final = int(Op.DELETE_RANGE)
_NO_CLIENT: Final = (1 << 63) - 1
"""A client id that no cluster ever assigns: ids are Raft log indexes, and no log grows this long."""


@define(eq=False)
class Sequencer:
    """Registers the client, and gives writes their sequence numbers.

    `send` takes the call that registers the client; `next_id` makes its request id.
    """

    send: Callable[[Call], None]
    next_id: Callable[[], int]
    waiting: deque[Call] = field(factory=deque)
    """Writes that wait for a sequence number. Some may have been cancelled or timed out in the meantime."""
    sequence: SequenceNumbers = field(factory=SequenceNumbers)
    _registration: Call | None = None

    def submit(self, call: Call) -> None:
        """Queue a write that needs a sequence number, and register the client first if it has no id yet."""
        self.waiting.append(call)
        if not self.sequence.client_id and self._registration is None:
            self._register(call)

    @property
    def has_work(self) -> bool:
        """True if a waiting write can be given a sequence number and sent now."""
        return bool(self.waiting) and self.sequence.capacity > 0 and not self._must_wait(self.waiting[0])

    def take(self, capacity: int) -> list[Call]:
        """Assign sequence numbers to up to `capacity` waiting writes, and return those writes for sending."""
        waiting = self.waiting
        sequence = self.sequence
        taken: list[Call] = []
        capacity = min(capacity, sequence.capacity)
        is_in_doubt = sequence.given_up > sequence.low
        while waiting and len(taken) < capacity and not (is_in_doubt and self._must_wait(waiting[0])):
            call = waiting.popleft()
            if not call.is_done:
                call.number = sequence.issue()
                call.sequence = sequence
                taken.append(call)
        return taken

    def try_number(self, call: Call) -> bool:
        """Give a write its sequence number immediately, if possible.

        Returns False if the write has to wait, for example because the client is not registered yet or has too many
        open writes.
        """
        sequence = self.sequence
        if not sequence.capacity or (sequence.given_up > sequence.low and self._must_wait(call)):
            return False
        call.number = sequence.issue()
        call.sequence = sequence
        return True

    def refusal(self) -> ApiError | None:
        """Return the error with which nodes last refused to register the client, if any.

        A write that times out while waiting for the registration reports this error.
        """
        refusal = self._registration.refusal if self._registration is not None else None
        # An `OutcomeUnknown` from the client's registration must not become the error of a write that waited for it.
        # That write was never sent, so it was certainly not applied.
        return None if isinstance(refusal, OutcomeUnknown) else refusal

    def registered(self, client_id: int) -> None:
        """Start a new series of sequence numbers under the client id that the cluster has assigned."""
        self._registration = None
        self.sequence = SequenceNumbers(client_id)

    def registration_failed(self) -> list[Call]:
        """Note that the registration has failed for good, and return the writes that fail with it."""
        self._registration = None
        failed = list(self.waiting)
        self.waiting = deque()
        return failed

    def resubmit_expired(self, call: Call) -> None:
        """Queue a write for a new sequence number, after the cluster refused it because it does not know the client id.

        S17: sending the write under another client id is only safe because no earlier attempt may have been applied.
        """
        if call.sequence is self.sequence:
            self.sequence = SequenceNumbers()
        call.sequence = None
        call.number = 0
        call.connection = None
        self.submit(call)

    @property
    def has_id(self) -> bool:
        """True if the client is registered with its current cluster, which happens at its first write."""
        return bool(self.sequence.client_id)

    def forget_id(self) -> None:
        """Give up the client id, which a restored or rolled back cluster may have assigned to another client (S17).

        Writes that were already sent are retried under an id that the cluster refuses. All other writes wait for a new
        registration, because a slow or lost attempt under the refused id would leave them in doubt for no reason.
        """
        if not self.has_id:
            return
        self.sequence.client_id = _NO_CLIENT
        self.sequence = SequenceNumbers()
        self.prune()
        if self.waiting:
            self._register(self.waiting[0])

    def prune(self) -> None:
        """Remove the writes that were cancelled or timed out while they waited for a sequence number."""
        if any(call.is_done for call in self.waiting):
            self.waiting = deque(call for call in self.waiting if not call.is_done)

    def _must_wait(self, call: Call) -> bool:
        """Return whether a call is a delete that must wait, because an earlier write could still be applied after it.

        That earlier write is one whose caller gave up without an answer. The cluster only rules it out once all writes
        with lower sequence numbers have finished too. Without the wait, the abandoned put of a lock key could be
        applied after the delete that cleans it up, and the key would hold the lock for nobody (S26).
        """
        return self.sequence.given_up > self.sequence.low and not call.is_done and _only_deletes(call)

    def _register(self, first: Call) -> None:
        # The registration has no deadline: it is retried while writes wait for it. It sends the node the first write's
        # timeout, so that a refusal arrives before that write times out.
        self._registration = Call(
            self.next_id(),
            is_write=True,
            code=_REGISTER,
            arguments=(),
            timeout_ms=first.timeout_ms,
            deadline=NEVER,
            waiter=None,
            attempt_timeout_s=ATTEMPT_TIMEOUT_S_MAX,
        )
        self._registration.attempt_deadline = first.attempt_deadline
        self.send(self._registration)


def _only_deletes(call: Call) -> bool:
    if call.code != Op.TXN or call.guard is not None or isinstance(call.arguments, bytes):
        return call.code == _DELETE
    when, then, _ = call.arguments
    return not when and all(code == _DELETE for code, _ in then)
