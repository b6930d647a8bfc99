"""What the chart's Jobs create, change, wait for and refuse.

`tests/integration/hosts/test_pod.py` has a real member.
"""

import math
from contextlib import nullcontext, suppress

import pytest

from coord.command_base.errors import CommandError, NotYetError
from coord.errors import FailedPrecondition, PermissionDenied, Unavailable
from coord.hosts.kubernetes.jobs import Job
from coord.hosts.kubernetes.teams import Teams
from coord.node.membership.conf_change import unhealthy
from tests.cli.runners import clean_environ, run_here
from tests.hosts.kubernetes.fakes import FakeApi


def test_a_stateful_set_that_is_not_the_chart_s_counts_as_none(site) -> None:
    site.api.objects["infra/statefulsets/locks"] = {"metadata": {}}
    site.job().prepare()
    assert site.said == ["Secret infra/locks-ca: create"]


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ('{"election-timeout": "soon"}', '--election-timeout is "soon"'),
        ("[]", "must be a JSON object"),
        (
            '{"audit": true, "snapshot-count": 2000000, "tls-min-version": "TLS1.3"}',
            "only run inside a Job of coord's Helm chart",
        ),
    ],
)
def test_settings_are_checked_before_any_request(settings: str, said: str) -> None:
    environ = clean_environ(KUBERNETES_SERVICE_HOST="")
    status, _, stderr = run_here(["kubernetes", "prepare", "--release=a/b", f"--settings={settings}"], environ)
    assert status
    assert said in stderr.decode()


@pytest.mark.parametrize(("teams", "is_optional"), [("{}", "false"), ('{"a": {}}', "false"), ('{"a": {}}', "true")])
def test_a_job_warns_if_the_members_would_refuse_the_profiles_of_teams(teams: str, is_optional: str) -> None:
    flags = "--release=a/b", f"--teams={teams}", f'--settings={{"client-cert-optional": {is_optional}}}'
    _, _, stderr = run_here(["kubernetes", "prepare", *flags], clean_environ(KUBERNETES_SERVICE_HOST=""))
    assert (b"would refuse them" in stderr) == (teams != "{}" and is_optional == "false")


def test_a_bad_team_changes_nothing(site) -> None:
    with pytest.raises(
        CommandError, match=r"^teams\.shop\.namespace: shop must end with a separator, or it would include"
    ):
        site.job(teams={"shop": {"namespace": "shop"}}).prepare()
    assert site.api.secret("infra", "locks-ca") is None


@pytest.mark.parametrize("digest", ["d1", ""])
def test_members_leave_in_one_step_before_their_pods(site, digest: str) -> None:
    site.install(5)
    site.api.forbidden = () if digest else ("configmaps", "serviceaccounts", "active", "DELETE", "PATCH")
    site.job(size=3, digest=digest).prepare()
    assert site.cluster.removals == [(3, 4)]
    assert site.said == ["member locks-3: remove", "member locks-4: remove", "StatefulSet locks: scale to 3"]


@pytest.mark.parametrize("step", [Job.unblock, Job.finish])
def test_the_founding_is_recorded_after_a_quorum_and_before_the_teams(site, step, monkeypatch) -> None:
    site.install()
    site.api.make_pods("ready", "ready", "ready")
    data = site.api.objects["infra/configmaps/locks"]["data"]
    site.cluster.is_stuck = True
    with suppress(CommandError):
        step(site.job())
    assert "founded" not in data, "or the first pods could never create their cluster"
    site.cluster.is_stuck = False
    seen = []
    monkeypatch.setattr(Teams, "apply", lambda *_: seen.append("founded" in data) or [])
    step(site.job())
    assert seen == [True]


def test_a_job_that_may_not_change_the_config_map_records_no_founding(site) -> None:
    site.install()
    site.api.forbidden = ("configmaps",)
    site.job(digest="").finish()
    assert site.said[-1].startswith("The cluster serves")


def test_members_are_added_after_their_pods(site) -> None:
    site.install(3)
    site.job(size=5).prepare()
    assert site.said == ["StatefulSet locks: scale to 5", "member locks-3: add", "member locks-4: add"]


@pytest.mark.parametrize("step", [Job.prepare, Job.unblock, Job.finish])
@pytest.mark.parametrize("replicas", [1, 3])
def test_the_real_members_count_and_not_the_size_of_the_stateful_set(site, step, replicas: int) -> None:
    """With one replica, the quorum is lost already."""
    site.install(1)
    site.cluster.found(3)
    site.api.scale("infra", "locks", replicas)
    step(site.job(size=1, deadline=math.inf))
    assert (site.cluster.removals, site.replicas) == ([(1, 2)], 1)


@pytest.mark.parametrize(
    ("size", "template", "is_rollback", "goes_on"),
    [(3, "old", False, True), (1, "new", False, True), (1, "old", True, True), (1, "old", False, False)],
)
def test_without_a_quorum_a_change_that_may_mend_goes_on(site, size, template, is_rollback, goes_on) -> None:
    site.install(ready=0)
    site.cluster.is_stuck = True
    site.api.make_hooks(is_rollback=is_rollback)
    with nullcontext() if goes_on else pytest.raises(CommandError, match="no leader"):
        site.job(size=size, template=template).prepare()
    assert site.replicas == (size if goes_on else 3)


@pytest.mark.parametrize("is_unreachable", [False, True])
def test_even_a_rollback_takes_no_pods_from_a_quorum(site, is_unreachable: bool) -> None:
    site.install()
    site.api.make_hooks(is_rollback=True)
    site.cluster.is_stuck = is_unreachable
    site.cluster.errors = [Unavailable("only 0 can be reached")]
    with pytest.raises(CommandError, match="the Job timed out"):
        site.job(size=1, template="new").prepare()
    assert site.replicas == 3


@pytest.mark.parametrize("kind", [CommandError, NotYetError])
def test_the_problem_of_a_team_fails_an_upgrade_but_no_rollback(site, kind) -> None:
    site.install(5)
    site.problems = [kind("no Secret")]
    with pytest.raises(CommandError, match="no Secret"):
        site.job(size=5).finish()
    site.api.make_hooks(is_rollback=True)
    site.job(size=5, teams={"shop": {"namespace": "shop"}}, storage="new").prepare()
    site.job(size=3, deadline=math.inf).finish()
    assert site.said[-1] == (
        "Warning: the rollback continues despite this error: no Secret; all other teams were set up successfully"
    )
    assert site.replicas == 3


def test_a_job_that_helm_has_given_up_changes_no_member(site) -> None:
    site.install(5)
    site.api.forbidden = ("infra",)
    with pytest.raises(CommandError, match="forbidden"):
        site.job(size=3).prepare()
    assert not site.cluster.removals


def test_a_job_of_other_values_changes_nothing_and_is_deleted(site) -> None:
    site.install(5)
    site.api.make_hooks("d2")
    with pytest.raises(CommandError, match="release's current values differ from those that this Job"):
        site.job(size=3).prepare()
    assert not site.cluster.removals
    others = "jobs?labelSelector=app.kubernetes.io/name=locks-setup,coord/values,coord/values!="
    assert site.api.deleted == [f"{others}d1", f"{others}d2"]


def test_the_job_that_is_no_hook_waits_for_its_stateful_set_and_never_fails(site) -> None:
    site.install()
    site.api.make_hooks("of an interrupted upgrade")
    site.api.make_pods("old", "ready", "ready")
    for changed in ({"size": 1}, {"template": "new"}):
        site.job(**changed).unblock()
    why = "the StatefulSet locks has not been updated to this Job's chart values yet"
    assert site.said == [f"Warning: the Job timed out: {why}"] * 2
    site.job().unblock()
    assert site.said[2:] == ["pod locks-0: replace"]


@pytest.mark.parametrize(
    ("manager", "marked_at", "is_rollback"),
    [("helm", "1", True), ("helm-controller", "2", False), ("argocd-controller", "3", False), ("kubectl", "1", False)],
)
def test_what_an_earlier_run_of_hooks_has_left_does_not_count(site, manager, marked_at, is_rollback) -> None:
    site.install()
    account = {"creationTimestamp": "2", "managedFields": [{"manager": manager}]}
    site.api.patch("serviceaccounts", "infra", "locks-setup", {"metadata": account})
    site.api.patch("configmaps", "infra", "locks-setup", {"metadata": {"creationTimestamp": marked_at}})
    with nullcontext() if is_rollback else pytest.raises(CommandError, match="cannot change the chart value 'storage'"):
        site.job(storage="new").prepare()
    assert any(one.endswith(",coord/step=unblock") for one in site.api.deleted) == (manager != "kubectl")


@pytest.mark.parametrize(
    ("manager", "annotations", "runs_hooks"),
    [
        ("terraform-provider-helm_v2.13.0_x5", {"meta.helm.sh/release-name": "locks"}, True),
        ("kustomize-controller", {}, False),
        ("kubectl-client-side-apply", {"meta.helm.sh/release-name": "locks"}, False),
    ],
)
def test_a_program_that_embeds_helm_counts_as_helm(site, manager, annotations, runs_hooks) -> None:
    site.install()
    site.api.patch("serviceaccounts", "infra", "locks-setup", {"metadata": {"managedFields": [{"manager": manager}]}})
    site.api.patch("configmaps", "infra", "locks", {"metadata": {"annotations": annotations}})
    for kind in ("serviceaccounts", "configmaps"):
        site.api.patch(kind, "infra", "locks-setup", {"metadata": {"creationTimestamp": "1"}})
    site.job().prepare()
    assert any(one.endswith(",coord/step=unblock") for one in site.api.deleted) == runs_hooks


def test_a_release_is_not_renamed_away_from_its_data(site) -> None:
    site.api.run()
    site.api.objects["infra/statefulsets/shop"] = site.api.objects.pop("infra/statefulsets/locks")
    with pytest.raises(CommandError, match="locks, which would start without the data") as refused:
        site.job(former_name="shop").prepare()
    assert "fullnameOverride=shop" in refused.value.hint
    site.install()
    site.job(former_name="shop").prepare()


def test_other_storage_is_refused_before_a_member_is_removed(site) -> None:
    site.install(5)
    with pytest.raises(CommandError, match="cannot change the chart value 'storage'") as refused:
        site.job(size=3, storage="new").prepare()
    assert "'kubectl -n infra delete --cascade=orphan statefulset/locks'" in refused.value.hint
    assert not site.cluster.removals


def test_a_job_gives_no_advice_for_hosts(site) -> None:
    site.install()
    site.cluster.errors = [unhealthy("locks-0 cannot be reached; remove a dead member before adding another")]
    with pytest.raises(CommandError, match="reached; run 'kubectl -n infra get pods'"):
        site.job(size=5).finish()


@pytest.mark.parametrize(("old", "new"), [(5, 3), (3, 5)])
def test_a_new_size_with_a_restart_waits_for_a_pod_that_is_down(site, old: int, new: int) -> None:
    site.install(old, ready=old - 1)
    with pytest.raises(CommandError, match=f"only {old - 1} of {old} pods are ready"):
        site.job(size=new, template="new").prepare()
    assert not site.cluster.removals


def test_the_right_number_of_pods_is_left_to_helm(site, monkeypatch) -> None:
    site.install()
    scaled = []
    monkeypatch.setattr(FakeApi, "scale", lambda *arguments: scaled.append(arguments))
    site.job().prepare()
    assert not scaled


def test_an_upgrade_undoes_kubectl_scale(site) -> None:
    site.install()
    site.api.scale("infra", "locks", 4)
    site.job().prepare()
    assert site.api.running["spec"] == {"replicas": 3}


def test_members_are_added_through_refusals_that_pass(site) -> None:
    site.install()
    site.cluster.errors = [Unavailable("no leader"), Unavailable("no leader"), FailedPrecondition("too many learners")]
    site.api.run(7)
    site.job(size=7, deadline=math.inf).unblock()
    assert [member.peer_urls for member in site.cluster.members[3:]] == [
        (f"https://locks-{number}.locks-peers.infra.svc:7380",) for number in range(3, 7)
    ]
    assert site.said[:3] == ["Waiting: no leader", "Waiting: too many learners", "member locks-3: add"]


def test_other_refusals_end_the_job(site) -> None:
    site.install(1)
    site.cluster.errors = [PermissionDenied("not for you")]
    with pytest.raises(CommandError, match=r"^not for you") as refused:
        site.job(size=3, deadline=math.inf).finish()
    assert "'kubectl -n infra logs -l app.kubernetes.io/name=locks'" in refused.value.hint


def test_the_last_job_mends_the_members_and_waits_for_their_votes(site) -> None:
    site.install()
    with pytest.raises(CommandError, match=r"have not caught up yet: locks-3, locks-4$"):
        site.job(size=5).finish()
    site.job(size=3).finish()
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
def test_a_restart_waits_only_if_it_would_cost_the_quorum(site, size, ready, update, template, waits) -> None:
    site.install(size, ready=ready, update=update)
    site.cluster.is_stuck = ready <= size // 2
    job = site.job(size=size, template=template)
    if waits:
        with pytest.raises(CommandError, match=f"only {ready} of {size} pods are ready"):
            job.prepare()
    else:
        job.prepare()
        assert site.said == []


@pytest.mark.parametrize(("replicas", "size", "scaled"), [(2, 3, 3), (3, 1, 3), (3, 5, 3)])
def test_a_restart_that_waits_only_brings_back_the_pods_of_voters(site, replicas, size, scaled) -> None:
    site.install(ready=2)
    site.api.scale("infra", "locks", replicas)
    with pytest.raises(CommandError, match="only 2 of 3"):
        site.job(size=size, template="new").prepare()
    assert site.replicas == scaled


def test_a_rollback_does_not_wait_for_the_pod_that_it_may_mend(site) -> None:
    site.install(ready=2)
    site.api.make_hooks(is_rollback=True)
    site.job(template="new").prepare()
    assert site.said == []


def test_the_last_job_waits_for_objects_that_come_late(site, monkeypatch) -> None:
    with pytest.raises(CommandError, match="the Job timed out: the StatefulSet locks does not exist"):
        site.job().finish()
    site.install()
    site.problems = [NotYetError("no Role")]
    monkeypatch.setattr("coord.command_base.wait.Wait.pause", lambda _: site.problems.clear())
    site.job(deadline=math.inf).finish()
    assert site.said[0] == "Waiting: no Role"
