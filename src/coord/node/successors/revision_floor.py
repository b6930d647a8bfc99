"""Raises the revision of a cluster that goes on in place of another one, above all that the other gave out (S55)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from coord.node.core.context import Part
from coord.node.successors.restore_time import RestoreTime
from coord.protocol.entries import encode_floor
from coord.protocol.features import REVISION_FLOORS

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
    """False if the last check found the floor reached. Writes then save the cost of `is_awaited`."""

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

    def is_awaited(self) -> bool:
        """Return whether a token could be below the floor, and an entry is going to mend that."""
        return self.machine.revision < self.floor() and REVISION_FLOORS.is_on(self.machine.version)
