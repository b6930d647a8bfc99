"""An API server and a cluster in memory, for the chart's Jobs."""

from copy import deepcopy
from types import SimpleNamespace
from typing import Any
from urllib.parse import unquote

from attrs import define, field

from coord.command_base.errors import NotYetError
from coord.errors import Unavailable
from coord.hosts.kubernetes.api import Api, DeniedError
from coord.hosts.kubernetes.release import Release
from coord.protocol.entries import Member

RELEASE = Release("locks", "infra")


@define
class FakeApi(Api):
    """`objects` are by NAMESPACE/KIND/NAME. It refuses each request that has one of the texts in `forbidden`."""

    release: Release = RELEASE
    objects: dict[str, Any] = field(factory=dict)
    deleted: list[str] = field(factory=list)
    forbidden: tuple[str, ...] = ()

    @property
    def running(self) -> Any:
        return self.objects[f"infra/statefulsets/{self.release.name}"]

    def run(self, size: int = 3, ready: int = 3, update: str = "1") -> None:
        """Make the objects that are no hooks."""
        self.objects[f"infra/statefulsets/{self.release.name}"] = {
            "metadata": {"annotations": {"coord/size": str(size), "coord/template": "old", "coord/storage": "old"}},
            "spec": {"replicas": size},
            "status": {"readyReplicas": ready, "currentRevision": "1", "updateRevision": update},
        }
        config = {"metadata": {"uid": "u1", "labels": {"coord/values": "d1"}}, "data": {"values": "{}"}}
        self.objects.setdefault(f"infra/configmaps/{self.release.name}", config)

    def make_hooks(self, digest: str = "d1", *, is_rollback: bool = False) -> None:
        for kind in ("serviceaccounts", "configmaps"):
            self.objects[f"infra/{kind}/{self.release.account}"] = {"metadata": {"labels": {"coord/values": digest}}}
        if is_rollback:
            del self.objects[f"infra/configmaps/{self.release.account}"]

    def make_pods(self, *states: str) -> None:
        """Each state has some of the words old, running, starting, again, ready and ending."""
        for name, state in zip(self.release.pods(len(states)), states, strict=True):
            metadata = {"uid": name, "labels": {"controller-revision-hash": "0" if "old" in state else "1"}}
            if "ending" in state:
                metadata["deletionTimestamp"] = "now"
            own = {"running": {}} if "running" in state or "ready" in state else {"waiting": {}}
            containers = [{"name": "sidecar", "state": {"running": {}}}, {"name": "coord", "state": own}]
            containers[1] |= {"started": "starting" not in state, "restartCount": int("again" in state)}
            conditions = [{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": str("ready" in state)}]
            status = {"conditions": conditions, "containerStatuses": containers}
            self.objects[f"infra/pods/{name}"] = {"metadata": metadata, "status": status}

    def request(self, method: str, path: str, body: Any = None) -> Any:
        key = unquote(path.partition("/namespaces/")[2])
        if any(text in f"{method} {key}" for text in self.forbidden):
            raise DeniedError(f"{method} {key} is forbidden")
        if method == "POST" and self.objects.setdefault(f"{key}/{body['metadata']['name']}", body) is not body:
            raise NotYetError("it exists already")
        if method in ("PATCH", "PUT"):
            for part, fields in body.items():
                self.objects[key.removesuffix("/scale")][part] |= fields
        if method == "DELETE":
            self.deleted.append(key.removeprefix("infra/"))
            self.objects.pop(key, None)
        return deepcopy(self.objects.get(key))


@define
class FakeCluster:
    """Only the members. It has a quorum while most voters have pods, and raises each of `errors` at one change."""

    api: FakeApi
    members: list[Member] = field(factory=list)
    errors: list[Exception] = field(factory=list)
    removals: list[tuple[int, ...]] = field(factory=list)
    is_stuck: bool = False

    def found(self, size: int) -> None:
        urls = {pod: RELEASE.peer_url(pod).replace("https", "http") for pod in RELEASE.pods(size)}
        self.members = [Member(number, pod, (url,), ()) for number, (pod, url) in enumerate(urls.items())]

    def __enter__(self) -> FakeCluster:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def member_list(self, *, linearizable: bool, timeout: float) -> Any:
        pods = RELEASE.pods(self.api.running["spec"]["replicas"])
        up = [one.name in pods or f"infra/pods/{one.name}" in self.api.objects for one in self.members if one.name]
        if not self.members or (linearizable and (self.is_stuck or sum(up) <= len(up) // 2)):
            raise Unavailable("no leader")
        return SimpleNamespace(members=list(self.members))

    def member_add(self, urls: list[str]) -> None:
        if self.errors:
            raise self.errors.pop(0)
        self.members.append(Member(100 + len(self.members), "", tuple(urls), (), is_learner=True))

    def member_remove(self, *ids: int) -> None:
        if self.errors:
            raise self.errors.pop(0)
        self.removals.append(ids)
        self.members = [member for member in self.members if member.id not in ids]
