"""Rewrites the advice in a node's log messages, which is written for ordinary hosts, into advice for Kubernetes.

A pod has no systemd, and nobody can stop its node to work on its files. Members also quote each other's error messages,
so the advice is rewritten at the point where it is logged. `tests/tools/kubernetes/test_advice.py` finds advice that
has no replacement here.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from attrs import frozen

from coord.reasons import Reason, code_of
from coord.tools.kubernetes.release import Release

# The following texts tell a Kubernetes operator how to give a member an empty data directory. Data cannot be moved
# aside in a pod that is not running, so each text says when it is safe to delete the PersistentVolumeClaim instead.
# It is safe if another pod is ready: that pod is part of a working quorum, which holds every acknowledged write.
#
# Kubernetes recreates the deleted pod and claim under the same names. Without `--wait=false`, kubectl can mistake the
# new ones for the old, and wait forever for them to disappear.
_EMPTY_OWN: Final = (
    "if another pod is ready, run '{kubectl} delete pvc/data-{pod} pod/{pod} --wait=false', and the pod gets the data "
    "from the others. If none is, or this is the only member, keep the volume, which may have the last copy, and see "
    "'Restore a backup' in kubernetes.md of the manual"
)
_EMPTY_NAMED: Final = (
    "run '{kubectl} delete pvc/data-POD pod/POD --wait=false' for each such pod, and it gets the data from the "
    "others. That cannot be undone, so do it only if a pod that stays has all the data that you want"
)
_GO_ON_WITH_ONE: Final = (
    "run '{kubectl} exec POD -- coord snapshot save --consistency=s /backups/last.snapshot' for the pod with the "
    "newest data. Only if that succeeds, run '{kubectl} delete pvc/data-POD pod/POD --wait=false' for each pod that "
    "has data, and set the chart's value restore=POD/last.snapshot"
)
_REMEDIES: Final = {
    "Without a leader, start the members": (
        f"Without a leader, see why the other pods are not ready. If most have lost their data, {_GO_ON_WITH_ONE}"
    ),
    "'coord recover' makes a cluster of this member": _GO_ON_WITH_ONE,
    "(else )?add it with 'coord member add": (
        "only the chart's value size adds members. Upgrade the release with the size that you want. After "
        "'kubectl scale', first run '{kubectl} scale statefulset/{name} --replicas={size}'"
    ),
    "remove a dead member before adding another": "see with '{kubectl} get pods' why that pod is down",
    "stop it; to use the host again": "its pod moves that data aside by itself",
    "To rejoin, stop this node": f"To rejoin, {_EMPTY_OWN}",
    "Restore this member from the others": f"To replace this member, {_EMPTY_OWN}",
    "keep a copy of its data directory, then remove|remove this member from the cluster and": _EMPTY_OWN,
    "check --data-dir, and put": _EMPTY_OWN,
    # These patterns match both "move" and "empty" in advice about the data directory. Members running earlier releases
    # say "empty", and this node logs their error messages too.
    "remove it with 'coord member remove|(empty|move|move aside) (its|the) --data-dir": _EMPTY_NAMED,
    "stop (it; to make this host|them, (empty|move) their)": _EMPTY_NAMED,
    "replace (it|the others), then run": (f"{_EMPTY_NAMED}. Then run '{{kubectl}} exec {{pod}} -- coord alarm disarm'"),
    "keep one of them, stop the others": f"keep one of them, and for the others {_EMPTY_NAMED}",
    "If none does, stop all its nodes": f"If none does, {_EMPTY_NAMED}",
    "Run 'systemctl stop coord'": f"Choose the members that you give up, and {_EMPTY_NAMED}",
    "if it has moved, use 'coord member update": "check the DNS of Kubernetes, and its network policies",
    "correct the peer URLs, see": "this passes when the DNS of Kubernetes has the new addresses of the pods",
    "mount it for writing, and name it in ReadWritePaths": "check the volume with '{kubectl} describe pod/{pod}'",
}
"""Error messages end with advice for ordinary hosts, such as to run `systemctl`. This maps a regular expression for the
start of such advice to the equivalent advice for Kubernetes. Everything from the match to the end of the message is
replaced."""
_START: Final = re.compile("|".join(f"(?P<at{number}>{start})" for number, start in enumerate(_REMEDIES)))
_SCALED: Final = (
    "If 'kubectl scale' has removed pods, run '{kubectl} scale statefulset/{name} --replicas={size}': only the "
    "chart's value size removes members"
)
_ADDITIONS: Final = {
    "peer.link.failed": ("error", _SCALED),
    "cluster.leader.missing": ("reason", f"{_SCALED}. If the claims are from a larger cluster, set its size first"),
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

    def reword(self, text: str) -> str:
        """Return `text` with any advice for ordinary hosts replaced by advice for Kubernetes."""
        if (match := _START.search(text)) is None:
            return text
        remedy = list(_REMEDIES.values())[int(str(match.lastgroup).removeprefix("at"))]
        return text[: match.start()] + self._filled(remedy)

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
        text = _text(value)
        return value if (reworded := self.reword(text)) == text else Reason(reworded, code_of(value))

    def _filled(self, remedy: str) -> str:
        return remedy.format(kubectl=self.release.kubectl, name=self.release.name, pod=self.pod, size=self.size())


def _text(value: object) -> str:
    """Return a field's value as text, formatting an exception in the same way as the log does."""
    return f"{type(value).__name__}: {value}" if isinstance(value, BaseException) else str(value)
