"""The conditions under which a running member is in each state. `core/states.py` says what each state allows."""

from __future__ import annotations

from coord.node.core.states import Condition, State
from coord.node.membership.membership import configuration_of
from coord.node.node import Node
from coord.types import Role


def conditions_of(node: Node) -> dict[State, Condition]:
    """Return the condition of each state that a running member can have, besides `SERVING`."""

    def is_joining() -> bool:
        applied = configuration_of(node.machine, node.options.initial_configuration, node.member_id)
        return node.member_id in applied.blank and not (node.publication.is_known or node.publication.has_joined)

    def is_unconfirmed() -> bool:
        # S35: a member whose disk was rolled back may have to vote before it has finished rejoining. It must not count
        # as ready even then.
        return node.rejoin.is_rejoining or not node.cluster_id or node.readiness.why_not_ready() is not None

    return {
        State.REMOVED: node.removed.is_set,
        State.REJOINING: lambda: node.member_id in node.rejoin.blank() and not node.publication.is_known,
        State.JOINING: is_joining,
        State.LEARNER: lambda: node.raft.role is Role.LEARNER,
        State.CORRUPT: lambda: node.machine.is_corrupt,
        State.REPLAYING: lambda: node.replay.is_active,
        State.SUSPENDED: lambda: node.readiness.is_suspended,
        State.UNCONFIRMED: is_unconfirmed,
        State.NO_CLUSTER: lambda: not node.cluster_id,
        State.BELOW_FLOOR: lambda: node.revision_floor.is_due and node.revision_floor.is_awaited(),
    }
