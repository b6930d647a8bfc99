"""When this cluster went on from old data, after a restore, a recovery or a resume (S50).

Its jobs cannot know what ran before that time. The node takes the time, and not the command: the old cluster may serve
on until the new one starts, and members that restore separately must get the same store.

Each member that sees such a beginning notes it in its lineage. From cluster version 6, the leader puts its own note
into the log, so that all members give one answer.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import define, evolve

from coord.errors import DiskFullError
from coord.node.core.context import Part
from coord.protocol.entries import encode_floor
from coord.protocol.features import RESTORE_TIMES

_SKEW_MS_MAX: Final = 60_000
_FAR_AHEAD_MS: Final = 1000 * 365 * 86400 * 1000


@define(eq=False, repr=False)
class RestoreTime(Part):
    """Owned by the node's loop."""

    wall_clock: Callable[[], float]
    propose: Callable[[bytes], bool]
    is_leading: Callable[[], bool]

    def __attrs_post_init__(self) -> None:
        lineage = self.env.directory.lineage
        if not lineage.restored_ms and 0 < lineage.first_index == self.machine.applied_index:
            self.log("node.cluster.restored", revision=self.machine.revision)
            self._note(0)

    def time_ms(self) -> int:
        """Return the Unix time of the last such beginning, or 0 if there was none."""
        lineage = self.env.directory.lineage
        # A member that has joined later knows only when the command ran. So does a cluster that 0.6 has restored.
        made = (one.made_ms for one in lineage.replacements if one.new == self.machine.cluster_id)
        return self.machine.restored_ms or lineage.restored_ms or max([0, *made])

    def note_floor(self, floor: int) -> int:
        """Note that the cluster goes on at this floor in place of another one. Return the time for the entry, or 0."""
        if self.env.directory.lineage.restored_floor != floor:
            self._note(floor)
        return self._now_ms() if RESTORE_TIMES.is_on(self.machine.version) else 0

    def check(self) -> None:
        """Put the time into the log if it is missing there. Call it each second."""
        is_missing = RESTORE_TIMES.is_on(self.machine.version) and not self.machine.restored_ms
        if is_missing and self.is_leading() and (time_ms := self.time_ms()):
            self.propose(encode_floor(0, time_ms))

    def _note(self, floor: int) -> None:
        directory = self.env.directory
        with suppress(DiskFullError):  # S16: the node must still run, and has the time of the command
            directory.remember_lineage(evolve(directory.lineage, restored_ms=self._now_ms(), restored_floor=floor))

    def _now_ms(self) -> int:
        now_ms = int(self.wall_clock() * 1000)
        times = self.machine.times
        # A time that is too early repeats a run once the clock is corrected. Jobs see that one in the future is wrong.
        is_behind = len(times) > 0 and now_ms + _SKEW_MS_MAX < times[-1].time_ms
        return now_ms + _FAR_AHEAD_MS if is_behind else now_ms
