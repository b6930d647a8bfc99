"""Lets a blank member learn without a leader that its incarnation is published (S1).

Normally it learns that from the entry that publishes it, and only a leader sends entries. If the leader dies before,
the others may need this member's vote to elect a new one. So it asks them. The members in a welcome are applied by its
sender, and therefore committed.
"""

from __future__ import annotations

from collections.abc import Callable

import trio
from attrs import define

from coord.node.core.context import Part
from coord.node.membership.known_members import KnownMembers
from coord.protocol.peer.hello import Welcome


@define(eq=False, repr=False)
class Publication(Part):
    """Asks the others whether this member is published, and calls `on_published` once it is."""

    incarnation: int
    members: KnownMembers
    on_published: Callable[[], None]
    is_known: bool = False
    """True once another member has said that it applied the entry."""

    @property
    def is_blank(self) -> bool:
        """True while this member's vote counts nowhere."""
        return self.raft.member_id in self.raft.configuration.blank

    def set_incarnation(self, incarnation: int) -> None:
        """Wait until another incarnation is published."""
        self.incarnation = incarnation
        self.is_known = False

    def on_welcome(self, welcome: Welcome) -> None:
        """Check whether the sender of a welcome has applied this member's incarnation.

        S1: the others have committed that this data directory is the member, and no other one can be it any more. So
        its vote and its acknowledgements count from now on, whether it has that entry or not. Everything committed
        before is held by a majority without this member. Each majority with it includes one of those.
        """
        is_published = any(
            row.id == self.raft.member_id and row.incarnation == self.incarnation for row in welcome.members
        )
        if is_published and self.is_blank and not self.is_known:
            self.is_known = True
            self.on_published()

    async def run(self) -> None:
        """Ask the others as often as needed, until cancelled."""
        while True:
            await trio.sleep(self.options.election_s)
            if self.is_blank and not self.raft.leader_id:
                others = [member for member in self.members.by_id().values() if member.id != self.member_id]
                urls = [url for member in others for url in member.peer_urls]
                await self.members.peers.probe(urls, self.options.peer_timeouts.probe_s)
