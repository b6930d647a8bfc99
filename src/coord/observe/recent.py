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
"""The estimated memory that Python needs for each stored line, in addition to the line's own bytes."""
_SOURCES_MAX: Final = 64
"""For each event type, lines are tracked separately for at most this many sources (see `source_of`). All further
sources share one queue."""


@define
class ProcessLines:
    """The log lines of one process of a member, keyed and ordered by their sequence number `seq`.

    `cluster` is the cluster id in the form that log lines use, or empty if it is unknown.
    """

    boot: int
    cluster: str
    lines: dict[int, bytes] = field(factory=dict)


@define
class RecentEvents:
    """A size-limited buffer of recent log lines, keyed by their sequence number `seq`.

    When the buffer is full, the event type that uses the most memory loses a line. So a flood of one event evicts only
    its own lines, and rare ones such as the last election are kept. Within that event type, the oldest line of the
    source with the most lines is evicted, so that one program's many deletes do not evict those of other programs.
    """

    bytes_max: int = RECENT_EVENTS_BYTES_MAX
    dropped: int = 0
    """How many lines were evicted because the buffer was full."""
    lines: dict[int, bytes] = field(factory=dict)
    earlier: list[ProcessLines] = field(factory=list)
    """The log lines that the member's earlier processes saved to disk, oldest process first."""
    _follower: Callable[[str, int, bytes], None] | None = None
    _seqs: defaultdict[str, dict[str, deque[int]]] = field(factory=lambda: defaultdict(dict))
    _bytes: Counter[str] = field(factory=Counter)
    _total_bytes: int = 0

    def add(self, event: str, seq: int, line: bytes, source: str = "") -> None:
        """Store a log line, evicting others if necessary. `seq` must be higher than that of all earlier lines."""
        # Copy the line, because the bytes from orjson keep its whole buffer allocated, which can be many times larger.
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
        """Call `follower(event, seq, line)` for every line already stored, and for every future line."""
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
    """Return the name of the event that a log line belongs to.

    For a `log.condition.ended` line, this is the name of the repeated event that the line summarizes.
    """
    return str(line.get("condition", line.get("event")))


def source_of(line: Mapping[str, object]) -> str:
    """Return a key that groups the log lines caused by one program doing the same kind of thing, for fair eviction.

    The key consists of the user, the program, the first segment of the key prefix, and whether the line names any locks
    or services. It is empty for a line that names no client.
    """
    if "client" not in line:
        return ""
    place = str(line.get("prefix", "")).partition("/")[0]
    return f"{line.get('user')} {program_of(str(line['client']))} {place} {bool(line.get('names'))}"


def page(lines: dict[int, bytes], after_seq: int, bytes_max: int) -> tuple[list[bytes], bool]:
    """Return up to `bytes_max` of the lines that follow `after_seq`, and whether there are more.

    The first such line is returned even if it alone exceeds `bytes_max`.
    """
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
