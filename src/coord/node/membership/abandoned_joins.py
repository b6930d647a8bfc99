"""Removes the learners that `coord join` added to the cluster, if the join was never completed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import define, field

from coord.mvcc.auth.invitations import used_by
from coord.node.core.context import Part
from coord.node.membership.membership import Done
from coord.protocol.access.invites import parse_record
from coord.protocol.entries import Member
from coord.protocol.ops import Method

SILENCE_S: Final = 60.0
"""How long a learner must be disconnected before it may be removed. A learner may still be copying data when its join
token expires, so it gets this much time for a restart."""


@define(eq=False, repr=False)
class AbandonedJoins(Part):
    """Removes abandoned learners while this member leads. An instance lasts for one term of leadership.

    `change` queues a membership change.
    """

    change: Callable[[int, list[Any], Done], None]
    is_linked: Callable[[int], bool]
    _due_at: dict[int, float] = field(factory=dict)
    """For each disconnected learner: the time at which to check next whether its join token has expired."""

    def check(self) -> None:
        """Remove learners that have been disconnected for a while and whose join tokens have expired.

        Call this about once a second.
        """
        now = self.clock()
        silent = [one for one in self.machine.members.values() if one.is_learner and not self.is_linked(one.id)]
        self._due_at = {one.id: self._due_at.get(one.id, now + SILENCE_S) for one in silent}
        for learner in silent:
            if self._due_at[learner.id] <= now:
                self._due_at[learner.id] = now + SILENCE_S
                self._remove_if_expired(learner)

    def _remove_if_expired(self, learner: Member) -> None:
        auth = self.machine.auth
        records = list(used_by(auth, learner))
        tokens = list(filter(None, map(parse_record, records)))
        is_of_join = any(record in auth.users[record].roles for record in records)
        if is_of_join and all(expires_at <= self.env.wall_clock() for _, expires_at in tokens):
            self.log("cluster.learner.expired", member=learner.id, name=learner.name or tokens[0][0])
            self.change(Method.MEMBER_REMOVE, [[learner.id]], lambda _: None)
