"""What a member says of itself: its status, and the checks of its health."""

from __future__ import annotations

from typing import Any

from coord import __version__, errors
from coord.errors import ApiError
from coord.node.node import Node
from coord.types import AlarmType, Role


def status(node: Node) -> dict[str, Any]:
    """Return the fields of `endpoint status`, with etcd's names and in the order of the wire."""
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
    remedy = _corrupt_remedy(node)
    return {
        "data_corruption": errors.corrupt(remedy) if remedy else None,
        "serializable_read": None,
        "linearizable_read": _why_not_ready(node),
        "non_learner": errors.not_for_learner() if node.raft.role is Role.LEARNER else None,
        "joined": None if _is_joined(node) else errors.not_joined(),
    }


def _is_joined(node: Node) -> bool:
    """Return whether this member's vote counts. Until then, losing another member may cost the quorum."""
    return bool(node.machine.cluster_id) and not node.publication.is_blank


def _why_not_ready(node: Node) -> ApiError | None:
    if node.rejoin.is_rejoining:
        return errors.rolled_back(node.name, node.readiness.missing())
    return node.readiness.why_not_ready()


def _status_errors(node: Node) -> list[str]:
    found = []
    if (why := _why_not_ready(node)) is not None:
        found.append(why.text)
    elif not _is_joined(node):
        found.append(errors.not_joined().text)
    found.extend(f"memberID:{member:x} alarm:{AlarmType(kind).name} " for member, kind in node.quota.alarms())
    if remedy := _corrupt_remedy(node):
        found.append(errors.corrupt(remedy).text)
    return [*found, *node.warnings.values()]


def _corrupt_remedy(node: Node) -> str:
    alarms, members = node.machine.alarms, node.machine.members
    if not node.machine.is_corrupt:
        return ""
    names = [
        row.name or f"{member:x}" for member, row in sorted(members.items()) if (member, AlarmType.CORRUPT) in alarms
    ]
    disarm = "run 'coord alarm disarm'"
    if not names:
        return f"the member that differed is gone: {disarm}"
    if len(names) * 2 < len(members):
        return f"{', '.join(names)} differs from the others: replace it, then {disarm}"
    remedy = f"find out which is right, replace the others, then {disarm}"
    return f"{', '.join(names)} differ, and no majority agrees: {remedy}"


def why_stalled(node: Node, stall_s: float) -> dict[str, object]:
    """Return the fields of an event about a stall of the loop that has just ended."""
    cause = node.env.explain_stall(stall_s)
    return {"ms": round(stall_s * 1000, 1), **cause}
