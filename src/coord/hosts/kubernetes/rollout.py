"""Works around two problems of StatefulSet updates.

Kubernetes stops pods that the quorum needs, and it waits forever for pods that cannot become ready without a quorum.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import define, field

from coord.command_base.errors import NotYetError
from coord.command_base.wait import Wait
from coord.errors import CoordError
from coord.hosts.kubernetes.api import Api, DeniedError, Object
from coord.hosts.kubernetes.members import Members
from coord.hosts.kubernetes.release import SIZE_MAX, Release, StatefulSet

TAKEOVER_S: Final = 45.0
"""How long to wait for a chart Job or an election to get a stalled StatefulSet update moving. After that, this module
deletes outdated pods, or removes surplus members, itself."""


@define
class Rollout:
    """Keeps StatefulSet updates from breaking the quorum or getting stuck.

    Methods raise `CommandError`, and can be retried.
    """

    release: Release
    api: Api
    say: Callable[[str], None]
    _was_beyond_size: bool = field(default=False, init=False)

    def unblock(self, stateful_set: StatefulSet, waited_s: float) -> None:
        """Delete outdated pods that are not contributing to a quorum, so that Kubernetes recreates them.

        Kubernetes only replaces the next pod when the previous one is ready, which needs a quorum. So an update meant
        to repair a cluster without a quorum would never get past its first pod.
        """
        pods = self._pods(stateful_set)
        outdated = [name for name, pod in pods.items() if _is_outdated(pod, stateful_set)]
        # An outdated pod that is running may still regain its quorum. Only replace it if no pod is ready after a long
        # wait, and an updated pod is running, which shows that the new pod template works.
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
        """Block until `pod` may stop safely.

        This is needed because `kubectl apply` stops pods before any Job has run.
        """
        wait = Wait(pause_s_max=1.0)
        # `members` queries this pod's own node. If that node has no quorum, or has exited because it was removed, there
        # is nothing to wait for.
        with suppress(CoordError):
            has_answered = False
            while True:
                try:
                    if self.may_stop(pod, members, wait.waited_s):
                        return
                    has_answered = True
                except NotYetError as error:
                    # If access is denied before any check has succeeded, assume that an uninstallation has deleted the
                    # service account, and stop waiting. Later denials and other temporary errors, such as a busy or
                    # unreachable API server, are retried.
                    if isinstance(error, DeniedError) and not has_answered:
                        raise
                wait.pause()

    def may_stop(self, pod: str, members: Members, waited_s: float) -> bool:
        """Return False while the quorum still needs `pod`, which a scale-down or an update is stopping.

        Raises `CoordError`.
        """
        stateful_set = self.release.stateful_set(self.api)
        own = self.api.get("pods", self.release.namespace, pod)
        if stateful_set is None or own is None:
            return True
        if not stateful_set.revision and waited_s < TAKEOVER_S:
            return False
        stays = pod in self.release.pods(stateful_set.size)
        self._was_beyond_size |= not stays
        if not self._was_beyond_size and not _is_outdated(own, stateful_set):
            # The pod is not being stopped by a scale-down or an update, so do not delay it. Either it is being evicted,
            # which obeys the PodDisruptionBudget, or somebody has deliberately deleted it.
            return True
        voters = {self.release.pod(ordinal) for ordinal in members.voters()}
        if pod not in voters:
            return True
        if stays:
            ready = {name for name, one in self._pods(stateful_set).items() if _is_ready(one)}
            if self._was_beyond_size:
                # The cluster size was lowered and then raised again, but a pod's deletion cannot be cancelled, so
                # several voters may be terminating and waiting for each other. Count those with lower ordinals as
                # ready, so that they stop one at a time, highest first.
                ending = self._pods(stateful_set, are_ending=True)
                ready |= {name for name, one in ending.items() if name < pod and _is_running(one)}
            others = voters - {pod}
            return others <= ready or len(others & ready) > len(voters) // 2
        if waited_s >= TAKEOVER_S:
            # The cluster is being scaled down, but no chart Job has removed the surplus members. The kubelet will kill
            # this pod after its grace period, so the pod removes them itself.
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
    """Return True if the pod's `coord` container is running, ignoring any sidecars.

    A container in a crash loop also runs now and then, so after a restart it only counts once Kubernetes reports it as
    started.
    """
    return any(
        one["name"] == "coord" and "running" in one["state"] and (one.get("started", True) or not one["restartCount"])
        for one in pod["status"].get("containerStatuses", ())
    )
