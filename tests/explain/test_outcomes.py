"""What `coord explain` says about how a fault will end: whether a member can rejoin, and whether a break is over."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from coord.explain.explainer import Explainer
from coord.explain.incident import Incident
from coord.explain.present import Present
from coord.explain.wording import _CHECK
from tests.explain.rules.test_blackouts import told
from tests.explain.test_doubt import IDS, Story

LOST = "n2 has lost entries of its log."
OLDER = "n2 started on an older copy of its disk."
WAITS = "It cannot vote until the other members accept it."
NO_END = "The logs do not show that it has ended."
CANNOT = "n1 found that it cannot rejoin by itself."
OVER = "It is over now."


def live(*, unhealthy: Iterable[str] = (), silent: Iterable[str] = ()) -> Present:
    problems = dict.fromkeys(IDS, "") | dict.fromkeys([*unhealthy, *silent], "has a problem")
    return Present(1100, "", True, problems, frozenset(), frozenset(IDS).difference(silent))


def report(story: Story, now: Present | None = None) -> list[Incident]:
    explainer = Explainer()
    for line in story.lines:
        explainer.feed(line)
    if now:
        explainer.present["c1"] = now
    return [one for one in explainer.incidents() if one.kind != "not_ready"]


def refused(code: str = "lost-entries", **fields: Any) -> Story:
    story = Story(3)
    story.say(10, "n1", "peer.hello.refused", "n2", code=code, reason="do this", **fields)
    return story


@pytest.mark.parametrize(("code", "cause"), [("lost-entries", LOST), ("old-boot", OLDER)])
@pytest.mark.parametrize("no", [False, "false"])
def test_a_member_that_cannot_rejoin_gets_the_remedy_as_risky_advice(code: str, cause: str, no: object) -> None:
    story = refused(code, can_rejoin=no)
    (loss,) = report(story)
    assert (loss.kind, loss.node, loss.summary) == ("disk_rollback", "n2", f"{cause} {CANNOT} {NO_END}")
    assert loss.advice == f"{_CHECK} n1 says: do this."
    assert [one.advice for one in report(story, live(silent=["n2"]))] == ["n1 says: do this."]
    assert ["do this" in one.advice for one in report(story, live())] == [False]


@pytest.mark.parametrize(
    ("later", "fields", "is_told"),
    [
        ((10.1, "peer.link.opened", "n2"), {"boot": 3}, False),
        ((12, "peer.link.opened", "n2"), {"boot": 3}, True),
        ((10.1, "peer.link.opened", "n3"), {"boot": 3}, True),
        ((20, "log.condition.ended", "n2"), {"quiet_ms": 10_000, "count": 1}, False),
        ((20, "log.condition.ended", "n2"), {"quiet_ms": 5_000, "count": 9}, True),
        ((10.1, "peer.hello.refused", "n2"), {"code": "returning"}, True),
    ],
)
def test_one_late_hello_of_an_earlier_process_is_no_rollback(later: tuple, fields: dict, is_told: bool) -> None:
    story = refused("old-boot", began=True)
    at_s, event, about = later
    ended = {"condition": "peer.hello.refused", "began_seq": story.seq["n1"], "code": "old-boot"}
    story.say(at_s, "n1", event, about, **(ended if event == "log.condition.ended" else {}) | fields)
    kinds = {one.kind for one in report(story)} & {"disk_rollback", "peer_refused"}
    assert kinds == ({"disk_rollback"} if is_told else set())


def test_a_member_that_can_rejoin_waits() -> None:
    story = refused(can_rejoin=True)
    (loss,) = report(story)
    assert loss.summary == f"{LOST} {WAITS}"
    assert loss.advice == "Find out whether the disk of n2 was rolled back, or files of its log were deleted."
    story.link(12, "n1", "n2")
    assert [one.summary for one in report(story)] == [f"{LOST} The other members accepted it again."]


@pytest.mark.parametrize("has_learned", [False, True])
@pytest.mark.parametrize("fields", [{}, {"can_rejoin": None}, {"can_rejoin": 0}])
def test_without_the_field_neither_outcome_is_promised(fields: dict[str, object], has_learned: bool) -> None:
    story = refused(**fields)
    if has_learned:
        story.say(10.1, "n2", "node.past.lost")
    (loss,) = report(story)
    assert loss.summary == f"{LOST} {NO_END}"
    assert loss.advice.startswith("The reason for the refusal says what to do")


@pytest.mark.parametrize(
    ("code", "fields", "told"),
    [
        ("old-boot", {"is_own": True}, ["n2 refused n1"]),
        ("old-boot", {"is_own": False}, ["n1 refused n2"]),
        ("old-boot", {}, []),
        ("other-flags", {}, ["n1 refused n2"]),
    ],
)
def test_a_dialer_that_refuses_the_answer_is_not_called_refused(code: str, fields: dict, told: list[str]) -> None:
    story = Story(3)
    story.say(10, "n2", "peer.link.refused", "n1", code=code, reason="no", **fields)
    assert [one.summary.partition(" (")[0] for one in report(story) if one.kind == "peer_refused"] == told


@pytest.mark.parametrize(("node", "is_own", "cause"), [("n2", False, LOST), ("n2", True, OLDER), ("n3", False, OLDER)])
def test_the_own_log_of_a_member_tells_what_it_has_lost_but_no_outcome(node: str, is_own: bool, cause: str) -> None:
    story = Story(3)
    story.say(10, node, "peer.link.refused", "n1", code="lost-entries", is_own=is_own)
    story.say(10.1, "n2", "node.past.lost")
    assert [one.summary for one in report(story) if one.kind == "disk_rollback"] == [f"{cause} {NO_END}"]


@pytest.mark.parametrize("can_rejoin", [False, True])
def test_the_newest_refusal_of_the_member_that_has_the_field_counts(can_rejoin: bool) -> None:
    story = refused(can_rejoin=not can_rejoin)
    story.say(70, "n1", "peer.hello.refused", "n2", code="old-boot", can_rejoin=can_rejoin)
    story.say(71, "n3", "peer.hello.refused", "n2", code="old-boot")
    story.say(72, "n1", "peer.hello.refused", "n3", code="old-boot", can_rejoin=not can_rejoin)
    (loss,) = (one for one in report(story) if one.node == "n2")
    assert (WAITS in loss.summary, CANNOT in loss.summary) == (can_rejoin, not can_rejoin)


def test_a_replaced_member_was_not_accepted_again() -> None:
    story = refused(can_rejoin=False)
    story.say(20, "n1", "cluster.member.published", name="n2", member="d")
    (loss,) = (one for one in report(story) if one.kind == "disk_rollback")
    assert (loss.summary, loss.ended_s, "do this" in loss.advice) == (f"{LOST} {CANNOT}", 1020, False)


def test_a_rollback_that_nobody_has_refused_gets_no_word_about_refusals() -> None:
    story = Story(3)
    story.start(10, "n2", boot=1)
    story.say(10, "n1", "peer.hello.refused", "n2", code="not-ready")
    story.lines = [one for one in story.lines if one["node"] != "n2" or one["event"] != "node.service.ready"]
    (loss,) = (one for one in report(story) if one.kind == "disk_rollback")
    assert (loss.summary.startswith(OLDER), WAITS in loss.summary) == (True, False)
    assert loss.advice.startswith("Find out what rolled back the disk of n2")


def breaks(earlier: int, receivers: tuple[str, ...] = ("n3",)) -> Story:
    """The links from n1 break every ten seconds. Only n3 has logged the newest break, which has not ended."""
    story = Story(3)
    lost = {"end": "silent", "silent_ms": 3000}
    for at_s in range(60 - 10 * earlier, 60, 10):
        for name in receivers:
            story.say(at_s, "n1", "peer.link.lost", name, direction="out", **lost)
            story.say(at_s, name, "peer.link.lost", "n1", direction="in", **lost)
            story.say(at_s + 0.01, "n1", "peer.link.opened", name)
            story.say(at_s + 0.01, name, "peer.link.accepted", "n1")
        story.go_on(at_s + 1)
    story.say(60, "n3", "peer.link.lost", "n1", direction="in", **lost)
    return story


@pytest.mark.parametrize("unhealthy", [["n3"], []])
def test_the_newest_break_joins_its_series_if_the_missed_member_answers(unhealthy: list[str]) -> None:
    (link,) = report(breaks(3), live(unhealthy=unhealthy))
    assert (link.kind, link.ended_s) == ("partition", None)
    assert link.summary.startswith(
        "n1 and n3 could not reach each other. That happened 4 times in 33.0 s. It is still ongoing."
    )


@pytest.mark.parametrize("now", [None, live(silent=["n1"], unhealthy=["n3"])])
def test_a_member_that_may_have_died_keeps_its_own_entry(now: Present | None) -> None:
    link, newest = report(breaks(3), now)
    assert (link.kind, newest.kind, newest.node, newest.ended_s) == ("partition", "unknown", "n1", None)
    assert newest.advice == "Check that n1 is running and reachable."


@pytest.mark.parametrize(
    ("now", "is_over"),
    [(live(unhealthy=["n3"]), False), (live(), True), (live(silent=["n3"]), True), (live(unhealthy=["n2"]), True)],
)
@pytest.mark.parametrize("earlier", [0, 3])
def test_a_break_is_not_over_while_its_witness_answers_and_is_unhealthy(
    earlier: int, now: Present, is_over: bool
) -> None:
    # With breaks of two links, the series is about n1, whose health could end it.
    story = breaks(earlier, receivers=("n2", "n3"))
    story.lose_log("n1")
    (link,) = report(story, now)
    assert (link.kind, OVER in link.summary, link.ended_s is not None) == ("unknown", is_over, is_over)
    assert link.advice.endswith("run 'coord explain' with its log too.")


def test_a_witness_whose_link_came_back_keeps_no_break_open() -> None:
    story = breaks(0)
    story.say(60, "n2", "peer.link.lost", "n1", direction="in", end="silent", silent_ms=3000)
    story.say(61, "n2", "peer.link.accepted", "n1")
    assert [OVER in one.summary for one in report(story, live(unhealthy=["n2"]))] == [True]


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_pause_is_no_break_of_a_link(has_ended: bool) -> None:
    story = breaks(3)
    story.say(60, "n2", "peer.link.lost", "n1", direction="out", end="silent", silent_ms=3000)
    story.say(62, "n2", "peer.link.failed", "n1", is_unanswered=True)
    for name in ("n2", "n3") if has_ended else ():
        story.link(70, name, "n1")
    story.lose_log("n1")
    _, pause = report(story, live(unhealthy=["n3"]))
    assert (pause.kind, OVER in pause.summary) == ("member_paused", not has_ended)


@pytest.mark.parametrize(("unhealthy", "ends_s"), [([], [1050.01, 1100]), (["n3"], [None])])
def test_the_live_status_ends_a_break_whose_end_may_be_in_a_gap(unhealthy: list[str], ends_s: list[object]) -> None:
    story = breaks(3)
    story.seq["n3"] += 5
    story.say(80, "n3", "wal.segment.rolled")
    assert [one.ended_s for one in report(story, live(unhealthy=unhealthy))] == ends_s


@pytest.mark.parametrize(
    ("unread", "advice"),
    [
        ([], "Check the host and the network of n1."),
        (["n3"], "Run 'coord explain' with the log of n3 too."),
        (["n1", "n3"], "Run 'coord explain' with the logs of n1 and n3 too."),
    ],
)
def test_an_unexplained_election_asks_only_for_unread_logs(unread: list[str], advice: str) -> None:
    story = Story(3)
    story.link(1, "n2", "n1")
    story.link(1, "n2", "n3")
    story.say(10, "n2", "raft.leader.lost", leader="a")
    story.say(10.1, "n2", "raft.election.won", term=2)
    for name in unread:
        story.lose_log(name)
    assert [one.advice for one in report(story)] == [advice]


@pytest.mark.parametrize(
    ("is_read", "advice"),
    [
        (True, "Check on the host of n2 why its process exited."),
        (False, "Run 'coord explain' with the complete log of n2."),
    ],
)
def test_an_unexplained_exit_asks_only_for_an_unread_log(is_read: bool, advice: str) -> None:
    story = Story(3)
    story.say(10, "n1", "peer.process.gone", "n2")
    if not is_read:
        story.lose_log("n2")
    assert [(one.kind, one.advice) for one in report(story)] == [("unknown", f"Start n2 again. {advice}")]


def test_an_explained_exit_keeps_its_advice() -> None:
    story = Story(3)
    story.start(10, "n2", boot=2)
    assert ["memory ran out" in one.advice for one in report(story)] == [True]


def test_a_missing_leader_is_described_truly_if_no_member_is_missing() -> None:
    story = Story(3)
    story.say(10, "n3", "cluster.leader.missing", ms=1000, missing=[], reason="reads are not confirmed", began=True)
    (warning,) = report(story)
    assert warning.advice.endswith("If there are members that it cannot reach, `missing` lists them.")


def test_a_refusal_ends_when_each_refusing_member_has_accepted_the_member_or_logged_the_end():
    story = Story(3)
    for node in ("n1", "n2"):
        story.say(100, node, "peer.hello.refused", "n3", code="key", reason="no", began=True)
    ended = {"condition": "peer.hello.refused", "began_seq": story.seq["n1"], "count": 2, "lasted_ms": 5000}
    story.link(101, "n2", "n3")
    story.say(110, "n1", "log.condition.ended", "n3", code="key", reason="no", **ended)
    story.go_on(200)
    ((_, summary),) = told(story, "peer_refused")
    assert "ongoing" not in summary
