"""What the chart's Jobs create, change, wait for and refuse. `tests/integration/test_pod.py` has a real member."""

import math
from datetime import UTC, datetime
from pathlib import Path

import pytest

from coord.errors import FailedPrecondition, PermissionDenied, Unavailable
from coord.protocol.entries import Member
from coord.tools.certs.cluster_ca import new_ca
from coord.tools.certs.issue import make_ca
from coord.tools.errors import CommandError, NotYetError
from coord.tools.kubernetes import hooks
from coord.tools.kubernetes.hooks import Hook, Values
from coord.tools.kubernetes.release import Release
from coord.tools.kubernetes.teams import Teams
from tests.cli.runners import clean_environ, run_here
from tests.tools.kubernetes.fakes import FakeApi, FakeCluster

RELEASE = Release("locks", "infra")
CA = "infra", "locks-ca"


class Site:
    def __init__(self, work: Path) -> None:
        self.work = work
        self.api = FakeApi()
        self.cluster = None
        self.said = []

    def hook(self, size=3, teams=None, ca_secret="", template="old", storage="old", deadline=0.0) -> Hook:
        values = Values(size, teams or {}, ca_secret, template, storage)
        return Hook(RELEASE, values, self.api, self.work, deadline, self.said.append)

    def install(self, size: int = 3, **status) -> None:
        self.hook().prepare()
        self.said.clear()
        self.api.run(size, **{"ready": size, **status})
        urls = {pod: RELEASE.peer_url(pod).replace("https", "http") for pod in RELEASE.pods(size)}
        self.cluster = FakeCluster([Member(n, pod, (url,), ()) for n, (pod, url) in enumerate(urls.items())])


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    made = Site(tmp_path)
    monkeypatch.setattr(Hook, "_connect", lambda *_: made.cluster)
    monkeypatch.setattr(hooks, "_PAUSE_S", 0)
    return made


def test_the_ca_is_created_once(site: Site) -> None:
    site.hook().prepare()
    first = dict(site.api.secrets[CA])
    site.hook().prepare()
    assert site.api.secrets == {CA: first}
    assert site.said == ["Secret infra/locks-ca: create"]
    assert (site.work / "tls.key").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("step", [Hook.prepare, Hook.finish])
def test_the_lost_ca_of_a_running_cluster_is_not_replaced(site: Site, step) -> None:
    site.api.run()
    with pytest.raises(CommandError, match="infra/locks-ca with the CA of the cluster is gone"):
        step(site.hook())
    assert not site.api.secrets


def test_a_stateful_set_that_is_not_the_chart_s_counts_as_none(site: Site) -> None:
    site.api.running = {"metadata": {}}
    site.hook().prepare()
    assert CA in site.api.secrets


def test_an_own_ca_is_waited_for_and_checked(site: Site) -> None:
    with pytest.raises(CommandError, match="waited in vain: the Secret infra/own of the value caSecret does not"):
        site.hook(ca_secret="own").prepare()
    site.api.secrets["infra", "own"] = {"tls.crt": new_ca()[0], "tls.key": new_ca()[1]}
    with pytest.raises(CommandError, match=r"infra/own cannot be used: tls\.key is not the key of tls\.crt"):
        site.hook(ca_secret="own").prepare()
    site.api.secrets["infra", "own"] = dict(zip(("tls.crt", "tls.key"), new_ca(), strict=True))
    site.hook(ca_secret="own").prepare()
    assert CA not in site.api.secrets


def test_a_ca_that_expires_soon_is_refused_but_does_not_block_an_upgrade(site: Site) -> None:
    ca = make_ca(datetime.now(UTC), 90)
    site.api.secrets["infra", "own"] = {"tls.crt": ca.certificate_pem().decode(), "tls.key": ca.key_pem().decode()}
    with pytest.raises(CommandError, match="the teams' profiles would end with it"):
        site.hook(ca_secret="own").prepare()
    site.api.run()
    site.hook(ca_secret="own").prepare()


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ('{"election-timeout": "soon"}', '--election-timeout is "soon"'),
        ("[]", "allowed is a JSON object"),
        ('{"audit": true, "snapshot-count": 2000000, "tls-min-version": "TLS1.3"}', "only in a Job of the chart"),
    ],
)
def test_settings_are_checked_before_any_request(settings: str, said: str) -> None:
    environ = clean_environ(KUBERNETES_SERVICE_HOST="")
    status, _, stderr = run_here(["kubernetes", "prepare", "--release=a/b", f"--settings={settings}"], environ)
    assert status
    assert said in stderr.decode()


def test_a_bad_team_changes_nothing(site: Site) -> None:
    with pytest.raises(CommandError, match=r"^teams\.shop\.namespace: shop would include"):
        site.hook(teams={"shop": {"namespace": "shop"}}).prepare()
    assert not site.api.secrets


@pytest.mark.parametrize(
    ("profile", "why"),
    [
        ("", "has no profile.toml of the user shop"),
        ("[", "has no profile.toml of the user shop"),
        ('user = "other"\npassword = "x"\nnamespace = "shop/"', "has no profile.toml of the user shop"),
        ('user = "shop"\npassword = 1\nnamespace = "shop/"', "has no profile.toml of the user shop"),
        ('user = "shop"\npassword = ""\nnamespace = "shop/"', "has no profile.toml of the user shop"),
        ('user = "shop"\npassword = "x"', "teams.shop.namespace has changed, .* has no namespace"),
        ('user = "shop"\npassword = "x"\nnamespace = "old/"', "has the namespace old/"),
    ],
)
def test_a_secret_that_does_not_fit_its_team_is_refused(site: Site, profile: str, why: str) -> None:
    site.api.secrets["apps", "locks-shop"] = {"profile.toml": profile}
    with pytest.raises(CommandError, match=why) as refused:
        site.hook(teams={"shop": {"namespace": "shop/", "secretNamespace": "apps"}}).prepare()
    assert "Secret apps/locks-shop" in refused.value.text


def test_a_team_keeps_the_password_of_its_secret_and_hears_of_another_ca() -> None:
    api = FakeApi()
    values = {"shop": {"readPrefix": "a/", "quotaKeys": 5, "namespace": "shop/", "roles": ["backup"]}}
    said = []
    first = Teams.read(RELEASE, api, values)
    for _ in range(2):
        first.create_secrets("one CA", said.append)
    user = Teams.read(RELEASE, api, values).declared.users["shop"]
    assert user == first.declared.users["shop"]
    assert (set(user.grants), user.roles) == ({"a/", "shop/"}, {"backup", "helm-chart"})
    secret = api.secrets["infra", "locks-shop"]
    assert (secret["username"], secret["password"], secret["ca.crt"]) == ("shop", user.password, "one CA")
    assert 'endpoints = ["https://locks.infra.svc:7379"]' in secret["profile.toml"]
    Teams.read(RELEASE, api, values).create_secrets("one CA", said.append)
    assert said == ["Secret infra/locks-shop: create"]
    Teams.read(RELEASE, api, values).create_secrets("another CA", said.append)
    assert "another certificate of the CA" in said[1]


def test_members_leave_in_one_step_before_their_pods(site: Site) -> None:
    site.install(5)
    site.hook(size=3).prepare()
    assert site.cluster.removals == [(3, 4)]
    assert site.said == ["member locks-3: remove", "member locks-4: remove"]


@pytest.mark.parametrize(("old", "new"), [(3, 5), (5, 3)])
def test_the_pods_of_all_members_run_while_those_change(site: Site, old: int, new: int, monkeypatch) -> None:
    site.install(old)
    replicas = []
    monkeypatch.setattr(Hook, "_resize", lambda *_: replicas.append(site.api.running["spec"]["replicas"]))
    site.hook(size=new).prepare()
    assert replicas == [5]
    assert site.api.running["spec"] == {"replicas": new}


def test_a_job_that_helm_has_given_up_changes_no_member(site: Site, monkeypatch) -> None:
    def refuse(*_):
        raise NotYetError("Unauthorized")

    def connect(*_):
        monkeypatch.setattr(FakeApi, "stateful_set", refuse)
        return site.cluster

    site.install(5)
    monkeypatch.setattr(Hook, "_connect", connect)
    with pytest.raises(CommandError, match="Unauthorized"):
        site.hook(size=3).prepare()
    assert not site.cluster.removals


def test_other_storage_is_refused_before_a_member_is_removed(site: Site) -> None:
    site.install(5)
    with pytest.raises(CommandError, match="storage must stay") as refused:
        site.hook(size=3, storage="new").prepare()
    assert "'kubectl -n infra delete --cascade=orphan statefulset/locks'" in refused.value.hint
    assert not site.cluster.removals


def test_a_job_gives_no_advice_for_hosts(site: Site) -> None:
    site.install()
    site.cluster.errors = [Unavailable("locks-0 cannot be reached; remove a dead member before adding another")]
    with pytest.raises(CommandError, match="reached; see with 'kubectl -n infra get pods'"):
        site.hook(size=5).prepare()


@pytest.mark.parametrize(("old", "new"), [(5, 3), (3, 5)])
def test_a_new_size_with_a_restart_waits_for_a_pod_that_is_down(site: Site, old: int, new: int) -> None:
    site.install(old, ready=old - 1)
    with pytest.raises(CommandError, match=f"only {old - 1} of {old} pods are ready"):
        site.hook(size=new, template="new").prepare()
    assert not site.cluster.removals


def test_the_right_number_of_pods_is_left_to_helm(site: Site, monkeypatch) -> None:
    site.install()
    scaled = []
    monkeypatch.setattr(FakeApi, "scale", lambda *arguments: scaled.append(arguments))
    site.hook().prepare()
    assert not scaled


def test_an_upgrade_undoes_kubectl_scale(site: Site) -> None:
    site.install()
    site.api.scale("infra", "locks", 4)
    site.hook().prepare()
    assert site.api.running["spec"] == {"replicas": 3}


def test_members_are_added_through_refusals_that_pass(site: Site) -> None:
    site.install()
    site.cluster.errors = [Unavailable("no leader"), Unavailable("no leader"), FailedPrecondition("too many learners")]
    site.hook(size=7, deadline=math.inf).prepare()
    assert [member.peer_urls for member in site.cluster.members[3:]] == [
        (f"https://locks-{number}.locks-peers.infra.svc:7380",) for number in range(3, 7)
    ]
    assert site.said[:3] == ["Waiting: no leader", "Waiting: too many learners", "member locks-3: add"]


def test_other_refusals_end_the_job(site: Site) -> None:
    site.install(1)
    with pytest.raises(CommandError, match="at most 4 members can be added at once"):
        site.hook(size=7).prepare()
    site.cluster.errors = [PermissionDenied("not for you")]
    with pytest.raises(CommandError, match=r"^not for you") as refused:
        site.hook(size=3, deadline=math.inf).prepare()
    assert "'kubectl -n infra logs -l app.kubernetes.io/name=locks'" in refused.value.hint


def test_the_second_job_mends_the_members_and_waits_for_their_votes(site: Site, monkeypatch) -> None:
    monkeypatch.setattr(Teams, "apply", lambda *_: None)
    site.install()
    with pytest.raises(CommandError, match=r"have not caught up: locks-3, locks-4$"):
        site.hook(size=5).finish()
    site.hook(size=3).finish()
    assert site.said[-1] == "The cluster serves at https://locks.infra.svc:7379."


@pytest.mark.parametrize(
    ("size", "ready", "update", "template", "waits"),
    [
        (3, 2, "1", "new", True),
        (5, 3, "1", "new", True),
        (3, 2, "1", "old", False),
        (3, 2, "2", "new", False),
        (3, 3, "1", "new", False),
        (3, 1, "1", "new", False),
        (5, 4, "1", "new", False),
        (1, 1, "1", "new", False),
    ],
)
def test_a_restart_waits_only_if_it_would_cost_the_quorum(site: Site, size, ready, update, template, waits) -> None:
    site.install(size, ready=ready, update=update)
    # With the same size, the Job must not need the cluster.
    site.cluster = None
    hook = site.hook(size=size, template=template)
    if waits:
        with pytest.raises(CommandError, match=f"only {ready} of {size} pods are ready"):
            hook.prepare()
    else:
        hook.prepare()
        assert site.said == []
