"""A real `coord kubernetes member`, with the chart's Jobs and a fake API server. `make kubernetes` has the rest."""

import shutil
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest
from attrs import evolve, frozen

import coord
from bench.launcher import START_TIMEOUT_S, free_port, until
from coord.command_base.errors import CommandError
from coord.errors import InvalidArgument, PermissionDenied
from coord.hosts.kubernetes.ca import write_ca
from coord.hosts.kubernetes.jobs import Job, Values
from coord.hosts.kubernetes.release import Release
from tests.cli.runners import clean_environ, run_here
from tests.hosts.kubernetes.fakes import FakeApi
from tests.hosts.kubernetes.test_ca import new
from tests.integration.cluster import NodeProcess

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
        return self.node.peer_url if pod == self.node.name else super().peer_url(pod)


class Site:
    """A release of size 1. One directory stands for the Secret with the CA, and for the ConfigMap."""

    def __init__(self, place: Path) -> None:
        self.place = place
        self.api = FakeApi(Release("coord", "infra"))
        self.api.make_hooks()
        self.said = []
        (place / "backups").mkdir()
        (place / "size").write_text("1")
        self.node = self.pod("coord-0")

    def pod(self, name: str) -> NodeProcess:
        node = NodeProcess(self.place / name, name, free_port(), scheme="https", ca_file=str(self.place / "tls.crt"))
        node.program = sys.executable, "-m", "coord", "kubernetes", "member", "--release=infra/coord"
        node.flags = (
            *(f"--{kind}-dir={self.place}" for kind in ("ca", "values")),
            f"--active-ca-dir={self.place / 'active'}",
            f"--run-dir={node.directory}",
            f"--backup-dir={self.place / 'backups'}",
            f"--initial-cluster={name}={node.peer_url}",
        )
        return node

    def job(self, teams) -> Job:
        self.said.clear()
        release = OnLoopback("coord", "infra", self.node)
        deadline = time.monotonic() + START_TIMEOUT_S
        return Job(release, Values(1, teams, "", "old", "old", "d1"), self.api, self.place, deadline, self.said.append)

    def connect(self, team: str):
        (profile := self.place / f"{team}.toml").write_text(self.api.secret("infra", f"coord-{team}")["profile.toml"])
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
    made.job({}).prepare()
    made.api.run(1, 1)
    made.node.spawn()
    try:
        made.node.wait_for_event("node.service.ready")
        yield made
    finally:
        made.node.kill()


def test_only_teams_get_in_and_they_follow_the_values(site: Site) -> None:
    assert site.node.http("/version")[0] == 403, "before authentication, a client needs a certificate"

    site.exec("user add by-hand:secret")
    site.job({**SHOP, "gone": {"prefix": "gone/"}}).finish()
    assert "authentication: enable" in site.said
    with site.connect("shop") as shop, site.connect("gone") as gone:
        shop.put("a", b"1")
        gone.put("gone/a", b"1")
        with pytest.raises(PermissionDenied):
            gone.get("shop/a")
        site.job(SHOP).finish()
        assert site.said[:-1] == ["role gone: delete", "user gone: delete"]
        assert shop.get("a").value == b"1"
    assert site.exec("user list").split() == ["by-hand", "root", "shop"]
    assert site.exec("get gone/a --print-value-only") == "1\n"

    bare = {"shop": {**SHOP["shop"], "readPrefix": "cfg"}}
    with pytest.raises(CommandError, match=r"teams\.shop\.read-prefix: cfg must end with a separator"):
        site.job(bare).finish()
    site.exec("role grant-permission shop read cfg --prefix")
    site.job(bare).finish()
    assert any("a new cluster would refuse it" in line for line in site.said)

    with site.connect("shop") as old:
        del site.api.objects["infra/secrets/coord-shop"]
        site.job(SHOP).finish()
        with pytest.raises(InvalidArgument, match="authentication failed"):
            old.get("a")
    with site.connect("shop") as new:
        assert new.get("a").value == b"1"


@pytest.mark.nightly
def test_the_problem_of_one_team_holds_up_no_other(site: Site) -> None:
    site.job({"gone": {}, "typo": {}}).finish()
    profiles = {
        "empty": ("", "has no profile.toml for the user empty"),
        "broken": ("[", "has no profile.toml for the user broken"),
        "other": ('user = "shop"\npassword = "x"', "has no profile.toml for the user other"),
        "number": ('user = "number"\npassword = 1', "has no profile.toml for the user number"),
        "blank": ('user = "blank"\npassword = ""', "has no profile.toml for the user blank"),
        "bare": ('user = "bare"\npassword = "x"', "apps/coord-bare still has no namespace"),
        "edited": ('user = "edited"\npassword = "x"\nnamespace = "old/"', "still has the namespace old/"),
        "taken": ('endpoints = ["https://coord.b.svc:7379"]', "belongs to the release at coord.b.svc"),
    }
    teams = {**SHOP, "typo": {"roles": ["unknown"]}}
    for name, (profile, _) in profiles.items():
        site.api.create_secret("apps", f"coord-{name}", {"profile.toml": profile})
        teams[name] = {"namespace": f"{name}/", "secretNamespace": "apps"}
    with pytest.raises(CommandError, match=r"teams\.typo\.roles: there is no role unknown") as refused:
        site.job(teams).finish()
    for name, (profile, why) in profiles.items():
        assert why in refused.value.text
        assert site.api.secret("apps", f"coord-{name}") == {"profile.toml": profile}
    assert "If no other program uses that Secret" in refused.value.text
    assert "which gives the team a new password" in refused.value.text
    assert set(site.exec("user list").split()) == {"root", *teams}
    with site.connect("shop") as shop:
        assert shop.put("a", b"1")


def test_a_secret_follows_its_team_and_an_interrupted_job_ends_no_password(site: Site) -> None:
    teams = {"shop": {"namespace": "shop/", "keepOldPassword": True}, "far": {"secretNamespace": "apps"}}
    site.job(teams).unblock()
    assert site.api.secret("apps", "coord-far") is None
    password = site.api.secret("infra", "coord-shop")["password"]
    teams["shop"]["namespace"] = "new/"
    site.job(teams).finish()
    assert site.api.secret("infra", "coord-shop")["password"] == password
    with site.connect("shop") as old:
        del site.api.objects["infra/secrets/coord-shop"]
        site.job(teams).unblock()
        site.api.forbidden = ("POST",)
        with pytest.raises(CommandError, match="forbidden"):
            evolve(site.job(teams), deadline=0).finish()
        site.api.forbidden = ()
        site.job(teams).finish()
        old.put("a", b"1")
    assert site.exec("get new/a --print-value-only") == "1\n"


@pytest.mark.nightly
def test_a_member_keeps_the_former_ca_until_its_copy_goes(site: Site) -> None:
    former = site.api.secret("infra", "coord-ca")
    site.api.update_secret("infra", "coord-ca", given := new())
    site.job(SHOP).finish()
    site.node.kill()
    write_ca(site.place / "active", former)
    write_ca(site.place, given)
    site.node.spawn()
    assert "keeps using the previous one" in site.node.wait_for_event("tls.secret.changed")["reason"]
    with site.connect("shop") as shop:
        shop.put("a", b"1")
    assert "keeps using the previous one" in site.exec("endpoint status -w json")
    shutil.rmtree(site.place / "active")
    until(lambda: given["tls.crt"] in (site.node.directory / "root.toml").read_text(), START_TIMEOUT_S)

    def has_new_certificate() -> bool:
        with suppress(OSError):
            return site.node.http("/livez")[0] == 200
        return False

    until(has_new_certificate, START_TIMEOUT_S)
    until(lambda: "previous one" not in site.exec("endpoint status -w json"), START_TIMEOUT_S)
    with site.connect("shop") as shop:
        assert shop.get("a").value == b"1"


def test_after_the_loss_of_all_data_one_value_restores_and_only_once(site: Site) -> None:
    site.job(SHOP).finish()
    with site.connect("shop") as shop:
        revision = shop.put("a", b"1")
    site.node.wait_for_event("backup.file.finished")
    site.exec(f"snapshot save {site.place}/backups/last.snapshot")
    assert "--set restore=coord-0/last.snapshot'" in site.lose_data()

    (site.place / "restore").write_text("coord-0/last.snapshot")
    assert site.node.process.wait(START_TIMEOUT_S) == 0
    assert site.node.events("node.restore.finished")
    site.node.spawn()
    site.job(SHOP).finish()
    with site.connect("shop") as shop:
        assert shop.get("a").value == b"1"
        assert shop.put("a", b"2") > revision

    why = site.lose_data()
    assert "will not create an empty cluster, because its volume has backups" in why
    assert "To start with an empty cluster instead, first copy the backups out" in why
    assert not site.node.events("node.restore.started")

    site.node.kill()
    shutil.rmtree(site.place / "backups")
    (site.place / "backups").mkdir()
    (site.place / "restore").unlink()
    for name, text in site.api.get("configmaps", "infra", "coord")["data"].items():
        (site.place / name).write_text(text)
    assert "will not create an empty cluster, because the release has had a cluster" in site.lose_data()


@pytest.mark.nightly
def test_a_pod_beyond_the_size_waits_and_a_removed_one_can_join_again(site: Site) -> None:
    extra = site.pod("coord-1")
    extra.flags = *extra.flags[:-1], f"--initial-cluster=coord-0={site.node.peer_url},coord-1={extra.peer_url}"
    try:
        for _ in range(2):
            extra.spawn()
            until(
                lambda: "members can only be added by raising the chart value 'size'" in extra.log_path.read_text(),
                START_TIMEOUT_S,
            )
            site.exec(f"member add coord-1 --peer-urls={extra.peer_url}")
            until(lambda: "true" not in site.exec("member list"), START_TIMEOUT_S, "it votes", each_s=0.3)
            site.exec("member remove coord-1")
            assert extra.process.wait(START_TIMEOUT_S) == 0
            assert (extra.data.with_name("removed") / "identity").exists()
    finally:
        extra.kill()
