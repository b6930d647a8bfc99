"""Makes up for two habits of a StatefulSet: it stops pods that a quorum needs, and waits for pods that lack one."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import define, field

from coord.errors import CoordError
from coord.tools.errors import NotYetError
from coord.tools.kubernetes.api import Api, DeniedError, Object
from coord.tools.kubernetes.members import Members
from coord.tools.kubernetes.release import SIZE_MAX, Release, StatefulSet
from coord.tools.wait import Wait

TAKEOVER_S: Final = 45.0
"""How long the work is left to a Job, or to an election."""


@define
class Rollout:
    """All methods raise `CommandError`, and may be repeated."""

    release: Release
    api: Api
    say: Callable[[str], None]
    _was_beyond_size: bool = field(default=False, init=False)

    def unblock(self, stateful_set: StatefulSet, waited_s: float) -> None:
        """Replace the outdated pods that count in no quorum.

        Kubernetes replaces the next pod only when the last one is ready, which needs a quorum. So an update that mends
        a cluster without a quorum would never get beyond its first pod.
        """
        pods = self._pods(stateful_set)
        outdated = [name for name, pod in pods.items() if _is_outdated(pod, stateful_set)]
        # A pod that runs may yet get its quorum back. It goes only for a template that has shown that it starts.
        is_stuck = (
            waited_s >= TAKEOVER_S
            and not any(map(_is_ready, pods.values()))
            and any(_is_running(pod) for name, pod in pods.items() if name not in outdated)
        )
        for name in outdated:
            if is_stuck or not _is_running(pods[name]):
                self.api.delete_pod(self.release.namespace, name, pods[name]["metadata"]["uid"])
                self.say(f"pod {name}: replace")

    def delay_stop(self, pod: str, members: Members) -> None:
        """Return once a pod may stop. `kubectl apply` stops pods before any Job has run."""
        wait = Wait(pause_s_max=1.0)
        # The pod's own node is asked. If it has no quorum, or has ended at its removal, there is nothing to wait for.
        with suppress(CoordError):
            has_answered = False
            while True:
                try:
                    if self.may_stop(pod, members, wait.waited_s):
                        return
                    has_answered = True
                except NotYetError as error:
                    # An uninstallation has deleted the account. A busy or silent API server says nothing of that.
                    if isinstance(error, DeniedError) and not has_answered:
                        raise
                wait.pause()

    def may_stop(self, pod: str, members: Members, waited_s: float) -> bool:
        """Return False while the quorum needs a pod that a smaller size or an update stops. Raises `CoordError`."""
        stateful_set = self.release.stateful_set(self.api)
        own = self.api.get("pods", self.release.namespace, pod)
        if stateful_set is None or own is None:
            return True
        if not stateful_set.revision and waited_s < TAKEOVER_S:
            return False
        stays = pod in self.release.pods(stateful_set.size)
        self._was_beyond_size |= not stays
        if not self._was_beyond_size and not _is_outdated(own, stateful_set):
            return True  # an eviction has asked the disruption budget, and a deletion is the operator's choice
        voters = {self.release.pod(ordinal) for ordinal in members.voters()}
        if pod not in voters:
            return True
        if stays:
            ready = {name for name, one in self._pods(stateful_set).items() if _is_ready(one)}
            if self._was_beyond_size:
                # The size is back, but no deletion can be undone. The pods that wait here go one by one, from the last.
                ending = self._pods(stateful_set, are_ending=True)
                ready |= {name for name, one in ending.items() if name < pod and _is_running(one)}
            others = voters - {pod}
            return others <= ready or len(others & ready) > len(voters) // 2
        if waited_s >= TAKEOVER_S:
            # No Job has come, and the kubelet will end this pod after its grace period.
            with suppress(CoordError):
                members.remove_beyond(stateful_set.size)
        return False

    def _pods(self, stateful_set: StatefulSet, *, are_ending: bool = False) -> dict[str, Object]:
        names = self.release.pods(min(stateful_set.replicas, SIZE_MAX))
        found = {name: self.api.get("pods", self.release.namespace, name) for name in names}
        return {
            name: pod for name, pod in found.items() if pod and ("deletionTimestamp" in pod["metadata"]) == are_ending
        }


def _is_outdated(pod: Object, stateful_set: StatefulSet) -> bool:
    return stateful_set.revision not in ("", pod["metadata"]["labels"].get("controller-revision-hash"))


def _is_ready(pod: Object) -> bool:
    return any(one["type"] == "Ready" and one["status"] == "True" for one in pod["status"].get("conditions", ()))


def _is_running(pod: Object) -> bool:
    """A pod may have sidecars. And a container that keeps crashing also runs now and then."""
    return any(
        one["name"] == "coord" and "running" in one["state"] and (one.get("started", True) or not one["restartCount"])
        for one in pod["status"].get("containerStatuses", ())
    )
