"""Says for each readiness check of a member why it fails, and what to do about that."""

from __future__ import annotations

from coord import errors
from coord.errors import ApiError, Unavailable
from coord.node.core.states import TABLE, Check, State
from coord.node.node import Node
from coord.remedies import Remedy, advice, joined
from coord.types import AlarmType


def health(node: Node) -> dict[str, ApiError | None]:
    """Return for each check of `/readyz` why it fails, or None."""
    failed = {check: _why_failed(node, check, state) for check, state in node.life_cycle.failed_checks().items()}
    return {check.value: failed.get(check) for check in Check}


def _why_failed(node: Node, check: Check, state: State) -> ApiError:
    """Return the error that explains why a readiness check fails. The life cycle's table of states decides that."""
    if check is Check.DATA_CORRUPTION:
        return errors.corrupt(_corrupt_remedy(node))
    if check is Check.NON_LEARNER:
        return errors.not_for_learner()
    if check is Check.JOINED:
        return errors.not_joined()
    if node.rejoin.is_rejoining:
        return errors.rolled_back(node.name, node.readiness.missing())
    if (why := node.readiness.why_not_ready()) is not None:
        return why
    return Unavailable(f"etcdserver: {node.name} is in the state {state} until {TABLE[state].until}")


def _corrupt_remedy(node: Node) -> str:
    alarms = node.machine.alarms
    members = node.machine.members
    names = [
        row.name or f"{member:x}" for member, row in sorted(members.items()) if (member, AlarmType.CORRUPT) in alarms
    ]
    disarm = "'coord alarm disarm'"
    if not names:
        return f"the member whose data differed is no longer in the cluster: run {disarm}"
    if len(names) * 2 < len(members):
        return joined(
            f"{', '.join(names)} has different data than the other members: ",
            advice(Remedy.REPLACE_AND_DISARM, f"replace it, then run {disarm}"),
        )
    return joined(
        f"{', '.join(names)} have different data, and no majority agrees: find out which member has the correct data, ",
        advice(Remedy.REPLACE_AND_DISARM, f"replace the others, then run {disarm}"),
    )
