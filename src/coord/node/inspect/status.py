"""Builds a member's own status."""

from __future__ import annotations

from typing import Any

from coord import __version__
from coord.node.core.states import Check
from coord.node.inspect.readiness_checks import health
from coord.node.node import Node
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


def _status_errors(node: Node) -> list[str]:
    checks = health(node)
    found = []
    if why := checks[Check.LINEARIZABLE_READ] or checks[Check.JOINED]:
        found.append(why.text)
    found.extend(f"memberID:{member:x} alarm:{AlarmType(kind).name} " for member, kind in node.quota.alarms())
    if corruption := checks[Check.DATA_CORRUPTION]:
        found.append(corruption.text)
    return [*found, *node.warnings.values()]
