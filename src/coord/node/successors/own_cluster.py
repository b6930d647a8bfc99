"""What a running member knows of its own cluster, for the choice between that and a related one (S49).

Whether a successor has been used is read from its log. So the fact is durable before the first answer, and costs a
write nothing. It also stays true if an older release has served from the directory in between.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from attrs import define

from coord.codec import decode_trusted
from coord.mvcc.machine import read_entry
from coord.node.core.context import Part
from coord.protocol.entries import Member, Membership
from coord.protocol.invites import parse_record
from coord.protocol.ops import EntryKind, Op
from coord.store.lineage import Quorum

_ON_JOIN_TOKENS: Final = (Op.ROLE_ADD, Op.ROLE_DELETE, Op.USER_DELETE)


@define(eq=False, repr=False)
class OwnCluster(Part):
    """`halt` must keep the node from answering any further write."""

    members: Callable[[], Mapping[int, Member]]
    halt: Callable[[], None]
    on_choice: Callable[[], None]
    is_leading: Callable[[], bool]
    has_replayed: Callable[[], bool]
    """Returns whether all is applied that was known to be committed at the start."""
    _unused_to: int = 0
    """No entry up to here is a use."""
    _first_use: int = 0

    def is_used(self, *, is_durable: bool = False) -> bool:
        """Return False only if this member's log shows that it is alone, and that no client has written.

        With `is_durable`, an entry counts only if a power cut cannot undo it.
        """
        log = self.raft.log
        first_index = self.env.directory.lineage.first_index
        self._unused_to = max(self._unused_to, first_index)
        if not first_index or self._unused_to < log.base_index or self._has_others(self.machine.membership):
            return True
        if not self._first_use:
            for index, _, data in log.slice(self._unused_to + 1, log.last_index):
                if self._is_use(*read_entry(index, data)):
                    self._first_use = index
                    break
                self._unused_to = index
        return 0 < self._first_use <= (log.persisted_index if is_durable else log.last_index)

    def quorums(self) -> tuple[Quorum, ...]:
        """Return which other members must run, so that the cluster can serve. A joint configuration has two."""
        configuration = self.raft.configuration
        members = self.members()
        found = []
        for voters in filter(None, (configuration.voters, configuration.outgoing)):
            counted = voters - configuration.blank
            others = sorted((counted - {self.member_id}) & members.keys())
            needed = len(voters) // 2 + 1 - (self.member_id in counted)
            found.append(Quorum(needed, tuple(members[one].peer_urls for one in others)))
        return tuple(found)

    def _is_use(self, kind: int, _: Any, body: Any) -> bool:
        if kind == EntryKind.MEMBERS:
            return self._has_others(Membership.from_wire(decode_trusted(body)))
        return kind == EntryKind.WRITES and not all(is_setup(write) for frame in body for write in frame.decoded or ())

    def _has_others(self, membership: Membership) -> bool:
        """A recovery keeps places for the lost members. They count once somebody has taken one."""
        others = (one for one in membership.members if one.id != self.member_id)
        return any(one.incarnation or one.key or not one.is_learner for one in others)


def is_setup(write: Any) -> bool:
    """Return whether `coord recover` and `coord init --from` make this write themselves, so that it is no use."""
    match write:
        case [_, Op.REGISTER | Op.AUTH_ENABLE, *_]:
            return True
        case [_, Op.USER_ADD | Op.USER_GRANT, _, ["root", *_]]:
            return True
        case [_, op, _, [str(name), *_]] if op in _ON_JOIN_TOKENS:
            return parse_record(name) is not None
    return False
