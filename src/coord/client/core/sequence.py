"""The sequence numbers of a client's writes, by which the cluster applies each at most once (S17, S18). Pure."""

from __future__ import annotations

from attrs import define, field

from coord.limits import CLIENT_WINDOW


@define(eq=False)
class SequenceNumbers:
    """The sequence numbers issued under one client id. If the cluster forgets the id, the client registers again.

    A number is open until its write is answered or abandoned. Every frame of writes carries `low`, the lowest open
    number, and the cluster never applies a write with a lower number. An abandoned write may therefore still be applied
    until the cluster receives a frame whose `low` is above its number.
    """

    client_id: int = 0
    """0 until the cluster has given an id."""
    low: int = 1
    """The lowest sequence number whose write is still unanswered, or the next one to be issued if there is none."""
    given_up: int = 0
    """The highest sequence number of a write that was abandoned with an unknown outcome."""
    _next: int = 1
    _closed: set[int] = field(factory=set)
    """Sequence numbers that are finished, but that `low` cannot pass yet because a lower number is still open."""

    @property
    def capacity(self) -> int:
        """How many more numbers can be issued now.

        The cluster only tracks `CLIENT_WINDOW` numbers, starting at `low`.
        """
        return CLIENT_WINDOW - (self._next - self.low) if self.client_id else 0

    def issue(self) -> int:
        """Return the next sequence number for a new write. Call this only while `capacity` is positive."""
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
