"""A simple model of the log.

It checks that recovery finds all that was acknowledged, and nothing that was never written.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define, evolve, field, frozen

from coord.raft.types import Entry, HardState
from coord.wal.batch import SnapshotMark
from coord.wal.recovery import Recovery


@frozen
class LogState:
    """The content of a log at one moment, as a list."""

    start: tuple[int, int] = (0, 0)
    entries: tuple[Entry, ...] = ()
    hard_state: HardState = HardState()  # noqa: RUF009 - it is frozen
    snapshot: SnapshotMark | None = None

    @property
    def last_index(self) -> int:
        """The index of the last entry, or of the start if there is none."""
        return self.entries[-1][0] if self.entries else self.start[0]

    def after(self, entries: Sequence[Entry], hard_state: HardState, snapshot: SnapshotMark | None) -> LogState:
        """Return the state after a batch."""
        start = self.start
        held = self.entries
        if snapshot is not None:
            places = [self.start, *((index, term) for index, term, _ in held)]
            if snapshot.index >= start[0] and (snapshot.index, snapshot.term) not in places:
                start = (snapshot.index, snapshot.term)
                held = ()
        if entries:
            held = (*(entry for entry in held if entry[0] < entries[0][0]), *entries)
        return LogState(start, held, hard_state, snapshot or self.snapshot)

    def differences(self, recovery: Recovery, released: int) -> list[str]:
        """Return how a recovered log differs from this state. Everything up to `released` may be missing."""
        state = self.hard_state
        expected = HardState(state.term, state.vote, min(state.commit, self.last_index))
        found: list[str] = []
        if recovery.hard_state != expected:
            found.append(f"{recovery.hard_state}, not {expected}")
        if recovery.last_index != self.last_index:
            found.append(f"last index {recovery.last_index}, not {self.last_index}")
        if recovery.start_index > max(released, self.start[0]):
            found.append(f"starts at {recovery.start_index}, released were {released}")
        floor = max(recovery.start_index, self.start[0])
        if [e for e in recovery.entries if e[0] > floor] != [e for e in self.entries if e[0] > floor]:
            found.append("other entries")
        is_dispensable = self.snapshot is not None and self.snapshot.index <= released
        if recovery.snapshot != self.snapshot and not (recovery.snapshot is None and is_dispensable):
            found.append(f"snapshot {recovery.snapshot}, not {self.snapshot}")
        return found


@define
class LogModel:
    """The states that a recovery may find: the acknowledged one, and those of the write in progress."""

    acknowledged: LogState = field(factory=LogState)
    under_way: list[LogState] = field(factory=list)
    released: int = 0

    def issue(
        self,
        entries: Sequence[Entry],
        hard_state: HardState,
        snapshot: SnapshotMark | None = None,
        *,
        is_split: bool = False,
    ) -> None:
        """A write begins. If it has several batches, recovery may find a part of them."""
        first = 0 if is_split else len(entries)
        for count in range(first, len(entries) + 1):
            self.under_way.append(self.acknowledged.after(entries[:count], hard_state, snapshot))

    def acknowledge(self) -> None:
        """The write in progress was acknowledged."""
        self.acknowledged = self.under_way[-1]
        self.under_way = []

    def release(self, index: int) -> None:
        """Segments up to `index` may be gone from now on."""
        self.released = max(self.released, index)

    def check(self, recovery: Recovery) -> None:
        """Raise `AssertionError` if a recovery lost something acknowledged, or found something never written."""
        states = [self.acknowledged, *self.under_way]
        verdicts = [state.differences(recovery, self.released) for state in states]
        assert not all(verdicts), f"recovered {recovery}, which is none of {states}: {verdicts}"

    def resume_from(self, recovery: Recovery) -> None:
        """Continue from the recovered state. What was cut off must never come back."""
        self.check(recovery)
        states = [self.acknowledged, *self.under_way]
        self.acknowledged = next(s for s in states if not s.differences(recovery, self.released))
        state = self.acknowledged
        self.acknowledged = evolve(state, snapshot=recovery.snapshot, hard_state=recovery.hard_state)
        self.under_way = []
