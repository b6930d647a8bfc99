"""Exactly-once writes: before its first attempt, each waits for the registration and a sequence number. Pure."""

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
"""An id is an index of the log, and no log reaches this one."""


@define(eq=False)
class Sequencer:
    """Registers the client, and gives writes their sequence numbers.

    `send` takes the call that registers the client; `next_id` makes its request id.
    """

    send: Callable[[Call], None]
    next_id: Callable[[], int]
    waiting: deque[Call] = field(factory=deque)
    """Writes without a number; some may be done already."""
    sequence: SequenceNumbers = field(factory=SequenceNumbers)
    _registration: Call | None = None

    def submit(self, call: Call) -> None:
        """Take a write that has no number yet."""
        self.waiting.append(call)
        if not self.sequence.client_id and self._registration is None:
            self._register(call)

    @property
    def has_work(self) -> bool:
        """True if `take` would return something."""
        return bool(self.waiting) and self.sequence.capacity > 0 and not self._must_wait(self.waiting[0])

    def take(self, capacity: int) -> list[Call]:
        """Return up to `capacity` writes to send now, each with its number."""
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
        """Give a write its number at once. Returns False if it has to wait for the registration, or for the window."""
        sequence = self.sequence
        if not sequence.capacity or (sequence.given_up > sequence.low and self._must_wait(call)):
            return False
        call.number = sequence.issue()
        call.sequence = sequence
        return True

    def refusal(self) -> ApiError | None:
        """Return why nodes refuse to register the client, for writes that timed out waiting for that."""
        refusal = self._registration.refusal if self._registration is not None else None
        # If the outcome of the registration is unknown, that says nothing of a write that was never sent.
        return None if isinstance(refusal, OutcomeUnknown) else refusal

    def registered(self, client_id: int) -> None:
        """Start a new sequence under the id that the cluster has given."""
        self._registration = None
        self.sequence = SequenceNumbers(client_id)

    def registration_failed(self) -> list[Call]:
        """Note that the registration has failed for good, and return the writes that fail with it."""
        self._registration = None
        failed = list(self.waiting)
        self.waiting = deque()
        return failed

    def resubmit_expired(self, call: Call) -> None:
        """Give another number to a write that was not applied, because the cluster does not know its client.

        S17: it may be sent under another client id only because no earlier attempt is in doubt.
        """
        if call.sequence is self.sequence:
            self.sequence = SequenceNumbers()
        call.sequence = None
        call.number = 0
        call.connection = None
        self.submit(call)

    @property
    def has_id(self) -> bool:
        """True if the client has written to its present cluster."""
        return self.sequence.client_id not in (0, _NO_CLIENT)

    def forget_id(self) -> None:
        """S17: have the cluster refuse all writes under the present id. In a new cluster it may be another client's."""
        if self.sequence.client_id:
            self.sequence.client_id = _NO_CLIENT

    def prune(self) -> None:
        """Drop the writes that ended while they waited."""
        if any(call.is_done for call in self.waiting):
            self.waiting = deque(call for call in self.waiting if not call.is_done)

    def _must_wait(self, call: Call) -> bool:
        """Return True for a delete that would not settle the writes that were given up, because an older one is open.

        S26: a contender's put could otherwise arrive after its delete, and the key would hold the lock for nobody.
        """
        return self.sequence.given_up > self.sequence.low and not call.is_done and _only_deletes(call)

    def _register(self, first: Call) -> None:
        # It is tried while writes wait for it. A node reports a refusal before the first of them times out.
        self._registration = Call(
            self.next_id(), True, _REGISTER, (), first.timeout_ms, NEVER, None, attempt_timeout_s=ATTEMPT_TIMEOUT_S_MAX
        )
        self._registration.attempt_deadline = first.attempt_deadline
        self.send(self._registration)


def _only_deletes(call: Call) -> bool:
    if call.code != Op.TXN or call.guard is not None or isinstance(call.arguments, bytes):
        return call.code == _DELETE
    when, then, _ = call.arguments
    return not when and all(code == _DELETE for code, _ in then)
