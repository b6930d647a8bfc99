"""Ends this node when most other members refuse its data directory for good (S1).

A data directory that was wiped, copied or restored stays so. If the node went on, it would only fill the logs, and look
as if it could still come up.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define, field

from coord.errors import DataDirError
from coord.protocol.peer.hello import Refusal, RefusalCode
from coord.raft.types import Configuration

_ABOUT_ITS_DATA = {
    RefusalCode.OTHER_INCARNATION,
    RefusalCode.COPIED,
}
"""Other final refusals are about URLs and flags. Somebody may correct those elsewhere."""


@define
class Refusals:
    """Keeps which members refuse this one for its data directory."""

    member_id: int
    configuration: Callable[[], Configuration]
    _standing: dict[int, Refusal] = field(factory=dict)

    def refused(self, member: int, refusal: Refusal) -> None:
        """Learn how `member` refused a hello."""
        if refusal.code in _ABOUT_ITS_DATA:
            self._standing[member] = refusal
        else:
            self._standing.pop(member, None)

    def let_in(self, member: int) -> None:
        """Learn that `member` accepted a hello."""
        self._standing.pop(member, None)

    def check(self) -> None:
        """Raise `DataDirError` with the remedy if most other voters refuse this data directory for good.

        Without them, this member could never be part of a quorum. A single one may itself be wrong.
        """
        if not self._standing:
            return
        others = self.configuration().all_voters - {self.member_id}
        against = [self._standing[member] for member in sorted(others & self._standing.keys())]
        if len(against) > len(others) // 2:
            raise DataDirError(f"{len(against)} of {len(others)} other voters refuse this member: {against[0].text}")
