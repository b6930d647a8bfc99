"""Logs that suggest more than they prove. `coord explain` must not say it."""

from __future__ import annotations

from itertools import chain, permutations
from math import inf
from types import SimpleNamespace
from typing import Any

import pytest

from coord.explain import coverage
from coord.explain.event import show_second, show_time
from coord.explain.rules.leaderless import leaderless_spans
from coord.node.identity.hello_check import clone_error
from coord.reasons import ReasonCode
from simulators.explain.damage import with_skews
from tests.explain.test_evidence import Line, kinds, read

IDS = {"n1": "a", "n2": "b", "n3": "c"}
UNHEARD = "election-timeout"


class Story:
    """Lines at chosen times. All members start at 0 s, and n1 leads."""

    def __init__(self, size: int = 2, *, names_runs: bool = True) -> None:
        self.names_runs = names_runs
        self.lines: list[Line] = []
        self.seq: dict[str, int] = {}
        self.runs: dict[str, str] = {}
        self.names = list(IDS)[:size]
        for name in self.names:
            self.start(0, name, boot=1)
        self.say(0.1, "n1", "raft.election.won")
        for name in self.names[1:]:
            self.say(0.1, name, "raft.leader.found", leader="a")
            self.say(0.1, name, "peer.clock.measured", "n1", least_ms=0, most_ms=0)

    def say(self, at_s: float, node: str, event: str, about: str = "", **fields: Any) -> None:
        self.seq[node] += 1
        frame = {"ts": show_time(1000 + at_s), "node": node, "event": event, "seq": self.seq[node], "cluster": "c1"}
        other = {"name": about, "member": IDS[about]} if about else {}
        self.lines.append({**frame, "run": self.runs[node], "term": 1, "role": "follower", **other, **fields})

    def start(self, at_s: float, node: str, **identity: Any) -> None:
        self.seq[node] = 0
        self.runs[node] = f"r{len(self.lines)}" if self.names_runs else ""
        early: dict[str, Any] = {"cluster": "0", "role": "", "term": 0}
        self.say(at_s, node, "node.process.started", **early)
        self.say(at_s, node, "node.identity.loaded", **early | {"member": IDS[node], "incarnation": node} | identity)
        self.say(at_s, node, "raft.state.restored", voters=[IDS[name] for name in self.names])
        self.say(at_s, node, "node.service.ready")

    def link(self, at_s: float, node: str, other: str, **fields: Any) -> None:
        for event in ("peer.link.opened", "peer.link.accepted"):
            self.say(at_s, node, event, other, **{"boot": 1} | fields)

    def go_on(self, at_s: float) -> None:
        """Let the logs go on until a time. A single line would not do, since it could be the first after a pause."""
        for name in self.names:
            self.say(at_s - 0.3, name, "wal.segment.rolled")
            self.say(at_s, name, "wal.segment.rolled")

    def lose_log(self, node: str) -> None:
        self.lines = [line for line in self.lines if line["node"] != node]

    @property
    def kinds(self) -> list[str]:
        return [one.kind for one in read(self.lines)[0]]

    @property
    def text(self) -> str:
        incidents, explainer = read(self.lines)
        return " ".join([*explainer.unseen, *explainer.notes, *(one.summary for one in incidents)])


@pytest.mark.parametrize(("skipped", "is_gap"), [(0, False), (3, False), (2, True), (4, True)])
def test_debug_lines_are_no_gap_that_could_hide_a_members_return(skipped: int, is_gap: bool) -> None:
    story = Story(3)
    story.say(10, "n3", "peer.link.lost", "n1", direction="in", end="broken", reason="end of stream")
    story.say(10, "n3", "peer.process.gone", "n1")
    story.seq["n3"] += skipped
    story.say(11, "n3", "raft.leader.found", leader="b", debug_lines=3)
    story.say(20, "n3", "peer.link.lost", "n2", direction="in", end="broken", reason="Connection reset by peer")
    story.say(20, "n3", "peer.process.gone", "n2")
    story.say(20, "n3", "raft.leader.lost", leader="b")
    story.go_on(25)
    story.lose_log("n1")
    story.lose_log("n2")
    assert (f"is missing {skipped} lines" in story.text) == is_gap
    assert ("Without n1 and n2, too few" in story.text) != is_gap


def test_debug_lines_during_a_start_change_nothing() -> None:
    story = after_restore()
    at_info = story.text
    story.lines = [line | {"seq": 2 * line["seq"] - 1, "debug_lines": int(line["seq"] > 1)} for line in story.lines]
    assert "died without a clean shutdown" in at_info
    assert story.text == at_info


def after_restore(
    event: str = "snapshot.state.installed", cluster: str = "1aaaaaaaa", url: str = "http://n1:2380", boot: int = 1
) -> Story:
    """The log of n2, which sees n3 end, is killed itself, and then starts in a restored cluster."""
    story = Story(3)
    story.link(1, "n2", "n1", url="http://n1:2380")
    story.say(10, "n2", "peer.process.gone", "n3")
    story.go_on(20)
    story.start(30, "n2", boot=boot, incarnation="new")
    story.link(31, "n2", "n1", url=url)
    story.say(32, "n2", event, revision=10**9)
    story.lose_log("n1")
    story.lose_log("n3")
    for line in story.lines:
        if line["cluster"] == "c1":
            line["cluster"] = "2aaaaaaaa" if line["ts"] < show_time(1030) else cluster
    return story


@pytest.mark.parametrize(
    ("options", "is_replaced"),
    [
        ({}, True),
        ({"cluster": "1baaaaaaa"}, False),
        ({"cluster": "1baaaaaaa", "event": "node.service.ready"}, True),
        ({"url": "http://trial:2380"}, False),
    ],
)
def test_one_log_shows_that_a_restored_cluster_serves_at_an_old_address(
    options: dict[str, Any], is_replaced: bool
) -> None:
    text = after_restore(**options).text
    assert ("A restored cluster then began to serve at an address of this cluster." in text) == is_replaced
    assert ("It has not come back" in text) != is_replaced


@pytest.mark.parametrize("is_seen", [False, True])
def test_a_start_in_a_restored_cluster_is_not_the_time_at_which_the_old_one_lost_its_quorum(is_seen: bool) -> None:
    story = Story(3)
    story.link(1, "n2", "n1", url="http://n1:2380")
    story.say(10, "n3", "node.process.failed", error="DiskError")
    if is_seen:
        story.say(10, "n2", "node.process.failed", error="DiskError")
        for name in ("n2", "n3"):
            story.say(10, "n1", "peer.process.gone", name)
    story.say(11, "n1", "raft.leader.lost", leader="a")
    story.say(20, "n1", "wal.segment.rolled")
    story.start(30, "n2", boot=1, incarnation="new")
    story.link(31, "n2", "n1", url="http://n1:2380")
    for name in ("n1", "n3"):
        story.start(32, name, boot=1, incarnation=f"new {name}")
    story.say(33, "n2", "snapshot.state.installed", revision=10**9)
    for line in story.lines:
        if line["cluster"] == "c1":
            line["cluster"] = "2aaaaaaaa" if line["ts"] < show_time(1030) else "1aaaaaaaa"
    story.lines.sort(key=lambda line: line["node"])
    assert "A restored cluster then began to serve" in story.text
    assert [one.began_s for one in read(story.lines)[0] if one.kind == "quorum_lost"] == [1010] * is_seen


def test_a_cluster_that_still_runs_is_not_replaced() -> None:
    story = after_restore()
    story.say(40, "n1", "raft.election.won", cluster="2aaaaaaaa")
    assert "A restored cluster" not in story.text


@pytest.mark.parametrize(
    ("event", "boot", "is_first"),
    [("snapshot.state.installed", 1, True), ("snapshot.state.installed", 2, False), ("node.service.ready", 2, True)],
)
def test_only_the_first_start_after_a_restore_shows_a_death_before_it(event: str, boot: int, is_first: bool) -> None:
    assert ("n2 died" in after_restore(event, boot=boot).text) == is_first


def test_a_restart_within_one_tick_of_the_clock_is_over() -> None:
    story = Story(1)
    story.say(10, "n1", "node.process.failed", error="DiskError")
    story.start(10, "n1", boot=2)
    assert [(one.kind, one.ended_s) for one in read(story.lines)[0]] == [("member_died", 1010)]


def test_a_death_is_not_dated_by_the_next_shutdown_if_the_line_of_its_return_is_lost() -> None:
    story = Story(1)
    story.go_on(9)
    story.start(10, "n1", boot=2)
    story.lines.pop()
    story.say(50, "n1", "node.shutdown.started", reason="SIGTERM")
    story.start(51, "n1", boot=3)
    told = [(one.kind, round(one.began_s)) for one in read(story.lines)[0]]
    assert told == [("member_died", 1010), ("member_restarted", 1050)]


@pytest.mark.parametrize(("missing", "term"), [(0, 1), (1, 0)])
def test_a_process_that_was_stopped_before_it_served_was_not_back(missing: int, term: int) -> None:
    story = Story(1)
    story.say(9, "n1", "node.shutdown.started", reason="SIGTERM")
    story.start(10, "n1", boot=2)
    story.lines.pop()
    story.seq["n1"] += missing - 1
    story.say(50, "n1", "node.shutdown.started", reason="SIGTERM", term=term)
    story.start(51, "n1", boot=3)
    assert [(round(one.began_s), one.ended_s) for one in read(story.lines)[0]] == [(1009, 1051)]


@pytest.mark.parametrize(("code", "kind"), [("", "member_died"), ("wrong-setting", "start_failed")])
def test_a_low_number_does_not_prove_that_a_process_never_served(code: str, kind: str) -> None:
    story = Story(1)
    story.say(10, "n1", "node.process.failed", error="it has failed", reason_code=code)
    assert kinds(read(story.lines[-1:])[0]) == [(kind, "n1")]


def test_a_process_that_fails_after_reading_its_state_has_failed_to_start() -> None:
    story = Story(1)
    story.say(9, "n1", "node.shutdown.started", reason="SIGTERM")
    story.start(10, "n1", boot=2)
    story.lines.pop()
    story.seq["n1"] -= 1
    story.say(11, "n1", "node.process.failed", error="DiskError")
    assert "start_failed" in story.kinds
    assert "member_died" not in story.kinds


def test_no_two_members_that_refuse_each_others_certificates_are_cut_off() -> None:
    story = Story(3)
    error = "the certificate of the other side has expired"
    for node, other in permutations(story.names, 2):
        story.say(100, node, "peer.link.failed", other, error=error, began=True)
    for node in story.names:
        story.say(110, node, "raft.election.started", pre=True)
    found = {kind for kind, _ in kinds(read(story.lines)[0])}
    assert found - {"quorum_lost"} == {"tls_refused"}


@pytest.mark.parametrize("names_runs", [False, True])
@pytest.mark.parametrize("sign", ["boot", "term", "link"])
def test_a_gap_is_found_although_the_numbers_fit_but_not_within_a_run(sign: str, names_runs: bool) -> None:
    story = Story(names_runs=names_runs)
    story.say(5, "n1", "raft.term.advanced", to_term=2)
    if sign == "link":
        story.link(10, "n1", "n2")
    story.say(20, "n2", "raft.leader.found", leader="a", term=1 + (sign == "term"))
    story.start(30, "n2", boot=2 + (sign == "boot"))
    assert ("The log of n2 may be missing lines" in story.text) == (sign == "boot" or not names_runs)
    assert ("Some log lines of n1 and n2 do not name their process" in story.text) != names_runs


def test_the_missing_end_of_a_run_is_a_gap_from_its_last_line() -> None:
    story = Story()
    story.say(7, "n2", "client.connection.opened")
    story.say(10, "n1", "peer.link.opened", "n2", boot=1)
    story.start(30, "n2", boot=2)
    assert f"n2 may be missing lines between {show_second(1007)} and {show_second(1030)}" in story.text


@pytest.mark.parametrize(("last_line_s", "is_gap"), [(20, True), (10, True), (9.98, False), (9, False)])
def test_a_gap_is_found_although_no_rule_reads_the_lines_after_it(last_line_s: float, is_gap: bool) -> None:
    story = Story(names_runs=False)
    story.say(10, "n1", "peer.link.opened", "n2", boot=1)
    story.say(last_line_s, "n2", "client.connection.opened")
    assert ("The log of n2 may be missing lines" in story.text) == is_gap


def test_a_gap_ends_at_the_next_event() -> None:
    story = Story(names_runs=False)
    story.say(10, "n1", "peer.link.opened", "n2", boot=1)
    story.say(20, "n2", "raft.leader.found", leader="a")
    story.say(40, "n2", "client.connection.opened")
    assert f"and {show_second(1020)}: it is inconsistent with" in story.text


def test_a_log_without_a_line_that_a_rule_reads_has_no_gap() -> None:
    story = Story()
    story.lose_log("n2")
    story.say(10, "n1", "peer.link.opened", "n2", boot=7)
    story.say(20, "n2", "client.connection.opened")
    assert "may be missing lines" not in story.text


def test_lines_that_may_be_of_several_clusters_show_no_gap() -> None:
    story = Story(size=3)
    story.lose_log("n3")
    story.say(1, "n2", "raft.leader.found", leader="b", cluster="c2")
    for boot in (1, 3):
        story.seq["n3"] = 0
        story.say(10 * boot, "n3", "node.process.started", cluster="0")
        story.say(10 * boot, "n3", "node.identity.loaded", cluster="0", incarnation="n3", boot=boot)
    _, explainer = read(story.lines)
    (logs,) = (logs for logs in explainer.read if "n3" in logs.nodes)
    assert logs.coverage.is_whole("n3", 1010, 1030)


@pytest.mark.parametrize(
    ("dialer", "opened_s", "is_gap"),
    [("n1", [19.5], False), ("n1", [20.5], True), ("n3", [17], True), ("n1", [10, 17], True), ("n3", [11], False)],
)
def test_a_late_answer_to_a_hello_is_no_gap(dialer: str, opened_s: list[float], is_gap: bool) -> None:
    story = Story(size=3, names_runs=False)
    story.say(10, "n2", "peer.link.accepted", dialer, boot=1)
    for at_s in opened_s:
        story.say(at_s, "n1", "peer.link.opened", "n2", boot=1)
    story.say(50, "n2", "raft.leader.found", leader="a")
    assert ("The log of n2 may be missing lines" in story.text) == is_gap


def test_another_event_of_the_dialer_does_not_hide_a_gap() -> None:
    story = Story(size=3, names_runs=False)
    story.say(10, "n2", "peer.link.opened", "n1", boot=1)
    story.say(10, "n1", "peer.link.accepted", "n2", boot=1)
    story.say(11, "n1", "peer.link.opened", "n2", boot=1)
    story.say(50, "n2", "raft.leader.found", leader="a")
    assert "The log of n2 may be missing lines" in story.text


def test_a_log_that_ends_as_its_process_wakes_up_proves_no_cut() -> None:
    story = Story()
    story.say(9.1, "n2", "raft.configuration.applied")
    story.say(12, "n1", "peer.link.lost", "n2", direction="out", end="silent")
    story.say(14, "n2", "peer.link.lost", "n1", direction="in", end="broken", reason="end of stream")
    story.link(14, "n1", "n2")
    assert story.kinds == ["unknown"]


@pytest.mark.parametrize(
    ("at_s", "end", "kind"), [(12, "silent", "partition"), (11.9, "broken", "partition"), (12.5, "broken", "unknown")]
)
def test_a_last_line_proves_a_cut_only_if_no_pause_explains_it(at_s: float, end: str, kind: str) -> None:
    story = Story()
    story.say(12, "n1", "peer.link.lost", "n2", direction="out", end="silent")
    story.say(at_s, "n2", "peer.link.lost", "n1", direction="in", end=end)
    assert story.kinds == [kind]


@pytest.mark.parametrize("behind_s", [0, 100])
@pytest.mark.parametrize(
    ("times_s", "kind"),
    [
        ([16], "unknown"),
        ([9, 16, 16.1], "unknown"),
        ([13, 16], "partition"),
        ([9, 13, 16], "partition"),
        ([16, 16.1, 16.2, 16.3], "partition"),
    ],
)
def test_a_log_that_ends_with_a_request_after_a_silence_proves_no_cut(
    times_s: list[float], kind: str, behind_s: float
) -> None:
    story = Story()
    story.link(0.2, "n1", "n2")
    story.link(0.2, "n2", "n1")
    story.say(12, "n1", "peer.link.lost", "n2", direction="out", end="silent")
    for at_s in times_s:
        story.say(at_s, "n2", "http.request.served")
    logs = {name: [one for one in story.lines if one["node"] == name] for name in story.names}
    story.lines = [*chain(*with_skews(logs, {"n1": 0, "n2": -behind_s}).values())]
    assert story.kinds == [kind]


def test_the_last_silence_is_kept_when_a_long_log_is_merged_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coverage, "STRETCHES_MAX", 3)
    numbering = coverage.Numbering("n1")
    times_s = [1.0, 2.0, 2.1, 9.0, 9.1, 9.2]
    for seq in (3, 4, 5, 6, 1, 2):
        numbering.add("r1", "c1", times_s[seq - 1], seq, True, 0)
    covered = coverage.Coverage(numbering.runs(), {"n1": 1}, -inf)
    assert covered.last_silence("n1", covered.whole_until("n1", 5)) == pytest.approx((1.1, 8))
    assert covered.last_silence("n2", covered.whole_until("n2", 5)) == (-inf, -inf)


def test_a_member_that_has_just_started_is_not_cut_off() -> None:
    story = Story()
    story.lose_log("n2")
    story.start(10, "n2", boot=2)
    story.say(11.1, "n1", "raft.quorum.lost", heard=["a"])
    story.go_on(30)
    assert "partition" not in story.kinds


def test_members_that_refuse_each_other_are_not_cut_off() -> None:
    story = Story()
    story.say(10.5, "n1", "peer.link.refused", "n2", code="returning")
    story.say(11, "n1", "raft.quorum.lost", heard=["a"])
    story.go_on(30)
    assert "partition" not in story.kinds


@pytest.mark.parametrize(("refused", "at_s", "is_cut"), [("n1", 10.1, False), ("n3", 10.1, True), ("n1", 5, True)])
def test_a_dial_that_was_refused_too_late_shows_no_cut(refused: str, at_s: float, is_cut: bool) -> None:
    story = Story(3)
    story.say(10, "n1", "peer.link.failed", "n2", error="no answer to the hello within 2 s", began=True)
    story.say(at_s, "n2", "peer.hello.refused", refused, code="not-ready", began=True)
    story.go_on(12)
    assert ("partition" in story.kinds) == is_cut


@pytest.mark.parametrize("is_one_series", [False, True])
def test_failed_dials_on_both_sides_of_a_gap_show_a_cut_only_as_one_series(is_one_series: bool) -> None:
    story = Story(3)
    story.say(10, "n1", "peer.link.failed", "n2", error="connection closed", began=True)
    began_seq = story.seq["n1"]
    story.seq["n1"] += 5
    if not is_one_series:
        story.say(18, "n1", "peer.link.failed", "n2", error="connection closed", began=True)
        began_seq = story.seq["n1"]
    story.say(18.1, "n1", "log.condition.ended", "n2", condition="peer.link.failed", began_seq=began_seq, count=2)
    story.go_on(20)
    assert ("partition" in story.kinds) == is_one_series


def test_a_voter_without_a_known_name_may_be_the_one_that_seems_unheard() -> None:
    story = Story()
    story.say(11, "n1", "raft.quorum.lost", heard=["a", "f"])
    story.go_on(30)
    assert "partition" not in story.kinds


def test_a_link_that_ended_for_another_reason_proves_no_direction() -> None:
    story = Story()
    story.say(12, "n1", "peer.link.lost", "n2", direction="out", end="silent")
    story.say(12.1, "n2", "peer.link.lost", "n1", direction="out", end="local")
    story.link(15, "n1", "n2")
    story.link(15, "n2", "n1")
    assert story.kinds == ["partition"]


def test_an_answer_that_was_logged_only_once_proves_no_direction() -> None:
    story = Story()
    story.say(11, "n1", "raft.quorum.lost", heard=["a"])
    story.say(12, "n1", "raft.vote.received", voter="b")
    story.say(12, "n2", "raft.vote.refused", candidate="a")
    story.say(12.02, "n1", "raft.election.started")
    story.go_on(30)
    assert story.kinds == ["partition"]


def test_later_elections_neither_prove_that_a_fault_lasts_nor_are_its_cost() -> None:
    story = Story()
    story.say(11, "n1", "raft.quorum.lost", heard=["a"])
    story.say(12, "n2", "raft.election.won", term=2)
    story.say(50, "n2", "raft.election.won", term=3)
    story.seq["n1"] += 5
    story.go_on(60)
    assert "do not show whether this is over" in story.text
    assert "2 times" not in story.text


def test_a_handover_does_not_explain_the_election_before_it() -> None:
    story = Story()
    story.say(10, "n1", "raft.election.won", term=2)
    story.say(10.2, "n1", "node.shutdown.started", term=2)
    story.say(10.2, "n1", "raft.transfer.started", term=2)
    assert "elected leader again" not in story.text


def test_a_member_behind_a_cut_may_have_run_until_it_was_missed() -> None:
    story = Story(3)
    story.lose_log("n3")
    story.say(9, "n1", "wal.segment.rolled")
    story.say(10, "n2", "raft.leader.lost", leader="a", reason_code=UNHEARD)
    for name in ("n1", "n3"):
        story.say(12, "n2", "peer.link.lost", name, direction="in", end="silent")
    story.start(12.2, "n1", boot=2)
    story.say(12.3, "n2", "raft.leader.found", leader="c", term=2)
    assert "quorum_lost" not in story.kinds


def test_the_end_of_a_shutdown_may_be_that_of_a_removal() -> None:
    story = Story(1)
    story.lose_log("n1")
    story.say(10, "n1", "node.shutdown.finished")
    story.start(20, "n1", boot=1, incarnation="new")
    assert story.kinds == ["unknown"]


def test_a_shutdown_before_a_gap_is_not_that_of_the_next_process() -> None:
    story = Story(1)
    story.lose_log("n1")
    story.say(10, "n1", "node.shutdown.finished")
    story.seq["n1"] += 5
    story.go_on(15)
    story.start(20, "n1", boot=3)
    assert story.kinds == ["unknown"]


def test_a_process_did_not_die_before_its_last_line() -> None:
    story = Story()
    story.say(5, "n1", "peer.link.lost", "n2", direction="out", end="peer")
    story.seq["n2"] += 5
    for at_s in (10, 20):
        story.say(at_s, "n2", "raft.configuration.applied")
    story.start(30, "n2", boot=2)
    assert [one.began_s >= 1020 for one in read(story.lines)[0] if one.kind == "member_died"] == [True]


def test_a_process_that_began_its_shutdown_did_not_die_without_one() -> None:
    story = Story()
    story.link(1, "n1", "n2", member="f")
    story.say(10, "n2", "node.shutdown.started", reason="this member was removed", reason_code="member-removed")
    story.link(10.1, "n2", "n1")
    story.link(10.1, "n1", "n2")
    story.start(11, "n2", boot=1, incarnation="new")
    assert "member_died" not in story.kinds


def test_a_caller_that_said_nothing_was_not_refused_for_a_fault() -> None:
    story = Story()
    story.say(
        10, "n1", "peer.hello.refused", code="malformed", reason="no hello came within 2 s", reason_code="hello-timeout"
    )
    incidents, explainer = read(story.lines)
    assert (incidents, kinds(explainer.warnings)) == ([], [("warning", "n1")])


def test_a_follower_that_has_lost_its_leader_proves_no_direction() -> None:
    story = Story()
    story.say(10.5, "n2", "raft.leader.lost", leader="a", reason_code=UNHEARD)
    story.say(12, "n2", "peer.link.lost", "n1", direction="out", end="silent")
    story.link(12.3, "n1", "n2")
    story.link(12.3, "n2", "n1")
    story.go_on(30)
    assert story.kinds == ["partition"]


def test_a_late_vote_alone_is_no_cut() -> None:
    story = Story(3)
    story.lose_log("n1")
    story.say(10, "n2", "raft.leader.lost", leader="a", reason_code=UNHEARD)
    story.say(10, "n2", "raft.election.started", pre=True)
    story.say(30, "n2", "wal.segment.rolled")
    story.say(29, "n3", "wal.segment.rolled")
    story.say(30, "n3", "wal.segment.rolled")
    assert story.kinds == ["unknown"]


@pytest.mark.parametrize(("voter", "is_cut"), [("n1", True), ("n2", False)])
def test_a_follower_that_another_candidate_has_reached_is_not_cut_off_from_it(voter: str, is_cut: bool) -> None:
    story = Story(3)
    story.say(10, "n2", "raft.leader.lost", leader="a", reason_code=UNHEARD)
    story.say(10, "n2", "raft.election.started", pre=True)
    story.say(10.01, voter, "raft.vote.granted", pre=True, candidate="c")
    story.go_on(30)
    assert ("The network cut n2 off from n1 and n3." in story.text) == is_cut
    assert ("n3" in story.text) == is_cut


@pytest.mark.parametrize(("linked", "is_ongoing"), [("n3", False), ("n2", True)])
def test_a_cut_does_not_last_because_the_log_of_one_witness_stops(linked: str, is_ongoing: bool) -> None:
    story = Story(3)
    story.say(10, "n1", "raft.quorum.lost", heard=["a"])
    for name in ("n2", "n3"):
        story.say(10, name, "raft.leader.lost", leader="a", reason_code=UNHEARD)
    story.say(11.5, "n3", "wal.segment.rolled")
    for name in ("n1", "n2"):
        story.say(13, name, "raft.leader.found", leader="b", term=2)
    story.say(14, "n1", "peer.link.opened", linked, boot=1)
    story.say(30, "n2", "wal.segment.rolled")
    (cut,) = (one for one in read(story.lines)[0] if one.kind == "partition")
    assert (cut.ended_s is None) == is_ongoing


@pytest.mark.parametrize(
    ("node", "at_s", "ms", "is_cut"),
    [
        ("n2", 9.5, 6000, False),
        ("n2", 10.1, 6000, False),
        ("n2", 9.5, 1000, True),
        ("n2", 8, 6000, True),
        ("n3", 9.5, 6000, True),
    ],
)
def test_a_link_that_a_long_pause_has_left_dead_shows_no_cut(node: str, at_s: float, ms: int, is_cut: bool) -> None:
    story = Story(3)
    story.say(at_s, node, "loop.wake.delayed", ms=ms, cause="processor")
    story.say(13, "n2", "peer.link.lost", "n1", direction="out", end="silent")
    story.say(13.1, "n2", "peer.link.opened", "n1", boot=1)
    story.go_on(30)
    assert bool(set(story.kinds) - {"member_paused", "warning"}) == is_cut


@pytest.mark.parametrize(("heard_s", "kind"), [(10.8, "partition"), (20, "one_way_link")])
def test_a_vote_request_that_arrives_as_a_cut_ends_shows_no_direction(heard_s: float, kind: str) -> None:
    story = Story()
    story.say(10, "n1", "raft.quorum.lost", heard=["a"])
    story.say(10, "n2", "raft.leader.lost", leader="a", reason_code=UNHEARD)
    story.say(10.5, "n2", "raft.election.started", pre=True)
    story.say(10.58, "n1", "raft.vote.refused", pre=True, candidate="b")
    story.say(heard_s, "n2", "raft.leader.found", leader="a")
    story.say(20, "n1", "raft.election.won", term=2)
    story.go_on(30)
    assert kind in story.kinds


def test_a_process_that_waits_for_its_cluster_is_not_cut_off() -> None:
    story = Story()
    story.lines = [line for line in story.lines if line["node"] == "n1" or line["seq"] <= 2]
    story.seq["n2"] = 2
    story.say(11, "n1", "raft.quorum.lost", heard=["a"])
    story.go_on(30)
    assert story.kinds == ["unknown"]


def test_a_member_whose_copy_is_refused_still_counts_for_the_quorum() -> None:
    story = Story()
    story.say(5, "n1", "peer.hello.refused", "n2", code="copied", began=True)
    story.say(11, "n1", "raft.quorum.lost", heard=["a"])
    story.go_on(14)
    assert story.kinds == ["peer_refused", "partition"]


@pytest.mark.parametrize(
    ("code", "accepted", "ended_s"), [("old-release", "n2", 1007), ("old-release", "n3", None), ("copied", "n2", None)]
)
def test_a_refusal_ends_when_its_member_is_accepted(code: str, accepted: str, ended_s: float | None) -> None:
    story = Story(3)
    story.say(5, "n1", "peer.hello.refused", "n2", code=code, began=True)
    story.link(7, "n1", accepted)
    story.go_on(14)
    assert [one.ended_s for one in read(story.lines)[0] if one.kind == "peer_refused"] == [ended_s]


@pytest.mark.parametrize(("last_index", "kind"), [(8, "disk_rollback"), (9, "member_died")])
def test_a_log_that_is_shorter_than_its_store_once_was_is_a_rollback(last_index: int, kind: str) -> None:
    story = Story(1)
    story.say(5, "n1", "snapshot.file.finished", index=9)
    story.start(10, "n1", boot=2)
    story.lines[-2]["last_index"] = last_index
    assert story.kinds == [kind]


def test_a_state_that_is_restored_a_second_time_is_of_another_process() -> None:
    story = Story(1)
    story.say(10, "n1", "raft.state.restored", term=0)
    assert story.kinds == []


@pytest.mark.parametrize(
    ("reason", "kind"),
    [("end of stream", "member_died"), ("Broken pipe", "unknown"), ("Connection reset by peer", "unknown")],
)
def test_only_a_link_that_was_read_to_its_end_proves_a_death(reason: str, kind: str) -> None:
    story = Story()
    story.lose_log("n2")
    story.say(10, "n1", "peer.link.lost", "n2", direction="in", end="broken", reason=reason)
    story.say(10.1, "n1", "peer.process.gone", "n2")
    assert story.kinds == [kind]


def test_a_link_that_is_closed_in_order_refutes_a_death() -> None:
    story = Story()
    story.say(10, "n1", "peer.link.lost", "n2", direction="in", end="broken", reason="end of stream")
    story.say(10.2, "n1", "peer.link.lost", "n2", direction="out", end="peer")
    story.say(10.2, "n1", "peer.process.gone", "n2")
    assert story.kinds == ["unknown"]


def test_a_death_that_nobody_saw_is_doubted_where_another_log_has_a_gap() -> None:
    story = Story()
    story.seq["n1"] += 5
    story.start(10, "n2", boot=2)
    story.go_on(20)
    assert story.kinds == ["unknown"]


def test_writes_may_have_gone_on_in_a_term_that_no_log_shows() -> None:
    story = Story(3)
    story.say(10, "n1", "loop.wake.delayed", ms=1000)
    story.say(10, "n1", "raft.leader.lost", leader="a")
    story.seq["n2"] += 5
    story.say(15, "n2", "raft.election.won", term=3)
    story.go_on(20)
    assert "Writes paused" not in story.text


def test_a_death_is_not_blamed_for_an_election_after_terms_that_no_log_shows() -> None:
    story = Story(3)
    story.say(10, "n1", "node.process.failed", error="DiskError")
    story.say(10, "n2", "raft.leader.lost", leader="a")
    story.seq["n2"] += 5
    story.say(15, "n2", "raft.election.won", term=4)
    assert story.kinds == ["member_died"]
    assert "took over" not in story.text


def test_an_election_tells_of_voters_whose_change_is_in_a_gap() -> None:
    story = Story()
    story.seq["n1"] += 5
    story.say(10, "n2", "raft.election.started", voters=["a", "b", "c"])
    story.say(30, "n1", "loop.wake.delayed", ms=5000)
    story.go_on(40)
    assert story.kinds == ["member_paused"]


def test_the_clock_of_a_removed_member_does_not_date_its_refusal() -> None:
    story = Story()
    story.say(10, "n2", "node.membership.ended", "n2")
    story.say(80, "n1", "cluster.member.removed", "n2")
    story.say(80.1, "n1", "peer.hello.refused", "n2", code="removed")
    assert story.kinds == []


@pytest.mark.parametrize(("boot", "found"), [(1, []), (2, ["peer_refused"])])
def test_the_clock_of_a_new_member_does_not_put_its_first_start_after_its_removal(boot: int, found: list[str]) -> None:
    story = Story()
    story.lose_log("n2")
    story.say(10, "n1", "cluster.member.removed", "n2")
    story.start(15, "n2", boot=boot)
    story.say(16, "n2", "peer.link.refused", "n1", code="removed", is_own=False)
    assert story.kinds == found


def test_a_first_start_after_the_removal_is_told_if_another_member_logs_the_refusal() -> None:
    story = Story()
    story.lose_log("n2")
    story.say(10, "n1", "cluster.member.removed", "n2")
    story.start(15, "n2", boot=1)
    story.say(16, "n1", "peer.hello.refused", "n2", code="removed")
    assert story.kinds == ["peer_refused"]


def test_news_that_arrives_after_a_cut_proves_no_direction() -> None:
    story = Story()
    for direction in ("in", "out"):
        story.say(12, "n1", "peer.link.lost", "n2", direction=direction, end="silent")
    story.say(12.1, "n2", "peer.link.lost", "n1", direction="in", end="broken", reason="end of stream")
    for at_s, dialer, other in ((12.1, "n1", "n2"), (14, "n2", "n1")):
        story.say(at_s, dialer, "peer.link.opened", other)
        story.say(at_s, other, "peer.link.accepted", dialer)
    assert story.kinds == ["partition"]


def test_old_voters_that_a_member_replays_before_a_gap_cost_no_quorum() -> None:
    story = Story(3)
    story.say(5, "n2", "raft.configuration.applied", voters=["a", "b"])
    story.seq["n2"] += 5
    story.say(30, "n1", "loop.wake.delayed", ms=5000)
    story.go_on(40)
    assert story.kinds == ["member_paused"]


@pytest.mark.parametrize(("index", "kinds"), [(8, ["member_paused"]), (10, ["member_paused", "quorum_lost"])])
def test_voters_that_a_member_replays_from_an_older_entry_cost_no_quorum(index: int, kinds: list[str]) -> None:
    story = Story(3)
    story.say(4, "n2", "raft.configuration.applied", voters=["a", "b", "c"], as_of_index=9)
    story.say(5, "n2", "raft.configuration.applied", voters=["a", "b"], as_of_index=index)
    story.say(30, "n1", "loop.wake.delayed", ms=5000)
    story.say(30, "n1", "raft.leader.lost", leader="a")
    story.go_on(40)
    assert sorted(story.kinds) == kinds


def test_other_voters_at_its_end_do_not_prove_a_lost_quorum() -> None:
    story = Story()
    story.seq = {"n1": 50, "n2": 50}
    story.say(29, "n2", "raft.configuration.applied", voters=["a", "b", "c"])
    story.say(30, "n1", "loop.wake.delayed", ms=5000)
    story.go_on(40)
    assert story.kinds == ["member_paused"]


def test_a_hello_that_arrives_after_a_restart_proves_no_copy() -> None:
    story = Story(3)
    story.start(10, "n2", boot=2)
    for name in ("n1", "n3"):
        story.say(10.1, name, "peer.hello.refused", "n2", code="copied")
    assert story.kinds == ["member_died"]


@pytest.mark.parametrize(
    ("code", "last_s", "is_told"), [("earlier-start", 10.5, False), ("earlier-start", 12, True), ("copied", 10.5, True)]
)
def test_a_hello_of_an_earlier_start_proves_no_copy_if_the_log_ends(code: str, last_s: float, is_told: bool) -> None:
    story = Story(3)
    story.say(10, "n1", "peer.hello.refused", "n2", code=code)
    story.go_on(last_s)
    assert ("peer_refused" in story.kinds) == is_told


@pytest.mark.parametrize(("is_cut_off", "shown_s", "shown"), [(True, 110, "last logged"), (False, 160, "came back")])
def test_an_unseen_death_says_which_time_it_shows(is_cut_off: bool, shown_s: float, shown: str) -> None:
    story = Story(3)
    if is_cut_off:
        story.say(103, "n1", "peer.link.lost", "n2", direction="in", end="silent")
    story.say(110, "n2", "raft.election.started")
    story.start(160, "n2", boot=2)
    (death,) = (one for one in read(story.lines)[0] if one.kind == "member_died")
    assert (death.began_s - 1000, f"the time shown is when it {shown}." in death.summary) == (shown_s, True)


def test_a_founder_that_never_logged_its_cluster_is_not_of_a_later_one() -> None:
    story = Story(1)
    story.lines = [line | {"cluster": "0", "term": 0} for line in story.lines]
    story.start(20, "n1", boot=1, incarnation="new")
    assert story.kinds == []


def test_a_second_start_beside_an_idle_member_asks_for_nothing() -> None:
    story = Story()
    story.seq["n1"] = 0
    story.say(10, "n1", "node.process.started", cluster="0", role="")
    story.say(10, "n1", "node.process.failed", cluster="0", role="", error="/d is in use by process 7: stop it")
    (second,) = read(story.lines)[0]
    assert (second.ended_s, second.advice) == (1010, "If that other process is serving, leave it and its data alone.")


def test_the_end_of_a_copy_is_no_death_of_an_idle_member() -> None:
    story = Story()
    story.start(10, "n2", boot=2)
    story.say(11, "n2", "node.process.failed", error=clone_error(11, SimpleNamespace(url="http://n2")))
    assert story.kinds == ["start_failed"]
    assert "Another process of n2 was running" in story.text


def test_a_gap_after_a_start_does_not_make_a_later_death_a_failed_start() -> None:
    story = Story(1, names_runs=False)
    served_seq = story.seq["n1"]
    story.start(10, "n1", boot=2)
    del story.lines[-2:]
    story.seq["n1"] = served_seq  # by chance, the numbers go on where the first process has stopped
    story.say(20, "n1", "node.process.failed", error="DiskError")
    assert story.kinds == ["member_died"]


def test_a_link_that_a_series_of_stalls_has_left_dead_shows_no_cut() -> None:
    story = Story(3)
    story.say(4, "n2", "loop.wake.delayed", ms=900, began=True)
    ended = {"condition": "loop.wake.delayed", "began_seq": story.seq["n2"], "count": 4, "lasted_ms": 4500}
    story.say(13, "n2", "peer.link.lost", "n1", direction="out", end="silent")
    story.say(13.1, "n2", "peer.link.opened", "n1", boot=1)
    story.say(14, "n2", "log.condition.ended", ms=900, quiet_ms=5500, **ended)
    story.go_on(30)
    assert story.kinds == ["member_paused"]


@pytest.mark.parametrize(("count", "ms"), [(1, 900), (2, 100)])
def test_one_stall_or_a_few_brief_ones_do_not_explain_a_silent_link(count: int, ms: int) -> None:
    story = Story(3)
    story.say(8.5 - count / 2, "n2", "loop.wake.delayed", ms=ms, began=True)
    ended = {"condition": "loop.wake.delayed", "began_seq": story.seq["n2"], "lasted_ms": (count - 1) * 500}
    story.say(13, "n2", "peer.link.lost", "n1", direction="out", end="silent")
    story.say(13.1, "n2", "peer.link.opened", "n1", boot=1)
    story.say(14, "n2", "log.condition.ended", ms=ms, count=count, quiet_ms=6000, **ended)
    story.go_on(30)
    assert set(story.kinds) - {"member_paused", "warning"}


def test_writes_pause_from_the_start_of_the_leaders_stall() -> None:
    story = Story(3)
    story.say(11.5, "n2", "raft.leader.lost", leader="a", reason_code=UNHEARD)
    story.say(11.6, "n2", "raft.election.won", term=2)
    story.say(15, "n1", "loop.wake.delayed", ms=5000)
    story.go_on(30)
    assert "Writes paused for 1.6 s" in story.text


@pytest.mark.parametrize(("found_s", "is_dated"), [(10.6, True), (15, False)])
def test_a_follower_dates_an_election_only_if_it_hears_the_result_at_once(found_s: float, is_dated: bool) -> None:
    story = Story(3)
    story.say(10, "n1", "node.process.failed", error="DiskError")
    story.say(10, "n2", "peer.process.gone", "n1")
    story.say(10.5, "n2", "raft.leader.lost", leader="a", reason_code=ReasonCode.OTHER_CANDIDATE, term=2)
    story.say(found_s, "n2", "raft.leader.found", leader="c", term=2)
    story.lose_log("n3")
    assert "took over from n1" in story.text
    assert ("Writes paused" in story.text) == is_dated


def test_writes_may_have_gone_on_while_the_leaders_disk_was_stuck() -> None:
    story = Story(3)
    story.say(10, "n1", "raft.leader.stuck", ms=1000)
    for name in story.names:
        story.say(10.1, name, "raft.leader.lost", leader="a", reason_code=ReasonCode.LEADER_TRANSFER, term=2)
    story.say(10.2, "n2", "raft.election.won", term=2)
    assert "n2 took over from n1" in story.text
    assert "Writes paused" not in story.text


def test_a_paused_leader_does_not_date_the_election_that_it_hears_of_on_waking() -> None:
    story = Story(3)
    story.say(20, "n1", "raft.leader.lost", leader="a", reason_code=ReasonCode.OTHER_CANDIDATE, term=3)
    story.say(20, "n1", "raft.leader.found", leader="c", term=3)
    story.say(20, "n1", "loop.wake.delayed", ms=5000, term=3)
    story.lose_log("n2")
    story.lose_log("n3")
    assert "n1 did not run for 5.0 s" in story.text
    assert "Writes paused" not in story.text


def test_a_removed_member_that_starts_is_not_back() -> None:
    story = Story(3)
    story.say(10, "n3", "node.process.failed", error="DiskError")
    story.say(15, "n1", "cluster.member.removed", "n3")
    story.start(20, "n3", boot=2)
    assert "was back" not in story.text
    assert "Then n3 was removed." in story.text


def test_a_long_time_without_a_leader_shows_also_where_a_gap_hides_its_cause() -> None:
    story = Story(3)
    story.say(10, "n1", "node.process.failed", error="DiskError")
    story.seq["n3"] += 5
    story.say(12, "n3", "cluster.leader.missing", ms=1000, missing=["n1"], began=True)
    ended = {"condition": "cluster.leader.missing", "began_seq": story.seq["n3"], "count": 18, "lasted_ms": 18000}
    story.say(30, "n3", "log.condition.ended", ms=19000, missing=["n1"], **ended)
    assert "cluster.leader.missing 18 times" in story.text


def test_a_founder_was_not_added_also_if_the_founding_is_cut_off() -> None:
    story = Story()
    story.say(0.2, "n2", "raft.state.restored", term=0, voters=["a", "b"])
    story.say(1, "n1", "cluster.member.added", "n2", role="leader")
    assert read(story.lines)[1].changes == []


def test_a_witness_that_died_does_not_vouch_for_the_leader() -> None:
    story = Story(3)
    story.say(10, "n2", "node.shutdown.started")
    story.start(30, "n2", boot=2)
    story.start(40, "n3", boot=2)
    story.lose_log("n1")
    assert "did not change" not in story.text


@pytest.mark.parametrize(("end", "found"), [("peer", []), ("broken", ["unknown"])])
def test_a_slow_dial_after_the_other_end_has_closed_the_link_is_no_incident(end: str, found: list[str]) -> None:
    story = Story()
    story.say(10, "n1", "peer.link.lost", "n2", direction="out", end=end)
    story.say(11.5, "n2", "peer.link.accepted", "n1")
    story.say(11.5, "n1", "peer.link.opened", "n2")
    assert story.kinds == found


@pytest.mark.parametrize(("has_lost_leader", "kind"), [(True, "partition"), (False, "one_way_link")])
def test_a_follower_shows_a_direction_only_if_it_keeps_its_leader_until_the_link_ends(has_lost_leader, kind) -> None:
    story = Story()
    if has_lost_leader:
        story.say(102.5, "n2", "raft.leader.lost", leader="a", reason_code=UNHEARD)
    story.say(103, "n2", "peer.link.lost", "n1", direction="out", end="silent")
    story.say(103.1, "n2", "peer.link.opened", "n1", boot=1)
    story.say(103.1, "n1", "peer.link.accepted", "n2", boot=1)
    story.go_on(110)
    story.go_on(120)
    assert story.kinds[0] == kind


def test_a_cut_names_no_member_that_was_missed_only_after_its_end() -> None:
    story = Story(3)
    story.seq["n1"] += 2
    story.say(11, "n1", "raft.quorum.lost", heard=["a", "c"])
    story.say(13, "n1", "peer.link.lost", "n2", direction="out", end="silent")
    story.say(14, "n2", "peer.link.accepted", "n1", boot=1)
    story.seq["n1"] += 2
    story.say(15.5, "n1", "raft.quorum.lost", heard=["a"])
    story.seq["n1"] += 2
    story.go_on(30)
    assert "n1 and n2 could not reach each other. It lasted 4.0 s." in story.text


@pytest.mark.parametrize("code", ["old-boot", "earlier-start"])
@pytest.mark.parametrize(("opened_s", "is_told"), [(10.1, False), (25, True)])
def test_a_late_answer_to_a_dial_is_no_refused_member(code: str, opened_s: float, is_told: bool) -> None:
    story = Story(3)
    story.say(10, "n1", "peer.link.refused", "n2", code=code, is_own=True)
    story.say(opened_s, "n1", "peer.link.opened", "n2", boot=1)
    story.say(opened_s, "n2", "peer.link.accepted", "n1", boot=1)
    story.go_on(30)
    assert ("peer_refused" in story.kinds) == is_told


@pytest.mark.parametrize("code", ["other-name", "already-joined"])
@pytest.mark.parametrize(("lasted_s", "is_incident"), [(0, False), (9.9, False), (10, True)])
def test_a_brief_refusal_may_come_from_a_member_that_has_yet_to_learn_of_a_change(code, lasted_s, is_incident):
    story = Story()
    refusal = {"code": code, "reason": "no", "peer": "n2"}
    story.say(100, "n1", "peer.hello.refused", "n2", began=True, **refusal)
    end = {"condition": "peer.hello.refused", "began_seq": story.seq["n1"], "count": 2, "ended_by": "quiet"}
    story.say(
        110 + lasted_s, "n1", "log.condition.ended", "n2", lasted_ms=lasted_s * 1000, quiet_ms=10_000, **end | refusal
    )
    story.go_on(130)
    assert ("peer_refused" in story.kinds) == is_incident


def start_empty(story: Story, at_s: float, node: str) -> None:
    story.seq[node], story.runs[node] = 0, f"r{len(story.lines)}"
    early = {"cluster": "0", "role": "", "term": 0}
    story.say(at_s, node, "node.process.started", **early)
    story.say(at_s, node, "node.identity.loaded", member="0", incarnation=f"new{at_s}", boot=1, **early)


def refuse_as_joined(story: Story, at_s: float, node: str) -> None:
    story.say(at_s, "n1", "peer.hello.refused", name=node, member="0", code="already-joined", reason="no")


def with_voters() -> Story:
    story = Story(3)
    story.say(1, "n1", "raft.election.started", voters=list(IDS.values()))
    return story


@pytest.mark.parametrize(
    ("after_s", "refused", "is_lost"), [(0.5, "n2", True), (0.5, "n3", False), (2, "n2", False), (-1, "n2", False)]
)
def test_a_new_directory_that_is_refused_as_already_joined_is_a_lost_disk(after_s, refused, is_lost):
    story = with_voters()
    start_empty(story, 100, "n2")
    refuse_as_joined(story, 100 + after_s, refused)
    story.say(105, "n1", "wal.segment.rolled")
    assert ("disk_lost" in story.kinds) == is_lost
    assert "peer_refused" not in story.kinds


def test_a_second_process_with_the_name_of_a_running_member_has_lost_no_disk():
    story = with_voters()
    real = story.seq["n2"], story.runs["n2"]
    start_empty(story, 100, "n2")
    refuse_as_joined(story, 100.1, "n2")
    story.seq["n2"], story.runs["n2"] = real
    story.go_on(120)
    assert story.kinds == []


@pytest.mark.parametrize(
    ("role", "name", "has_log", "is_told"),
    [
        ("leader", "n2", False, True),
        ("follower", "n2", False, False),
        ("leader", "n2", True, False),
        ("leader", "n4", False, False),
    ],
)
def test_without_a_voters_log_the_leaders_refusal_tells_of_its_lost_disk(role, name, has_log, is_told):
    story = with_voters()
    story.link(2, "n1", "n2")
    story.say(100, "n1", "peer.hello.refused", name=name, member="0", code="already-joined", reason="no", role=role)
    story.go_on(120)
    if not has_log:
        story.lose_log("n2")
    assert ("peer_refused" in story.kinds) == is_told


def test_a_new_member_at_the_address_of_a_former_one_has_lost_no_disk():
    story = with_voters()
    start_empty(story, 100, "n4")
    refuse_as_joined(story, 100.1, "n4")
    story.say(105, "n1", "wal.segment.rolled")
    assert "disk_lost" not in story.kinds


def test_a_disk_that_is_lost_twice_dates_from_the_first_time_and_hides_no_later_exit():
    story = with_voters()
    for at_s in (100, 104):
        story.say(at_s - 1, "n1", "peer.process.gone", "n2")
        start_empty(story, at_s, "n2")
        refuse_as_joined(story, at_s + 0.1, "n2")
        story.say(at_s + 0.2, "n2", "node.state.changed", cluster="0", role="")
        story.link(at_s + 0.5, "n1", "n2")
    story.say(110, "n1", "wal.segment.rolled")
    told = [(one.kind, round(one.began_s - 1000)) for one in read(story.lines)[0]]
    assert told == [("disk_lost", 99), ("unknown", 103)]


def test_a_restart_during_a_lost_disk_does_not_move_its_beginning():
    story = with_voters()
    story.say(95, "n1", "cluster.member.emptied", "n2")
    story.say(99, "n1", "peer.process.gone", "n2")
    start_empty(story, 100, "n2")
    refuse_as_joined(story, 100.1, "n2")
    story.say(105, "n1", "wal.segment.rolled")
    assert [(one.kind, one.began_s - 1000) for one in read(story.lines)[0]] == [("disk_lost", 95)]


def test_a_later_start_does_not_show_that_a_rollback_has_lasted_through_a_gap():
    story = Story()
    story.start(10, "n2", boot=1)
    del story.lines[-2:]
    story.say(10.1, "n2", "node.past.lost", reason="no")
    story.start(24, "n2", boot=3)
    story.say(24, "n2", "node.downtime.measured", boot=3, ms=9_000, uptime_ms=1_000)
    story.go_on(40)
    story.lose_log("n1")
    (rollback,) = (one for one in read(story.lines)[0] if one.kind == "disk_rollback")
    assert "do not show whether this is over" in rollback.summary


def test_old_hellos_after_two_restarts_prove_no_copy():
    story = Story()
    for at_s in (10, 13):
        story.link(at_s, "n1", "n2")
        story.say(at_s + 0.5, "n1", "peer.hello.refused", "n2", code="earlier-start", reason="no")
    story.go_on(20)
    assert "peer_refused" not in story.kinds


def test_a_refusal_dates_from_the_first_line_about_the_member_that_it_blames():
    story = Story(3)
    story.say(5, "n1", "peer.hello.refused", "n3", code="old-release", reason="no")
    for refuser in ("n1", "n3"):
        story.say(11, refuser, "peer.hello.refused", "n2", code="old-release", reason="no")
    story.go_on(14)
    assert [(one.node, one.began_s - 1000) for one in read(story.lines)[0]] == [("n2", 11)]


def test_a_reboot_with_a_repeated_boot_number_is_not_told_of_an_earlier_death():
    story = Story()
    story.say(10, "n1", "peer.process.gone", "n2")
    story.start(10.2, "n2", boot=2)
    story.start(14, "n2", boot=2)
    story.say(14, "n2", "node.downtime.measured", boot=2, ms=4_500, uptime_ms=100, state="serving", cluster_id="c1")
    story.go_on(20)
    assert "rebooted" not in read(story.lines)[0][0].summary


@pytest.mark.parametrize(("role", "spans"), [("leader", [(10, 11), (11.01, 13)]), ("follower", [(10, 13)])])
def test_a_leader_that_runs_between_two_stalls_may_have_answered(role, spans):
    story = Story()
    story.say(11, "n1", "loop.wake.delayed", ms=1000, cause="processor", role=role)
    story.say(13, "n1", "loop.wake.delayed", ms=1990, cause="processor")
    story.go_on(20)
    found = leaderless_spans(read(story.lines)[1].read[0])
    assert [(round(began_s - 1000, 2), ended_s - 1000) for began_s, ended_s in found if began_s > 1005] == spans


def test_several_processes_between_two_of_a_cluster_belong_to_that_cluster():
    story = with_voters()
    story.say(50, "n3", "wal.segment.rolled", cluster="c2")
    for at_s in (100, 101):
        start_empty(story, at_s, "n2")
    refuse_as_joined(story, 101.1, "n2")
    story.start(102, "n2", boot=2)
    story.say(105, "n1", "wal.segment.rolled")
    story.lines.sort(key=lambda line: line["node"])
    assert "disk_lost" in story.kinds


@pytest.mark.parametrize(("refuser", "copy", "is_told"), [("n2", "n3", True), ("n3", "n2", False)])
def test_only_a_members_own_copy_casts_doubt_on_its_rollback(refuser, copy, is_told):
    story = Story(3)
    story.say(99, refuser, "peer.hello.refused", copy, code="copied", reason="no")
    story.say(100, "n1", "peer.hello.refused", "n2", code="lost-entries", reason="no")
    story.go_on(105)
    assert ("disk_rollback" in story.kinds) == is_told


def test_an_outage_whose_end_is_missing_is_not_joined_with_a_later_one():
    story = Story(3)
    story.say(10, "n1", "raft.quorum.lost", heard=["a", "c"])
    story.seq["n1"] += 5
    for node, other in (("n2", "n3"), ("n3", "n2")):
        story.say(16, node, "peer.link.lost", other, direction="in", end="silent", silent_ms=3000)
        story.say(17, node, "peer.link.accepted", other, boot=1)
    story.go_on(30)
    last = read(story.lines)[0][-1]
    assert (last.began_s - 1000, last.summary.partition(".")[0]) == (13, "n2 and n3 could not reach each other")
