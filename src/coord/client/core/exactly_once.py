"""A client's writes before their first sending: they wait for the registration, and for room in the window. Pure."""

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


@define(eq=False)
class Once:
    """Gives writes their numbers.

    `send` takes the call that registers the client; `next_id` makes its request id.
    """

    send: Callable[[Call], None]
    next_id: Callable[[], int]
    waiting: deque[Call] = field(factory=deque)
    """Writes without a number; some may be done already."""
    numbering: SequenceNumbers = field(factory=SequenceNumbers)
    _registration: Call | None = None

    def submit(self, call: Call) -> None:
        """Take a write that has no number yet."""
        self.waiting.append(call)
        if not self.numbering.client_id and self._registration is None:
            self._register(call)

    @property
    def has_work(self) -> bool:
        """True if `take` would return something."""
        return bool(self.waiting) and self.numbering.room > 0

    def take(self, room: int) -> list[Call]:
        """Return up to `room` writes to send now, each with its number."""
        waiting, numbering = self.waiting, self.numbering
        taken: list[Call] = []
        room = min(room, numbering.room)
        while waiting and len(taken) < room:
            call = waiting.popleft()
            if not call.is_done:
                call.number = numbering.issue()
                call.numbering = numbering
                taken.append(call)
        return taken

    def number(self, call: Call) -> bool:
        """Give a write its number at once. Returns False if it has to wait for the registration, or for room."""
        numbering = self.numbering
        if not numbering.room:
            return False
        call.number, call.numbering = numbering.issue(), numbering
        return True

    def refusal(self) -> ApiError | None:
        """Return why nodes refuse to register the client, for writes that waited for that in vain."""
        refusal = self._registration.refusal if self._registration is not None else None
        # If the outcome of the registration is unknown, that says nothing of a write that was never sent.
        return None if isinstance(refusal, OutcomeUnknown) else refusal

    def registered(self, client_id: int) -> None:
        """Take the id from the cluster."""
        self._registration = None
        self.numbering = SequenceNumbers(client_id)

    def unregistered(self) -> list[Call]:
        """Note that the registration has failed for good, and return the writes that fail with it."""
        self._registration = None
        failed, self.waiting = list(self.waiting), deque()
        return failed

    def forgotten(self, call: Call) -> None:
        """Give another number to a write that was not applied, because the cluster does not know its client.

        S17: it may be sent under another client id only because no earlier sending is in doubt.
        """
        if call.numbering is self.numbering:
            self.numbering = SequenceNumbers()
        call.numbering, call.number, call.connection = None, 0, None
        self.submit(call)

    def prune(self) -> None:
        """Drop the writes that ended while they waited."""
        if any(call.is_done for call in self.waiting):
            self.waiting = deque(call for call in self.waiting if not call.is_done)

    def _register(self, first: Call) -> None:
        # It is tried while writes wait for it. A node reports a refusal before the first of them times out.
        self._registration = Call(
            self.next_id(), True, _REGISTER, (), first.timeout_ms, NEVER, None, attempt_timeout_s=ATTEMPT_TIMEOUT_S_MAX
        )
        self._registration.attempt_deadline = first.attempt_deadline
        self.send(self._registration)
