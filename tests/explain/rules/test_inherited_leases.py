"""Why a lease expired under a leader that never renewed it. The cause then lies before that leader's election."""

import pytest

from coord.explain.event import HOST_ENDED, show_time
from coord.reasons import ReasonCode
from tests.explain.rules.test_blackouts import alone, restart, told
from tests.explain.test_doubt import UNHEARD, Story
from tests.explain.test_evidence import read

HOLDER = {"lease": "ff", "client": "app", "user": "ann", "peer": "10.0.0.1:5", "locks": ["job"], "ttl_s": 4}
REFUSAL = {
    "user": "ann",
    "leases": ["ff"],
    "operation": "lease_keep_alive",
    "code": "permission_denied",
    "reason": "no",
}
UNKNOWN = "the logs do not show why"


def why_lost(story, elected_s, term, counted_from="election"):
    """Elect n1, let the lease expire one TTL later, and return the summary of that loss."""
    story.say(elected_s, "n1", "raft.election.won", term=term)
    story.say(
        elected_s + 4, "n1", "lease.holder.expired", term=term, silent_ms=4000, counted_from=counted_from, **HOLDER
    )
    story.go_on(200)
    ((_, summary),) = told(story, "lock_lost")
    return summary


def without_quorum():
    """Return a cluster of two that has no quorum from 100 s to 110 s, when n2 is back."""
    story = Story()
    story.say(100, "n2", "node.shutdown.started", reason="SIGTERM")
    story.say(100, "n2", "node.shutdown.finished")
    story.say(101, "n1", "raft.leader.lost", leader="a", reason_code=ReasonCode.QUORUM_UNHEARD)
    story.start(110, "n2", boot=2)
    return story


@pytest.mark.parametrize(("next_s", "is_blamed"), [(110.9, True), (112, False)])
def test_an_outage_is_only_a_possible_cause_if_another_leader_has_served_since(next_s, is_blamed):
    story = without_quorum()
    story.say(110.1, "n2", "raft.election.won", term=2)
    summary = why_lost(story, next_s, 3)
    assert ("no leader answered for 10.1 s" in summary) == is_blamed
    assert (f"{UNKNOWN}. n2 had a fault around that time." in summary) != is_blamed


@pytest.mark.parametrize(("back_s", "names"), [(101, "n2"), (109, "n1 and n2")])
def test_a_member_that_was_back_long_before_the_quorum_is_not_named(back_s, names):
    story = Story()
    for name in story.names:
        story.say(100, name, "node.shutdown.started", reason="SIGTERM")
        story.say(100, name, "node.shutdown.finished")
    story.start(back_s, "n1", boot=2)
    story.start(110, "n2", boot=2)
    story.say(110.1, "n2", "raft.election.won", term=2)
    assert f"{UNKNOWN}. {names} had a fault around that time." in why_lost(story, 112, 3)


def test_members_whose_death_nobody_has_seen_are_named_while_they_are_still_missing():
    story = alone()
    story.say(163, "n1", "client.session.lost", cause="unanswered", ago_ms=1500, **HOLDER)
    ((_, summary),) = told(story, "lock_lost")
    assert "n1, n2 and n3 had a fault around that time." in summary


@pytest.mark.parametrize(("renewed_s", "is_blamed"), [(110.15, True), (110.4, False)])
def test_an_outage_is_not_blamed_for_a_lease_that_may_have_been_granted_just_after_it(renewed_s, is_blamed):
    story = without_quorum()
    story.say(110.1, "n1", "raft.election.won", term=2)
    story.say(renewed_s + 4, "n1", "lease.holder.expired", term=2, silent_ms=4000, counted_from="renewal", **HOLDER)
    story.go_on(200)
    ((_, summary),) = told(story, "lock_lost")
    assert ("no leader answered for 10.1 s" in summary) == is_blamed


@pytest.mark.parametrize(("ago_ms", "is_blamed"), [(100, True), (1000, False)])
def test_a_refusal_is_not_blamed_if_the_holder_had_given_up_before(ago_ms, is_blamed):
    story = Story()
    story.say(100.5, "n2", "client.read.denied", **REFUSAL)
    story.say(101, "n2", "client.session.lost", cause="unanswered", ago_ms=ago_ms, **HOLDER)
    assert ("The renewals were refused" in why_lost(story, 100, 2)) == is_blamed


def test_a_member_was_not_down_while_one_link_to_it_was_silent_and_another_still_worked():
    story = Story(3)
    story.say(102, "n3", "peer.link.lost", "n1", direction="in", end="silent")
    story.say(104, "n2", "peer.link.lost", "n1", direction="in", end="broken")
    story.say(104, "n2", "peer.process.gone", "n1")
    story.say(104, "n2", "raft.leader.lost", leader="a")
    story.say(105, "n2", "raft.election.won", term=2)
    restart(story, 130, "n1", 101, uptime_ms=1000)
    story.go_on(200)
    assert "Writes paused for 1.2 s" in story.text


@pytest.mark.parametrize(
    ("granted_index", "term", "is_blamed"), [(40, 2, True), (41, 2, False), (40, 1, False), (None, 2, False)]
)
def test_an_outage_is_blamed_despite_a_last_renewal_if_the_lease_is_older(granted_index, term, is_blamed):
    story = without_quorum()
    story.say(110.1, "n1", "raft.election.won", term=2)
    story.say(110.1, "n1", "lease.clock.started", term=term, index=40)
    fields = {"silent_ms": 4000, "counted_from": "renewal", "granted_index": granted_index}
    story.say(114.4, "n1", "lease.holder.expired", term=2, **fields, **HOLDER)
    story.go_on(200)
    ((_, summary),) = told(story, "lock_lost")
    assert ("no leader answered for 10.1 s" in summary) == is_blamed


@pytest.mark.parametrize(("ttl_s", "is_blamed"), [(10, True), (11, False)])
def test_a_holder_may_have_survived_an_outage_that_was_shorter_than_its_ttl(ttl_s, is_blamed):
    story = without_quorum()
    story.say(110.1, "n1", "raft.election.won", term=2)
    fields = HOLDER | {"ttl_s": ttl_s, "silent_ms": ttl_s * 1000, "counted_from": "renewal"}
    story.say(110.15 + ttl_s, "n1", "lease.holder.expired", term=2, **fields)
    story.go_on(200)
    ((_, summary),) = told(story, "lock_lost")
    assert ("no leader answered for 10.1 s" in summary) == is_blamed


def test_an_outage_of_half_the_ttl_is_blamed_if_no_renewal_followed_it():
    story = without_quorum()
    story.say(110.1, "n1", "raft.election.won", term=2)
    fields = HOLDER | {"ttl_s": 15, "silent_ms": 15_000, "counted_from": "election"}
    story.say(125.1, "n1", "lease.holder.expired", term=2, **fields)
    story.go_on(200)
    ((_, summary),) = told(story, "lock_lost")
    assert "no leader answered for 10.1 s" in summary


def test_the_first_election_after_an_outage_may_take_some_seconds():
    assert "no leader answered for 14.0 s" in why_lost(without_quorum(), 114, 2)


def without_leader():
    """Return a cluster of three whose leader n2 has vanished with its log. n1 has not heard from it since 99 s."""
    story = Story(3)
    story.say(50, "n2", "raft.election.won", term=2)
    for name in ("n1", "n3"):
        story.say(50, name, "raft.leader.found", leader="b", term=2)
    story.say(100, "n1", "raft.leader.lost", leader="b", reason_code=UNHEARD, term=2)
    story.say(100, "n1", "peer.link.failed", "n2", began=True)
    story.names.remove("n2")
    story.lose_log("n2")
    return story


def test_an_election_ends_an_outage_although_its_winner_is_gone_a_moment_later():
    story = without_leader()
    story.say(100, "n3", "raft.leader.lost", leader="b", reason_code=UNHEARD, term=2)
    story.say(130, "n3", "raft.election.won", term=3)
    story.say(130.01, "n3", "raft.leader.lost", leader="c", term=3)
    story.say(140, "n3", "raft.leader.lost", leader="b", reason_code=UNHEARD, term=3)
    assert "no leader answered for 10.0 s" in why_lost(story, 140, 4)


@pytest.mark.parametrize(("cut_off", "is_named"), [("", True), ("n3", False)])
def test_a_cut_is_named_for_a_later_expiry_only_if_all_its_witnesses_still_log(cut_off, is_named):
    story = Story(3)
    for name in ("n1", "n3"):
        story.say(20, name, "peer.link.lost", "n2", direction="in", end="silent")
    story.say(25, "n3", "wal.segment.rolled")
    story.names = [name for name in story.names if name != cut_off]
    assert ("n2 had a fault" in why_lost(story, 100, 2, "renewal")) == is_named


@pytest.mark.parametrize(("back_s", "is_named"), [(103, True), (104.5, True), (140, False)])
@pytest.mark.parametrize(
    ("event", "fields"),
    [
        ("lease.holder.expired", {"silent_ms": 4000, "counted_from": "renewal"}),
        ("client.session.lost", {"cause": "unanswered", "ago_ms": 0}),
    ],
)
def test_a_death_that_nobody_has_seen_may_have_come_only_after_the_expiry(back_s, is_named, event, fields):
    story = Story(3)
    story.say(104, "n1", event, **fields, **HOLDER)
    story.start(back_s, "n3", boot=2)
    saved = {"ms": (back_s - 102) * 1000, "state": "serving", "cluster_id": "c1"}
    story.say(back_s, "n3", "node.downtime.measured", boot=2, **saved)
    story.go_on(200)
    ((_, summary),) = told(story, "lock_lost")
    assert ("n3 had a fault" in summary) == is_named


@pytest.mark.parametrize(("lost_s", "outage_s"), [(100, 41), (130, 11), (139.5, None), (None, None)])
def test_an_outage_is_counted_from_the_last_followers_loss_of_the_leader(lost_s, outage_s):
    story = without_leader()
    if lost_s:
        story.say(lost_s, "n3", "raft.leader.lost", leader="b", reason_code=UNHEARD, term=2)
    assert (f"no leader answered for {outage_s}.0 s" if outage_s else UNKNOWN) in why_lost(story, 140, 3)


@pytest.mark.parametrize("damage", ["no log", "a cut end", "a gap", "a power cut"])
def test_an_outage_is_no_cause_if_lost_lines_may_hide_a_later_leader(damage):
    story = without_leader()
    story.say(100, "n3", "raft.leader.lost", leader="b", reason_code=UNHEARD, term=2)
    story.say(110, "n3", "wal.segment.rolled", term=2)
    if damage == "no log":
        story.lose_log("n3")
    if damage == "a gap":
        story.seq["n3"] += 1
    elif damage == "a power cut":
        restart(story, 139.5, "n3", 139, uptime_ms=200)
    else:
        story.names.remove("n3")
    assert UNKNOWN in why_lost(story, 140, 4)


@pytest.mark.parametrize(("term", "is_blamed"), [(1, True), (2, False)])
@pytest.mark.parametrize("end", ["stopped", "killed", "unseen"])
def test_a_process_that_has_left_only_its_first_lines_may_have_served(term, is_blamed, end):
    story = Story(1)
    if end == "killed":
        story.lines.append({"ts": show_time(1100), "node": "n1", "cluster": "c1", "event": HOST_ENDED})
    if end == "stopped":
        story.say(100, "n1", "node.shutdown.started", reason="SIGTERM")
        story.say(100, "n1", "node.shutdown.finished")
    story.start(101, "n1", boot=2)
    del story.lines[-2:]
    story.start(120, "n1", boot=3)
    story.lines.pop()
    story.lines[-1]["term"] = term
    story.seq["n1"] -= 1
    story.say(120.1, "n1", "raft.election.won", term=3)
    story.say(120.1, "n1", "node.service.ready", term=3)
    story.say(124.1, "n1", "lease.holder.expired", term=3, silent_ms=4000, counted_from="election", **HOLDER)
    ((_, summary),) = told(story, "lock_lost")
    assert ("no leader answered for" in summary) == is_blamed


@pytest.mark.parametrize(
    ("name", "stalled_ms", "says"),
    [("n1", 2500, "answered for 2.5 s"), ("n1", 3500, "answered for 3.0 s"), ("n1", 0, UNKNOWN), ("n2", 2500, UNKNOWN)],
)
def test_a_leaders_own_stall_counts_as_far_as_both_its_line_and_the_expiry_show_it(name, stalled_ms, says):
    story = Story(3)
    story.say(103, name, "loop.wake.delayed", ms=3000, cause="processor")
    story.say(
        107, "n1", "lease.holder.expired", silent_ms=7000, stalled_ms=stalled_ms, counted_from="renewal", **HOLDER
    )
    story.go_on(200)
    ((_, summary),) = told(story, "lock_lost")
    assert says in summary


@pytest.mark.parametrize(("size", "says"), [(1, "it had no leader for at most 11.0 s"), (3, UNKNOWN)])
def test_a_members_downtime_bounds_an_outage_only_if_it_is_the_only_voter(size, says):
    story = Story(size)
    restart(story, 160, "n1", 150)
    assert says in why_lost(story, 161, 2)


def test_a_member_without_a_leader_may_have_found_one_in_a_process_that_has_left_only_its_first_lines():
    story = without_leader()
    story.say(100, "n3", "raft.leader.lost", leader="b", reason_code=UNHEARD, term=2)
    for at_s, boot in ((105, 2), (139, 3)):
        story.start(at_s, "n3", boot=boot)
        del story.lines[-2:]
        story.seq["n3"] -= 2
    story.say(140, "n3", "raft.leader.found", leader="a", term=4)
    assert UNKNOWN in why_lost(story, 140, 4)


@pytest.mark.parametrize(("term", "is_blamed"), [(2, True), (3, False)])
def test_a_crash_loop_is_an_outage_only_if_the_term_is_the_same_at_its_end(term, is_blamed):
    story = without_leader()
    story.say(100, "n3", "raft.leader.lost", leader="b", reason_code=UNHEARD, term=2)
    for at_s, boot, restored_term in ((105, 2, None), (110, 3, 2), (115, 4, None), (139.5, 5, term)):
        story.start(at_s, "n3", boot=boot)
        del story.lines[-2:]
        story.seq["n3"] -= 2
        if restored_term:
            story.say(at_s, "n3", "raft.state.restored", voters=["a", "b", "c"], term=restored_term)
    story.say(140, "n3", "raft.leader.found", leader="a", term=4)
    assert ("no leader answered for" if is_blamed else UNKNOWN) in why_lost(story, 140, 4)


def test_the_restart_of_another_member_does_not_suggest_that_a_dead_one_has_served():
    story = without_leader()
    story.say(100, "n3", "node.process.failed", error="DiskError", term=2)
    for at_s, name in ((120, "n1"), (139.5, "n3")):
        story.start(at_s, name, boot=2)
        story.lines[-2] |= {"term": 3, "voters": ["a", "b", "c"]}
        story.lines[-1] |= {"term": 3}
    story.say(140, "n3", "raft.leader.found", leader="a", term=4)
    assert "no leader answered for 40.0 s" in why_lost(story, 140, 4)


def cut_off(has_gap):
    """Return a cluster of three in which n1 is alone from 99 s on. A gap may hide that the other two have a leader."""
    story = Story(3)
    story.say(100, "n1", "raft.quorum.lost", heard=[])
    story.say(100, "n1", "raft.leader.lost", leader="a", reason_code=ReasonCode.QUORUM_UNHEARD)
    story.say(100, "n3", "raft.leader.lost", leader="a", reason_code=UNHEARD)
    story.say(100, "n3", "raft.election.started", pre=True)
    story.say(100.3, "n3", "raft.election.started", pre=True)
    story.seq["n3"] += has_gap
    story.say(110, "n3", "raft.leader.found", leader="a", term=3)
    story.names.remove("n2")
    story.lose_log("n2")
    return story


@pytest.mark.parametrize("has_gap", [False, True])
def test_a_lost_quorum_is_the_cause_only_as_far_as_the_logs_show_no_leader(has_gap):
    story = cut_off(has_gap)
    assert ("no leader answered for 11.0 s" in why_lost(story, 110, 3)) != has_gap
    assert "quorum_lost" in story.kinds


@pytest.mark.parametrize("has_gap", [False, True])
def test_a_report_is_traced_to_a_lost_quorum_only_as_far_as_the_logs_show_no_leader(has_gap):
    story = cut_off(has_gap)
    story.say(110, "n1", "raft.election.won", term=3)
    story.say(111, "n1", "client.session.lost", term=3, cause="unanswered", ago_ms=5000, **HOLDER)
    story.go_on(200)
    ((_, summary),) = told(story, "lock_lost")
    assert ("The cluster had no quorum" in summary) != has_gap
    assert "quorum_lost" in story.kinds


@pytest.mark.parametrize(("client", "has_gap"), [("app", True), ("app", False), ("", True)])
def test_a_refusal_is_no_certain_cause_if_a_gap_may_hide_a_restore(client, has_gap):
    story = Story()
    story.go_on(97)
    story.seq["n1"] += has_gap
    story.say(100, "n1", "raft.election.won", term=2)
    story.say(101, "n1", "client.read.denied", client=client, **REFUSAL)
    story.say(104, "n1", "lease.holder.expired", term=2, silent_ms=4000, counted_from="election", **HOLDER)
    story.go_on(200)
    ((_, summary),) = told(story, "lock_lost")
    assert ("The renewals were refused" in summary) != (bool(client) and has_gap)


@pytest.mark.parametrize(
    ("refused_s", "code", "counted_from", "changed_s", "says"),
    [
        (99, "permission_denied", "election", None, "The renewals were refused"),
        (97, "permission_denied", "checkpoint", 96, "The renewals were refused"),
        (97, "permission_denied", "election", 101, "The renewals were refused"),
        (95, "permission_denied", "election", None, UNKNOWN),
        (99, "permission_denied", "renewal", None, UNKNOWN),
        (97, "permission_denied", "election", 98, UNKNOWN),
        (99, "unauthenticated", "election", None, UNKNOWN),
    ],
)
def test_a_refusal_by_the_previous_leader_counts_if_it_must_have_lasted(refused_s, code, counted_from, changed_s, says):
    story = Story(3)
    story.say(refused_s, "n2", "client.read.denied", **REFUSAL | {"code": code})
    if changed_s:
        story.say(changed_s, "n3", "client.access.changed", operation="auth_disable")
    assert says in why_lost(story, 100, 2, counted_from)


@pytest.mark.parametrize(("refused_s", "is_named"), [(89, True), (85, False)])
def test_a_time_without_a_leader_does_not_make_a_refusal_too_old(refused_s, is_named):
    story = Story(3)
    story.say(refused_s, "n2", "client.read.denied", **REFUSAL)
    for name in story.names:
        story.say(90, name, "raft.leader.lost", leader="a")
        story.say(100, name, "raft.leader.found", leader="a", term=2)
    assert ("The renewals were refused" in why_lost(story, 100, 2)) == is_named


@pytest.mark.parametrize("damage", ["no log", "a gap", "a dead member"])
def test_an_earlier_refusal_needs_the_logs_that_would_show_a_grant(damage):
    story = Story(3)
    story.say(97, "n2", "client.read.denied", **REFUSAL)
    if damage == "no log":
        story.lose_log("n3")
    if damage == "a gap":
        story.seq["n3"] += 1
    else:
        story.names.remove("n3")
    assert ("The renewals were refused" in why_lost(story, 100, 2)) == (damage == "a dead member")


@pytest.mark.parametrize(
    ("cause", "lost_s", "is_blamed"),
    [
        ("unanswered", 104, True),
        ("paused", 104, False),
        ("unanswered", 115, False),
        ("unanswered", 102.5, True),
        ("unanswered", 101.5, False),
    ],
)
def test_a_holder_that_gave_up_without_a_quorum_has_lost_its_lock_to_that_outage(cause, lost_s, is_blamed):
    story = without_quorum()
    story.say(110.1, "n2", "raft.election.won", term=2)
    story.say(116, "n2", "client.session.lost", cause=cause, reason="why", ago_ms=(116 - lost_s) * 1000, **HOLDER)
    summary = why_lost(story, 117, 3)
    assert ("The cluster had no quorum" in summary) == is_blamed
    assert UNKNOWN not in summary, "the holder's report is a record"
    assert ("what paused that process" in read(story.lines)[0][-1].advice) == (cause == "paused")


@pytest.mark.parametrize(
    ("lost_s", "ttl_s", "is_blamed"), [(104, 4, True), (101, 4, False), (113, 0, False), (105, 0, True)]
)
def test_a_report_without_an_expiry_is_traced_to_a_lost_quorum_by_the_same_rule(lost_s, ttl_s, is_blamed):
    story = without_quorum()
    story.say(110.1, "n2", "raft.election.won", term=2)
    report = HOLDER | {"cause": "unanswered", "ago_ms": (116 - lost_s) * 1000, "ttl_s": ttl_s}
    story.say(116, "n2", "client.session.lost", **report)
    story.go_on(200)
    ((_, summary),) = told(story, "lock_lost")
    assert ("The cluster had no quorum in that time" in summary) == is_blamed


def test_the_restart_of_one_member_of_three_is_only_a_circumstance_of_a_report():
    story = Story(3)
    story.say(100, "n3", "node.shutdown.started", reason="SIGTERM")
    story.say(100, "n3", "node.shutdown.finished")
    story.start(110, "n3", boot=2)
    story.say(116, "n1", "client.session.lost", **HOLDER | {"cause": "unanswered", "ago_ms": 10_000})
    story.go_on(200)
    (loss,) = [one for one in read(story.lines)[0] if one.kind == "lock_lost"]
    assert "n3 had a fault around that time" in loss.summary
    assert loss.node == "n3"


def test_a_member_that_did_not_answer_for_an_unknown_reason_is_not_said_to_have_a_fault():
    story = Story(3)
    story.lose_log("n3")
    story.names.remove("n3")
    story.say(101, "n2", "peer.link.lost", "n3", direction="out", end="silent")
    assert "had a fault" not in why_lost(story, 100, 2)
    assert "n3 did not answer n2" in story.text


@pytest.mark.parametrize("damage", ["", "a cut end", "a gap"])
def test_a_fault_whose_witness_has_no_later_lines_may_have_been_over(damage):
    story = Story(3)
    story.say(50, "n2", "peer.link.failed", "n3", began=True)
    story.seq["n2"] += damage == "a gap"
    if damage == "a cut end":
        story.names.remove("n2")
    assert ("n3 had a fault around that time" in why_lost(story, 100, 2)) != bool(damage)


@pytest.mark.parametrize(("died_s", "is_seen", "is_named"), [(97, False, True), (50, False, False), (50, True, True)])
def test_an_old_death_is_named_only_if_a_witness_would_have_logged_the_return(died_s, is_seen, is_named):
    story = Story(3)
    story.say(died_s, "n3", "node.process.failed", error="DiskError")
    if is_seen:
        story.say(died_s, "n2", "peer.process.gone", "n3")
    story.names.remove("n3")
    assert ("n3 had a fault around that time" in why_lost(story, 100, 2)) == is_named


def test_a_blackout_after_an_expiry_is_not_its_cause():
    """The last "still alive" timestamps are older than the expiry, so the blackout seems to begin before it."""
    story = Story(3)
    story.say(97, "n1", "raft.election.won", term=2)
    story.say(101, "n1", "lease.holder.expired", term=2, silent_ms=4000, counted_from="election", **HOLDER)
    for name in story.names:
        restart(story, 160, name, 98)
    story.say(161, "n1", "raft.election.won", term=3)
    ((_, summary),) = told(story, "lock_lost")
    assert UNKNOWN in summary


@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize(("cut_s", "is_said"), [(97, True), (90, False)])
def test_a_gap_shortly_before_the_election_may_hide_the_cause(name, cut_s, is_said):
    story = Story()
    story.say(cut_s - 0.1, name, "raft.peer.replicating")
    story.seq[name] += 1
    story.say(cut_s + 0.1, name, "raft.peer.replicating")
    assert (f"Log lines of {name} from that time are missing" in why_lost(story, 100, 2)) == is_said


@pytest.mark.parametrize(("alive_s", "is_blamed"), [(150, True), (158.3, False), (158.5, False)])
def test_a_blackout_is_the_cause_only_if_it_must_have_lasted_half_of_the_ttl(alive_s, is_blamed):
    story = Story(3)
    for name in story.names:
        restart(story, 160, name, alive_s)
    assert ("The cluster was unavailable" in why_lost(story, 161, 2)) == is_blamed


def test_a_restore_after_an_expiry_is_not_its_cause():
    story = Story()
    story.say(100, "n1", "raft.election.won", term=2)
    story.say(104, "n1", "lease.holder.expired", term=2, silent_ms=4000, counted_from="election", **HOLDER)
    story.say(110, "n1", "node.cluster.restored")
    ((_, summary),) = told(story, "lock_lost")
    assert UNKNOWN in summary


@pytest.mark.parametrize("has_gap", [True, False])
def test_a_gap_after_a_restore_may_hide_its_first_leader(has_gap):
    story = Story()
    story.say(90, "n1", "node.cluster.restored")
    story.seq["n1"] += has_gap
    assert ("followed a restore" in why_lost(story, 100, 3)) != has_gap
