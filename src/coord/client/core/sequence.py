"""The sequence numbers of a client's writes, by which the cluster applies each at most once (S17, S18). Pure."""

from __future__ import annotations

from attrs import define, field

from coord.limits import CLIENT_WINDOW


@define(eq=False)
class SequenceNumbers:
    """The sequence numbers of one registration. If the cluster forgets the client, it registers again.

    A number is open until it has an answer, or until nobody waits for one. Every frame of writes carries `low`. The
    cluster never applies a lower number. So a write that was given up may still be applied until a frame arrives whose
    `low` is above it.
    """

    client_id: int = 0
    """0 until the cluster has given an id."""
    low: int = 1
    """The lowest open number, or the next one to be issued."""
    given_up: int = 0
    """The highest number that was closed with an unknown outcome."""
    _next: int = 1
    _closed: set[int] = field(factory=set)
    """The closed numbers above `low`."""

    @property
    def capacity(self) -> int:
        """How many numbers can be issued now. A client's record holds a window of them, from `low` on."""
        return CLIENT_WINDOW - (self._next - self.low) if self.client_id else 0

    def issue(self) -> int:
        """Return a number for a new write; only while there is capacity."""
        number = self._next
        self._next = number + 1
        return number

    def close(self, number: int) -> None:
        """Note that nobody waits for the answer to `number`, and that it is not sent again."""
        if number != self.low:
            self._closed.add(number)
            return
        low = number + 1
        closed = self._closed
        while low in closed:
            closed.discard(low)
            low += 1
        self.low = low
