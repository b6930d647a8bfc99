"""Lets a member learn without a leader that its incarnation is published in the log, so that its vote counts (S1).

Normally a member learns this from the log entry itself, but only a leader sends entries. If the leader dies first, the
others may need this member's vote to elect a new one. The member therefore probes the others. The member list in a
welcome has been applied by its sender, and is therefore committed.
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
    """Asks the other members whether this member's incarnation is committed, and calls `on_published` once it is."""

    incarnation: int
    members: KnownMembers
    on_published: Callable[[], None]
    is_known: bool = False
    """True once another member has reported that it applied the entry that publishes this member's incarnation."""
    has_joined: bool = False
    """True once another member has reported that the cluster published an earlier incarnation of this member.

    This member's disk was then rolled back to before it learned of that. It is not new, so `Rejoin` alone decides
    whether its vote counts (S35)."""

    @property
    def is_blank(self) -> bool:
        """True while this member counts in no quorum, because its incarnation is not yet published in the log."""
        return self.raft.member_id in self.raft.configuration.blank

    def set_incarnation(self, incarnation: int) -> None:
        """Switch to a new incarnation of this member, and start waiting for it to be published."""
        self.incarnation = incarnation
        self.is_known = False

    def on_welcome(self, welcome: Welcome) -> None:
        """Call `on_published` if a welcome shows that its sender has applied this member's incarnation.

        S1: the cluster has then committed that this data directory is the member, and no other directory can take its
        place. Its votes and acknowledgements therefore count from now on, even if it does not have that entry yet. This
        is safe because everything committed earlier is held by a majority that excludes this member, and any majority
        that includes this member overlaps with that one.
        """
        published = next((row.incarnation for row in welcome.members if row.id == self.raft.member_id), 0)
        if published == self.incarnation and self.is_blank and not self.is_known:
            self.is_known = True
            self.on_published()
        elif published in self.env.directory.history.former and not self.has_joined:
            self.has_joined = True
            self.on_published()

    async def run(self) -> None:
        """Probe the other members after each election timeout while this member is unpublished and knows no leader.

        Runs until cancelled.
        """
        while True:
            await trio.sleep(self.options.election_s)
            if self.is_blank and not self.raft.leader_id:
                others = [member for member in self.members.by_id().values() if member.id != self.member_id]
                urls = [url for member in others for url in member.peer_urls]
                await self.members.peers.probe(urls, self.options.peer_timeouts.probe_s)
