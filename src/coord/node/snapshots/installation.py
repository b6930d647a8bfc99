"""Replaces the state with a received snapshot while the node keeps running (S6).

Once the snapshot is received and staged next to the store, the steps are:

1. Raft accepts the snapshot in place of its log.
2. Applying and flushing pause.
3. A snapshot marker is written to the log and synced.
4. The store is switched to the staged one.
5. The in-memory state is reloaded, in slices.
6. Raft acknowledges the snapshot, and everything resumes.

A crash before the marker is durable leaves the old state. After a later crash, the restart repeats the switch of the
store.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from coord.limits import TURN_BUDGET_S
from coord.mvcc.slicing import Steps
from coord.node.core.context import Part
from coord.node.storage.flusher import Flusher
from coord.node.storage.log_writer import LogWriter
from coord.node.storage.worker import ignore
from coord.node.writes.applier import Applier
from coord.protocol.peer.messages import SnapshotReceived
from coord.raft.types import Configuration
from coord.store.port import ReplaceJobPort
from coord.wal.batch import SnapshotMark


@define(eq=False, repr=False)
class Installation(Part):
    """Switches the node over to a received snapshot.

    The `hold` and `resume` callbacks pause and resume everything that reads the state.
    """

    log_writer: LogWriter
    flusher: Flusher
    applier: Applier
    wake_after: Callable[[float], None]
    due_pause_s: Callable[[], float]
    configuration: Callable[[], Configuration]
    hold: Callable[[], None]
    resume: Callable[[int], None]
    """Called once the snapshot is installed, with the revision that the store had before."""
    installed: int = 0
    _message: SnapshotReceived | None = None
    _done: Callable[[bool], None] = lambda is_installed: None
    _is_marked: bool = False
    _job: ReplaceJobPort | None = None
    _is_prepared: bool = False
    _failure: BaseException | None = None
    _loading: Steps[None] | None = None
    _revision_before: int = 0
    _started: float = 0.0
    _resumes_at: float = 0.0

    @property
    def is_idle(self) -> bool:
        """True if no snapshot is being installed."""
        return self._message is None

    def received(self, message: SnapshotReceived, done: Callable[[bool], None]) -> None:
        """Install a snapshot that is staged beside the store. Call it between two steps of Raft.

        `done` gets True when the snapshot has become the state, or False if it is of no use.
        """
        if self._message is not None or message.index <= self.machine.applied_index or not self.raft.install(message):
            self.log("snapshot.state.outdated", index=message.index, applied=self.machine.applied_index)
            done(False)
            return
        self._message = message
        self._done = done
        self._is_marked = False
        self._started = self.clock()
        self._revision_before = self.machine.revision
        # Discard the entries that are waiting to be applied, because the snapshot already includes them.
        self.applier.drop()
        self.applier.is_held = self.flusher.is_held = True
        self.hold()
        mark = SnapshotMark(message.index, message.log_term, b"")
        self.log_writer.mark(mark, self.raft.state_to_save(), self._marked)

    def _marked(self) -> None:
        self._is_marked = True
        self.wake()

    def turn(self) -> bool:
        """Advance the installation of the snapshot. Return True if more work can be done immediately."""
        if self._message is None or not self._is_marked or self.clock() < self._resumes_at:
            return False
        if self._loading is None:
            if not self._switch():
                return False
            self._loading = self.machine.reload()
        self.due_pause_s()
        ends = self.clock() + TURN_BUDGET_S
        # Always run the first step of the reload in the same turn as the switch. It loads the cluster's identity, which
        # peer links may ask for at any time.
        while next(self._loading, self) is not self:
            if self.clock() >= ends:
                return self._may_continue()
        self._finish(self._message)
        return False

    def _switch(self) -> bool:
        """Advance the switch to the staged store, and return True once it is complete.

        S54: everything that could block on the disk runs on the store's worker thread.
        """
        if self._failure is not None:
            raise self._failure
        if self._job is None and self.flusher.is_idle:
            # S6: switch to the snapshot's store only now that the snapshot marker is durable in the WAL. Only from this
            # point would a restart find the marker and make the same switch.
            self._job = self.store.switch_job()
            self._is_prepared = False
            self.flusher.worker.submit(self._job.run, self._prepared)
        if self._job is None or not self._is_prepared:
            return False
        job, self._job = self._job, None
        job.switch()
        self.flusher.worker.submit(job.run, ignore)
        return True

    def _prepared(self, error: BaseException | None) -> None:
        self._is_prepared = error is None
        self._failure = error
        self.wake()

    def _may_continue(self) -> bool:
        """Return True if the next slice of the reload may run immediately. Otherwise schedule it after a pause."""
        if not (due_pause_s := self.due_pause_s()):
            return True
        self._resumes_at = self.clock() + due_pause_s
        self.wake_after(due_pause_s)
        return False

    def _finish(self, message: SnapshotReceived) -> None:
        self._message = self._loading = None
        self.installed += 1
        self.flusher.switched()
        self.applier.is_held = False
        self.applier.waiters.skipped_to(message.index)
        # S6: acknowledge the snapshot only after the switch, because from then on the leader relies on this member
        # having that state.
        self.raft.installed(self.configuration())
        self.resume(self._revision_before)
        self.log(
            "snapshot.state.installed",
            index=message.index,
            log_term=message.log_term,
            revision=self.machine.revision,
            ms=round((self.clock() - self._started) * 1000, 1),
        )
        self._done(True)
        self.wake()
