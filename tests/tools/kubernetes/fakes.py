"""An API server and a cluster in memory, for the chart's Jobs."""

from types import SimpleNamespace
from typing import Any

from attrs import define, field

from coord.protocol.entries import Member
from coord.tools.errors import NotYetError


@define
class FakeApi:
    secrets: dict[tuple[str, str], dict[str, str]] = field(factory=dict)
    running: Any = None

    def run(self, size: int = 3, ready: int = 3, update: str = "1") -> None:
        self.running = {
            "metadata": {"annotations": {"coord/size": str(size), "coord/template": "old", "coord/storage": "old"}},
            "spec": {"replicas": size},
            "status": {"readyReplicas": ready, "currentRevision": "1", "updateRevision": update},
        }

    def stateful_set(self, namespace: str, name: str) -> Any:
        return self.running

    def scale(self, namespace: str, name: str, replicas: int) -> None:
        self.running["spec"]["replicas"] = replicas

    def secret(self, namespace: str, name: str) -> dict[str, str] | None:
        return self.secrets.get((namespace, name))

    def create_secret(self, namespace: str, name: str, texts: dict[str, str], kind: str = "Opaque") -> None:
        if (namespace, name) in self.secrets:
            raise NotYetError("it exists already")
        self.secrets[namespace, name] = dict(texts)


@define
class FakeCluster:
    """Only the members. It raises each of `errors` at one change."""

    members: list[Member]
    errors: list[Exception] = field(factory=list)
    removals: list[tuple[int, ...]] = field(factory=list)

    def __enter__(self) -> "FakeCluster":
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def member_list(self) -> Any:
        return SimpleNamespace(members=list(self.members))

    def member_add(self, urls: list[str]) -> None:
        if self.errors:
            raise self.errors.pop(0)
        self.members.append(Member(100 + len(self.members), "", tuple(urls), (), is_learner=True))

    def member_remove(self, *ids: int) -> None:
        self.removals.append(ids)
        self.members = [member for member in self.members if member.id not in ids]
