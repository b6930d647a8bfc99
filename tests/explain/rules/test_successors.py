"""What `coord explain` says of a cluster that meets the one that replaces it (S49)."""

from __future__ import annotations

from coord.cli.commands.monitoring.endpoint import _beside
from coord.cli.commands.monitoring.mixed_clusters import why_mixed
from coord.client.responses import Health
from coord.protocol.cluster_ids import restored_id
from tests.explain.test_doubt import Story
from tests.explain.test_evidence import kinds, read


def stopped_story() -> Story:
    story = Story()
    for name in story.names:
        story.say(10, name, "peer.link.refused", "n3", code="other-cluster")
        story.say(10.1, name, "cluster.successor.met", old="c1", new="c2", url="http://n3:7380")
        story.say(10.15, name, "node.shutdown.started")
        story.say(10.15, name, "node.shutdown.finished")
        story.say(10.2, name, "node.cluster.stopped", stopped="c1", chosen="c2", remedy="Move its data away")
    return story


def test_members_that_stop_for_another_cluster_are_one_incident_with_the_remedy() -> None:
    (incident,) = read(stopped_story().lines)[0]
    assert (incident.kind, incident.began_s, incident.ended_s) == ("cluster_stopped", 1010.2, None)
    assert incident.summary.startswith("n1 and n2 stopped serving, because cluster c2 was chosen to serve instead of")
    assert "stops serving in favor of cluster c2" in [one["says"] for one in incident.evidence]
    assert "Move its data away" in incident.advice


def test_writes_are_not_said_to_pause_after_another_cluster_has_taken_over() -> None:
    story = Story()
    story.say(10, "n2", "node.shutdown.started")
    story.say(10, "n2", "node.shutdown.finished")
    story.say(11, "n1", "raft.leader.lost", leader="a")
    story.say(20, "n1", "node.shutdown.started", reason_code="cluster-stopped")
    story.start(40, "n2", boot=2)
    story.start(40, "n1", boot=2)
    story.say(41, "n1", "raft.election.won", term=2)
    assert "Writes paused for at least 10.0 s" in story.text


def test_nobody_is_told_to_start_a_member_that_answers_for_another_cluster() -> None:
    story = Story()
    story.say(10, "n2", "node.shutdown.started")
    story.say(10, "n2", "node.shutdown.finished")
    story.say(15, "n1", "wal.segment.rolled")
    first = read(story.lines)[0][0]
    assert ("It has not come back." in first.summary, "Start n2 again" in first.advice) == (True, True)
    story.say(20, "n1", "peer.link.refused", "n2", code="other-cluster")
    first = read(story.lines)[0][0]
    assert "It responded again later, but was not serving this cluster." in first.summary
    assert "Start n2 again" not in first.advice


def test_a_later_choice_ends_the_incident() -> None:
    story = stopped_story()
    story.say(50, "n2", "node.cluster.resumed", stopped="c2", chosen="c1")
    (incident,) = read(story.lines)[0]
    assert (incident.ended_s, "was chosen to serve again" in incident.summary) == (1050, True)


def test_the_cluster_that_goes_on_names_the_other_one_and_its_stopped_members() -> None:
    story = Story(1)
    story.say(10, "n1", "peer.hello.refused", "n2", code="other-cluster")
    assert story.kinds == ["peer_refused"]
    story.say(10.1, "n1", "cluster.successor.met", old="c0", new="c1", url="http://n2:7380")
    story.say(11, "n1", "peer.link.refused", "n2", code="stopped")
    assert story.kinds == ["cluster_met"]
    met = "created cluster c1 to replace cluster c0. The two clusters came into contact at http://n2:7380. n2 stopped"
    assert met in story.text


def returned_story(*, stops: bool = True, caller: str = "n2") -> Story:
    """Both members die at 10 s. n1 is recovered as c2 at 20 s, and n2 boots on its old disk at 60 s."""
    story = Story()
    story.say(1, "n1", "node.service.ready", peer_urls=["http://n1:7380"])
    story.go_on(10)
    first = len(story.lines)
    story.start(20, "n1", boot=2)
    story.lines[-1] |= {"revision": 10**9, "peer_urls": ["http://n1:7380"]}
    story.say(60, "n1", "peer.hello.refused", caller, code="other-cluster")
    story.say(60.1, "n1", "cluster.successor.met", old="c1", new="c2", url="http://n2:7380")
    for line in story.lines[first + 2 :]:
        line["cluster"] = "c2"
    story.start(60, "n2", boot=2)
    story.lines[-1] |= {"event": "node.downtime.measured", "boot": 2, "ms": 50_000, "cluster_id": "c1"}
    story.say(60.1, "n2", "cluster.successor.met", old="c1", new="c2", url="http://n1:7380")
    if stops:
        story.say(60.1, "n2", "node.shutdown.started")
        story.say(60.1, "n2", "node.identity.loaded", member="b", incarnation="n2", boot=3)
        story.say(60.2, "n2", "node.cluster.stopped", stopped="c1", chosen="c2", remedy="Move its data away")
    story.say(90, "n2", "wal.segment.rolled")
    return story


def test_an_old_member_that_returns_hides_no_death_and_nobody_is_asked_to_bring_its_cluster_back() -> None:
    incidents = read(returned_story().lines)[0]
    assert kinds(incidents) == [("member_died", "n2"), ("member_died", "n1"), ("cluster_stopped", None)]
    assert [(one.began_s, one.ended_s) for one in incidents] == [(1010, 1020), (1020, 1020), (1060.2, None)]
    assert "Move its data away" in incidents[-1].advice


def test_a_meeting_that_both_clusters_log_is_one_incident() -> None:
    assert returned_story(stops=False).kinds.count("cluster_met") == 1


def test_a_meeting_with_a_member_that_has_not_stopped_is_told_beside_the_stop() -> None:
    assert {"cluster_met", "cluster_stopped"} <= set(returned_story(caller="n3").kinds)


def test_a_cluster_and_its_successor_are_not_healthy_side_by_side() -> None:
    clusters = {"a:1": 0x77, "b:1": restored_id(0x77, 0), "c:1": 0x77, "d:1": 0}
    assert "a:1, c:1 of cluster 77; b:1 of cluster 100000077. One was recovered" in why_mixed(clusters)
    assert why_mixed({"a:1": 0x77, "d:1": 0}) == ""
    health = _beside(Health("a:1", True, 0.0, "", 0x77), clusters.values())
    error = "split brain after a restore or recovery: its cluster 77 is serving at the same time as cluster 100000077"
    assert (health.is_healthy, health.error) == (False, error)
