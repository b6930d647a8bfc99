"""Chooses the members to dial: those of the log, of the flags, and of hellos."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import define, evolve, field

from coord.limits import PEER_LINKS_MAX
from coord.node.core.context import Part
from coord.node.membership.conf_change import Move
from coord.node.peers.clone_check import unheard_warning
from coord.node.peers.links import Peers
from coord.protocol.entries import Member

REMOVED_LINK_GRACE_S = 1.0
"""Links to a removed member stay at least this long, because an answer may be on its way to it."""


@define(eq=False, repr=False)
class KnownMembers(Part):
    """Tells `peers` whom to keep links to."""

    peers: Peers
    moved: dict[int, Move] = field(factory=dict)
    """Members that are dialed at other URLs than the log has: see `Moves`."""
    _discovered: dict[int, Member] = field(factory=dict)
    """Members that hellos named and that no applied entry knows yet, oldest first."""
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
        """Dial a member that a hello named. A node that joins, or whose disk is older than it, has no other way."""
        if member.id not in self._dialed and member.id not in (self.member_id, *self.machine.removed):
            self._discovered[member.id] = member
            if len(self._discovered) > PEER_LINKS_MAX:
                # Drop the oldest, because the newest may lead.
                del self._discovered[next(iter(self._discovered))]
            self.dial()

    def move(self, member: int, urls: tuple[str, ...]) -> None:
        """Dial an applied member at these URLs, until its URLs change in the log."""
        self.moved[member] = Move(self.machine.members[member].peer_urls, urls)
        self.on_change()

    def dial(self, departing: Mapping[int, Member] | None = None) -> None:
        """Keep links to all other members, and for another `REMOVED_LINK_GRACE_S` to those in `departing`."""
        applied = self.machine.removed | self.machine.members.keys()
        self._discovered = {other: member for other, member in self._discovered.items() if other not in applied}
        known = {**(departing or {}), **self._discovered, **self.by_id()}
        # A member that has replaced another one finds that in the log, with its own name and address.
        own = self.options.name, set(self.options.peer_urls)
        self._dialed = others = {
            other: row
            for other, row in known.items()
            if other != self.member_id and (row.name, set(row.peer_urls)) != own
        }
        self.peers.set_members(
            {other: member.peer_urls for other, member in others.items()},
            {other: member.name for other, member in others.items()},
            {other: member.incarnation for other, member in others.items() if member.incarnation},
        )

    def why_unheard(self) -> str:
        """Return why no other member dials this one, or an empty string."""
        own = self.machine.members.get(self.member_id)
        return unheard_warning(own) if own is not None and self.peers.is_unheard else ""

    def on_change(self) -> None:
        """Follow the applied members."""
        logged = {row.id: row.peer_urls for row in self.machine.members.values()}
        self.moved = {other: one for other, one in self.moved.items() if logged.get(other) == one.old != one.new}
        # A removed member may have asked for that itself, and must still get the answer. So its links stay for a while.
        self._disconnect_at = self.env.clock() + REMOVED_LINK_GRACE_S + self.options.peer_timeouts.slack_s
        self.dial(self._dialed)
        self.peers.check_keys()

    def _drop_departed(self) -> None:
        if self.clock() >= self._disconnect_at and self._dialed.keys() - self.by_id().keys():
            self.dial()
