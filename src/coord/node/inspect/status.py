"""Builds a member's own status, and the results of its readiness checks."""

from __future__ import annotations

from typing import Any

from coord import __version__, errors
from coord.errors import ApiError, Unavailable
from coord.node.core.states import TABLE, Check, State
from coord.node.node import Node
from coord.remedies import Remedy, advice, joined
from coord.types import AlarmType, Role


def status(node: Node) -> dict[str, Any]:
    """Return the fields of `endpoint status`, with etcd's names and in the order in which they are encoded."""
    return {
        "version": __version__,
        "dbSize": node.quota.size_bytes,
        "dbSizeInUse": node.quota.in_use_bytes,
        "dbSizeQuota": node.options.quota_bytes,
        "leader": node.raft.leader_id,
        "raftIndex": node.raft.log.committed,
        "raftTerm": node.raft.term,
        "raftAppliedIndex": node.machine.applied_index,
        "errors": _status_errors(node),
        "isLearner": node.raft.role is Role.LEARNER,
        "clusterVersion": node.machine.version,
        "knownVersion": node.options.release.knows,
        "neededVersion": node.upgrade.needs,
        "risesInSeconds": node.upgrade.rises_in_s(),
        "backupAgeSeconds": node.backup_schedule.age_s,
        "plainLinks": node.env.count_plain_links(),
        "state": node.life_cycle.state.value,
    }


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


def _status_errors(node: Node) -> list[str]:
    checks = health(node)
    found = []
    if why := checks[Check.LINEARIZABLE_READ] or checks[Check.JOINED]:
        found.append(why.text)
    found.extend(f"memberID:{member:x} alarm:{AlarmType(kind).name} " for member, kind in node.quota.alarms())
    if corruption := checks[Check.DATA_CORRUPTION]:
        found.append(corruption.text)
    return [*found, *node.warnings.values()]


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


def why_stalled(node: Node, stall_s: float) -> dict[str, object]:
    """Return the fields for the log event about a stall of the event loop that has just ended: duration and cause."""
    cause = node.env.explain_stall(stall_s)
    return {"ms": round(stall_s * 1000, 1), **cause}
