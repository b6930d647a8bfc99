"""Truncates the log, so that an older release never sees entries written under a newer one (S36).

A member that joins replays the log from the start if the leader still has it. An older release would then apply writes
that the newer release had refused. Once those entries are gone, the leader sends a snapshot instead.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from coord.node.storage.log_writer import LogWriter
from coord.raft.log import RaftLog
from coord.store.port import StorePort


@define
class LogTruncation:
    """Drops the start of the log from memory and disk, step by step. The node's loop calls it."""

    store: StorePort
    raft_log: RaftLog
    log_writer: LogWriter
    sync: Callable[[Callable[[], None]], None]
    """Syncs the store, releases the WAL segments whose entries are now durable in the store, and calls back."""
    _is_syncing: bool = False

    def truncate(self, index: int) -> bool:
        """Take the next step in dropping the applied entries up to `index`.

        Return True once they are gone from both memory and disk.
        """
        # S4: entries may be dropped from the log only once an explicit sync of the store has covered them.
        if self.store.synced_index >= index and self.raft_log.applied >= index:
            self.raft_log.release(min(index, self.raft_log.persisted_index))
            if min(self.raft_log.base_index, self.log_writer.start_index) >= index:
                return True
            self.log_writer.roll(index)
        if not self._is_syncing:
            self._is_syncing = True
            self.sync(self._synced)
        return False

    def _synced(self) -> None:
        self._is_syncing = False
