"""The object names and URLs of a Helm release, on which the chart's templates and this code must agree."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.hosts.kubernetes.api import Api

SIZE_MAX: Final = 7
FOUNDED: Final = "founded"
"""The key that the Jobs add to the release's ConfigMap once its cluster has served. The key outlasts all volumes, so
empty pods can tell the loss of those from a first installation. Uninstalling deletes it with the ConfigMap."""


@frozen
class StatefulSet:
    """The configuration and rollout status of a release's StatefulSet.

    It does not say which pods are cluster members.
    """

    size: int
    """The chart value `size`. It can differ from `replicas`, which is all that `kubectl scale` and the Jobs change."""
    template: str
    """A hash of the StatefulSet's pod template. If it changes, the pods are restarted."""
    storage: str
    """A hash of the chart value `storage`."""
    replicas: int
    ready: int
    revision: str
    """The StatefulSet revision that the pods are being updated to. Empty until Kubernetes has observed the latest
    change."""
    is_updating: bool


@frozen
class Release:
    """One installation of the Helm chart. Its StatefulSet and its client Service are both called `name`."""

    name: str
    namespace: str

    @property
    def service(self) -> str:
        """The DNS name of the Service that routes clients to the ready pods."""
        return f"{self.name}.{self.namespace}.svc"

    @property
    def service_url(self) -> str:
        """The URL of the release's client Service."""
        return f"https://{self.service}:7379"

    @property
    def kubectl(self) -> str:
        """The `kubectl -n NAMESPACE` prefix for commands suggested in messages."""
        return f"kubectl -n {self.namespace}"

    @property
    def account(self) -> str:
        """The name of the hooks' service account."""
        return f"{self.name}-setup"

    @property
    def ca_copy(self) -> str:
        """The name of the Secret that holds a copy of the CA in use.

        The name contains a dot so that it cannot clash with the chart's other Secrets. Those are named after the Helm
        release and the entries of the chart value `teams`, which have no dots.
        """
        return f"{self.name}-ca.active"

    def stateful_set(self, api: Api) -> StatefulSet | None:
        """Return the StatefulSet, if the chart has made one."""
        found = api.get("statefulsets", self.namespace, self.name)
        if found is None or "coord/size" not in (declared := found["metadata"].get("annotations", {})):
            return None
        status = found.get("status", {})
        is_observed = status.get("observedGeneration") == found["metadata"].get("generation")
        return StatefulSet(
            size=int(declared["coord/size"]),
            template=declared.get("coord/template", ""),
            storage=declared.get("coord/storage", ""),
            replicas=found["spec"]["replicas"],
            ready=status.get("readyReplicas", 0),
            revision=status.get("updateRevision", "") if is_observed else "",
            is_updating=status.get("currentRevision") != status.get("updateRevision"),
        )

    def pod(self, ordinal: int) -> str:
        """Return the name of the pod with this ordinal, which is also its member's name."""
        return f"{self.name}-{ordinal}"

    def pods(self, size: int) -> list[str]:
        """Return the names of the pods of a cluster with `size` members."""
        return [self.pod(ordinal) for ordinal in range(size)]

    def client_url(self, pod: str) -> str:
        """Return the client URL of one pod."""
        return f"https://{self._host(pod)}:7379"

    def peer_url(self, pod: str) -> str:
        """Return the peer URL of one pod."""
        return f"https://{self._host(pod)}:7380"

    def secret(self, team: str) -> str:
        """Return the name of the Secret with a team's profile."""
        return f"{self.name}-{team}"

    def _host(self, pod: str) -> str:
        return f"{pod}.{self.name}-peers.{self.namespace}.svc"
