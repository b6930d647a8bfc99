"""A real `coord kubernetes member`, with the chart's Jobs and a fake API server. `make kubernetes` has the rest."""

import shutil
import sys
import time
from pathlib import Path

import pytest
from attrs import frozen

import coord
from bench.launcher import START_TIMEOUT_S, free_port, until
from coord.errors import InvalidArgument, PermissionDenied
from coord.tools.kubernetes.hooks import Hook, Values
from coord.tools.kubernetes.release import Release
from tests.cli.runners import clean_environ, run_here
from tests.tools.kubernetes.fakes import FakeApi

from .cluster import NodeProcess

pytestmark = pytest.mark.slow
SHOP = {"shop": {"namespace": "shop/"}}


@frozen
class OnLoopback(Release):
    node: NodeProcess

    @property
    def service_url(self) -> str:
        return f"https://{self.node.endpoint}"

    def client_url(self, pod: str) -> str:
        return self.service_url

    def peer_url(self, pod: str) -> str:
        return self.node.peer_url


class Site:
    """A release of size 1. One directory stands for the Secret with the CA, and for the ConfigMap."""

    def __init__(self, place: Path) -> None:
        self.place = place
        self.api = FakeApi()
        self.said = []
        (place / "backups").mkdir()
        (place / "size").write_text("1")
        self.node = self.pod("coord-0")

    def pod(self, name: str) -> NodeProcess:
        node = NodeProcess(self.place / name, name, free_port(), scheme="https", ca_file=str(self.place / "tls.crt"))
        node.program = sys.executable, "-m", "coord", "kubernetes", "member", "--release=infra/coord"
        node.flags = (
            *(f"--{kind}-dir={self.place}" for kind in ("ca", "values")),
            f"--run-dir={node.directory}",
            f"--backup-dir={self.place / 'backups'}",
            f"--initial-cluster={name}={node.peer_url}",
        )
        return node

    def hook(self, teams) -> Hook:
        self.said.clear()
        release = OnLoopback("coord", "infra", self.node)
        deadline = time.monotonic() + START_TIMEOUT_S
        return Hook(release, Values(1, teams, "", "", ""), self.api, self.place, deadline, self.said.append)

    def connect(self, team: str):
        (profile := self.place / f"{team}.toml").write_text(self.api.secrets["infra", f"coord-{team}"]["profile.toml"])
        return coord.connect_sync(profile=profile, timeout=START_TIMEOUT_S)

    def exec(self, line: str) -> str:
        patient = f"--dial-timeout={START_TIMEOUT_S}s", f"--command-timeout={START_TIMEOUT_S}s"
        environ = clean_environ(COORD_PROFILE=str(self.node.directory / "root.toml"))
        status, stdout, stderr = run_here([*line.split(), *patient], environ)
        assert status == 0, stderr
        return stdout.decode()

    def lose_data(self) -> str:
        """Return what the new pod waits for."""
        self.node.kill()
        shutil.rmtree(self.node.data)
        self.node.spawn()
        return self.node.wait_for_event("node.arrival.waiting")["reasons"][0]


@pytest.fixture
def site(tmp_path: Path):
    made = Site(tmp_path)
    made.hook({}).prepare()
    made.node.spawn()
    try:
        made.node.wait_for_event("node.service.ready")
        yield made
    finally:
        made.node.kill()


def test_only_teams_get_in_and_they_follow_the_values(site: Site) -> None:
    assert site.node.http("/version")[0] == 403, "before authentication, a client needs a certificate"

    site.exec("user add by-hand:secret")
    site.hook({**SHOP, "gone": {"prefix": "gone/"}}).finish()
    assert "authentication: enable" in site.said
    with site.connect("shop") as shop, site.connect("gone") as gone:
        shop.put("a", b"1")
        gone.put("gone/a", b"1")
        with pytest.raises(PermissionDenied):
            gone.get("shop/a")
        site.hook(SHOP).finish()
        assert site.said[:-1] == ["role gone: delete", "user gone: delete"]
        assert shop.get("a").value == b"1"
    assert site.exec("user list").split() == ["by-hand", "root", "shop"]
    assert site.exec("get gone/a --print-value-only") == "1\n"

    with site.connect("shop") as old:
        del site.api.secrets["infra", "coord-shop"]
        site.hook(SHOP).finish()
        with pytest.raises(InvalidArgument, match="authentication failed"):
            old.get("a")
    with site.connect("shop") as new:
        assert new.get("a").value == b"1"


def test_after_the_loss_of_all_data_one_value_restores_and_only_once(site: Site) -> None:
    site.hook(SHOP).finish()
    with site.connect("shop") as shop:
        revision = shop.put("a", b"1")
    site.node.wait_for_event("backup.file.finished")
    site.exec(f"snapshot save {site.place}/backups/last.snapshot")
    assert "--set restore=coord-0/last.snapshot'" in site.lose_data()

    (site.place / "restore").write_text("coord-0/last.snapshot")
    assert site.node.process.wait(START_TIMEOUT_S) == 0
    assert site.node.events("node.restore.finished")
    site.node.spawn()
    site.hook(SHOP).finish()
    with site.connect("shop") as shop:
        assert shop.get("a").value == b"1"
        assert shop.put("a", b"2") > revision

    assert "founds no cluster beside its own backups" in site.lose_data()
    assert not site.node.events("node.restore.started")


def test_a_pod_beyond_the_size_waits_and_a_removed_one_can_join_again(site: Site) -> None:
    extra = site.pod("coord-1")
    extra.flags = *extra.flags[:-1], f"--initial-cluster=coord-0={site.node.peer_url},coord-1={extra.peer_url}"
    try:
        for _ in range(2):
            extra.spawn()
            until(lambda: "only the chart's value size adds" in extra.log_path.read_text(), START_TIMEOUT_S)
            site.exec(f"member add coord-1 --peer-urls={extra.peer_url}")
            until(lambda: "true" not in site.exec("member list"), START_TIMEOUT_S, "it votes", each_s=0.3)
            site.exec("member remove coord-1")
            assert extra.process.wait(START_TIMEOUT_S) == 0
            assert (extra.data.with_name("removed") / "identity").exists()
    finally:
        extra.kill()
