"""Removes compacted records from the store in small slices, and decides when to compact automatically.

Automatic compaction works as in etcd: `periodic` keeps a window of time, and `revision` keeps the last N revisions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Sequence

from attrs import define, field

from coord.codec import encode
from coord.limits import (
    COMPACTION_FLUSH_RECORDS,
    COMPACTION_PAUSE_S_MAX,
    COMPACTION_SHARE,
    COMPACTION_SHARE_BEHIND,
    COMPACTION_TURN_S,
    OVERLAY_BYTES_MAX,
)
from coord.mvcc.auth.store import SYSTEM
from coord.mvcc.backend import Position
from coord.node.core.context import Part
from coord.protocol.entries import NOTHING, Frame
from coord.protocol.ops import Op

REVISION_INTERVAL_S = 300.0
"""How often `revision` mode compacts, as etcd does."""
PERIODIC_INTERVAL_S_MAX = 3600.0
"""The longest time between compactions in `periodic` mode, however long the window is."""
SAMPLES_PER_INTERVAL = 10
_BUSY_S = 0.1
"""A member counts as busy for this long after it last did work for clients or other members."""


@define(eq=False, repr=False)
class Compactor(Part):
    """Physically removes the records that a compaction has made unreachable.

    All members compact at the same time, and normally nobody is waiting for it. So while the node has other work, the
    compactor limits itself to a small share of the time, which covers both its turns and the commits of its removals.
    The share is larger if another compaction is already queued or the store is nearly full. On an idle node it runs at
    full speed.

    `flush(callback)` asks the flusher to commit, and calls the callback when that is done.
    """

    flush: Callable[[Callable[[], None]], None]
    work_done: Callable[[], int]
    """Returns a counter of the work done for clients and other members. A change shows that the node is busy."""
    is_caught_up: Callable[[], bool]
    """Returns whether this member has caught up with its leader. Until then compaction is throttled, because a snapshot
    may replace the store anyway, and other members may need the same CPUs."""
    is_needed: Callable[[int], bool]
    """Called with a compaction revision. Returns whether data that this compaction would remove is still being sent to
    a client (S7)."""
    is_nearly_full: Callable[[], bool]
    removed: int = 0
    """Records removed by all compactions since the start."""
    _steps: Generator[Sequence[Position]] | None = None
    _revision: int = 0
    _removed_below: int = 0
    """The revision of the last compaction whose records have all been removed."""
    _next: int = 0
    _started: float = 0.0
    _removed_before: int = 0
    _unflushed: int = 0
    _flush_requested_at: float = 0.0
    _resumes_at: float = 0.0
    """While the node has other work, the compactor is paused until this time."""
    _busy_until: float = 0.0
    _work_seen: int = 0
    _waiting: list[tuple[int, Callable[[], None]]] = field(factory=list)
    """`(revision, callback)` pairs. Each callback is called once the compaction at that revision is removed and
    committed."""

    def __attrs_post_init__(self) -> None:
        # Resume a compaction that the last shutdown may have interrupted. This is cheap if there is nothing left to
        # remove, because only keys that have older versions are examined.
        self._next = max(self.machine.compact_revision, 0)

    def compacted(self, revision: int) -> None:
        """Schedule the removal of old records, because the store was just compacted at `revision`."""
        self._next = max(self._next, revision)
        self.wake()

    def after_removal(self, resume: Callable[[], None]) -> None:
        """Call `resume` when everything compacted so far is removed and committed."""
        revision = self.machine.compact_revision
        if revision > self._removed_below:
            self._waiting.append((revision, resume))
        else:
            # The compacted records have already been removed, as when a client repeats a compaction request. The
            # removals may not be committed to the store yet, so wait for one flush.
            self.flush(resume)

    def hold(self) -> None:
        """Stop compacting until `restart` is called, because a snapshot is replacing the store."""
        self._steps = None
        self._next = self._removed_below = 0

    def restart(self) -> None:
        """Start compacting again after `hold`, on the store that has replaced the old one."""
        self._next = max(self.machine.compact_revision, 0)
        self._unflushed = 0
        self.wake()

    @property
    def is_idle(self) -> bool:
        """True if no physical compaction is under way."""
        return self._steps is None and not self._next

    @property
    def is_node_busy(self) -> bool:
        """True if the node has recently had other work, which takes priority over compaction."""
        return self.clock() < self._busy_until

    def turn(self) -> bool:
        """Remove as many records as fit into one turn. Return True if more can be removed right away.

        Each removal takes memory until it is flushed, and slows down every scan of the store, so the number of
        unflushed removals is limited. Like applying, compaction pauses when too much is unflushed, but it pauses
        earlier than applying does.
        """
        # S39: do not remove records while a large log entry is half applied. The code that applies it remembers what
        # the key index held, and reads the history of keys.
        if self._is_paused() or self.machine.is_applying:
            return False
        if self._steps is None:
            if not self._next:
                return False
            self._start()
        if self.is_needed(self._revision):
            return False
        began = self.clock()
        while self._unflushed < COMPACTION_FLUSH_RECORDS and self.store.overlay_bytes < OVERLAY_BYTES_MAX // 2:
            positions = next(self._steps, None) if self._steps is not None else None
            if positions is None:
                self._finish()
                return bool(self._next)
            if positions:
                self._remove(positions)
            if (took_s := self.clock() - began) >= COMPACTION_TURN_S:
                self._pause(took_s)
                return True
        return False

    def tick(self) -> None:
        """Check whether there is other work, and resume after a pause if nothing else wakes the loop."""
        now = self.clock()
        if (work := self.work_done()) != self._work_seen or not self.is_caught_up():
            self._work_seen = work
            self._busy_until = now + _BUSY_S
        if not self.is_idle and now >= self._resumes_at:
            self.wake()

    def _is_paused(self) -> bool:
        return self.clock() < min(self._resumes_at, self._busy_until)

    def _pause(self, took_s: float) -> None:
        """Pause after `took_s` of work, so that compaction stays within its share of the node's time.

        The pause is capped, so that compaction finishes even on the slowest disk.
        """
        share = COMPACTION_SHARE_BEHIND if self._next or self.is_nearly_full() else COMPACTION_SHARE
        pause_s = min(took_s * (1 / share - 1), COMPACTION_PAUSE_S_MAX)
        self._resumes_at = self.clock() + pause_s

    def _remove(self, positions: Sequence[Position]) -> None:
        self.store.remove(positions)
        self.removed += len(positions)
        self._unflushed += len(positions)
        if self._unflushed >= COMPACTION_FLUSH_RECORDS:
            self._flush_requested_at = self.clock()
            self.flush(self._on_flushed)

    def _on_flushed(self) -> None:
        self._unflushed = 0
        self._pause(self.clock() - self._flush_requested_at)
        self.wake()

    def _start(self) -> None:
        self._revision = self.machine.compact_revision
        self._next = 0
        self._started = self.clock()
        self._removed_before = self.removed
        self._steps = self.machine.compaction_steps()
        self.log("store.compaction.started", revision=self._revision)

    def _finish(self) -> None:
        self._steps = None
        self._removed_below = self._revision
        took_ms = round((self.clock() - self._started) * 1000, 3)
        records = self.removed - self._removed_before
        self.log("store.compaction.finished", revision=self._revision, records=records, ms=took_ms)
        # Resume only the callers whose compaction has just finished. Those that requested a later compaction in the
        # meantime keep waiting.
        waiting = [resume for revision, resume in self._waiting if revision <= self._revision]
        self._waiting = [later for later in self._waiting if later[0] > self._revision]
        for resume in waiting:
            self.flush(resume)


@define
class AutoCompaction:
    """Decides when to compact automatically, and at which revision, as etcd does.

    `mode` is "periodic" (`retention` in seconds) or "revision" (`retention` in revisions). A retention of 0 is off.
    """

    mode: str
    retention: float
    revision: Callable[[], int]
    _samples: deque[tuple[float, int]] = field(factory=deque)
    _next_at: float | None = None
    _next_compaction_at: float = 0.0
    _last: int = 0

    def due(self, now: float) -> int:
        """Return the revision to compact at, or 0. Call it about once a second."""
        if not self.retention or (self._next_at is not None and now < self._next_at):
            return 0
        target = self._by_revision(now) if self.mode == "revision" else self._periodic(now)
        if target <= self._last:
            return 0
        self._last = target
        return target

    def _by_revision(self, now: float) -> int:
        is_first = self._next_at is None
        self._next_at = now + REVISION_INTERVAL_S
        return 0 if is_first else self.revision() - int(self.retention)

    def _periodic(self, now: float) -> int:
        """Return the newest sampled revision that is older than the retention window, or 0 if no compaction is due.

        The first compaction happens after one full window. Later ones happen once per window, or once per hour if that
        is shorter.
        """
        interval_s = min(self.retention, PERIODIC_INTERVAL_S_MAX)
        if self._next_at is None:
            self._next_compaction_at = now + self.retention
        self._next_at = now + interval_s / SAMPLES_PER_INTERVAL
        self._samples.append((now, self.revision()))
        while len(self._samples) > 1 and self._samples[1][0] <= now - self.retention:
            self._samples.popleft()
        sampled_at, target = self._samples[0]
        if now < self._next_compaction_at or sampled_at > now - self.retention or target <= self._last:
            return 0
        self._next_compaction_at = now + interval_s
        return target


def compact_frame(revision: int) -> Frame:
    """Return a frame of writes that compacts at `revision`, just as a client's compaction request would."""
    return Frame(0, 0, SYSTEM.name, NOTHING, encode([[0, int(Op.COMPACT), None, [revision]]]))
