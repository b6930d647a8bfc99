"""Decides which members this node dials: those in the log, in the flags, and named in peers' hellos."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from attrs import define, evolve, field

from coord.limits import PEER_LINKS_MAX
from coord.node.core.context import Part
from coord.node.membership.conf_change import Move
from coord.node.peers.clone_check import unheard_warning
from coord.node.peers.links import Peers
from coord.protocol.entries import Member

REMOVED_LINK_GRACE_S = 1.0
"""Links to a removed member stay open at least this long, because the answer to its removal request may still be on its
way."""


@define(eq=False, repr=False)
class KnownMembers(Part):
    """Tells `peers` which members to keep links to, and at which URLs."""

    peers: Peers
    moved: dict[int, Move] = field(factory=dict)
    """The members that were found at a new address, and are dialed there instead of at the URLs in the log: see
    `Moves`."""
    _discovered: dict[int, Member] = field(factory=dict)
    """The members that are known only from peers' hellos and welcomes, and are not yet in the applied membership. The
    oldest comes first."""
    _told_urls: dict[int, tuple[str, ...]] = field(factory=dict)
    """The peer URLs that a member with a newer log has listed. They count until `_told_index` has been applied here."""
    _told_index: int = 0
    _dialed: dict[int, Member] = field(factory=dict)
    _disconnect_at: float = 0.0

    def __attrs_post_init__(self) -> None:
        self.schedule.second.add(self._drop_departed)

    def by_id(self) -> dict[int, Member]:
        """Return the members by id. Before there is a cluster, they come from the flags and from other members."""
        if self.machine.cluster_id:
            rows = self.machine.members
            moved = {
                other: evolve(rows[other], peer_urls=one.new) for other, one in self.moved.items() if other in rows
            }
            return rows | moved if moved else rows
        return {**{member.id: member for member in self.options.members}, **self._discovered}

    def discover(self, member: Member) -> None:
        """Start dialing a member that is known only from a hello or a welcome.

        This is the only way for a joining node, or one whose data predates that member, to learn of it.
        """
        if member.id not in self._dialed and member.id not in (self.member_id, *self.machine.removed):
            self._discovered[member.id] = member
            if len(self._discovered) > PEER_LINKS_MAX:
                # Evict the oldest discovered member, because the newest one may be the current leader.
                del self._discovered[next(iter(self._discovered))]
            self.dial()

    def follow(self, members: Iterable[Member], index: int) -> None:
        """Also dial these members at the URLs that another member has listed after it had committed up to `index`.

        S35: a rolled-back member must hear from every voter before it gets the entries that have changed their URLs.
        The URLs in its own log are still tried first, because a member may have returned to them.
        """
        if index >= self._told_index:
            self._told_urls = {member.id: member.peer_urls for member in members}
            self._told_index = index
            self.dial(self._dialed)

    def move(self, member: int, urls: tuple[str, ...]) -> None:
        """Dial an applied member at these URLs, until its URLs change in the log."""
        self.moved[member] = Move(self.machine.members[member].peer_urls, urls)
        self.on_change()

    def dial(self, departing: Mapping[int, Member] | None = None) -> None:
        """Keep links to all other members, and for another `REMOVED_LINK_GRACE_S` to those in `departing`."""
        applied = self.machine.removed | self.machine.members.keys()
        self._discovered = {other: member for other, member in self._discovered.items() if other not in applied}
        known = {**(departing or {}), **self._discovered, **self.by_id()}
        # Skip any member with this node's own name and peer URLs. A node that has replaced a member still finds that
        # member's old id in the log, and must not dial itself.
        own = self.options.name, set(self.options.peer_urls)
        self._dialed = others = {
            other: row
            for other, row in known.items()
            if other != self.member_id and (row.name, set(row.peer_urls)) != own
        }
        if self.machine.applied_index >= self._told_index:
            self._told_urls = {}
        told = {other: urls for other, urls in self._told_urls.items() if other not in self.moved}
        self.peers.set_members(
            {other: tuple(dict.fromkeys(row.peer_urls + told.get(other, ()))) for other, row in others.items()},
            {other: member.name for other, member in others.items()},
            {other: member.incarnation for other, member in others.items() if member.incarnation},
        )

    def why_unheard(self) -> str:
        """Return a warning if this member can reach others but none of them dials it, or else an empty string."""
        own = self.machine.members.get(self.member_id)
        return unheard_warning(own) if own is not None and self.peers.is_unheard else ""

    def on_change(self) -> None:
        """Update the links after the applied membership or a member's address has changed."""
        logged = {row.id: row.peer_urls for row in self.machine.members.values()}
        self.moved = {other: one for other, one in self.moved.items() if logged.get(other) == one.old != one.new}
        # Keep the links to a removed member for a short while. It may have requested its own removal, and must still
        # get the answer.
        self._disconnect_at = self.env.clock() + REMOVED_LINK_GRACE_S + self.options.peer_timeouts.slack_s
        self.dial(self._dialed)
        self.peers.check_keys()

    def _drop_departed(self) -> None:
        is_outdated = self._told_urls and self.machine.applied_index >= self._told_index
        if self.clock() >= self._disconnect_at and (is_outdated or self._dialed.keys() - self.by_id().keys()):
            self.dial()
