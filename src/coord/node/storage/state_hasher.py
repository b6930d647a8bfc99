"""Hashes this member's state as it was at a mark in the log, so that the members can be compared.

Small parts are copied when the mark is applied. The records do not change until a compaction, so they are hashed
afterwards, in slices, in a small share of the time.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial

from attrs import define, field

from coord.limits import STATE_HASH_SHARE, STATE_HASH_SLICE_RECORDS
from coord.mvcc.machine import StateMachine
from coord.mvcc.state_hash import StateCopy, digest_steps, hash_users
from coord.protocol.entries import Mark


@define
class StateHasher:
    """Hashes for one mark at a time. A newer mark replaces an older one, because nobody waits for that any more."""

    machine: StateMachine
    clock: Callable[[], float]
    wake: Callable[[], None]
    report: Callable[[Mark, int, list[int]], None]
    """Takes the hashes of the state at an index. There are none if that state is gone."""
    _steps: Generator[None, None, list[int]] | None = None
    _tell: Callable[[list[int]], None] = field(init=False)
    _compact_revision: int = 0
    _goes_on_at: float = 0.0

    def begin(self, mark: Mark) -> None:
        """Start to hash the current state, which is the state at the mark."""
        machine = self.machine
        self._tell = partial(self.report, mark, machine.applied_index)
        self._compact_revision = machine.compact_revision
        self._steps = self._hash_all(machine.copy_state(), machine.revision)
        self.wake()

    def hold(self) -> None:
        """Stop looking at the state, because it is being replaced."""
        if self._steps is not None:
            self._end([])

    def turn(self) -> bool:
        """Hash a slice, unless it is time to rest."""
        if self._steps is None or self.machine.is_applying or (began := self.clock()) < self._goes_on_at:
            return False
        if self.machine.compact_revision != self._compact_revision:
            self._end([])  # the state that the others have hashed is gone here
            return False
        try:
            next(self._steps)
        except StopIteration as done:
            self._end(done.value)
        self._goes_on_at = began + (self.clock() - began) / STATE_HASH_SHARE
        return False

    def tick(self) -> None:
        """Go on after a rest if nothing else wakes the loop."""
        if self._steps is not None and self.clock() >= self._goes_on_at:
            self.wake()

    def _hash_all(self, state: StateCopy, revision: int) -> Generator[None, None, list[int]]:
        hashes = yield from digest_steps(state)
        value, _ = yield from self.machine.hash_kv(revision, STATE_HASH_SLICE_RECORDS)
        return [*hashes, value, (yield from hash_users(state))]

    def _end(self, hashes: list[int]) -> None:
        self._steps = None
        self._tell(hashes)
