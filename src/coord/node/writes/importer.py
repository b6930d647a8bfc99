"""Proposes an entry for each part of a committed import, while this member leads. See `mvcc.writes.imports`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from coord.node.core.context import Part
from coord.protocol.entries import encode_import_step

_RETRY_S: Final = 1.0
"""A step is proposed again after this time. The first one still counts if it is only slow."""


@define(eq=False, repr=False)
class Importer(Part):
    """One part is in flight at a time, so that the writes of clients come in between."""

    propose: Callable[[bytes], bool]
    _proposed: tuple[int, int] | None = None
    _proposed_at: float = 0.0

    def turn(self) -> bool:
        """Propose the next part, when the last one is applied."""
        if not self.machine.imports.committed or self.machine.alarms:
            return False
        due = min(self.machine.imports.due())
        now = self.clock()
        # An alarm or another leader may have made the entry void. A second one for the same part does nothing.
        is_in_flight = due == self._proposed and now - self._proposed_at < _RETRY_S
        if not is_in_flight and self.propose(encode_import_step(*due, int(self.env.wall_clock() * 1000))):
            self._proposed = due
            self._proposed_at = now
        return False
