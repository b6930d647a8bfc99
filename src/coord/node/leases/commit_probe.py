"""Tells a leader whether its entries commit at present, so that no renewal comes to depend on a stalled disk (S54)."""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from coord.node.core.context import Part
from coord.protocol.entries import encode_entry
from coord.protocol.ops import EntryKind


@define(eq=False, repr=False)
class CommitProbe(Part):
    """Compares the log with what it was a heartbeat ago."""

    propose: Callable[[bytes], bool]
    is_stalled: bool = False
    """True if an entry has waited for a whole heartbeat interval, in which none was committed."""
    _has_committed: bool = False
    _committed: int = 0
    _last_index: int = 0

    def __attrs_post_init__(self) -> None:
        self.schedule.heartbeat.add(self._compare)

    def confirm(self) -> bool:
        """Return True if an entry has just been committed. An idle log gets an empty one, for the next call."""
        log = self.raft.log
        if self._has_committed or log.committed > self._committed:
            return True
        if log.last_index == log.committed:
            self.propose(encode_entry(EntryKind.NOOP, None, b""))
        return False

    def _compare(self) -> None:
        log = self.raft.log
        self._has_committed = log.committed > self._committed
        self.is_stalled = not self._has_committed and self._last_index > log.committed
        self._committed = log.committed
        self._last_index = log.last_index
