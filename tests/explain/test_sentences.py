"""What the sentences and the advice say of keys, orders and expiries."""

import re

import pytest

from coord.observe.event_spec import KEY_BYTES_SHOWN, show_key
from tests.explain.test_doubt import Story, read
from tests.explain.test_questions import EXPIRY, REPORT, changed, explained

DELETED = "client.keys.deleted", {"peer": "10.0.0.1", "keys": 3, "revision": 9}


def deleted(prefix, **fields):
    (change,) = explained(changed(DELETED, prefix=show_key(prefix), **fields))[1].changes
    return change


@pytest.mark.parametrize(
    ("prefix", "shown"),
    [
        ("größen/".encode(), "größen/"),
        ("हिन्दी/🙂".encode(), "हिन्दी/🙂"),
        ("订单/一".encode()[:-1], "订单/"),
        (b"my app/*;(1)", "my app/*;(1)"),
        (b"~a", "~a"),
        (b"""o'brien "jr"/""", """o'brien "jr"/"""),
        (b"$(reboot)", "$(reboot)"),
        (b"`reboot`", "`reboot`"),
        (b"--yes", "--yes"),
        (rb"C:\new", r"C:\new"),
        (b"a\n\x1b[2J\xff/", r"a\n\x1b[2J\xff/"),
        ("a\u202e\x9b/".encode(), r"a\u202e\u009b/"),
        ("订".encode() * 50, "订" * (KEY_BYTES_SHOWN // 3) + "… (150 bytes)"),
    ],
)
def test_a_deleted_prefix_is_shown_as_it_was_written_and_gets_no_advice_to_undo_it(prefix, shown):
    change = deleted(prefix)
    assert change.summary.endswith(
        f"with the prefix {shown} (revision 9). The last values can be read at revision 8, unless the history has "
        "been compacted since."
    )
    assert change.advice == ""


def test_a_single_key_keeps_its_last_byte():
    assert r"the key a\xc3 (" in deleted(b"a\xc3", keys=1).summary


def test_an_audited_write_names_its_keys():
    line = {"operation": "txn", "outcome": "done", "keys": ["größe", "b"], "revision": 9, "lock": ""}
    (change,) = explained(("client.change.made", line))[1].changes
    assert (change.summary, change.advice) == ("A client changed größe and b by txn (revision 9).", "")


@pytest.mark.parametrize(
    "event",
    ["client.quota.exceeded", "client.quota.changed", "cluster.quota.dropped", "client.request.slow", "node.load.high"],
)
def test_every_sentence_shows_a_prefix_as_it_was_written(event):
    _, explainer = explained((event, {"prefix": show_key("订单/".encode()), "peer": "h", "client_percent": 90}))
    (found,) = [*explainer.incidents(), *explainer.changes, *explainer.warnings]
    assert "订单/" in found.summary
    assert "\\x" not in found.evidence[0]["says"]


@pytest.mark.parametrize(
    ("operation", "arguments", "words"),
    [
        ("cluster_version", [0], "the newest cluster version that all members support"),
        ("cluster_version", [5], "cluster version 5"),
        ("move_leader", [0], "a change of leader"),
        ("move_leader", [0xC60E61EE47788EFD], "move_leader c60e61ee47788efd"),
        ("snapshot", [0, 0, False], "a backup"),
        ("member_add", [["http://a:1"], True], "a new learner at http://a:1"),
        ("member_add", [["http://a:1", "http://b:1"], False], "a new member at http://a:1 and http://b:1"),
        ("member_update", [2**60, ["http://a:1"]], "new peer URLs for the member 1000000000000000 (http://a:1)"),
        ("member_key", [2**60, b"\x01\xff"], "a change of the key of the member 1000000000000000"),
    ],
)
def test_an_order_is_told_by_its_meaning(operation, arguments, words):
    order = {"operation": operation, "asked": list(map(str, arguments)), "outcome": "done"}
    (change,) = explained(("client.order.ended", order))[1].changes
    assert change.summary == f"A client asked for {words}: done."


@pytest.mark.parametrize(
    ("holder", "is_incident"),
    [
        (None, False),
        ({"was_renewed": False}, False),
        ({"was_renewed": True, "lease": "ee"}, False),
        ({"was_renewed": True}, True),
        ({"was_renewed": False, "locks": ["a"]}, True),
        ({"was_renewed": False, "services": ["a"]}, True),
    ],
)
def test_an_expiry_of_many_keys_is_a_change_unless_the_lease_was_meant_to_last(holder, is_incident):
    expired = "client.keys.deleted", {"operation": "lease_expire", "lease": "ff", "keys": 1_000, "prefix": "events/"}
    _, explainer = explained(expired, *([changed(EXPIRY, **{"locks": [], **holder})] if holder else []))
    (told,) = [one for one in (*explainer.incidents(), *explainer.changes) if "events/" in one.summary]
    assert told.kind == ("large_delete" if is_incident else "keys_deleted")
    assert re.match("The lease ff .*expired, which deleted 1,000 keys with the prefix events/", told.summary)
    assert "has to renew the lease" in told.advice


def test_a_certificate_that_the_other_side_refuses_may_only_have_an_unknown_ca():
    refused = {"peer": "10.0.0.1:5", "reason": "the other side refused this side's certificate"}
    (incident,) = explained(("client.connection.refused", refused))[1].incidents()
    assert incident.advice.index("CA file") < incident.advice.index("renew")


def test_a_warning_without_a_reason_names_each_of_its_hosts():
    _, explainer = explained(*(("client.size.exceeded", {"peer": f"10.0.0.{host}:5"}) for host in (1, 2)))
    (incident,) = explainer.incidents()
    assert "(peer: 10.0.0.1:5; peer: 10.0.0.2:5)" in incident.summary


@pytest.mark.parametrize("fault", ["died", "died before the log begins", "stopped", "paused"])
@pytest.mark.parametrize(("away_s", "is_to_blame"), [(15, True), (2, False)])
def test_a_lock_that_was_lost_while_the_only_member_was_away(fault, away_s, is_to_blame):
    story = Story(1)
    back_s = 100 + away_s
    if fault == "died before the log begins":
        story.lose_log("n1")
    if fault == "paused":
        story.say(back_s, "n1", "loop.wake.delayed", ms=away_s * 1000)
    else:
        for event in ("node.shutdown.started", "node.shutdown.finished") * (fault == "stopped"):
            story.say(100, "n1", event)
        story.start(back_s, "n1", boot=2)
        story.say(back_s, "n1", "node.downtime.measured", boot=2, ms=away_s * 1000, state="serving", cluster_id="c1")
        story.say(back_s, "n1", "raft.election.won", term=2)
    story.say(116, "n1", REPORT[0], **REPORT[1] | {"cause": "unanswered", "ago_ms": 7_000, "term": 2})
    (lost,) = [one for one in read(story.lines)[0] if one.kind == "lock_lost"]
    assert ("The cluster was unavailable: no leader answered" in lost.summary) == is_to_blame
    assert ("client" in lost.advice) != is_to_blame
