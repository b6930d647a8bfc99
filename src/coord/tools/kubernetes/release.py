"""The names and places that the chart's templates and its programs agree on."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.tools.kubernetes.api import Api

SIZE_MAX: Final = 7


@frozen
class StatefulSet:
    """What a release's StatefulSet declares, and how far its pods are. Only the cluster knows its members."""

    size: int
    """The value size. `kubectl scale` and the Jobs change only `replicas`."""
    template: str
    """A hash of the pod template."""
    storage: str
    """A hash of the value storage."""
    replicas: int
    ready: int
    revision: str
    """The revision that all pods shall have. Empty until Kubernetes has seen the last change."""
    is_updating: bool


@frozen
class Release:
    """One installation of the chart. Its StatefulSet and its Service for clients have its name."""

    name: str
    namespace: str

    @property
    def service(self) -> str:
        """The host name that leads to the ready pods."""
        return f"{self.name}.{self.namespace}.svc"

    @property
    def service_url(self) -> str:
        """Where programs connect."""
        return f"https://{self.service}:7379"

    @property
    def kubectl(self) -> str:
        """The beginning of a command in a message."""
        return f"kubectl -n {self.namespace}"

    @property
    def account(self) -> str:
        """The name of the hooks' service account."""
        return f"{self.name}-setup"

    @property
    def ca_copy(self) -> str:
        """The Secret with the CA in use. No name of a team or of a release has a dot."""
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
        """Return the name of a pod, which is that of its member too."""
        return f"{self.name}-{ordinal}"

    def pods(self, size: int) -> list[str]:
        """Return the names of the pods."""
        return [self.pod(ordinal) for ordinal in range(size)]

    def client_url(self, pod: str) -> str:
        """Return where one pod takes clients."""
        return f"https://{self._host(pod)}:7379"

    def peer_url(self, pod: str) -> str:
        """Return where one pod takes other members."""
        return f"https://{self._host(pod)}:7380"

    def secret(self, team: str) -> str:
        """Return the name of the Secret with a team's profile."""
        return f"{self.name}-{team}"

    def _host(self, pod: str) -> str:
        return f"{pod}.{self.name}-peers.{self.namespace}.svc"
