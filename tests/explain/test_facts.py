"""The facts beside an expiry: the end of a connection, and the other leases that expired then."""

import json
import re

import pytest
from attrs import fields_dict

from coord.explain.event import show_time
from coord.explain.fact_wording import summary_of
from coord.explain.facts import PUBLIC_FIELDS, Actor, Cause, Facts, How, Loss
from coord.explain.questions import Question
from coord.explain.user_incidents import Viewer, own_incidents
from tests.explain.test_questions import EXPIRY, REPORT, UNKNOWN, changed, explained

ASKED = Question("lock", "a")
START = "node.identity.loaded", {"member": "1", "boot": 1}


def at(at_s, event, **fields):
    return changed(event, ts=show_time(1e9 + at_s), **fields)


def closed(at_s, **fields):
    return at(at_s, ("lease.connection.closed", {"user": "ann", "peer": "10.0.0.1:5", "leases": ["ff"]}), **fields)


def other(at_s, lease, **fields):
    return at(at_s, EXPIRY, **{"lease": lease, "locks": [f"of {lease}"]} | fields)


def answer(*events, question=ASKED):
    (found,) = (one for one in explained(START, *events, question=question)[1].incidents() if one.facts)
    return found


def of_user(user, *events, sees_all=False):
    _, explainer = explained(START, *events)
    explainer.incidents()
    steps = own_incidents(
        explainer.read, Viewer(user, lambda prefix: True, ASKED, sees_all=sees_all), lambda work: False
    )
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            (found,) = stop.value[0]
            return found


@pytest.mark.parametrize(
    ("closed_s", "counted_from", "is_shown"),
    [(95, "renewal", True), (90, "renewal", True), (89.8, "renewal", False), (50, "election", True)],
)
def test_the_end_of_a_connection_is_shown_unless_a_renewal_came_later(closed_s, counted_from, is_shown):
    found = answer(closed(20), closed(closed_s), at(100, EXPIRY, counted_from=counted_from))
    assert found.facts.losses[0].closed_at_s == (1e9 + closed_s) * is_shown
    assert ("A connection to n1 that had used that lease had closed by 2001" in found.summary) == is_shown
    assert (found.facts.cause.why, UNKNOWN in found.summary) == ("unknown", True)


def test_a_slow_commit_of_the_expiry_does_not_look_like_a_later_renewal():
    proposal = at(100, ("lease.batch.expired", {"leases": 1}))
    assert answer(closed(90.1), proposal, at(102, EXPIRY)).facts.losses[0].closed_at_s


def test_the_connection_of_another_lease_is_not_shown_and_is_no_change():
    _, explainer = explained(closed(95, leases=["ee"]), at(100, EXPIRY))
    assert ([one.facts.losses[0].closed_at_s for one in explainer.incidents()], explainer.changes) == ([0], [])


def test_an_answer_counts_the_other_leases_with_a_lock_or_an_instance_within_five_seconds():
    near = [other(95.1, "1"), other(100, "2", locks=[], services=["s"]), other(104.9, "3"), other(104.9, "3")]
    not_counted = [other(94, "4"), other(101, "5", locks=[], awaited=["b"]), other(106, "6")]
    events = sorted([*near, *not_counted, at(100, EXPIRY)], key=lambda event: event[1]["ts"])
    assert answer(*events).summary.endswith(" 3 other leases with a lock or a service instance expired within 5 s.")
    assert "other lease" not in answer(at(100, EXPIRY)).summary


@pytest.mark.parametrize(
    ("sign", "count"),
    [
        (("log.rate.reached", {"kind": "lease.holder.expired", "began": True}), 1),
        (("lease.mass.expired", {"level": "warn", "leases": 9, "holders": 7, "locks": ["b"]}), 8),
        (("client.history.compacted", {"seq": 9}), 1),
    ],
)
def test_the_count_is_a_lower_bound_if_lines_are_missing(sign, count):
    summary = answer(at(100, EXPIRY), other(101, "1"), at(102, sign)).summary
    assert f"At least {count} other lease" in summary


def test_a_user_learns_only_of_its_own_other_leases_and_connections():
    events = closed(95), at(100, EXPIRY), other(101, "1"), other(102, "2", user="bob"), other(103, "3", user="bob")
    of_ann, of_bob = (of_user(user, *events).facts for user in ("ann", "bob"))
    assert (of_ann.other_expiries, bool(of_ann.losses[0].closed_at_s), of_ann.losses[0].holder.user) == (1, True, "ann")
    assert (of_bob.other_expiries, bool(of_bob.losses[0].closed_at_s), of_bob.losses[0].holder.user) == (2, False, "")
    of_root = of_user("root", *events, sees_all=True).facts
    assert (of_root.other_expiries, of_root.losses) == (3, of_ann.losses)


def test_holders_that_one_outage_has_hit_share_an_entry_even_if_their_ttls_differ():
    stall = at(100, ("loop.wake.delayed", {"level": "warn", "ms": 20_000}))
    expiries = [other(100 + ttl_s, f"{ttl_s}", ttl_s=ttl_s, silent_ms=(21 + ttl_s) * 1000) for ttl_s in (4, 12)]
    found = answer(stall, *expiries, question=None)
    assert (found.facts.cause.why, [one.silent_s for one in found.facts.losses]) == ("outage", [25, 33])
    assert found.summary.count("The cluster was unavailable") == 1


def test_an_outage_does_not_rule_out_that_the_holder_has_crashed():
    stall = at(100, ("loop.wake.delayed", {"level": "warn", "ms": 20_000}))
    found = answer(stall, other(104, "4", ttl_s=4, silent_ms=25_000), question=None)
    assert (found.facts.cause.why, "check that each holder still runs" in found.advice) == ("outage", True)


def test_the_advice_does_not_blame_the_network_alone_if_a_stall_may_be_the_cause():
    reason = "no renewal of its lease was acknowledged in time (TTL 5 s); meanwhile, this process was paused"
    report = ("client.session.lost", EXPIRY[1] | {"cause": "unanswered", "reason": reason, "ago_ms": 0})
    found = answer(at(100, EXPIRY), at(101, report))
    assert (found.facts.cause.detail, "any stall that the holder reports" in found.advice) == ("unanswered", True)


def test_the_facts_survive_the_wire_and_a_later_releases_fields():
    facts = answer(closed(95), at(100, EXPIRY), at(101, REPORT)).facts
    exported = json.loads(json.dumps(facts.exported()))
    exported["losses"][0]["later"] = exported["later"] = {"field": 1}
    assert Facts.imported(exported) == facts


def test_only_the_newest_losses_of_a_long_series_are_exported():
    deletes = [("client.keys.deleted", {"peer": "h", "keys": 2, "prefix": "a/", "revision": n}) for n in range(1, 131)]
    exported = explained(*deletes)[1].changes[0].as_json()["facts"]
    assert (exported["omitted"], exported["losses"][0]["revision"], len(exported["losses"])) == (30, 31, 100)


@pytest.mark.parametrize(("counted_from", "says"), [("renewal", "after 10.0 s"), ("election", "after at least 10.0 s")])
def test_the_silence_under_a_new_leader_is_a_lower_bound(counted_from, says):
    assert says in answer(at(100, EXPIRY, counted_from=counted_from)).summary


@pytest.mark.parametrize(("reports", "why"), [([], "unknown"), ([at(101, REPORT, cause="refused")], "refused")])
def test_a_refused_connection_from_the_holders_host_counts_only_with_its_report(reports, why):
    refused = at(95, ("client.connection.refused", {"level": "warn", "peer": "10.0.0.1:9", "reason": "too slow"}))
    cause = answer(refused, at(100, EXPIRY), *reports).facts.cause
    assert (cause.why, cause.refused_by) == (why, "")


def deleted(revision, prefix="a/", **fields):
    return "client.keys.deleted", {"peer": "h", "keys": 2, "prefix": prefix, "revision": revision} | fields


def deletes_in(*events):
    (found,) = (one for one in explained(*events)[1].changes if one.facts)
    return found


@pytest.mark.parametrize("event", ["store.compaction.started", "client.history.compacted"])
@pytest.mark.parametrize(
    ("compaction", "is_given"),
    [({"revision": 6}, True), ({"revision": 7}, False), ({"revision": 7, "cluster": "d"}, True)],
)
def test_the_last_values_are_not_offered_after_their_compaction(event, compaction, is_given):
    found = deletes_in(deleted(7), (event, compaction), (event, {"revision": 2}))
    assert ("value" in found.summary, found.facts.losses[0].last_revision) == (is_given, 6 * is_given)


@pytest.mark.parametrize(("compacted", "revisions"), [(9, []), (10, ["29", "39", "49"]), (40, ["49"])])
def test_one_sentence_stands_for_all_last_values_only_if_none_is_compacted(compacted, revisions):
    events = [deleted(10 * number, f"{number}/") for number in range(1, 6)]
    summary = deletes_in(*events, ("store.compaction.started", {"revision": compacted})).summary
    assert re.findall(r"read at revision (\d+), unless", summary) == revisions
    assert summary.endswith("before each write, unless the history has been compacted since.") == (not revisions)


def test_a_write_that_was_logged_twice_counts_once():
    assert "In all" not in deletes_in(deleted(7), deleted(7)).summary
    summary = deletes_in(deleted(7), deleted(7), deleted(8)).summary
    assert re.search(r"at least 2 times up to \S+ That deleted at least 4 keys\.$", summary)


def test_one_write_that_hit_many_holders_is_many_losses_but_not_many_times():
    losses = (Loss(how=How.DELETE, at_s=9, revision=5, is_lost=True, locks=(f"{n}",)) for n in range(150))
    facts = Facts.imported(Facts(losses=tuple(losses)).exported())
    assert summary_of(facts).endswith("In all, there were at least 150 losses up to 1970-01-01T00:00:09Z.")


@pytest.mark.parametrize(("count", "says"), [(64, "a/4 and 59 more by"), (65, "a/0 and at least 63 more by")])
def test_a_list_of_keys_that_the_audit_has_cut_gives_a_lower_bound(count, says):
    line = "client.change.made", {"outcome": "done", "operation": "txn", "keys": [f"a/{n}" for n in range(count)]}
    assert says in answer(line, question=Question("key", "a/")).summary


@pytest.mark.parametrize("value", [True, False, None])
def test_was_renewed_is_given_only_if_a_line_has_it(value):
    expiry = at(100, EXPIRY, locks=[], was_renewed=value)
    of_lease = answer(expiry, question=Question("lock", "ff"))
    of_keys = deletes_in(at(100, deleted(7, operation="lease_expire", lease="ff")), expiry)
    for found in (of_lease, of_keys):
        assert found.as_json()["facts"]["losses"][0].get("was_renewed", "absent") == {None: "absent"}.get(value, value)
    assert ("never received a renewal" in of_lease.summary, "renewal" in of_keys.summary) == (value is False, False)


def test_the_released_fields_stay_and_no_other_is_exported(monkeypatch):
    released = """
    losses cause omitted other_expiries may_have_more_expiries label why detail outage_s is_upper_bound
    refused_by refusal faulty lacking has_no_line how at_s author operation revision lease broken keys prefix key
    other_keys has_more_keys last_revision is_doubtful is_lost holder grantee role locks awaited elections services
    emptied has_more_locks clients leases holders waited_until_revision is_wait_certain is_other_client is_swept
    silent_s is_inherited ttl_s was_renewed closed_at_s closed_on report items name user address
    """
    known = {name for kind in (Facts, Cause, Loss, Actor) for name in fields_dict(kind)}
    assert set(released.split()) == PUBLIC_FIELDS <= known
    monkeypatch.setattr("coord.explain.facts.PUBLIC_FIELDS", PUBLIC_FIELDS - {"lease"})
    assert Facts(losses=(Loss(how=How.EXPIRY, lease="ff"),)).exported() == {"losses": ({"how": "expiry"},)}
