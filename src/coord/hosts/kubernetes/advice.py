"""Gives advice for Kubernetes in a node's log, in place of the advice for ordinary hosts.

A pod has no systemd, and nobody can stop its node to work on its files. The writer of a message names its `Remedy`, and
the advice is exchanged where the message is logged. `tests/hosts/kubernetes/test_advice.py` finds advice for hosts that
names no remedy.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import frozen

from coord.hosts.kubernetes.release import Release
from coord.reasons import Reason, code_of
from coord.remedies import Remedy, joined, split_advice

# The following texts tell a Kubernetes operator how to give a member an empty data directory. Data cannot be moved
# aside in a pod that is not running, so each text says when it is safe to delete the PersistentVolumeClaim instead.
# It is safe if another pod is ready: that pod is part of a working quorum, which holds every acknowledged write.
#
# Kubernetes recreates the deleted pod and claim under the same names. Without `--wait=false`, kubectl can mistake the
# new ones for the old, and wait forever for them to disappear.
_EMPTY_OWN: Final = (
    "if another pod is ready, run '{kubectl} delete pvc/data-{pod} pod/{pod} --wait=false', and the pod then copies "
    "the data from the other members. If no other pod is ready, or this is the only member, keep the volume, which "
    "may have the last copy of the data, and see 'Restore a backup' in kubernetes.md of the manual"
)
_EMPTY_NAMED: Final = (
    "run '{kubectl} delete pvc/data-POD pod/POD --wait=false' for each affected pod, which then copies the data from "
    "the other members. That deletes the pod's own data and cannot be undone, so do it only if one of the remaining "
    "pods has all the data that you want"
)
_GO_ON_WITH_ONE: Final = (
    "run '{kubectl} exec POD -- coord snapshot save --consistency=s /backups/last.snapshot' for the pod with the "
    "newest data. Only if that succeeds, run '{kubectl} delete pvc/data-POD pod/POD --wait=false' for each pod that "
    "has data, and set the chart value restore=POD/last.snapshot"
)
_REMEDIES: Final = {
    Remedy.ADD_MEMBER: (
        "members can only be added by raising the chart value 'size'. Upgrade the Helm release with the size that "
        "you want. If you have used 'kubectl scale', first run '{kubectl} scale statefulset/{name} --replicas={size}'"
    ),
    Remedy.CHECK_DATA_DIR: _EMPTY_OWN,
    Remedy.CORRECT_PEER_URLS: "this resolves itself once the Kubernetes DNS has the pods' new addresses",
    Remedy.EMPTY_NAMED_MEMBERS: _EMPTY_NAMED,
    Remedy.KEEP_ONE_CLUSTER: f"keep one of them, and for the others {_EMPTY_NAMED}",
    Remedy.MOUNT_FOR_WRITING: "check the volume with '{kubectl} describe pod/{pod}'",
    Remedy.REJOIN_AFTER_STOP: f"To rejoin, {_EMPTY_OWN}",
    Remedy.REMOVE_DEAD_MEMBER: "run '{kubectl} get pods' to see why that member's pod is down",
    Remedy.REPLACE_AND_DISARM: f"{_EMPTY_NAMED}. Then run '{{kubectl}} exec {{pod}} -- coord alarm disarm'",
    Remedy.REPLACE_DAMAGED_DATA: _EMPTY_OWN,
    Remedy.REPLACE_DAMAGED_LOG: f"To replace this member, {_EMPTY_OWN}",
    Remedy.REUSE_HOST: "its pod moves the old data aside automatically",
    Remedy.START_MEMBERS: (
        "Without a leader, check why the other pods are not ready. If most of them have lost their data, "
        f"{_GO_ON_WITH_ONE}"
    ),
    Remedy.STOP_ORIGINAL_CLUSTER: f"If none does, {_EMPTY_NAMED}",
    Remedy.UPDATE_ADDRESS: "check the DNS and the network policies of Kubernetes",
}
_SCALED: Final = (
    "If 'kubectl scale' has removed pods, run '{kubectl} scale statefulset/{name} --replicas={size}': members can "
    "only be removed by lowering the chart value 'size'"
)
_ADDITIONS: Final = {
    "peer.link.failed": ("error", _SCALED),
    "cluster.leader.missing": (
        "reason",
        f"{_SCALED}. If the volume claims are from a larger cluster, first set 'size' to that cluster's size",
    ),
}
"""Maps a log event to (field name, advice to append to that field)."""
_FIELDS: Final = ("reason", "reasons", "error", "remedy")


@frozen
class Advice:
    """Rewrites the remedies that one pod's log events suggest, from commands for ordinary hosts to Kubernetes ones.

    `size` returns the cluster size configured in the Helm chart.
    """

    release: Release
    pod: str
    size: Callable[[], int]

    def in_fields(self, event: str, fields: dict[str, Any]) -> dict[str, Any]:
        """Return the fields of a log event, with their advice rewritten or extended for Kubernetes."""
        changed = {name: self._in_value(fields[name]) for name in _FIELDS if fields.get(name)}
        name, addition = _ADDITIONS.get(event, ("", ""))
        if name in changed:
            changed[name] = Reason(f"{_text(changed[name])}. {self._filled(addition)}", code_of(changed[name]))
        return {**fields, **changed}

    def _in_value(self, value: Any) -> Any:
        if isinstance(value, list | tuple):
            return [self._in_value(item) for item in value]
        problem, remedy = split_advice(_text(value))
        return value if remedy is None else Reason(problem + self._filled(_REMEDIES[remedy]), code_of(value))

    def _filled(self, remedy: str) -> str:
        return remedy.format(kubectl=self.release.kubectl, name=self.release.name, pod=self.pod, size=self.size())


def _text(value: object) -> str:
    """Return a field's value as text, formatting an exception in the same way as the log does."""
    return joined(f"{type(value).__name__}: ", str(value)) if isinstance(value, BaseException) else str(value)
