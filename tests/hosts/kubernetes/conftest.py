from pathlib import Path

import pytest

from coord.hosts.kubernetes import jobs
from coord.hosts.kubernetes.jobs import Job, Values
from coord.hosts.kubernetes.teams import Teams
from tests.hosts.kubernetes.fakes import RELEASE, FakeApi, FakeCluster


class Site:
    """A release whose teams only have `problems`. `tests/integration/test_pod.py` has real teams."""

    def __init__(self, work: Path) -> None:
        self.work = work
        self.api = FakeApi()
        self.api.make_hooks()
        self.cluster = FakeCluster(self.api)
        self.problems = []
        self.said = []

    def job(self, deadline=0.0, **changed) -> Job:
        usual = {"size": 3, "teams": {}, "ca_secret": "", "template": "old", "storage": "old", "digest": "d1"}
        return Job(RELEASE, Values(**usual | changed), self.api, self.work, deadline, self.said.append)

    def install(self, size: int = 3, **status) -> None:
        self.job().prepare()
        self.said.clear()
        self.api.run(size, **{"ready": size, **status})
        self.cluster.found(size)

    @property
    def replicas(self) -> int:
        return self.api.running["spec"]["replicas"]


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    made = Site(tmp_path)
    monkeypatch.setattr(jobs, "connect", lambda _: made.cluster)
    monkeypatch.setattr(jobs, "_PAUSE_S", 0)
    monkeypatch.setattr(jobs, "_SECRET_WAIT_S", 0)
    monkeypatch.setattr(Teams, "apply", lambda *_: made.problems)
    return made
