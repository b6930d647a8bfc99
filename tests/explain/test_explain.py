"""The rules of `coord explain`, on what the simulator does not draw."""

from __future__ import annotations

from typing import Any

import pytest

from coord.explain import explainer as module
from coord.explain.event import show_time
from coord.explain.explainer import Explainer
from coord.explain.incident import Incident
from coord.observe.event_spec import RENDER, Kind
from coord.observe.events import CATALOGUE

Line = dict[str, Any]


def line(at_s: float, node: str, event: str, **fields: Any) -> Line:
    return {"ts": show_time(1000 + at_s), "node": node, "event": event, "term": 6, **fields}


def explain(lines: list[Line], **narrowing: Any) -> list[Incident]:
    """Number the lines as whole logs have them."""
    explainer = Explainer(**narrowing)
    times = sorted({(one["ts"], one["node"]) for one in lines})
    for one in lines:
        own = [ts for ts, node in times if node == one["node"]]
        starts = [e["ts"] for e in lines if (e["node"], e["event"]) == (one["node"], "node.identity.loaded")]
        start = max((ts for ts in starts if ts <= one["ts"]), default="")
        explainer.feed({"seq": sum(start <= ts <= one["ts"] for ts in own), **one})
    return explainer.incidents()


def slow_leader(n2_ahead_s: float = 0) -> list[Line]:
    return [
        line(0, "n1", "node.identity.loaded", member="a", boot=1),
        line(n2_ahead_s, "n2", "node.identity.loaded", member="b", boot=1),
        line(1, "n1", "raft.election.won"),
        line(1.001 + n2_ahead_s, "n2", "raft.leader.found", leader="a"),
        line(11, "n1", "raft.leader.stuck", ms=1000),
        line(11.001, "n1", "raft.transfer.started", to="b"),
        line(
            11.09 + n2_ahead_s,
            "n2",
            "raft.election.started",
            pre=False,
            term=7,
            reason="the leader hands over",
            reason_code="leader-transfer",
        ),
        line(11.092, "n1", "raft.vote.granted", pre=False, candidate="b", term=7),
        line(11.1 + n2_ahead_s, "n2", "raft.election.won", votes=2, term=7),
        line(12.3, "n1", "wal.sync.slow", ms=2300, term=7),
        line(2, "n1", "peer.clock.measured", name="n2", least_ms=1000 * n2_ahead_s, most_ms=1000 * n2_ahead_s),
    ]


@pytest.mark.parametrize("stalled", [["n1"], ["n2", "n3"]])
@pytest.mark.parametrize("down_s", [26, 15])
def test_a_lease_that_expires_after_a_restore_and_an_outage_may_be_newer_than_the_backup(
    stalled: list[str], down_s: float
) -> None:
    lines = [
        line(0, "n1", "node.cluster.restored"),
        line(0.1, "n1", "raft.state.restored", voters=sorted({"n1", *stalled})),
        line(1, "n1", "raft.election.won"),
        *([line(31 - down_s, "n1", "raft.leader.lost", leader="n1")] if "n1" not in stalled else []),
        *(line(30, name, "loop.wake.delayed", ms=down_s * 1000) for name in stalled),
        line(31, "n1", "raft.election.won", term=7),
        line(41, "n1", "lease.holder.expired", locks=["a"], counted_from="election", silent_ms=10_000, term=7),
    ]
    summary = explain(lines, lock="a")[-1].summary
    assert "followed a restore" not in summary
    assert "The cluster was unavailable" in summary


@pytest.mark.parametrize(("voters", "woke_s"), [(["n1", "n2", "n3"], 59), (["n1"], 30), (["n1"], 87)])
def test_the_leases_of_a_backup_age_whenever_there_is_a_quorum(voters: list[str], woke_s: float) -> None:
    lines = [
        line(0, "n1", "node.cluster.restored"),
        line(0.1, "n1", "raft.state.restored", voters=voters),
        line(31, "n1", "raft.election.won"),
        line(woke_s, voters[-1], "loop.wake.delayed", ms=27_000),
        line(61, "n1", "raft.election.won", term=7),
        line(97, "n1", "lease.holder.expired", locks=["a"], counted_from="election", silent_ms=10_000, term=7),
    ]
    (loss,) = [one for one in explain(lines) if one.kind == "lock_lost"]
    assert "restore" not in loss.summary


def test_the_stall_of_an_earlier_leader_adds_nothing_to_the_next_pause() -> None:
    lines = [
        *slow_leader(),
        line(11.101, "n1", "raft.leader.found", leader="b", term=7),
        line(11.7, "n1", "peer.process.gone", name="n2", term=7),
        line(11.701, "n1", "raft.leader.lost", leader="b", reason="its port refuses connections", term=7),
        line(11.8, "n1", "raft.election.won", term=8),
    ]
    (second,) = [one.summary for one in explain(lines) if "(term 8)" in one.summary]
    assert second.endswith("Writes paused for at least 99 ms.")


@pytest.mark.parametrize("ahead_s", [0, 240])
def test_a_slow_disk_is_told_without_a_pause_of_writes_in_any_order_twice_and_with_skewed_clocks(
    ahead_s: float,
) -> None:
    (incident,) = explain(slow_leader(ahead_s)[::-1] * 2)
    assert incident.summary == "n1's disk took 2.3 s for one sync. n2 took over from n1 as leader (term 7)."
    assert (incident.kind, incident.node, incident.advice) == ("slow_disk", "n1", "Check the disk of n1.")
    assert [one["says"] for one in incident.evidence][2:5] == [
        "asks for votes: the leader hands over",
        "gives n2 its vote",
        "wins term 7 with 2 votes",
    ]


def test_a_new_leader_without_a_cause_is_not_guessed_at() -> None:
    lines = [*slow_leader()[:4], line(9, "n2", "raft.leader.lost", leader="a"), slow_leader()[8]]
    (incident,) = explain(lines)
    assert (incident.kind, incident.summary) == ("unknown", "n2 took over from n1 as leader (term 7). Cause unknown.")


def test_a_port_that_refuses_is_no_death_if_the_same_process_answers_again() -> None:
    up = {"name": "n2", "member": "b", "boot": 1}
    lines = [line(0, "n1", "peer.link.opened", **up), line(5, "n1", "peer.process.gone", name="n2")]
    lines.append(line(4.99, "n1", "peer.link.lost", name="n2", direction="in", end="broken", reason="end of stream"))
    assert [(one.kind, one.ended_s) for one in explain(lines)] == [("member_died", None)]
    assert explain([*lines, line(5.5, "n1", "peer.link.opened", **up)]) == []


def test_an_overload_names_its_clients_and_lasts_until_its_condition_ends() -> None:
    fields = {"requests": 9000, "clients": ["import.py at 10.0.0.7"]}
    lines = [line(0, "n1", "node.load.high", **fields)]
    (incident,) = explain(lines)
    assert (incident.kind, incident.ended_s) == ("overload", None)
    assert "import.py at 10.0.0.7" in incident.summary
    end = line(70, "n1", "log.condition.ended", condition="node.load.high", lasted_ms=60_000, quiet_ms=10_000)
    assert [one.ended_s for one in explain([*lines, end])] == [1060]


def test_two_pauses_are_two_incidents() -> None:
    lines = [line(at_s, "n1", "loop.wake.delayed", ms=2000, began=True) for at_s in (10, 17)]
    assert [(one.began_s, one.ended_s) for one in explain(lines)] == [(1008, 1010), (1015, 1017)]


def test_a_condition_ends_with_its_process() -> None:
    lines = [
        line(0, "n1", "node.identity.loaded", member="a", boot=1),
        line(10, "n1", "wal.sync.slow", ms=2000, began=True),
        line(11, "n1", "watch.client.lagging", began=True),
    ]
    assert [one.ended_s for one in explain(lines)] == [None, None]
    lines.append(line(15, "n1", "node.identity.loaded", member="a", boot=2))
    assert [one.ended_s for one in explain(lines) if one.kind != "member_died"] == [1015, 1015]


def test_a_slow_disk_costs_the_quorum_only_if_somebody_missed_it() -> None:
    lines = [
        line(0, "n1", "raft.state.restored", voters=["n1", "n2", "n3"]),
        line(10, "n2", "loop.turn.stalled", ms=1500, cause="disk", began=True),
        line(60, "n3", "loop.wake.delayed", ms=5000),
    ]
    assert [one.kind for one in explain(lines)] == ["slow_disk", "member_paused"]
    assert "quorum_lost" in [one.kind for one in explain([*lines, line(57, "n1", "cluster.leader.missing")])]


def test_a_link_that_one_side_gives_up_proves_the_direction_in_which_that_news_came() -> None:
    lines = [
        line(0, "n1", "raft.state.restored", voters=["n1", "n2"]),
        line(0, "n2", "raft.state.restored"),
        line(1, "n1", "raft.election.won"),
        line(11, "n1", "raft.quorum.lost"),
        line(11.1, "n2", "raft.leader.lost", leader="n1", reason="no leader was heard", reason_code="election-timeout"),
        line(13, "n2", "peer.link.lost", name="n1", direction="out", end="silent"),
        line(13.001, "n1", "peer.link.lost", name="n2", direction="in", end="broken", reason="end of stream"),
        line(13.4, "n1", "peer.link.accepted", name="n2"),
        line(13.4, "n2", "peer.link.opened", name="n1"),
        *(line(13.4, name, "raft.leader.found", leader="n1") for name in ("n1", "n2")),
    ]
    assert ("one_way_link", "n1") in [(one.kind, one.node) for one in explain(lines)]


def test_a_member_without_a_log_is_not_back_because_another_leads() -> None:
    lines = [
        line(0, "n2", "raft.state.restored", voters=["n1", "n2"]),
        line(11, "n2", "raft.leader.lost", leader="n1", reason="no leader was heard", reason_code="election-timeout"),
        line(11.1, "n2", "raft.election.won", term=7),
    ]
    assert explain(lines)[0].summary.startswith("n1 did not answer n2. Cause unknown")


def test_a_lock_narrows_to_its_loss_and_the_outage_that_caused_it() -> None:
    expired = {"ttl_s": 5, "silent_ms": 5000, "client": "job"}
    lines = [
        line(0, "n1", "raft.state.restored", voters=["n1", "n2", "n3"]),
        *(line(30, name, "loop.wake.delayed", ms=20_000) for name in ("n2", "n3")),
        line(35.5, "n1", "lease.holder.expired", locks=["report"], counted_from="election", **expired),
        line(99, "n1", "lease.holder.expired", locks=["mail"], counted_from="renewal", **expired),
    ]
    outage, loss = explain(lines, lock="report")
    assert (outage.kind, loss.kind) == ("quorum_lost", "lock_lost")
    assert "The cluster was unavailable" in loss.summary
    (loss,) = explain(lines, lock="mail")
    assert "the logs do not show why" in loss.summary
    assert [one.kind for one in explain(lines, since_s=1090)] == ["lock_lost"]


@pytest.mark.parametrize("voters", [["n1"], ["n1", "n2"]])
@pytest.mark.parametrize(("renewed_s", "why"), [(2, "unknown"), (9, "outage"), (30.1, "outage"), (33, "unknown")])
def test_a_leader_that_keeps_its_term_through_a_pause_was_away(voters: list[str], renewed_s: float, why: str) -> None:
    silent_s = 10 if renewed_s > 30 else 30
    expired = {"ttl_s": 10, "silent_ms": silent_s * 1000, "locks": ["report"], "counted_from": "renewal"}
    lines = [
        line(0, "n1", "raft.state.restored", voters=voters),
        line(1, "n1", "raft.election.won"),
        line(30, "n1", "loop.wake.delayed", ms=20_000),
        line(renewed_s + silent_s, "n1", "lease.holder.expired", **expired),
    ]
    (loss,) = [one for one in explain(lines) if one.kind == "lock_lost"]
    assert loss.facts.cause.why == why


@pytest.mark.parametrize(
    ("logged", "says"),
    [(["n1", "n2"], "do not show why."), (["n1"], "do not show why. Log lines of n2 from that time are missing.")],
)
def test_a_user_may_have_been_refused_by_a_member_without_a_log(logged: list[str], says: str) -> None:
    expired = {"ttl_s": 5, "silent_ms": 5000, "user": "ann", "locks": ["mail"], "counted_from": "renewal"}
    lines = [line(0, name, "raft.state.restored", voters=["n1", "n2"]) for name in logged]
    (loss,) = explain([*lines, line(99, "n1", "lease.holder.expired", **expired)], lock="mail")
    assert loss.summary.endswith(says)


def test_a_leader_that_waited_for_its_disk_was_away() -> None:
    expired = {"ttl_s": 10, "silent_ms": 30_000, "stalled_ms": 20_000, "locks": ["report"], "counted_from": "renewal"}
    loss, disk = explain(
        [
            line(30, "n1", "loop.wake.delayed", ms=20_000, cause="disk"),
            line(39, "n1", "lease.holder.expired", **expired),
        ]
    )
    assert "The cluster was unavailable: no leader answered for 20.0 s." in loss.summary
    assert disk.summary == "n1's disk took 20.0 s for one access."


def test_a_leader_that_died_long_ago_costs_no_lock_after_a_later_handover() -> None:
    expired = {"ttl_s": 5, "silent_ms": 5000, "locks": ["report"], "counted_from": "election"}
    lines = [
        line(0, "n2", "raft.state.restored", voters=["n1", "n2", "n3"]),
        line(1, "n2", "raft.leader.found", leader="n1"),
        line(10, "n2", "peer.process.gone", name="n1"),
        line(10.1, "n2", "raft.election.won", term=7),
        line(900, "n2", "raft.transfer.started", to="n3", term=7),
        line(0, "n3", "raft.state.restored"),
        line(900.1, "n3", "raft.election.won", term=8),
        line(905.1, "n3", "lease.holder.expired", term=8, **expired),
    ]
    assert explain(lines)[-1].facts.cause.why == "unknown"


def test_the_length_of_a_downtime_that_nobody_saw_is_not_guessed_at() -> None:
    expired = {"ttl_s": 10, "silent_ms": 10_000, "locks": ["report"], "counted_from": "election"}
    lines = [
        line(0, "n1", "node.identity.loaded", member="a", boot=1),
        line(1, "n1", "raft.election.won"),
        line(900, "n1", "node.identity.loaded", member="a", boot=2),
        line(901, "n1", "raft.election.won", term=7),
        line(901.1, "n1", "node.service.ready", term=7),
        line(911, "n1", "lease.holder.expired", term=7, **expired),
    ]
    death, loss = explain(lines)
    assert "No log shows when it went down" in death.summary
    assert "Writes paused for at least 1.0 s." in death.summary
    for one in (loss, *explain(lines[2:])):
        assert (one.facts.cause.why, one.facts.cause.lacking) == ("unknown", ("n1",))


def test_a_death_that_nobody_saw_says_nothing_of_a_leader_that_stayed() -> None:
    lines = [
        line(boot * 100, name, "node.identity.loaded", member=name, boot=boot) for name in "abc" for boot in (1, 2)
    ]
    lines += [line(200.5, name, "node.service.ready") for name in "abc"]
    assert ["did not change" in one.summary for one in explain(lines)] == [False] * 3


def test_the_handover_of_a_stopped_leader_is_told_without_its_log() -> None:
    lines = [
        line(0, "n2", "raft.state.restored", voters=["n1", "n2", "n3"]),
        line(1, "n2", "raft.leader.found", leader="n1"),
        line(10, "n2", "raft.leader.lost", leader="n1", reason="the leader hands over", reason_code="leader-transfer"),
        line(10.01, "n2", "raft.election.won", term=7),
        line(10.03, "n2", "peer.link.lost", name="n1", direction="in", end="peer", reason="the node stops", term=7),
        line(10.04, "n2", "peer.process.gone", name="n1", term=7),
    ]
    (stop,) = explain(lines)
    assert stop.summary.endswith("n2 took over from n1 as leader (term 7). Writes paused for 10 ms.")


def test_locks_that_a_mass_expiry_does_not_name_are_counted_and_noted() -> None:
    locks = RENDER[Kind.TEXTS]([f"job{number}" for number in range(900)])
    mass = line(10, "n1", "lease.mass.expired", holders=900, locks=locks, silent_ms=5000)
    assert "lost the locks of 900 sessions, such as job0, job1 and job2:" in explain([mass])[0].summary
    explainer = Explainer(lock="job899")
    explainer.feed(mass)
    assert explainer.incidents() == []
    assert "more locks than its log line lists" in explainer.unseen[0]


@pytest.mark.slow
@pytest.mark.parametrize("wrong", [None, "x\n", -1, 1e308, 10**30, float("nan"), True, [[1], "a"], {"a": 1}])
def test_fields_of_wrong_types_do_no_harm(wrong: object) -> None:
    fields = dict.fromkeys({name for spec in CATALOGUE.values() for name in spec.fields} | {"term", "seq"}, wrong)
    lines = [
        line(at_s, "n1", event, **{name: fields[name] for name in ("term", "seq", *CATALOGUE[event].fields)})
        for at_s, event in enumerate(sorted(CATALOGUE))
    ]
    assert all("\n" not in one.as_json()["summary"] for one in explain(lines))


def test_a_flood_is_bounded_and_hides_no_other_incident(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "EVENTS_MAX", 40)
    explainer = Explainer()
    for one in [*slow_leader(), *(line(20 + at_s, "n1", "watch.client.lagging") for at_s in range(500))]:
        explainer.feed(one)
    disk, reader = explainer.incidents()
    assert (disk.kind, reader.kind) == ("slow_disk", "slow_reader")
    assert len(reader.evidence) <= 40
    assert "events, so some before" in explainer.unseen[0]


def test_a_log_that_begins_with_the_end_of_a_shutdown_shows_no_death() -> None:
    lines = [line(0, "n1", "node.shutdown.finished", seq=90), line(5, "n1", "node.identity.loaded", member="a", boot=2)]
    lines.append(line(6, "n1", "node.service.ready"))
    assert [one.kind for one in explain(lines)] == ["member_restarted"]


def test_a_farewell_that_was_held_up_does_not_date_a_stop() -> None:
    lines = [
        line(0, "n1", "peer.link.opened", name="n2", member="b", boot=1),
        line(9, "n1", "peer.link.lost", name="n2", direction="in", end="peer", reason="the node stops"),
        line(9.005, "n1", "peer.link.opened", name="n2", member="b", boot=2),
    ]
    assert [one.kind for one in explain(lines)] == ["unknown"]


def test_an_overload_names_the_client_that_took_the_time_and_no_victim_also_beside_a_stall() -> None:
    load = {"requests": 80, "clients": ["victim at 10.0.0.8"], "began": True, "operation": "range"}
    lines = [
        line(0, "n1", "loop.wake.delayed", ms=1000, cause="processor"),
        line(1, "n1", "node.load.high", client="export", client_percent=95, **load),
        line(3, "n1", "node.load.high", client="dashboard", user="ops", prefix="pods/", client_percent=80, **load),
        line(11, "n1", "log.condition.ended", condition="node.load.high", began_seq=2, quiet_ms=10_000),
        line(60, "n1", "wal.segment.released"),
    ]
    (incident,) = (one for one in explain(lines) if one.kind == "overload")
    assert incident.summary == (
        "n1 could not keep up with the load (80 requests per second). The most expensive requests came from the user "
        "ops (dashboard), and took 80 % of the time of n1 (range of pods/)."
    )
    assert incident.ended_s is None
