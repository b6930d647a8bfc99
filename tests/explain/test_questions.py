"""Questions for one name, and what a holder's own report may add to the lines of nodes."""

import re

import pytest

from coord.cli.commands.monitoring.explain.command import explain
from coord.cli.flags import parse
from coord.cli.global_flags import GLOBAL_FLAGS
from coord.explain.event import show_time
from coord.explain.explainer import Explainer
from coord.explain.questions import InHistory, Question
from coord.explain.user_incidents import Viewer
from coord.observe.event_spec import show_key
from coord.observe.lock_names import is_named
from coord.observe.recent import RecentEvents, source_of

HOLDER = {"lease": "ff", "client": "app", "user": "ann", "peer": "10.0.0.1:5"}
EXPIRY = "lease.holder.expired", HOLDER | {"locks": ["a"], "ttl_s": 10, "silent_ms": 10_000, "counted_from": "renewal"}
REPORT = "client.session.lost", HOLDER | {"locks": ["a"], "cause": "paused", "reason": "it slept", "ttl_s": 10}
DENIED = "client.read.denied", {"user": "ann", "peer": "10.0.0.1", "operation": "lease_keep_alive", "reason": "no"}
UNKNOWN = "No lease renewal arrived, and the logs do not show why."
RESTORE = ("node.cluster.restored", {"revision": 10**12}), ("raft.election.won", {"term": 4})


def changed(event, **fields):
    return event[0], event[1] | fields


def explained(*events, question=None):
    explainer = Explainer(question=question)
    for seq, (name, fields) in enumerate(events, 1):
        line = {
            "ts": show_time(1e9 + seq / 10),
            "level": "info",
            "event": name,
            "node": "n1",
            "cluster": "c",
            "seq": seq,
        }
        explainer.feed(line | fields)
    return [one.summary for one in explainer.incidents() if one.kind != "warning"], explainer


@pytest.mark.parametrize(
    ("cause", "lease", "why"), [("refused", "ff", "refused"), ("refused", "ee", "report"), ("paused", "ff", "report")]
)
def test_a_refusal_that_the_holder_reports_counts_although_the_countdown_began_later(cause, lease, why):
    expiry = changed(EXPIRY, ts=show_time(1e9 + 60), counted_from="election")
    _, explainer = explained(changed(DENIED, leases=[lease]), changed(REPORT, cause=cause), expiry)
    assert [one.facts.cause.why for one in explainer.incidents() if one.kind == "lock_lost"] == [why]


@pytest.mark.parametrize(("refused_s", "why"), [(9, "unknown"), (11, "refused")])
def test_a_refusal_just_after_a_restore_is_no_certain_cause_under_a_later_leader_either(refused_s, why):
    denied = changed(DENIED, client="app", leases=["ff"], ts=show_time(1e9 + refused_s))
    elected = "raft.election.won", {"term": 5, "ts": show_time(1e9 + refused_s)}
    expiry = changed(EXPIRY, term=5, counted_from="checkpoint", ts=show_time(1e9 + refused_s + 9))
    _, explainer = explained(*RESTORE, denied, elected, expiry)
    assert [one.facts.cause.why for one in explainer.incidents() if one.kind == "lock_lost"] == [why]


@pytest.mark.parametrize(
    ("granted_index", "elected_s", "why"),
    [(900, 4, "restore"), (901, 4, "unknown"), (None, 4, "unknown"), (900, 7, "unknown")],
)
def test_a_lease_from_the_backup_can_outlive_the_first_leader(granted_index, elected_s, why):
    restored, first = RESTORE
    elected = "raft.election.won", {"term": 5, "ts": show_time(1e9 + elected_s)}
    fields = {"counted_from": "election", "granted_index": granted_index, "ts": show_time(1e9 + elected_s + 10)}
    _, explainer = explained(changed(restored, index=900), first, elected, changed(EXPIRY, term=5, **fields))
    assert [one.facts.cause.why for one in explainer.incidents() if one.kind == "lock_lost"] == [why]


def test_a_report_is_quoted_beside_the_expiry_of_its_own_users_lease():
    (summary,), _ = explained(EXPIRY, REPORT)
    assert summary.endswith('without a renewal. The holder says: "it slept".')
    (summary,), _ = explained(EXPIRY, changed(REPORT, user="bob"))
    assert summary.endswith(UNKNOWN)


def test_a_report_overrides_nothing_that_a_node_has_seen():
    revoke = "client.lease.revoked", {"lease": "ff", "user": "root", "locks": ["a"], "awaited": [], "holder": "app"}
    revoke = changed(revoke, **ENTRY)
    assert explained(revoke, REPORT)[0] == ["app lost the lock a: a client (user root) revoked the lease ff."]
    (summary,), _ = explained(changed(DENIED, leases=["ff"]), EXPIRY, REPORT)
    assert "The renewals were refused (no)." in summary


def test_a_report_stands_alone_if_the_holder_has_revoked_its_lease():
    (summary,), _ = explained(REPORT, question=Question("lock", "a"))
    assert summary.startswith("app (user ann) at 10.0.0.1:5 reports that it lost the lock a.")
    assert explained(REPORT, question=Question("lock", "b"))[0] == []


@pytest.mark.parametrize(
    ("refusal", "says"),
    [
        (changed(DENIED, leases=["ff"]), "The renewals were refused"),
        (changed(DENIED, leases=["ee"]), UNKNOWN),
        (changed(DENIED, leases=["ff"], user="bob"), UNKNOWN),
        (DENIED, "n1 refused a client with the same user and host"),
        (changed(DENIED, peer="10.0.0.2"), UNKNOWN),
        (changed(DENIED, operation="range"), UNKNOWN),
        (changed(DENIED, operation="range", key_lease="ff"), "n1 refused a client"),
        (changed(DENIED, operation="range", client="app", key_lease="ee"), UNKNOWN),
        (("client.login.refused", {"user": "ann", "peer": "10.0.0.1", "reason": "no"}), "n1 refused a client"),
    ],
)
def test_a_refusal_is_the_cause_only_if_it_names_the_lease(refusal, says):
    (summary,), _ = explained(refusal, EXPIRY)
    assert says in summary
    assert (UNKNOWN in summary) != ("renewals" in says)
    assert ("refused" in summary) == ("refused" in says)


@pytest.mark.parametrize(
    ("counted_from", "term", "is_cause"),
    [("election", 4, True), ("checkpoint", 4, True), ("checkpoint", 5, False), ("renewal", 4, False)],
)
def test_a_restore_is_the_cause_only_for_a_lease_that_the_first_leader_inherited(counted_from, term, is_cause):
    expiry = changed(EXPIRY, counted_from=counted_from, term=term, ts=show_time(1e9 + 12))
    (summary,), explainer = explained(*RESTORE, expiry, question=Question("lock", "a"))
    assert ("followed a restore" in summary) == is_cause
    assert (UNKNOWN in summary) != is_cause
    assert bool(explainer.changes) == is_cause


@pytest.mark.parametrize("question", [None, Question("lock", "taken after the backup")])
def test_a_restore_is_among_the_changes(question):
    _, explainer = explained(*RESTORE, question=question)
    assert [one.summary for one in explainer.changes] == ["The cluster was created by a restore or a recovery on n1."]


def test_missing_lines_are_noted_if_the_leaders_log_begins_after_the_last_renewal():
    (summary,), _ = explained(changed(EXPIRY, seq=50))
    assert summary.endswith(f"{UNKNOWN} Log lines of n1 from that time are missing.")


@pytest.mark.parametrize(
    ("counted_from", "term", "began_s"), [("election", 4, 0.1), ("election", 5, 6), ("renewal", 4, 6)]
)
@pytest.mark.parametrize("start", ["lease.clock.started", "raft.election.won"])
def test_a_late_commit_of_an_expiry_does_not_move_the_start_of_its_silence(start, counted_from, term, began_s):
    expiry = changed(EXPIRY, counted_from=counted_from, term=term, ts=show_time(1e9 + 16))
    _, explainer = explained((start, {"term": 4}), expiry)
    assert [one.began_s - 1e9 for one in explainer.incidents()] == [pytest.approx(began_s, abs=0.01)]


def test_leases_that_expire_together_for_different_causes_are_told_apart():
    other = changed(EXPIRY, lease="ee", client="killed", locks=["b"])
    refused, killed = explained(changed(DENIED, leases=["ff"]), EXPIRY, other)[0]
    assert re.search("lost the lock a: .* The renewals were refused", refused)
    assert re.search(f"lost the lock b: .* {UNKNOWN}", killed)


def test_an_action_of_a_later_release_is_a_change():
    _, explainer = explained(("client.cache.flushed", {"user": "ann", "peer": "10.0.0.1", "bytes": 7}))
    assert [one.summary for one in explainer.changes] == ["The user ann at 10.0.0.1 flushed the cache (bytes: 7)."]


def test_a_line_of_the_level_debug_is_no_action():
    _, explainer = explained(("client.connection.opened", {"level": "debug", "peer": "10.0.0.1"}))
    assert not explainer.changes


def test_of_repeated_deletes_the_largest_and_the_newest_are_told():
    deleted = "client.keys.deleted", {"peer": "10.0.0.1", "keys": 2, "prefix": "a/", "revision": 5}
    _, explainer = explained(*(changed(deleted, revision=n, keys=3 if n == 20 else 2) for n in range(1, 22)))
    assert "In all, that happened at least 21 times up to 2001-09-09T01:46:42Z." in explainer.changes[0].summary
    assert re.findall(r"deleted (\d) keys with", explainer.changes[0].summary) == ["3", "2"]


def delete_of(prefix, keys, revision):
    return "client.keys.deleted", {"peer": "h", "keys": keys, "prefix": prefix, "start": prefix, "revision": revision}


@pytest.mark.parametrize("keys", [10, 1_000])
def test_the_deletes_of_one_client_are_one_entry_that_names_each_range(keys):
    frequent = [delete_of("prod/cache/", 3 * keys, revision) for revision in range(1, 6)]
    few = delete_of("prod/config/", 2 * keys, 8), delete_of("other/", keys, 9)
    _, explainer = explained(*frequent, *few)
    (entry,) = explainer.incidents() + explainer.changes
    assert re.findall(r"prefix (\S+) \(revision (\d)", entry.summary) == [
        ("prod/cache/", "5"),
        ("prod/config/", "8"),
        ("other/", "9"),
    ]
    assert len(entry.facts.losses) == 7


def test_two_repeats_are_folded_but_the_deletes_of_two_clients_are_not():
    _, explainer = explained(delete_of("a/", 2, 1), delete_of("a/", 2, 2), changed(delete_of("a/", 2, 3), peer="g"))
    assert [len(one.facts.losses) for one in explainer.changes] == [2, 1]


def test_many_routine_ranges_do_not_hide_one_elsewhere():
    routine = [delete_of(f"tmp/{number}/", 9, number) for number in range(2, 30)]
    _, explainer = explained(delete_of("config/", 2, 1), *routine)
    assert [("config/" in one.summary, len(one.facts.losses)) for one in explainer.changes] == [(True, 1), (False, 28)]
    assert explainer.changes[1].summary.count("with the prefix") == 3


def test_changes_of_different_users_are_not_folded():
    added = [("client.access.changed", {"peer": "h", "operation": "user_add", "users": [name]}) for name in "aab"]
    assert ["That happened at least 2 times" in one.summary for one in explained(*added)[1].changes] == [True, False]


def test_frequent_actions_that_change_no_key_get_no_advice():
    _, explainer = explained(*[("client.history.compacted", {"peer": "h", "revision": 5})] * 5)
    assert [one.advice for one in explainer.changes] == [""]


def test_two_breaks_by_one_client_are_one_entry_that_names_both():
    breaks = [("client.change.made", {"peer": "h", "lock": f"{name}/ff"}) for name in "ab"]
    (summary,), _ = explained(*breaks)
    assert re.findall(r"broke the lock (\w)", summary) == ["a", "b"]


REVOKE = "client.lease.revoked", {"user": "", "lease": "ff", "locks": ["a"], "awaited": []}
ENTRY = {"run": "r1", "entry_term": 2, "entry_index": 9, "entry_position": 0}
UNDATED = "Some writes that n1 logged are left out, because their time is unknown."


@pytest.mark.parametrize(("first", "again"), [({}, {}), (ENTRY, ENTRY | {"run": "r2", "is_replayed": True})])
def test_an_action_that_a_member_logs_again_is_told_once_and_never_with_that_time(first, again):
    summaries, explainer = explained(changed(REVOKE, client="tool", peer="h", **first), changed(REVOKE, **again))
    assert [one.partition(": ")[2] for one in summaries] == ["tool at h revoked the lease ff."]
    assert UNDATED not in explainer.unseen
    summaries, explainer = explained(changed(REVOKE, **again))
    assert not summaries
    assert UNDATED in explainer.unseen


@pytest.mark.parametrize(
    ("first", "other", "count"),
    [
        (ENTRY, {}, 2),
        (ENTRY, {"run": "r2"}, 1),
        (ENTRY, {"run": "r2", "entry_term": 3}, 2),
        (ENTRY, {"run": "r2", "entry_index": 10}, 2),
        (ENTRY, {"run": "r2", "entry_position": 1}, 2),
        (ENTRY, {"run": "r2", "peer": "h"}, 2),
        ({}, {}, 1),
        ({}, {"revision": 6}, 2),
    ],
)
def test_only_a_line_of_another_run_about_the_same_write_is_a_repeat(first, other, count):
    line = "client.keys.deleted", {"user": "", "operation": "import", "keys": 2, "revision": 5, **first}
    _, explainer = explained(line, changed(line, **other))
    assert sum(len(one.facts.losses) for one in explainer.changes) == count


@pytest.mark.parametrize(
    ("keys", "prefix", "said"),
    [(1, "cfg/a", "the key cfg/a"), (2, "cfg/", "2 keys with the prefix cfg/"), (2, "", "2 keys")],
)
def test_a_revert_is_a_change_and_answers_a_question_about_its_keys(keys, prefix, said):
    line = "client.keys.reverted", {"client": "tool", "peer": "h", "keys": keys, "prefix": prefix, "revision": 5}
    expected = [f"tool at h reverted {said} (revision 5)."]
    assert [one.summary for one in explained(line)[1].changes] == expected
    assert explained(line, question=Question("key", "cfg/a"))[0] == expected
    assert explained(line, question=Question("key", "other"))[0] == ([] if prefix else expected)


def test_a_warning_about_clients_is_not_taken_for_a_replayed_action():
    failed = "client.request.failed", {"level": "error", "error": "broken"}
    _, explainer = explained(failed, failed)
    assert any("client.request.failed 2 times" in one.summary for one in explainer.incidents())


def test_an_order_names_a_member_as_the_commands_do():
    order = {"operation": "member_remove", "asked": [str([0xC60E61EE47788EFD])], "outcome": "done"}
    _, explainer = explained(("client.order.ended", order))
    assert explainer.changes[0].summary == "A client asked for member_remove [c60e61ee47788efd]: done."


def test_a_count_that_is_not_logged_yet_is_announced():
    _, explainer = explained(("log.rate.reached", {"kind": "client.keys.deleted", "began": True}))
    assert any("at least 1. A node logs the final count" in one for one in explainer.unseen)


@pytest.mark.parametrize(
    ("start", "end", "key", "is_told"),
    [
        ("büro/", "büro0", "büro/a", True),
        ("büro/", "büro0", "bür", True),
        ("büro/", "büro0", "buro/a", False),
        ("b", "d", "c/1", True),
        ("b", "d", "a", False),
        ("b", "d", "d", False),
        ("b", "", "z", True),
    ],
)
def test_a_key_is_found_in_the_range_of_a_delete(start, end, key, is_told):
    prefix = start if start.endswith("/") else ""
    fields = {name: show_key(text.encode()) for name, text in {"start": start, "end": end, "prefix": prefix}.items()}
    summaries, _ = explained(
        ("client.keys.deleted", fields | {"keys": 2, "revision": 9}), question=Question("key", key)
    )
    assert len(summaries) == is_told


@pytest.mark.parametrize(
    ("stored", "name", "is_match"),
    [
        ("report/once/lock", "report", True),
        ("report/once/lock", "report/once/lock", True),
        ("report/once/lock", "rep", False),
        ("report/daily", "report", False),
        ("x", "x/read", True),
        ("x", "x/write/", True),
        ("mail/g/partitions/owner/7", "mail/7", True),
        ("mail/g/partitions/owner/7", "mail/g", True),
        ("mail/g/partitions/owner/7", "shop/7", False),
        ("mail/g/partitions/owner/7", "17", False),
        ("jobs/held/owner", "jobs", True),
    ],
)
def test_a_lock_is_known_by_the_name_that_its_program_uses(stored, name, is_match):
    assert is_named(stored, name) == is_match


def test_the_habit_of_one_program_pushes_out_only_its_own_lines():
    recent = RecentEvents(10_000)
    recent.add("client.keys.deleted", 1, b"mistake", source_of({"client": "coord[1]@a", "prefix": "config/"}))
    for seq in range(2, 1_000):
        recent.add("client.keys.deleted", seq, b"habit", source_of({"client": f"coord[{seq}]@a", "prefix": "tmp/"}))
    assert recent.dropped
    assert recent.lines[1] == b"mistake"
    assert 999 in recent.lines


def test_key_still_names_the_key_of_a_certificate(tmp_path, monkeypatch):
    def reread(*words):
        given = explain.reread(parse(words, (*explain.flags, *GLOBAL_FLAGS))).given
        return given.get("key"), given.get("prefix")

    monkeypatch.chdir(tmp_path)
    (tmp_path / "own.key").write_text("-----BEGIN PRIVATE KEY-----")
    (tmp_path / "app.yaml").write_text("a: 1")
    assert reread("--key", "app.yaml") == (None, "app.yaml")
    assert reread("--key", "own.key") == ("own.key", None)
    assert reread("--cert", "c", "--key", "k") == ("k", None)
    assert reread("--key", "k", "--prefix", "a/") == ("k", "a/")
    monkeypatch.setenv("COORD_CERT", "c")
    assert reread("--key", "k") == ("k", None)


def test_an_action_is_told_without_its_empty_and_false_fields():
    fields = {"user": "root", "operation": "role_add", "of_role": "r", "keys": "", "is_loss": False, **ENTRY}
    _, explainer = explained(("client.access.changed", fields))
    (change,) = explainer.changes
    assert change.summary == "The user root changed the access (operation: role_add, of_role: r)."


def test_the_history_chooses_the_ranges_and_the_leases_that_count():
    question = Question("key", "a/x", InHistory(frozenset({9}), frozenset({"ff"}), searched_after=5))
    deletes = [delete_of("a/", 2, revision) for revision in (5, 8, 9)]
    _, explainer = explained(*deletes, changed(EXPIRY, locks=[]), changed(EXPIRY, lease="ee"), question=question)
    incidents = explainer.incidents()
    found = {(loss.revision, question.is_only_about_lease(one)) for one in incidents for loss in one.facts.losses}
    assert found == {(5, False), (9, False), (0, True)}


@pytest.mark.parametrize(
    ("about", "kind", "is_told"),
    [
        ("key", "client.keys.deleted", True),
        ("lock", "client.keys.deleted", False),
        ("lock", "client.lease.revoked", True),
        ("lock", "lease.connection.closed", True),
        ("key", "client.access.changed", False),
    ],
)
def test_counted_lines_are_mentioned_only_if_they_could_answer_the_question(about, kind, is_told):
    counted = "log.rate.reached", {"kind": kind, "user": "bob", "began": True}
    _, explainer = explained(counted, question=Question(about, "a"))
    assert any("too many lines" in one for one in explainer.unseen) == is_told
    (event,) = explainer.read[0].named(counted[0])
    for may_write in (False, True):
        viewer = Viewer("ann", lambda prefix: True, Question(about, "a"), lambda user, prefix, may=may_write: may)
        assert viewer.may_miss(event) == (is_told and may_write)


@pytest.mark.parametrize(("ms", "ago_s", "is_shown"), [(5_000, 60, True), (900, 60, False), (5_000, 3_600, False)])
def test_an_unanswered_question_gets_no_old_or_short_faults(ms, ago_s, is_shown):
    stall = "loop.turn.stalled", {"level": "warn", "ms": ms}
    later = "client.history.compacted", {"ts": show_time(1e9 + ago_s)}
    assert explained(stall, later)[0]
    assert bool(explained(stall, later, question=Question("lock", "a"))[0]) == is_shown


def test_a_waiter_whose_lease_is_asked_for_is_not_named_among_the_losers():
    waiter = changed(EXPIRY, lease="ee", client="waiter", locks=[], awaited=["a"])
    question = Question("lock", "a", InHistory(frozenset(), frozenset({"ee", "ff"}), 0))
    assert explained(EXPIRY, waiter, question=question)[0][0].startswith(
        "app (user ann) at 10.0.0.1:5 lost the lock a:"
    )


@pytest.mark.parametrize(
    ("about", "operation", "revision", "is_kept"),
    [("lock", "txn", 5, True), ("lock", "txn", 6, False), ("lock", "delete", 5, False), ("key", "txn", 5, False)],
)
def test_other_locks_are_told_only_if_they_ended_in_one_transaction_with_the_lock(about, operation, revision, is_kept):
    line = {"lease": "ff", "locks": ["b"], "awaited": [], "operation": operation, "revision": revision}
    question = Question(about, "a", InHistory(frozenset({5}), frozenset(), 0))
    assert len(explained(("client.lock.deleted", line), question=question)[0]) == is_kept
