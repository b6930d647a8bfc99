"""Stops this node when most other voters permanently refuse its data directory (S1).

A data directory that was wiped, cloned or restored will never be accepted. If the node kept running, it would only fill
the logs, and look as if it might still come up.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define, field

from coord.errors import DataDirError
from coord.protocol.peer.hello import Refusal, RefusalCode
from coord.raft.types import Configuration
from coord.reasons import Reason, ReasonCode
from coord.remedies import joined

_DATA_DIR_CODES = {
    RefusalCode.OTHER_INCARNATION: ReasonCode.OTHER_DIRECTORY,
    RefusalCode.COPIED: ReasonCode.SECOND_PROCESS,
}
"""The refusals that concern the data directory, with the reason that the node gives when it stops. Other final refusals
concern URLs and flags, which an operator may correct on another host, so they do not stop this node."""


@define
class Refusals:
    """Tracks which other members refuse this member because of its data directory."""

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
        """Raise `DataDirError`, with the remedy, if most other voters permanently refuse this data directory.

        Without those voters, this member could never be part of a quorum. A refusal from a minority is not enough,
        because the refusing member may itself be the one that is wrong.
        """
        if not self._refusals:
            return
        others = self.configuration().all_voters - {self.member_id}
        against = [self._refusals[member] for member in sorted(others & self._refusals.keys())]
        if len(against) > len(others) // 2:
            text = joined(f"{len(against)} of {len(others)} other voters refuse this member: ", against[0].text)
            raise DataDirError(Reason(text, _DATA_DIR_CODES[against[0].code]))
