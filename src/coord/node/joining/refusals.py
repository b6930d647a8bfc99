"""Stops this node when most other members refuse its data directory for good (S1).

A data directory that was wiped, cloned or restored stays so. If the node kept running, it would only fill the logs, and
look as if it could still come up.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define, field

from coord.errors import DataDirError
from coord.protocol.peer.hello import Refusal, RefusalCode
from coord.raft.types import Configuration
from coord.reasons import Reason, ReasonCode

_DATA_DIR_CODES = {
    RefusalCode.OTHER_INCARNATION: ReasonCode.OTHER_DIRECTORY,
    RefusalCode.COPIED: ReasonCode.SECOND_PROCESS,
}
"""Other final refusals are about URLs and flags. Somebody may correct those elsewhere."""


@define
class Refusals:
    """Tracks which members refuse this one for its data directory."""

    member_id: int
    configuration: Callable[[], Configuration]
    _refusals: dict[int, Refusal] = field(factory=dict)

    def refused(self, member: int, refusal: Refusal) -> None:
        """Record how `member` refused a hello."""
        if refusal.code in _DATA_DIR_CODES:
            self._refusals[member] = refusal
        else:
            self._refusals.pop(member, None)

    def on_accepted(self, member: int) -> None:
        """Note that `member` accepted a hello."""
        self._refusals.pop(member, None)

    def check(self) -> None:
        """Raise `DataDirError` with the remedy if most other voters refuse this data directory for good.

        Without them, this member could never be part of a quorum. A single one may itself be wrong.
        """
        if not self._refusals:
            return
        others = self.configuration().all_voters - {self.member_id}
        against = [self._refusals[member] for member in sorted(others & self._refusals.keys())]
        if len(against) > len(others) // 2:
            text = f"{len(against)} of {len(others)} other voters refuse this member: {against[0].text}"
            raise DataDirError(Reason(text, _DATA_DIR_CODES[against[0].code]))
