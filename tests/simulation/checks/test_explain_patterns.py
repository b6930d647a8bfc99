"""Each pattern of the judge matches a real incident. Otherwise a reworded sentence would end its check in silence."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from coord.explain.incident import Incident
from simulators.explain.claims import Claim, _blamed
from simulators.explain.ground_truth import WAS_REFUSED
from simulators.explain.losses import _CLIENT, _DEEDS, _USER
from tests.explain.rules.test_blackouts import restart
from tests.explain.test_doubt import Story
from tests.explain.test_evidence import read

ACTOR: dict[str, Any] = {"user": "root", "client": "other1", "peer": "10.2.0.1:5000"}


def power_cut(story: Story) -> None:
    for name in story.names:
        restart(story, 160, name, 100, uptime_ms=9_000)
    story.say(163, "n1", "raft.election.won", term=2)


def one_reboots(story: Story) -> None:
    restart(story, 160, "n2", 100, uptime_ms=9_000)


def majority_stops(story: Story) -> None:
    for name in ("n1", "n2"):
        story.say(10, name, "node.shutdown.started", reason="SIGTERM")
        story.say(10, name, "node.shutdown.finished")
        story.say(10, "n3", "peer.process.gone", name)
    story.say(10, "n3", "raft.leader.lost", leader="a")
    story.say(15, "n3", "wal.segment.rolled")


def majority_returns(story: Story) -> None:
    majority_stops(story)
    for name in ("n1", "n2"):
        story.start(16, name, boot=2)
    story.say(17, "n1", "raft.election.won", term=2)


def cut(*links: tuple[str, str], story: Story) -> None:
    for sender, receiver in links:
        story.say(10, receiver, "peer.link.lost", sender, direction="in", end="silent", silent_ms=3000)
    story.go_on(30)


def refusal(code: str, story: Story) -> None:
    story.say(10, "n1", "peer.hello.refused", "n2", code=code, reason="no", began=True)
    story.go_on(12)


def keeps_refusing(story: Story) -> None:
    refusal("already-joined", story)
    story.go_on(40)


def slow_disks(story: Story) -> None:
    for at_s in range(10, 30, 2):
        for name in story.names:
            story.say(at_s, name, "wal.sync.slow", ms=1500)
    story.go_on(1000)


def meets_predecessor(story: Story) -> None:
    story.say(10, "n1", "cluster.successor.met", old="c0", new="c1", url="http://n2:7380")
    story.say(11, "n1", "peer.link.refused", "n2", code="stopped")


def gives_way(story: Story) -> None:
    for name in ("n1", "n2"):
        story.say(10, name, "node.cluster.stopped", stopped="c1", chosen="c2")


def loses_access(story: Story) -> None:
    story.say(10, "n1", "client.access.changed", operation="user_delete", users=["ann"], is_loss=True, **ACTOR)
    story.say(11, "n1", "client.write.denied", user="ann", code="unauthenticated", reason="no")


def compacts(story: Story) -> None:
    story.say(10, "n1", "client.history.compacted", revision=9, **ACTOR)


def sets_quota(story: Story) -> None:
    story.say(10, "n1", "client.quota.changed", prefix="case1/", keys=5, **ACTOR)


def incident_of(scene: Callable[..., None], kind: str) -> Incident:
    story = Story(3)
    scene(story=story)
    incidents, explainer = read(story.lines)
    found = [one for one in (*incidents, *explainer.changes) if one.kind == kind]
    assert found, [(one.kind, one.summary) for one in incidents]
    return found[0]


partition = partial(cut, ("n1", "n2"), ("n2", "n1"))
one_way = partial(cut, ("n1", "n2"))
MATCHES = [
    (Claim.ONGOING, partition, "partition", ["It is still ongoing"]),
    (Claim.ONGOING, partial(refusal, "flags-differ"), "peer_refused", ["It is still ongoing"]),
    (Claim.NO_END, partial(refusal, "copied"), "peer_refused", ["The logs do not show that it has ended"]),
    (Claim.ALREADY_JOINED, keeps_refusing, "peer_refused", ["already-joined"]),
    (Claim.NOT_BACK, majority_stops, "member_restarted", ["It has not come back"]),
    (Claim.NO_WRITES, majority_stops, "quorum_lost", ["No write succeeds"]),
    (Claim.PAUSE, majority_returns, "quorum_lost", ["6.0"]),
    (Claim.HOSTS_REBOOTED, power_cut, "quorum_lost", ["n1, n2 and n3"]),
    (Claim.HOST_REBOOTED, one_reboots, "member_died", ["Its host has rebooted"]),
    (Claim.DOWNTIME, power_cut, "quorum_lost", ["63.0"]),
    (Claim.ONE_WAY, one_way, "one_way_link", [" did not reach "]),
    (Claim.OLD_CLUSTER, meets_predecessor, "cluster_met", ["c0"]),
    (Claim.NEW_CLUSTER, meets_predecessor, "cluster_met", ["c1"]),
    (Claim.CHOSEN_CLUSTER, gives_way, "cluster_stopped", ["c2"]),
    (Claim.STOPPED, meets_predecessor, "cluster_met", [" n2 stopped serving"]),
    (Claim.STOPPED, gives_way, "cluster_stopped", ["n1 and n2 stopped serving"]),
    (WAS_REFUSED.format("ann"), loses_access, "access_lost", ["ann was refused"]),
    (_DEEDS["compaction"], compacts, "action", ["9"]),
    (_DEEDS["changed quota"], sets_quota, "action", ["case1/"]),
    (_USER.pattern, compacts, "action", ["root"]),
    (_CLIENT.pattern, compacts, "action", ["other1", "10.2.0.1:5000"]),
]


@pytest.mark.parametrize(("pattern", "scene", "kind", "expected"), MATCHES)
def test_a_pattern_finds_its_words(pattern: str, scene: Callable[..., None], kind: str, expected: list[str]) -> None:
    summary = incident_of(scene, kind).summary
    assert re.findall(pattern, summary) == expected, summary


def test_each_pattern_has_an_incident() -> None:
    assert {*Claim, *_DEEDS.values()} <= {pattern for pattern, *_ in MATCHES}


@pytest.mark.parametrize(
    ("scene", "kind", "members"),
    [
        (partition, "partition", {"n1", "n2"}),
        (one_way, "one_way_link", {"n1", "n2"}),
        (partial(refusal, "other-incarnation"), "peer_refused", {"n1", "n2"}),
        (slow_disks, "slow_disk", {"n1", "n2", "n3"}),
    ],
)
def test_the_first_sentence_names_those_who_are_blamed(
    scene: Callable[..., None], kind: str, members: set[str]
) -> None:
    assert _blamed(incident_of(scene, kind)) == members
