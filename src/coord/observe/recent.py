"""The recent lines of a node's log, kept in memory for `coord explain`."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable
from itertools import takewhile
from typing import Final

from attrs import define, field

from coord.limits import RECENT_EVENTS_BYTES_MAX

_OVERHEAD_BYTES: Final = 160
"""What Python needs to keep a line."""


@define
class ProcessLines:
    """Lines of one process by their `seq`, in order. `cluster` is its id as lines have it, or empty."""

    boot: int
    cluster: str
    lines: dict[int, bytes] = field(factory=dict)


@define
class RecentEvents:
    """Lines by their `seq`. When memory is full, the event that takes most of it loses its oldest line.

    So a flood of one event pushes out only itself, and the last election stays.
    """

    bytes_max: int = RECENT_EVENTS_BYTES_MAX
    dropped: int = 0
    """How many lines had to go."""
    lines: dict[int, bytes] = field(factory=dict)
    earlier: list[ProcessLines] = field(factory=list)
    """What the member's earlier processes have saved, the oldest first."""
    _follower: Callable[[str, int, bytes], None] | None = None
    _seqs: defaultdict[str, deque[int]] = field(factory=lambda: defaultdict(deque))
    _bytes: Counter[str] = field(factory=Counter)
    _total_bytes: int = 0

    def add(self, event: str, seq: int, line: bytes) -> None:
        """Keep a line. Its `seq` is above all earlier ones."""
        # orjson returns its whole buffer, which can be many times as large as the line.
        self.lines[seq] = line = bytes(memoryview(line))
        if self._follower is not None:
            self._follower(event, seq, line)
        self._seqs[event].append(seq)
        self._count(event, len(line) + _OVERHEAD_BYTES)
        while self._total_bytes > self.bytes_max:
            largest = max(self._bytes, key=self._bytes.__getitem__)
            self._count(largest, -len(self.lines.pop(self._seqs[largest].popleft())) - _OVERHEAD_BYTES)
            self.dropped += 1

    def follow(self, follower: Callable[[str, int, bytes], None]) -> None:
        """Give all lines to `follower`, as `add` has got them and will get them."""
        self._follower = follower
        for event, seqs in self._seqs.items():
            for seq in seqs:
                follower(event, seq, self.lines[seq])

    def _count(self, event: str, size_bytes: int) -> None:
        self._bytes[event] += size_bytes
        self._total_bytes += size_bytes


def page(lines: dict[int, bytes], after_seq: int, bytes_max: int) -> tuple[list[bytes], bool]:
    """Return the first lines after `after_seq`, at least one if there is any, and whether more follow."""
    seqs = list(takewhile(after_seq.__lt__, reversed(lines)))
    found: list[bytes] = []
    while seqs:
        line = lines[seqs[-1]]
        bytes_max -= len(line)
        if found and bytes_max < 0:
            break
        found.append(line)
        seqs.pop()
    return found, bool(seqs)
