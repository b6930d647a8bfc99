"""Reports a node's state to `endpoint status` and to health checks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from coord import __version__, errors
from coord.errors import ApiError
from coord.types import AlarmType, Role

if TYPE_CHECKING:
    from coord.node.node import Node


def status_of(node: Node) -> dict[str, Any]:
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
        "errors": _errors(node),
        "isLearner": node.raft.role is Role.LEARNER,
        "clusterVersion": node.machine.version,
        "knownVersion": node.options.release.knows,
        "neededVersion": node.upgrade.needs,
        "risesInSeconds": node.upgrade.rises_in_s(),
        "backupAgeSeconds": node.backup_schedule.age_s,
        "plainLinks": node.count_plain_links(),
    }


def health_of(node: Node) -> dict[str, ApiError | None]:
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
    """Tell whether this member's vote counts. Until then, the loss of another one may cost the cluster its quorum."""
    return bool(node.machine.cluster_id) and not node.publication.is_blank


def _why_not_ready(node: Node) -> ApiError | None:
    if node.rejoin.is_rejoining:
        return errors.rolled_back(node.name, node.readiness.missing())
    if (why := node.readiness.why_not_ready()) is not None:
        return why
    if node.log_writer.is_write_full and not node.leadership.is_leading:
        # This member cannot write new entries, and will soon be behind. Clients do better with one that has room.
        return errors.no_space()
    # A write that has taken this long has kept every client waiting beyond its timeout.
    is_stuck = node.log_writer.writing_for_s(node.env.clock()) > node.options.request_timeout_s
    return errors.request_timed_out() if is_stuck else None


def _errors(node: Node) -> list[str]:
    found = []
    if node.rejoin.is_rejoining:
        found.append(errors.rolled_back(node.name, node.readiness.missing()).text)
    elif not node.raft.leader_id:
        found.append(node.readiness.no_leader().text)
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
    return (
        f"{', '.join(names)} differ, and no majority agrees: find out which is right, replace the others, then {disarm}"
    )
