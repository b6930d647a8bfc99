"""Raises the revision of a cluster that goes on in place of another one, above all that the other gave out (S55)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from coord import errors
from coord.node.context import Part
from coord.node.ports import Sink
from coord.node.writes.restore_time import RestoreTime
from coord.protocol.entries import encode_floor
from coord.protocol.features import REVISION_FLOORS
from coord.protocol.id_run import Ids

_WARNING: Final = "fencing tokens"


@define(eq=False, repr=False)
class RevisionFloor(Part):
    """The floor comes with the choice between the two clusters. `tell_leader` makes the leader ask for that choice."""

    floor: Callable[[], int]
    restore_time: RestoreTime
    propose: Callable[[bytes], bool]
    is_leading: Callable[[], bool]
    tell_leader: Callable[[], None]
    warnings: dict[str, str]
    is_due: bool = True
    """False if writes need not ask `admits`."""

    def check(self) -> None:
        """Have the revision raised if it is too low. Call it each second, after a choice, and on a new leader."""
        self.is_due = self.machine.revision < self.floor()
        self.warnings.pop(_WARNING, None)
        if not self.is_due:
            return
        restored_ms = self.restore_time.note_floor(self.floor())
        if not REVISION_FLOORS.is_on(self.machine.version):
            why = "fencing tokens may be below those of the cluster that this one has stopped"
            self.warnings[_WARNING] = f"{why}: 'coord upgrade finish' raises them"
        elif self.is_leading():
            self.propose(encode_floor(self.floor(), restored_ms))
        else:
            self.tell_leader()

    def admits(self, sink: Sink, ids: Ids) -> bool:
        """Return whether writes or waits for a lock may begin. Refuse them if a token could be below the floor."""
        self.is_due = self.machine.revision < self.floor()
        if not self.is_due or not REVISION_FLOORS.is_on(self.machine.version):
            return True
        # All clients know that nothing was proposed after this very error, and try again.
        self.outbox.refuse(sink, ids, errors.no_leader())
        self.wake()
        return False
