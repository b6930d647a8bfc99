"""The small replicated state besides the keys: members, alarms, versions and the compacted revision."""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct
from typing import Final

from attrs import define, field

from coord.codec import decode_trusted, encode
from coord.mvcc.backend import Backend, Table
from coord.protocol.entries import Member, Membership
from coord.protocol.ops import AlarmAction
from coord.types import NEVER_COMPACTED, AlarmType

Alarm = tuple[int, int]
"""`(member, alarm)`, with the alarm as in `AlarmType`."""

ID_KEY: Final = Struct(">Q")
"""Ids as row keys. They are big-endian, so that rows sort by id."""
_ALARM_KEY: Final = Struct(">QB")
_IDS_KEY: Final = ID_KEY.pack(0)
"""The key of the row in the members table that holds the outgoing ids, the removed ids and `requires_keys`. It cannot
collide with a member's row, because no member has id 0."""


@define
class ClusterState:
    """The cluster's id, version, members, alarms and compacted revision.

    The membership and the alarms are written to the backend when they change. The id, the version, the compacted
    revision and `restored_ms` are saved in the meta row at each flush.
    """

    cluster_id: int = 0
    version: int = 1
    compact_revision: int = NEVER_COMPACTED
    restored_ms: int = 0
    """The Unix time of the last restore, recovery or resume. It is 0 below cluster version 6."""
    members: dict[int, Member] = field(factory=dict)
    outgoing: frozenset[int] = frozenset()
    removed: frozenset[int] = frozenset()
    requires_keys: bool = False
    alarms: set[Alarm] = field(factory=set)
    no_space: bool = False
    """True while a member has the NOSPACE alarm. Writes that need more space are then refused, except small ones that
    keep workers going, such as taking a lock (S16)."""
    corrupt: bool = False
    """True while a member has the CORRUPT alarm. All writes of clients except changes of alarms are then refused, and
    expired leases are not revoked."""

    def compacted(self) -> int:
        """Return the compacted revision."""
        return self.compact_revision

    @property
    def membership(self) -> Membership:
        """The complete membership, in the form in which a membership entry of the log sets it."""
        return Membership(tuple(self.members.values()), self.outgoing, self.removed, self.requires_keys)

    def set_membership(self, membership: Membership, backend: Backend) -> None:
        """Replace all members."""
        for removed in sorted(self.members.keys() - {member.id for member in membership.members}):
            backend.put_row(Table.MEMBERS, ID_KEY.pack(removed), None)
        self.members = {member.id: member for member in membership.members}
        self.outgoing = membership.outgoing
        self.removed = membership.removed
        self.requires_keys = membership.requires_keys
        for key, row in membership_rows(membership):
            backend.put_row(Table.MEMBERS, key, row)

    def change_alarm(self, backend: Backend, action: int, member: int, alarm: int) -> list[Alarm]:
        """Raise or clear alarms, and return those affected. When clearing, member 0 and alarm NONE match all."""
        if action == AlarmAction.ACTIVATE:
            if (member, alarm) in self.alarms:
                return [(member, alarm)]
            changed = [(member, alarm)]
            self.alarms.add((member, alarm))
            backend.put_row(Table.ALARMS, _ALARM_KEY.pack(member, alarm), b"")
        else:
            changed = [
                (of_member, kind)
                for of_member, kind in sorted(self.alarms)
                if member in (0, of_member) and alarm in (AlarmType.NONE, kind)
            ]
            for cleared in changed:
                self.alarms.discard(cleared)
                backend.put_row(Table.ALARMS, _ALARM_KEY.pack(*cleared), None)
        self._update_alarm_flags()
        return changed

    def load(self, backend: Backend) -> None:
        """Load the stored members and alarms."""
        for key, row in backend.rows(Table.MEMBERS):
            if key == _IDS_KEY:
                rest = Membership.from_wire([(), *decode_trusted(row)])
                self.outgoing = rest.outgoing
                self.removed = rest.removed
                self.requires_keys = rest.requires_keys
            else:
                self.members[ID_KEY.unpack(key)[0]] = Member.from_wire(decode_trusted(row))
        self.alarms = {_ALARM_KEY.unpack(key) for key, _ in backend.rows(Table.ALARMS)}
        self._update_alarm_flags()

    def _update_alarm_flags(self) -> None:
        kinds = {alarm for _, alarm in self.alarms}
        self.no_space = AlarmType.NOSPACE in kinds
        self.corrupt = AlarmType.CORRUPT in kinds


def members_in(rows: Iterable[tuple[bytes, bytes]]) -> list[Member]:
    """Decode the members from the rows of the members table."""
    return [Member.from_wire(decode_trusted(row)) for key, row in rows if key != _IDS_KEY]


def requires_keys_in(rows: Iterable[tuple[bytes, bytes]]) -> bool:
    """Return the `requires_keys` flag from the members table: whether certificates need a registered key."""
    return any(Membership.from_wire([(), *decode_trusted(row)]).requires_keys for key, row in rows if key == _IDS_KEY)


def membership_rows(membership: Membership) -> list[tuple[bytes, bytes]]:
    """Return the rows of the members table in key order: the row `_IDS_KEY`, and one for each member."""
    _, *ids = membership.to_wire()
    members = [(ID_KEY.pack(member.id), encode(member._to_wire())) for member in membership.members]
    return sorted([(_IDS_KEY, encode(ids)), *members])
