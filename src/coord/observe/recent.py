"""The recent lines of a node's log, kept in memory for `coord explain`."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from itertools import takewhile
from typing import Final

from attrs import define, field

from coord.limits import RECENT_EVENTS_BYTES_MAX

_OVERHEAD_BYTES: Final = 160
"""What Python needs to keep a line."""


@define
class RecentEvents:
    """Lines by their `seq`. When memory is full, the event that takes most of it loses its oldest line.

    So a flood of one event pushes out only itself, and the last election stays.
    """

    bytes_max: int = RECENT_EVENTS_BYTES_MAX
    dropped: int = 0
    """How many lines had to go."""
    _lines: dict[int, bytes] = field(factory=dict)
    _seqs: defaultdict[str, deque[int]] = field(factory=lambda: defaultdict(deque))
    _bytes: Counter[str] = field(factory=Counter)
    _total_bytes: int = 0

    def add(self, event: str, seq: int, line: bytes) -> None:
        """Keep a line. Its `seq` is above all earlier ones."""
        # orjson returns its whole buffer, which can be many times as large as the line.
        self._lines[seq] = bytes(memoryview(line))
        self._seqs[event].append(seq)
        self._count(event, len(line) + _OVERHEAD_BYTES)
        while self._total_bytes > self.bytes_max:
            largest = max(self._bytes, key=self._bytes.__getitem__)
            self._count(largest, -len(self._lines.pop(self._seqs[largest].popleft())) - _OVERHEAD_BYTES)
            self.dropped += 1

    def page(self, after_seq: int, bytes_max: int) -> tuple[list[bytes], bool]:
        """Return the first lines after `after_seq`, at least one if there is any, and whether more follow."""
        seqs = list(takewhile(after_seq.__lt__, reversed(self._lines)))
        lines: list[bytes] = []
        while seqs:
            line = self._lines[seqs[-1]]
            bytes_max -= len(line)
            if lines and bytes_max < 0:
                break
            lines.append(line)
            seqs.pop()
        return lines, bool(seqs)

    def _count(self, event: str, size_bytes: int) -> None:
        self._bytes[event] += size_bytes
        self._total_bytes += size_bytes
