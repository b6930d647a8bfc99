"""The file `events` in a data directory, which preserves a member's recent log lines across restarts.

Its header also records when the latest process was last known to be alive. Only `coord explain` needs the file, so
damaged content is never an error: whatever cannot be read is skipped. All methods except `add` block on the disk, and
must be called on a separate thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import orjson
from attrs import define, field
from crc32c import crc32c

from coord.disk import Disk, File, remove_if_there
from coord.errors import DiskError
from coord.limits import SAVED_EVENTS_BYTES_MAX, SAVED_PROCESSES_MAX
from coord.observe.event_spec import parse_time, read_cluster
from coord.observe.log import Log
from coord.observe.recent import ProcessLines, RecentEvents, event_of, source_of

ALIVE_S: Final = 1.0
"""How often the process writes an "I am still alive" timestamp to the file. The write need not be synced to survive a
crash of the process, because the kernel still has the data."""
SYNC_S: Final = 5.0
"""The minimum interval between syncs of the file. A power failure loses what was written since the last sync."""
_FORMAT: Final = 1
_HEAD_BYTES: Final = 512
"""The size of the file's header. It is one disk sector, so it is written atomically, and overwriting it needs neither
free space nor a commit of the file system's journal."""
_FILE_BYTES_MAX: Final = 2 * SAVED_EVENTS_BYTES_MAX
_PAUSE_PER_SYNC: Final = 100
"""The interval until the next sync is at least this many times the duration of the last sync. This leaves a slow disk
free for the write-ahead log."""
_PAUSE_S_MIN: Final = 0.05
_BYTES_PER_S: Final = 16_384
_BURST_S: Final = 4.0
_WAITING_MAX: Final = 64
"""At most this many lines of each event type are queued for writing. If one event floods the log, its oldest queued
lines are dropped before they reach the disk, and other events are not affected."""
_RETRY_S: Final = 10.0
_BRIEF_S: Final = 600.0
_STATES: Final = {
    "node.identity.loaded": "starting",
    "node.service.ready": "serving",
    "node.shutdown.started": "stopping",
    "node.process.failed": "failed",
}


@define(eq=False)
class EventFile:
    """Saves the log lines of the current process to the `events` file.

    `boot` is the member's start counter, which identifies the process. `uptime_s` returns the uptime of the host.
    """

    disk: Disk
    path: Path
    boot: int
    log: Log
    clock: Callable[[], float]
    uptime_s: Callable[[], float]
    _waiting: dict[str, deque[tuple[int, bytes]]] = field(factory=dict)
    _state: str = "starting"
    _file: File | None = None
    _size_bytes: int = 0
    _is_read: bool = False
    _has_failed: bool = False
    _retry_at: float = 0.0
    _sync_at: float = 0.0
    _paid_at: float = 0.0
    """The rate limiter's state: the time at which all lines so far would have been written at `_BYTES_PER_S`. `save`
    asks its caller to pause while this time is in the future."""

    def add(self, event: str, seq: int, line: bytes) -> None:
        """Queue a log line for the next `save`. This does not block, and is called on the thread that logs."""
        if event not in self._waiting:
            self._waiting[event] = deque(maxlen=_WAITING_MAX)
        self._waiting[event].append((seq, line))
        self._state = _STATES.get(event, self._state)

    def save(self) -> float:
        """Write the "still alive" timestamp and the queued lines, and return the minimum pause before the next call.

        A disk error is logged instead of raised.
        """
        try:
            self._write_head()
            if self.clock() >= self._retry_at:
                self._write_lines()
            self._sync_if_due()
        except DiskError as error:
            if not self._has_failed:
                text = str(error)
                self.log.defer(lambda: self.log("log.file.failed", error=text))
            self._has_failed = True
            self._retry_at = self.clock() + _RETRY_S
        return min(max(self._paid_at - self.clock(), _PAUSE_S_MIN), ALIVE_S)

    def close(self) -> None:
        """Close the file without syncing it."""
        file, self._file = self._file, None
        if file is not None:
            file.close()

    def _head(self) -> bytes:
        items = [_FORMAT, self.boot, self.log.now_ms, self._state, self.log.context().cluster]
        return _with_checksum(orjson.dumps(items)).rjust(_HEAD_BYTES)

    def _write_head(self) -> None:
        try:
            if self._file is not None:
                self._file.write(0, [self._head()])
        except DiskError:
            # The header's "still alive" timestamp can no longer be updated. Remove the file, or the next process would
            # mistake the stale timestamp for the time at which this process died.
            self.close()
            remove_if_there(self.disk, self.path)
            raise

    def _write_lines(self) -> None:
        if self._file is None:
            self._open()
        if self._size_bytes > _FILE_BYTES_MAX:
            self._replace(self._read()[1])
        # The logging thread keeps adding lines meanwhile, so it is not safe to iterate directly over a queue or the
        # dict.
        lines = sorted(queue.popleft() for queue in list(self._waiting.values()) for _ in range(len(queue)))
        if lines and self._file is not None:
            # Start with a newline, because a crash may have left the file's last line incomplete.
            data = b"\n" + b"".join(_line_row(self.boot, line) for _, line in lines)
            self._file.write(self._size_bytes, [data])
            self._size_bytes += len(data)
            self._paid_at = max(self._paid_at, self.clock() - _BURST_S) + len(data) / _BYTES_PER_S

    def _sync_if_due(self) -> None:
        # Do not start a sync during shutdown, because a process cannot exit while one of its threads is blocked in a
        # sync.
        is_ending = self._state in ("stopping", "failed")
        if self._file is not None and not is_ending and (began := self.clock()) >= self._sync_at:
            self._sync_at = began + SYNC_S
            self._file.sync()
            self._has_failed &= began < self._retry_at
            self._sync_at = max(self._sync_at, began + (self.clock() - began) * _PAUSE_PER_SYNC)

    def _open(self) -> None:
        head, processes = self._read()
        if not self._is_read:
            self._is_read = True
            if any(one.boot >= self.boot for one in processes):
                # The file has lines of a process whose boot number (the member's start counter) is not below the
                # current one. So the rest of the data directory was wiped, and this file was left behind. Discard its
                # content.
                head = []
                processes = []
            self.log.recent.earlier = processes
            if head and head[0] == self.boot - 1:
                self.log.defer(lambda: self._log_downtime(*head[1:]))
        if not processes:
            # If the file was removed after a disk error, recreate it from the lines that are still in memory.
            recent = self.log.recent
            own = [ProcessLines(self.boot, "", recent.lines.copy())] if self._has_failed else []
            self._replace(recent.earlier + own)
            return
        self._file = self.disk.open(self.path)
        self._size_bytes = self._file.size()
        self._write_head()

    def _log_downtime(self, alive_ms: int, state: str, cluster: int) -> None:
        # A host without a battery-backed clock can boot with a time in the past. The downtime is then negative, and is
        # not logged.
        if (down_ms := self.log.now_ms - alive_ms) >= 0:
            uptime_ms = self.uptime_s() * 1000
            since_boot = {"uptime_ms": uptime_ms if uptime_ms < down_ms else None}
            self.log(
                "node.downtime.measured", boot=self.boot, ms=down_ms, state=state, cluster_id=cluster, **since_boot
            )

    def _read(self) -> tuple[list[Any], list[ProcessLines]]:
        """Read the file, and return its header fields (empty if unreadable) and the lines worth keeping."""
        data = b""
        with suppress(DiskError), closing(self.disk.open(self.path)) as file:
            data = file.read(0, 2 * _FILE_BYTES_MAX)
        match _decoded(_checked(data[: _HEAD_BYTES - 1].lstrip())):
            case [int(found), *_] if found != _FORMAT:
                return [], []
            case [_, int(boot), int(alive_ms), str(state), int(cluster), *_]:
                return [boot, alive_ms, state, cluster], _kept(data[_HEAD_BYTES:])
        return [], _kept(data[_HEAD_BYTES:])

    def _replace(self, processes: list[ProcessLines]) -> None:
        part = self.path.with_name(self.path.name + ".part")
        data = self._head() + b"".join(_line_row(one.boot, line) for one in processes for line in one.lines.values())
        remove_if_there(self.disk, part)
        with closing(self.disk.create(part)) as file:
            file.write_synced(0, [data])
        self.disk.rename(part, self.path)
        self.close()
        self._file = self.disk.open(self.path)
        self._size_bytes = len(data)
        self.disk.sync_directory(self.path.parent)


def _line_row(boot: int, line: bytes) -> bytes:
    return _with_checksum(b"[%d,%s]" % (boot, line))


def _with_checksum(text: bytes) -> bytes:
    return b"%08x %s\n" % (crc32c(text), text)


def _checked(row: bytes) -> bytes:
    return row[9:] if row[:9] == b"%08x " % crc32c(row[9:]) else b""


def _decoded(text: bytes) -> Any:
    try:
        return orjson.loads(text)
    except orjson.JSONDecodeError:
        return None


@define
class _Process:
    began_s: float
    cluster: str = ""
    lines: dict[int, tuple[str, str, bytes]] = field(factory=dict)


def _processes(data: bytes) -> dict[int, _Process]:
    found: dict[int, _Process] = {}
    for text in filter(None, map(_checked, filter(None, data.split(b"\n")))):
        match _decoded(text):
            case [int(boot), {"seq": int(seq), "event": str(), "ts": at} as line]:
                process = found.get(boot) or found.setdefault(boot, _Process(parse_time(at) or 0.0))
                process.cluster = process.cluster or read_cluster(line.get("cluster"))
                process.lines[seq] = event_of(line), source_of(line), text.partition(b",")[2][:-1]
    return found


def _boots_kept(processes: dict[int, _Process]) -> list[int]:
    """Return the boot numbers of the processes whose log lines are kept, at most `SAVED_PROCESSES_MAX`.

    Processes in the middle of a crash loop are dropped first, because the start of the loop shows its cause, and the
    processes before the loop may matter too.
    """
    boots = sorted(processes)
    # An idle process logs nothing, so its lifetime is estimated from the start of the next saved process. Processes
    # between the two may have been dropped already, so the threshold grows with the difference in boot numbers.
    is_brief = [
        processes[later].began_s - processes[boot].began_s < _BRIEF_S * (later - boot)
        for boot, later in pairwise(boots)
    ]
    looping = [boot for boot, both in zip(boots[1:-3], pairwise(is_brief), strict=False) if all(both)]
    gone = set(looping[: max(len(boots) - SAVED_PROCESSES_MAX, 0)])
    return [boot for boot in boots if boot not in gone][-SAVED_PROCESSES_MAX:]


def _kept(data: bytes) -> list[ProcessLines]:
    processes = _processes(data)
    kept = {boot: ProcessLines(boot, processes[boot].cluster) for boot in _boots_kept(processes)}
    lines = [(boot, seq, *line) for boot in kept for seq, line in sorted(processes[boot].lines.items())]
    room = RecentEvents(SAVED_EVENTS_BYTES_MAX)
    for place, (_, _, event, source, line) in enumerate(lines):
        room.add(event, place, line, source)
    for place, line in room.lines.items():
        boot, seq, *_ = lines[place]
        kept[boot].lines[seq] = line
    return [one for one in kept.values() if one.lines]
