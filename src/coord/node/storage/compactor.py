"""The compactor removes in slices what compaction made unreachable, and decides on automatic compactions.

Automatic compaction is etcd's: `periodic` keeps a window of time, `revision` keeps the last N revisions.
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
"""For this long after some work, a member counts as busy."""


@define(eq=False, repr=False)
class Compactor(Part):
    """Physical compaction. `flush` asks the flusher to commit, and calls back when that is done.

    All members compact at once, and nobody waits for it. While there is other work, the compactor takes a small share
    of the time, for its turns and the commits of its removals together. The share is larger while the next compaction
    waits, or the store is nearly full. Without other work, it takes all of the time.
    """

    flush: Callable[[Callable[[], None]], None]
    work_done: Callable[[], int]
    """Returns a number that grows with the work for clients and members."""
    is_caught_up: Callable[[], bool]
    """Returns whether this member has caught up with its leader. If not, a snapshot may replace what it compacts, and
    other members may need the same CPUs."""
    is_needed: Callable[[int], bool]
    """Returns whether something that was compacted at a revision is still being sent to a client (S7)."""
    is_nearly_full: Callable[[], bool]
    removed: int = 0
    """Records removed by all compactions since the start."""
    _steps: Generator[Sequence[Position], None, None] | None = None
    _revision: int = 0
    _removed_below: int = 0
    """Everything that was compacted below this revision is removed."""
    _next: int = 0
    _started: float = 0.0
    _removed_before: int = 0
    _unflushed: int = 0
    _flush_requested_at: float = 0.0
    _resumes_at: float = 0.0
    """The compactor pauses until then while there is other work."""
    _busy_until: float = 0.0
    _work_seen: int = 0
    _waiting: list[tuple[int, Callable[[], None]]] = field(factory=list)
    """`(revision, resume)`."""

    def __attrs_post_init__(self) -> None:
        # Go on with what a stop interrupted. If nothing is left this costs nothing: only keys with a history are looked
        # at.
        self._next = max(self.machine.compact_revision, 0)

    def compacted(self, revision: int) -> None:
        """Learn that the store was compacted at `revision`. What lies below can be removed."""
        self._next = max(self._next, revision)
        self.wake()

    def after_removal(self, resume: Callable[[], None]) -> None:
        """Call `resume` when everything compacted so far is removed and committed."""
        revision = self.machine.compact_revision
        if revision > self._removed_below:
            self._waiting.append((revision, resume))
        else:
            # The same compaction was asked for again after it had ended.
            self.flush(resume)

    def hold(self) -> None:
        """Stop reading the state until `restart`, because it is being replaced."""
        self._steps = None
        self._next = self._removed_below = 0

    def restart(self) -> None:
        """Begin again, with the state that replaced the one before."""
        self._next = max(self.machine.compact_revision, 0)
        self._unflushed = 0
        self.wake()

    @property
    def is_idle(self) -> bool:
        """True if no physical compaction is under way."""
        return self._steps is None and not self._next

    @property
    def is_node_busy(self) -> bool:
        """True if the member has other work, which comes first."""
        return self.clock() < self._busy_until

    def turn(self) -> bool:
        """Remove what fits into the turn. Return True if more waits and can go on.

        A removal takes memory until it is flushed, and every scan of the store looks at it. So only some are open at a
        time. Like apply, this waits for the store, and does so before apply does.
        """
        # S39: a draft remembers what the index held, and reads the history of keys.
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
        """Leave the others their share of the time. A pause is bounded, so compaction ends even on the slowest disk."""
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
        # Those who asked for a later compaction while this one was under way wait for the later one.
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
        """Return the newest sample that has left the window.

        The first compaction comes after the whole window, then one per window, or one per hour if that is shorter.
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
    """Return a frame that compacts at `revision`, like a client's."""
    return Frame(0, 0, SYSTEM.name, NOTHING, encode([[0, int(Op.COMPACT), None, [revision]]]))
