"""Which pods are replaced ahead of Kubernetes, and which delay their stop."""

from unittest.mock import Mock

import pytest

from coord.command_base.errors import NotYetError
from coord.errors import Unavailable
from coord.hosts.kubernetes.api import DeniedError
from coord.hosts.kubernetes.members import Members
from coord.hosts.kubernetes.rollout import TAKEOVER_S, Rollout
from tests.hosts.kubernetes.fakes import RELEASE


def may_stop(site, pod: str = "locks-2", waited_s: float = 0) -> bool:
    return Rollout(RELEASE, site.api, print).may_stop(pod, Members(RELEASE, site.cluster, print), waited_s)


@pytest.mark.parametrize(
    ("pods", "waited_s", "replaced"),
    [
        (("old", "old", ""), 0, [0, 1]),
        (("old running starting", "old running starting again", "old running again"), 0, [1]),
        (("old ready", "old", "old ending"), 0, [1]),
        (("old running", "old running", "running"), 0, []),
        (("old running", "old running", "running"), TAKEOVER_S, [0, 1]),
        (("old running", "old running", ""), TAKEOVER_S, []),
        (("old ready", "old running", "running"), TAKEOVER_S, []),
    ],
)
def test_only_outdated_pods_without_a_quorum_are_replaced(site, pods, waited_s, replaced) -> None:
    site.api.run()
    site.api.make_pods(*pods)
    Rollout(RELEASE, site.api, site.said.append).unblock(RELEASE.stateful_set(site.api), waited_s)
    assert site.api.deleted == [f"pods/locks-{ordinal}" for ordinal in replaced]
    assert len(site.said) == len(replaced)


@pytest.mark.parametrize(
    ("pods", "stops"),
    [
        (("ready", "ready", "old ending"), True),
        (("ready", "running", "old ending"), False),
        (("ready", "ready ending", "old ending"), False),
        (("ready", "running", "ending"), True),
        (("ready", "ready", "ready", "", "old ending"), True),
        (("ready", "ready", "", "", "old ready"), False),
        (("old ending",), True),
    ],
)
def test_an_update_waits_for_a_pod_that_the_quorum_needs(site, pods, stops) -> None:
    site.install(len(pods))
    site.api.make_pods(*pods)
    assert may_stop(site, RELEASE.pod(len(pods) - 1)) == stops


def test_a_pod_beyond_the_size_waits_for_its_removal_and_at_last_asks_for_it(site) -> None:
    site.install()
    site.api.run(size=1)
    site.api.make_pods("ready", "ready ending", "ready ending")
    assert not may_stop(site)
    site.cluster.errors = [Unavailable("not now")]
    assert not may_stop(site, waited_s=TAKEOVER_S)
    assert not site.cluster.removals
    may_stop(site, waited_s=TAKEOVER_S)
    assert site.cluster.removals == [(1, 2)]
    assert may_stop(site)


def test_pods_whose_size_is_back_stop_one_by_one(site) -> None:
    def stopping() -> list[str]:
        return [pod for pod, one in rollouts.items() if one.may_stop(pod, Members(RELEASE, site.cluster, print), 0)]

    rollouts = {pod: Rollout(RELEASE, site.api, print) for pod in ("locks-1", "locks-2")}
    site.install()
    site.api.run(size=1)
    site.api.make_pods("ready", "running ending", "running ending")
    assert stopping() == []
    site.api.run(size=3)
    assert stopping() == ["locks-2"]
    site.api.make_pods("ready", "ending")
    assert stopping() == []
    site.api.make_pods("ready", "running ending", "ready")
    assert "locks-1" in stopping()


def test_a_pod_waits_for_the_status_of_the_last_change(site) -> None:
    site.install()
    site.api.make_pods("ready", "", "old ending")
    site.api.running["metadata"]["generation"] = 2
    assert not may_stop(site)
    assert may_stop(site, waited_s=TAKEOVER_S)


def test_nothing_holds_a_pod_without_a_quorum_or_a_release(site) -> None:
    site.install()
    site.api.make_pods("", "", "old ending")
    site.cluster.is_stuck = True
    Rollout(RELEASE, site.api, print).delay_stop("locks-2", Members(RELEASE, site.cluster, print))
    del site.api.objects["infra/statefulsets/locks"]
    assert may_stop(site)


def test_a_pod_goes_on_waiting_while_the_api_server_is_away(site, monkeypatch) -> None:
    events = [
        lambda: setattr(site.api, "forbidden", ("GET",)),
        lambda: setattr(site.api, "forbidden", ()),
        lambda: site.api.make_pods("ready", "ready"),
    ]
    monkeypatch.setattr("coord.command_base.wait.Wait.pause", lambda _: events.pop(0)())
    site.install()
    site.api.make_pods("ready", "", "old ending")
    Rollout(RELEASE, site.api, print).delay_stop("locks-2", Members(RELEASE, site.cluster, print))
    assert not events


def test_a_pod_outlasts_a_busy_api_server_but_not_its_account(site, monkeypatch) -> None:
    answers = [NotYetError("429"), NotYetError("timed out"), False, True, NotYetError("429"), DeniedError("401")]
    monkeypatch.setattr("coord.command_base.wait.Wait.pause", lambda _: None)
    monkeypatch.setattr(Rollout, "may_stop", Mock(side_effect=answers))
    rollout = Rollout(RELEASE, site.api, print)
    members = Members(RELEASE, site.cluster, print)
    rollout.delay_stop("locks-2", members)
    with pytest.raises(DeniedError):
        rollout.delay_stop("locks-2", members)


def test_neither_a_learner_nor_a_pod_that_is_gone_waits(site) -> None:
    site.install(1)
    site.cluster.member_add([RELEASE.peer_url("locks-1")])
    assert may_stop(site, "locks-0")
    site.api.make_pods("ready", "ready ending")
    assert may_stop(site, "locks-1")
