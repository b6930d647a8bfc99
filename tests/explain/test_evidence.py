"""`coord explain` on scenes of ordinary operations. The lines are written by the real log."""

from __future__ import annotations

import json
import random
from collections.abc import Iterable
from typing import Any

import pytest

from coord.cli.commands.monitoring.explain.log_sources.lines import LineReader
from coord.explain import coverage
from coord.explain.explainer import Explainer
from coord.explain.incident import Incident
from coord.explain.present import Present
from coord.observe.event_spec import Level
from coord.observe.events import CATALOGUE
from coord.observe.log import Log, LogContext
from coord.observe.output import MemoryOutput

Line = dict[str, Any]
EPOCH_S = 1_800_000_000
"""2027-01-15 08:00:00 UTC."""


class Scene:
    """Members are numbers. n1 leads."""

    def __init__(self, size: int = 3, cluster: int = 0xC1) -> None:
        self.now_s = 0.0
        self.cluster = cluster
        self.output = MemoryOutput()
        self.voters = list(range(1, size + 1))
        self.running: dict[int, Log] = {}
        self.boots: dict[int, int] = {}
        for member in self.voters:
            self.start(member)
        self.say(1, "raft.election.won")
        self.now_s = 100

    @property
    def lines(self) -> list[Line]:
        return [json.loads(line) for line in self.output.lines]

    def say(self, by: int, event: str, /, **fields: object) -> None:
        self.now_s += 0.001
        self.running[by](event, **fields)

    def begin(self, member: int, version: str = "0.4.0") -> None:
        self.now_s += 5
        log = Log(self.output, now_ns=lambda: int((EPOCH_S + self.now_s) * 1e9), clock=lambda: self.now_s)
        log.context = lambda: LogContext(f"n{member}")
        self.running[member] = log
        self.boots[member] = self.boots.get(member, 0) + 1
        self.say(member, "node.process.started", version=version, pid=70)
        own_id = member if member in self.voters else 0
        self.say(
            member, "node.identity.loaded", member=own_id, incarnation=self.cluster + member, boot=self.boots[member]
        )

    def start(self, member: int, version: str = "0.4.0", **ready: object) -> None:
        self.begin(member, version)
        context = LogContext(f"n{member}", self.cluster, 1, "leader" if member == 1 else "follower")
        self.running[member].context = lambda: context
        self.say(member, "raft.state.restored", voters=self.voters)
        self.say(member, "node.service.ready", **{"peer_urls": [f"http://n{member}"], **ready})
        for other in self.running.keys() - {member}:
            for one, to in ((member, other), (other, member)):
                self.say(one, "peer.link.opened", member=to, name=f"n{to}", boot=self.boots[to])
                self.say(to, "peer.link.accepted", member=one, name=f"n{one}", boot=self.boots[one])
                self.say(one, "peer.clock.measured", member=to, name=f"n{to}", least_ms=0, most_ms=0)

    def end(self, member: int, *, in_order: bool = False, has_proxy: bool = False) -> None:
        self.now_s += 20
        if in_order:
            self.say(member, "node.shutdown.started", reason="SIGTERM")
            self.say(member, "node.shutdown.finished")
        del self.running[member]
        who = {"member": member, "name": f"n{member}"}
        how = {"end": "peer", "reason": "the node stops"} if in_order else {"end": "broken", "reason": "end of stream"}
        for other in self.running:
            for direction in ("in", "out"):
                self.say(other, "peer.link.lost", direction=direction, **who, **how)
            if not has_proxy:
                self.say(other, "peer.process.gone", **who)
            self.say(other, "peer.link.failed", error="no", is_refused=not has_proxy, is_unanswered=False, **who)


def read(lines: Iterable[Line], now: Present | None = None, **narrowing: Any) -> tuple[list[Incident], Explainer]:
    explainer = Explainer(**narrowing)
    explainer.present = {"c1": now} if now else {}
    assert all(map(explainer.feed, lines))
    return explainer.incidents(), explainer


def kinds(incidents: list[Incident]) -> list[tuple[str, str | None]]:
    return [(one.kind, one.node) for one in incidents]


def warnings_of(scene: Scene) -> list[Line]:
    return [line for line in scene.lines if line["level"] != "info"]


def restarted(version: str = "0.4.0") -> Scene:
    scene = Scene()
    for member in scene.voters:
        scene.end(member, in_order=True)
        scene.start(member, version)
    return scene


def test_each_warning_and_error_is_reported_also_one_of_a_later_release() -> None:
    loud = [name for name, spec in CATALOGUE.items() if spec.level >= Level.WARN]
    for name in (*loud, "later.release.warned"):
        scene = Scene(1)
        scene.say(1, name)
        incidents, explainer = read(scene.lines)
        shown = [*incidents, *explainer.warnings, *explainer.changes]
        assert name in {line["event"] for one in shown for line in one.evidence}


def test_a_warning_without_a_rule_has_its_text_and_count_also_during_another_incident() -> None:
    scene = Scene()
    scene.end(3)
    for _ in range(7):
        scene.say(1, "backup.file.failed", error="read-only file system")
    assert read(scene.lines, since_s=EPOCH_S + 9000)[0][-1].summary.endswith("It is still ongoing.")
    scene.say(1, "backup.file.finished")
    _, backup = read(scene.lines)[0]
    assert backup.summary == "n1 logged backup.file.failed 7 times (error: read-only file system)."
    assert backup.advice == CATALOGUE["backup.file.failed"].meaning


def test_an_empty_node_that_nobody_answers_is_told_how_to_restore() -> None:
    scene = Scene(1)
    scene.say(1, "node.arrival.waiting", urls=[], reasons=["nobody answers"])
    assert "coord init --from BACKUP" in read(scene.lines)[0][-1].advice
    assert "Check that the data disks are mounted" in read(scene.lines)[0][-1].advice


def test_whole_logs_have_no_gap_in_any_order_twice_or_as_text() -> None:
    lines = restarted().lines
    expected = [one.summary for one in read(lines)[0]]
    as_text = [{name: one if isinstance(one, str) else json.dumps(one) for name, one in line.items()} for line in lines]
    for given in (random.Random(1).sample(lines * 2, len(lines) * 2), as_text):
        incidents, explainer = read(given)
        assert ([one.summary for one in incidents], explainer.unseen, explainer.warnings) == (expected, [], [])


def test_a_long_log_stays_whole_in_bounded_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coverage, "STRETCHES_MAX", 20)
    scene = Scene(1)
    for _ in range(200):
        scene.say(1, "wal.segment.rolled")
    explainer = read(scene.lines)[1]
    assert explainer.unseen == []
    assert len(explainer._nodes["n1"]._stretches) <= 20


def test_what_is_missing_is_said() -> None:
    lost = {("n1", 1), ("n1", 2), ("n2", 5)}
    lines = [one for one in Scene().lines if one["node"] != "n3" and (one["node"], one["seq"]) not in lost]
    assert read(lines)[1].unseen == [
        "There is no log of n3, so this report may be incomplete.",
        "The log of n1 begins at 2027-01-15T08:00:05Z, and is missing 2 earlier lines.",
        "The log of n2 is missing 1 line between 2027-01-15T08:00:10Z and 2027-01-15T08:00:10Z.",
    ]


def test_restarts_at_the_level_warn_are_only_restarts() -> None:
    incidents, explainer = read(warnings_of(restarted()))
    assert kinds(incidents) == [("member_restarted", name) for name in ("n1", "n2", "n3")]
    assert all(one.ended_s for one in incidents)
    assert "Info-level log lines" in explainer.unseen[0]


def test_a_shutdown_in_a_gap_is_no_death() -> None:
    scene = Scene(1)
    scene.end(1, in_order=True)
    scene.start(1)
    lines = scene.lines
    assert kinds(read(lines[:5] + lines[8:])[0]) == [("unknown", "n1")]


def test_clusters_with_the_same_names_stay_apart() -> None:
    production = Scene()
    staging = Scene(cluster=0xD1)
    staging.end(3)
    incidents, explainer = read(production.lines + staging.lines)
    assert [(one.kind, one.cluster) for one in incidents] == [("member_died", "d1")]
    assert "2 clusters" in explainer.unseen[0]


def test_upgrades_and_new_members_are_changes() -> None:
    scene = restarted("0.5.0")
    scene.say(1, "cluster.member.added", member=4, name="")
    scene.say(1, "peer.link.failed", member=4, name="", error="refused")
    scene.now_s += 600
    scene.start(4)
    scene.now_s += 60
    scene.say(1, "cluster.member.removed", member=3, name="n3")
    scene.end(3, in_order=True)
    incidents, explainer = read(scene.lines)
    assert incidents == []
    assert kinds(explainer.changes)[2:] == [("member_upgraded", "n3"), ("member_added", "n4"), ("member_removed", "n3")]


def test_nobody_is_told_to_start_a_dead_member_that_was_removed() -> None:
    scene = Scene()
    scene.end(3)
    scene.now_s += 60
    scene.say(1, "cluster.member.removed", member=3, name="n3")
    (death,) = read(scene.lines)[0]
    assert "Then n3 was removed" in death.summary
    assert "Start" not in death.advice


def test_failed_starts_are_one_incident_with_their_error() -> None:
    scene = Scene(1)
    scene.end(1, in_order=True)
    for _ in range(3):
        scene.begin(1)
        scene.say(1, "node.process.failed", error="the port is taken")
    for lines in (scene.lines, warnings_of(scene)):
        assert read(lines)[0][-1].summary.startswith("n1 failed to start 3 times: the port is taken.")


def test_a_death_behind_a_proxy_is_no_cut_and_moves_no_clock() -> None:
    scene = Scene()
    scene.end(3, has_proxy=True)
    assert kinds(read(before := scene.lines)[0]) == [("unknown", "n3")]
    scene.start(3)
    assert kinds(read(scene.lines)[0]) == [("member_died", "n3")]
    assert read(one for one in scene.lines if (one["node"] == "n3") != (one in before))[1].notes == []


def test_a_start_that_repeats_its_number_shows_a_rollback() -> None:
    scene = Scene(1)
    scene.end(1)
    scene.boots[1] = 0
    scene.start(1)
    assert kinds(read(scene.lines)[0]) == [("disk_rollback", "n1")]


def without_quorum(*, in_order: bool = False) -> Scene:
    scene = Scene()
    scene.end(2, in_order=in_order)
    scene.end(3, in_order=in_order)
    scene.now_s += 1
    scene.say(1, "raft.quorum.lost")
    scene.now_s += 1
    scene.say(1, "cluster.leader.missing", missing=["n2", "n3"], ms=1000)
    return scene


def recoveries(lines: list[Line], now: Present | None = None) -> list[str]:
    return [one.advice for one in read(lines, now)[0] if "coord recover" in one.advice]


def test_recover_is_advised_only_while_a_majority_is_known_to_be_dead() -> None:
    scene = without_quorum()
    names = ("n1", "n2", "n3")
    assert recoveries(scene.lines)[0].startswith("First check")
    assert recoveries(warnings_of(scene)) == recoveries(without_quorum(in_order=True).lines) == []
    alone = Present(EPOCH_S + 200, "", False, dict.fromkeys(names[1:], "is away"), frozenset(), frozenset({"n1"}))
    assert recoveries(scene.lines, alone)[0].startswith("Bring back n2 and n3.")
    healthy = Present(EPOCH_S + 200, "", True, dict.fromkeys(names, ""), frozenset(), frozenset(names))
    assert recoveries(scene.lines, healthy) == []
    assert all(one.ended_s for one in read(scene.lines, healthy)[0])


@pytest.mark.parametrize("revision", [10**9 + 7, 2 * 10**15], ids=["a fixed jump", "by the clock"])
@pytest.mark.parametrize(("url", "advised"), [("http://n1", 0), ("http://trial", 1)])
def test_a_restore_at_the_same_address_ends_the_outage(url: str, advised: int, revision: int) -> None:
    scene = without_quorum()
    scene.cluster = 0xD1
    scene.voters = [1]
    scene.start(1, revision=revision, peer_urls=[url])
    assert len(recoveries(scene.lines)) == advised


@pytest.mark.parametrize("revision", [2 * 10**15, 2**62 + 3])
def test_the_revisions_of_a_restored_cluster_are_told_exactly(revision: int) -> None:
    scene = Scene()
    for keys, deleted_at in ((2_000, revision), *((1_000, revision + later) for later in range(1, 5))):
        scene.say(1, "client.keys.deleted", keys=keys, revision=deleted_at, prefix="app/", operation="delete_range")
    scene.say(1, "compaction.history.dropped", revision=revision - 1)
    found = {one.kind: one for one in read(scene.lines)[0]}
    assert "that happened at least 5 times" in found["large_delete"].summary
    assert (
        f"(revision {revision}). The last values can be read at revision {revision - 1}, unless"
        in found["large_delete"].summary
    )
    assert f"up to revision {revision - 1}." in found["history_dropped"].summary


@pytest.mark.parametrize(("age_ms", "says"), [(10**12 - 1, "277777.8 h"), (10**12, "1 ms")])
def test_a_duration_of_decades_counts_as_none(age_ms: int, says: str) -> None:
    scene = Scene()
    scene.say(1, "compaction.history.dropped", revision=5, age_ms=age_ms)
    assert f"Only the last {says} of history was kept." in read(scene.lines)[0][0].summary


def test_a_refusal_is_quoted_and_its_risky_advice_needs_a_check() -> None:
    scene = Scene()
    scene.say(1, "peer.hello.refused", name="n3", code="other-incarnation", reason="empty its --data-dir")
    (refusal,) = read(scene.lines)[0]
    assert refusal.summary.startswith("n1 refused n3 (other-incarnation): empty its --data-dir.")
    assert refusal.advice.startswith("First check")


def test_what_is_wrong_now_is_told_without_any_line() -> None:
    now = Present(EPOCH_S, "", True, {"n1": "", "n2": "is not ready"}, frozenset({("n1", "CORRUPT")}), frozenset())
    assert [one.summary for one in read([], now)[0]] == ["n2 is not ready.", "The alarm CORRUPT is active for n1."]
    assert "If no majority agrees, first find out which is right" in read([], now)[0][1].advice


def test_a_disk_that_still_hangs_is_one_incident() -> None:
    scene = Scene()
    scene.say(2, "node.disk.stuck", file="log", ms=2000)
    scene.say(2, "node.service.suspended", reason="its disk")
    assert [(one.kind, one.ended_s) for one in read(scene.lines)[0]] == [("slow_disk", None)]


JOURNALS = {
    "short": lambda who, second, text: f"Jan 15 10:00:{second} host {who}[70]: {text}",
    "iso": lambda who, second, text: f"2027-01-15T10:00:{second}+02:00 host {who}[70]: {text}",
    "full": lambda who, second, text: f"Fri 2027-01-15 10:00:{second} EET host {who}[70]: {text}",
    "cat": lambda _who, _second, text: text,
    "json": lambda who, second, text: json.dumps(
        {"MESSAGE": text, "SYSLOG_IDENTIFIER": who, "__REALTIME_TIMESTAMP": f"{EPOCH_S + int(second)}000000"}
    ),
}


def from_journal(lines: list[str]) -> list[Incident]:
    explainer = Explainer()
    LineReader(explainer.feed, EPOCH_S).read(["\n".join(lines)])
    return explainer.incidents()


@pytest.mark.parametrize("form", JOURNALS)
@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("coord.service: Watchdog timeout (limit 10s)!", "watchdog"),
        ("coord.service: Failed with result 'oom-kill'.", "out of memory"),
        ("Out of memory: Killed process 70 (coord)", "out of memory"),
        ("coord.service: Main process exited, code=dumped, status=11/SEGV", "SEGV"),
    ],
)
def test_the_host_tells_why_and_when_a_process_ended(form: str, text: str, word: str) -> None:
    wrap = JOURNALS[form]
    own = [wrap("coord", "05", line.decode()) for line in Scene(1).output.lines]
    (death,) = from_journal([*own, wrap("systemd", "40", text)])
    assert word in death.summary
    assert (death.node, round(death.began_s - EPOCH_S)) == ("n1", 5 if form == "cat" else 40)
    assert from_journal([*own, wrap("systemd", "40", text.replace("coord", "coord-backup").replace("70", "71"))]) == []


def test_a_node_that_never_logged_has_its_error_from_the_journal() -> None:
    wrap = JOURNALS["short"]
    exited = wrap("systemd", "05", "coord.service: Main process exited, code=exited, status=1/FAILURE")
    (failure,) = from_journal([wrap("coord", "05", "Error: unknown setting"), exited])
    assert failure.summary.startswith("host failed to start: unknown setting.")


def test_systemd_tells_that_a_quiet_node_is_back() -> None:
    words = ("Stopping", "Starting", "Started")
    (restart,) = from_journal([JOURNALS["short"]("systemd", "05", f"{word} coord.service - coord") for word in words])
    assert restart.kind == "member_restarted"
    assert restart.ended_s


def test_a_short_stall_is_an_incident_only_if_the_leader_was_missed() -> None:
    scene = Scene()
    scene.say(2, "raft.leader.lost", leader=1, reason="no leader was heard by a quorum", reason_code="leader-suspected")
    scene.say(1, "loop.wake.delayed", ms=600)
    scene.say(3, "loop.wake.delayed", ms=600)
    assert [node for kind, node in kinds(read(scene.lines)[0]) if kind == "member_paused"] == ["n1"]


@pytest.mark.parametrize("form", JOURNALS)
def test_a_failure_without_a_name_belongs_to_the_node_of_its_journal(form: str) -> None:
    wrap = JOURNALS[form]
    scene = Scene(1)
    failed = {"ts": "2027-01-15T08:00:01Z", "event": "node.process.failed", "error": "a typo", "node": "", "seq": 1}
    own = [wrap("coord", "05", line.decode()) for line in scene.output.lines]
    (failure,) = from_journal([wrap("coord", "01", json.dumps(failed)), *own])
    assert failure.summary == "n1 failed to start: a typo. A later start succeeded."


def test_a_member_that_is_back_need_not_be_brought_back() -> None:
    scene = Scene(5)
    for member in (2, 3, 4, 5):
        scene.end(member)
    scene.start(2)
    (quorum,) = (one for one in read(scene.lines)[0] if one.kind == "quorum_lost")
    assert "Bring back n3, n4 and n5." in quorum.advice


def test_each_failure_of_tls_has_its_own_advice() -> None:
    scene = Scene(1)
    for reason in ("the other side does not speak TLS", "the certificate of the other side has expired"):
        scene.say(1, "client.connection.refused", peer="10.0.0.9:4000", reason=reason)
    plain, expired = read(scene.lines)[0]
    assert "https://" in plain.advice
    assert expired.advice.startswith("Renew")
    assert "only if you trust everyone who has a certificate from that CA" in expired.advice


def test_a_second_process_does_not_begin_a_later_outage() -> None:
    scene = Scene(1)
    serving = scene.running[1]
    scene.begin(1)
    scene.say(1, "node.process.failed", error="the directory is in use")
    scene.running[1] = serving
    scene.end(1, in_order=True)
    scene.begin(1)
    scene.say(1, "node.process.failed", error="the port is taken")
    second, lasting = (one for one in read(scene.lines)[0] if one.kind == "start_failed")
    assert second.summary.endswith("Another process of n1 was running at the time.")
    assert lasting.summary.startswith("n1 failed to start: the port is taken.")


@pytest.mark.parametrize("dialer", [2, 3])
def test_a_dial_to_a_removed_member_says_nothing_of_its_successor(dialer: int) -> None:
    scene = Scene()
    scene.say(1, "cluster.member.removed", member=9, name="n3")
    scene.now_s += 60
    scene.say(dialer, "peer.link.failed", member=9, name="n3", error="refused", is_refused=True)
    assert read(scene.lines)[0] == []


def test_a_refusal_during_a_join_asks_for_no_action() -> None:
    scene = Scene()
    scene.say(1, "cluster.member.added", member=4, name="")
    scene.say(1, "peer.link.refused", member=4, code="unknown-member", reason="start it with an empty --data-dir")
    assert read(scene.lines)[1].warnings[0].advice.endswith("only if it persists.")


def test_a_member_that_was_removed_before_it_ever_ran_is_no_incident() -> None:
    scene = Scene()
    scene.say(1, "cluster.member.added", member=4, name="")
    scene.say(1, "peer.link.failed", member=4, name="", error="refused")
    scene.now_s += 60
    scene.say(1, "cluster.member.removed", member=4, name="")
    assert read(scene.lines)[0] == []


def test_a_death_after_a_restart_is_no_second_stop_at_the_level_warn() -> None:
    scene = Scene()
    scene.end(3, in_order=True)
    scene.start(3)
    scene.end(3)
    assert kinds(read(warnings_of(scene))[0]) == [("member_restarted", "n3"), ("member_died", "n3")]


def test_a_bystander_sees_that_a_stop_moved_the_leader() -> None:
    scene = Scene()
    scene.say(3, "raft.leader.found", leader=1)
    scene.now_s += 60
    scene.running[3].context = lambda: LogContext("n3", scene.cluster, 2, "follower")
    scene.say(
        3, "raft.leader.lost", leader=1, reason="another member stands for election", reason_code="other-candidate"
    )
    scene.say(3, "raft.leader.found", leader=2)
    scene.now_s -= 19.8  # the stop comes 0.2 s later
    scene.end(1, in_order=True)
    (stop,) = read(one for one in scene.lines if one["node"] == "n3")[0]
    assert "n2 took over from n1" in stop.summary


def test_a_client_at_the_peer_port_is_not_folded_away() -> None:
    scene = Scene(1)
    scene.say(1, "peer.connection.refused", peer="10.0.0.7:1", status=400, reason="this is the port for members")
    assert "this is the port for members" in read(scene.lines)[0][0].summary


def test_a_member_that_is_started_just_after_its_removal_gets_the_remedy() -> None:
    scene = Scene()
    scene.end(3, in_order=True)
    scene.say(1, "cluster.member.removed", member=3, name="n3")
    scene.begin(3)
    scene.say(1, "peer.hello.refused", member=3, name="n3", code="removed", reason="stop it")
    assert "n1 refused n3 (removed): stop it." in read(scene.lines)[0][-1].summary


@pytest.mark.parametrize("code", ["removed", "other-incarnation", "other-flags"])
def test_a_refusal_that_may_end_its_process_is_not_called_ongoing(code: str) -> None:
    scene = Scene()
    scene.end(3, in_order=True)
    scene.say(1, "cluster.member.removed", member=3, name="n3")
    scene.begin(3)
    scene.say(1, "peer.hello.refused", member=3, name="n3", code=code, reason="stop it")
    assert read(scene.lines)[0][-1].summary.endswith("The logs do not show that it has ended.")


@pytest.mark.parametrize(
    ("error", "tried"),
    [("h:1: Connection refused", "h:1"), ("[::1]:2: no answer; http://h:3: closed", "[::1]:2 and http://h:3")],
)
def test_a_member_that_cannot_be_reached_is_named_with_the_address(error: str, tried: str) -> None:
    scene = Scene()
    scene.end(3, in_order=False)
    scene.say(1, "peer.link.failed", member=3, name="n3", error=error, is_refused=True)
    scene.say(1, "peer.link.failed", member=9, name="n9", error="other:9: refused", is_refused=True)
    (summary,) = (one.summary for one in read(scene.lines)[0] if one.node == "n3")
    assert summary.endswith(f"A connection to n3 was tried at {tried}, and failed.")
