"""The disk of a simulated member, with its durable data and the writes under way.

A write is a batch of the log (S5). After a crash, it is there as a whole or not at all, and only if all earlier ones
are. There are two kinds of writers, because the core must work with both. One collects what arrives during a write for
the next one, like the node's log writer. The other has several writes under way.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from attrs import define, field, frozen

from coord.protocol.peer.messages import RaftMessage
from coord.raft.types import Configuration, Entry, HardState


@frozen
class Image:
    """The replicated state at an index, in the store or a snapshot (S6). `chain` stands for the data."""

    index: int
    term: int
    chain: int
    configuration: Configuration
    has_cluster: bool = False


@define(eq=False)
class Write:
    """What a write makes durable, and the messages that wait for it (law 2).

    `last` is the (term, index) in the completion. With `image`, the write is the record of a verified snapshot.
    """

    entries: list[Entry]
    state: HardState
    messages: list[RaftMessage]
    last: tuple[int, int]
    image: Image | None = None


@define(eq=False)
class MemberDisk:
    """The durable log after `base_index`, the hard state, the store, and the queue of writes."""

    store: Image
    is_gathering: bool
    state: HardState = field(factory=HardState)
    base_index: int = 0
    base_term: int = 0
    entries: list[Entry] = field(factory=list)
    received: Image | None = None
    """A snapshot whose record is durable, before the switch of the store. Recovery repeats the switch."""
    queue: deque[Write] = field(factory=deque)
    _last: tuple[int, int] = (0, 0)

    @property
    def last_index(self) -> int:
        """The last durable entry, or the base."""
        return self.base_index + len(self.entries)

    def term_at(self, index: int) -> int:
        """Return the term of the durable entry at `index`, or −1 if there is none."""
        offset = index - self.base_index
        if offset == 0:
            return self.base_term
        return self.entries[offset - 1][1] if 0 < offset <= len(self.entries) else -1

    def submit(self, entries: Sequence[Entry], state: HardState, messages: Sequence[RaftMessage]) -> bool:
        """Queue a write. Return True if the disk was idle. The caller must then have the write finished later."""
        if entries:
            self._last = (entries[-1][1], entries[-1][0])
        queue = self.queue
        if self.is_gathering and len(queue) > 1 and queue[-1].image is None:
            write = queue[-1]
            if entries:
                # Entries that were replaced before their write never reach the disk.
                while write.entries and write.entries[-1][0] >= entries[0][0]:
                    write.entries.pop()
                write.entries.extend(entries)
            write.state = state
            write.last = self._last
            write.messages.extend(messages)
            return False
        queue.append(Write(list(entries), state, list(messages), self._last))
        return len(queue) == 1

    def submit_snapshot(self, image: Image, state: HardState) -> bool:
        """Queue the record of a snapshot; True if the disk was idle."""
        self.queue.append(Write([], state, [], self._last, image))
        return len(self.queue) == 1

    def hold(self, messages: Sequence[RaftMessage]) -> bool:
        """Let messages wait for all queued writes. Return False if everything is durable already."""
        if not self.queue:
            return False
        self.queue[-1].messages.extend(messages)
        return True

    def finish(self) -> Write:
        """Make the oldest write durable and return it."""
        write = self.queue.popleft()
        self._persist(write)
        return write

    def crash(self, kept: int) -> int:
        """Drop the queued writes except the first `kept`. Return how many votes and terms were lost."""
        lost = 0
        for number, write in enumerate(self.queue):
            if number < kept:
                self._persist(write)
            elif (write.state.term, write.state.vote) != (self.state.term, self.state.vote):
                lost += 1
        self.queue.clear()
        self._last = (0, 0)
        if self.received is not None:
            self.switch()
        return lost

    def switch(self) -> Image:
        """Replace the store's state by the received snapshot."""
        assert self.received is not None
        self.store, self.received = self.received, None
        return self.store

    def release(self, index: int) -> None:
        """Drop the log up to `index`, because the store has it (S4)."""
        assert index <= self.store.index, (index, self.store.index)
        if index > self.base_index:
            term = self.term_at(index)
            del self.entries[: index - self.base_index]
            self.base_index = index
            self.base_term = term

    def _persist(self, write: Write) -> None:
        self.state = write.state
        if write.image is not None:
            self._persist_snapshot(write.image)
        if write.entries:
            first = write.entries[0][0]
            assert self.base_index < first <= self.last_index + 1, (self.base_index, first, self.last_index)
            del self.entries[first - self.base_index - 1 :]
            self.entries.extend(write.entries)

    def _persist_snapshot(self, image: Image) -> None:
        # S6: the log is kept only if it has the snapshot's index with the snapshot's term.
        if self.term_at(image.index) == image.term:
            del self.entries[: image.index - self.base_index]
        else:
            self.entries.clear()
        self.base_index = image.index
        self.base_term = image.term
        self.received = image
