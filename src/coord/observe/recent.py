"""The recent lines of a node's log, kept in memory for `coord explain`."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Mapping
from heapq import merge
from itertools import takewhile
from typing import Final

from attrs import define, field

from coord.limits import RECENT_EVENTS_BYTES_MAX
from coord.types import program_of

_OVERHEAD_BYTES: Final = 160
"""What Python needs to keep a line."""
_SOURCES_MAX: Final = 64
"""Of one event. Further sources count as one."""


@define
class ProcessLines:
    """Lines of one process by their `seq`, in order. `cluster` is its id as lines have it, or empty."""

    boot: int
    cluster: str
    lines: dict[int, bytes] = field(factory=dict)


@define
class RecentEvents:
    """Lines by their `seq`. When memory is full, the event that takes most of it loses its oldest line.

    So a flood of one event pushes out only itself, and the last election stays. Within an event, the same holds for
    its sources, so that one program's deletes leave those of others.
    """

    bytes_max: int = RECENT_EVENTS_BYTES_MAX
    dropped: int = 0
    """How many lines had to go."""
    lines: dict[int, bytes] = field(factory=dict)
    earlier: list[ProcessLines] = field(factory=list)
    """What the member's earlier processes have saved, the oldest first."""
    _follower: Callable[[str, int, bytes], None] | None = None
    _seqs: defaultdict[str, dict[str, deque[int]]] = field(factory=lambda: defaultdict(dict))
    _bytes: Counter[str] = field(factory=Counter)
    _total_bytes: int = 0

    def add(self, event: str, seq: int, line: bytes, source: str = "") -> None:
        """Keep a line. Its `seq` is above all earlier ones."""
        # orjson returns its whole buffer, which can be many times as large as the line.
        self.lines[seq] = line = bytes(memoryview(line))
        if self._follower is not None:
            self._follower(event, seq, line)
        sources = self._seqs[event]
        if source not in sources and len(sources) >= _SOURCES_MAX:
            source = ""
        sources.setdefault(source, deque()).append(seq)
        self._count(event, len(line) + _OVERHEAD_BYTES)
        while self._total_bytes > self.bytes_max:
            self._drop_oldest(max(self._bytes, key=self._bytes.__getitem__))

    def follow(self, follower: Callable[[str, int, bytes], None]) -> None:
        """Give all lines to `follower`, as `add` has got them and will get them."""
        self._follower = follower
        for event, sources in self._seqs.items():
            for seq in merge(*sources.values()):
                follower(event, seq, self.lines[seq])

    def _drop_oldest(self, event: str) -> None:
        sources = self._seqs[event]
        source = max(sources, key=lambda one: len(sources[one]))
        self._count(event, -len(self.lines.pop(sources[source].popleft())) - _OVERHEAD_BYTES)
        self.dropped += 1
        if not sources[source]:
            del sources[source]

    def _count(self, event: str, size_bytes: int) -> None:
        self._bytes[event] += size_bytes
        self._total_bytes += size_bytes


def event_of(line: Mapping[str, object]) -> str:
    """Return the event that a line counts for. The end of a condition counts for the condition."""
    return str(line.get("condition", line.get("event")))


def source_of(line: Mapping[str, object]) -> str:
    """Return what tells the lines of one client's habit from the other lines of their event."""
    if "client" not in line:
        return ""
    place = str(line.get("prefix", "")).partition("/")[0]
    return f"{line.get('user')} {program_of(str(line['client']))} {place} {bool(line.get('names'))}"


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
