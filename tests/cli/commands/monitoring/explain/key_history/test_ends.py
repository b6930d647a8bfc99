"""The rule that tells holders from waiters and losses from releases, and how the logs add their reasons."""

import re

import pytest
from attrs import evolve

from coord.cli.commands.monitoring.explain.key_history.answer import Logged, answer
from coord.cli.commands.monitoring.explain.key_history.ends import LOSSES_SHOWN, find_ends, judged, worth_telling
from coord.cli.commands.monitoring.explain.key_history.search import Found, Held, Subject
from coord.cli.commands.monitoring.explain.key_history.sentences import Wording
from coord.cli.commands.monitoring.explain.log_sources.nodes import incidents_of
from coord.client.admin import incidents
from coord.client.admin.authors import Author
from coord.client.admin.locks import LeaseStatus
from coord.client.admin.writes import Write, WrittenKey
from coord.client.responses import Header
from coord.client.work_keys.job_status import JobStatus
from coord.explain.event import show_time
from coord.explain.explainer import Explainer
from coord.explain.incident import Incident
from coord.types import Holder, KeyValue

APP = Author("write", "app[1]@h", "", "10.0.0.1")
TOOL = Author("write", "tool[2]@h", "", "10.0.0.1")
GO = Author("write", "grpc-go/1.59.0", "", "10.0.0.1")
EXPIRY = Author("expiry", "", "", "")
RANGE = {"event": "client.keys.deleted", "revision": 2, "keys": 2, "prefix": "", "start": "a", "end": "b"}


class Store:
    """Keeps the history of some keys. Revision `n` is made in the second `1000 + n`."""

    def __init__(self):
        self.keys = {}
        self.writes = []
        self.authors = {}

    def _write(self, keys, author):
        revision = len(self.writes) + 1
        puts = sum(one.after is not None for one in keys)
        self.writes.insert(0, Write(revision, (1000 + revision) * 1000, puts, len(keys) - puts, keys))
        if author:
            self.authors[revision] = author
        return revision

    def put(self, key, lease=0, by=APP, value=b""):
        revision = len(self.writes) + 1
        before = self.keys.get(key)
        self.keys[key] = KeyValue(key, before.create_revision if before else revision, revision, 1, lease, value)
        return self._write([WrittenKey(key, before, self.keys[key])], by)

    def delete(self, *keys, by=APP):
        return self._write([WrittenKey(key, self.keys.pop(key), None) for key in keys], by)

    def ends(self, **permits):
        permits = {name.encode(): count for name, count in permits.items()}
        return [judged(end, self.authors) for end in find_ends(self.writes, self.keys.values(), permits)]

    def losses(self, **permits):
        return [end.revision for end in self.ends(**permits) if end.main.is_loss]

    def answer(self, *logged, about="key", of_leases=(), faults=(), namespace=b"", permits=(), **found):
        ends = self.ends(**dict(permits))
        words = Wording(Subject(about, b"a"), namespace, Found(ends=worth_telling(ends), all_ends=ends, **found))
        return answer(words, Logged(logged, of_leases, faults), "c")


def logged(*lines):
    """Return what the rules make of some log lines. A line may give its time as `at_s`."""
    explainer = Explainer()
    for seq, line in enumerate(lines, 1):
        head = {"ts": show_time(line.get("at_s", 1002)), "level": "info", "node": "n1", "cluster": "c", "seq": seq}
        explainer.feed(head | line)
    return [*explainer.incidents(), *explainer.changes]


def expiry(lease, at_s=1002, **fields):
    line = {"event": "lease.holder.expired", "lease": lease, "client": APP.name, "peer": f"{APP.address}:7"}
    return line | {"at_s": at_s, "silent_ms": 3000, "counted_from": "renewal", "locks": ["b"]} | fields


def fault(kind, began_s, ended_s):
    return Incident(kind, None, began_s, ended_s, f"<{kind}>", "<advice>", (), "c", ((began_s, ended_s),))


@pytest.mark.parametrize(
    ("ahead", "key", "permits", "is_loss"),
    [
        ([], b"a/9", 1, True),
        ([b"a/1"], b"a/9", 1, False),
        ([b"a/1"], b"a/9", 2, True),
        ([b"a/1", b"a/2"], b"a/9", 2, False),
        ([b"a/b/1"], b"a/9", 1, True),
        ([b"a/read/1"], b"a/read/9", 1, True),
        ([b"a/write/1"], b"a/read/9", 1, False),
        ([b"a/read/1"], b"a/write/9", 1, False),
        ([b"a/instance/1"], b"a/instance/9", 1, True),
    ],
)
@pytest.mark.parametrize("do_others_leave", [False, True])
def test_an_expiry_is_a_loss_unless_its_key_was_waiting(ahead, key, permits, is_loss, do_others_leave):
    store = Store()
    for one in ahead:
        store.put(one, int(one[-1:]))
    store.put(key, 9)
    store.put(b"a/a", 10)
    revision = store.delete(key, by=EXPIRY)
    for one in ahead * do_others_leave:
        store.delete(one)
    assert store.losses(a=permits) == [revision] * is_loss


def test_a_waiter_becomes_the_holder_without_a_write():
    store = Store()
    store.put(b"a/1", 1)
    store.put(b"a/2", 2)
    store.delete(b"a/1")
    assert [store.delete(b"a/2", by=EXPIRY)] == store.losses()


@pytest.mark.parametrize(
    ("key", "holder", "author", "is_loss"),
    [
        (b"a/1", APP, APP, False),
        (b"a/1", APP, Author("revoke", APP.name, "", APP.address), False),
        (b"a/1", APP, TOOL, True),
        (b"a/1", APP, Author("write", "app[2]@h", "", APP.address), True),
        (b"a", APP, Author("write", "app[2]@h", "", APP.address), False),
        (b"a", GO, GO, False),
        (b"a", GO, Author("write", GO.name, "", "10.0.0.2"), True),
        (b"a", GO, Author("write", GO.name, "bob", GO.address), True),
        (b"a", None, TOOL, False),
        (b"a", APP, None, False),
        (b"a", None, EXPIRY, True),
    ],
)
def test_only_an_end_that_is_known_to_be_somebody_elses_is_an_incident(key, holder, author, is_loss):
    store = Store()
    store.put(key, 1, by=holder)
    store.delete(key, by=author)
    told = store.answer(about="lock")
    assert [one.kind for one in told.incidents] == ["lock_lost"] * is_loss
    assert [one.kind for one in told.changes] == ["holding_ended"] * (not is_loss)
    assert "revert" not in (told.incidents + told.changes)[0].advice


def test_a_write_that_ends_the_keys_of_several_leases_is_no_release():
    store = Store()
    store.put(b"a/1", 1, by=GO)
    store.put(b"a/2", 2, by=GO)
    assert [store.delete(b"a/1", b"a/2", by=GO)] == store.losses()


def test_the_holder_is_who_attached_the_lease():
    store = Store()
    store.put(b"a", 1)
    store.put(b"a", 1, by=GO)
    taken = store.put(b"a", 2, by=TOOL)
    store.put(b"a", 2, by=GO)
    store.delete(b"a", by=TOOL)
    assert store.losses() == [taken]
    assert [end.main.holder for end in store.ends()] == [TOOL, APP]


def test_clean_releases_and_expired_waiters_hide_no_loss():
    store = Store()
    losses = []
    for _ in range(LOSSES_SHOWN + 1):
        store.put(b"a/1", 1)
        losses.insert(0, store.delete(b"a/1", by=TOOL))
    for _ in range(50):
        store.put(b"a/1", 1)
        store.put(b"a/2", 2)
        store.delete(b"a/2", by=EXPIRY)
        newest = store.delete(b"a/1")
    assert [end.revision for end in worth_telling(store.ends())] == [newest, *losses[:LOSSES_SHOWN]]


def test_a_range_that_merely_covers_the_key_is_not_blamed():
    store = Store()
    store.put(b"a")
    revision = store.delete(b"a", by=TOOL)
    (told,) = store.answer(*logged(RANGE | {"revision": revision + 1})).incidents
    assert told.summary == (
        f"tool[2]@h at 10.0.0.1 deleted the key a (revision {revision}). The previous writer was app[1]@h at 10.0.0.1. "
        "The last value can be read at revision 1, unless the history has been compacted since."
    )
    assert (told.advice, told.evidence) == ("", ())


@pytest.mark.parametrize(("prefix", "is_doubted"), [("a", False), ("", True)])
def test_before_the_compaction_the_logs_answer_with_a_caveat_and_no_advice(prefix, is_doubted):
    told = Store().answer(*logged(RANGE | {"prefix": prefix}), searched_after=7)
    assert [("do not show whether" in one.summary, one.advice) for one in told.incidents] == [(is_doubted, "")]
    assert "a later change may be missing" in " ".join(told.unseen)


@pytest.mark.parametrize(("author", "is_reason"), [(EXPIRY, True), (APP, False), (None, False)])
def test_the_expiry_of_a_lease_is_no_reason_for_a_key_that_was_released_before(author, is_reason):
    store = Store()
    store.put(b"a", 255)
    store.delete(b"a", by=author)
    told = store.answer(of_leases=logged(expiry("ff", at_s=1030)))
    assert [(one.kind, "after 3.0 s" in one.summary) for one in told.incidents] == [("key_lost", True)] * is_reason
    assert not any("expired" in one.summary for one in told.changes)


def test_the_log_knows_better_whether_a_key_held_its_lock():
    store = Store()
    store.put(b"a/1", 1)
    store.put(b"a/2", 2)
    store.delete(b"a/2", by=EXPIRY)
    assert [one.kind for one in store.answer(*logged(expiry("2", locks=["a"])), about="lock").incidents] == [
        "lock_lost"
    ]
    store.delete(b"a/1", by=EXPIRY)
    assert not store.answer(of_leases=logged(expiry("1", awaited=["a"])), about="lock").incidents


@pytest.mark.parametrize(
    ("kind", "began_s", "ended_s", "is_shown"),
    [
        ("member_died", 960, 975, True),
        ("member_died", 960, 970, False),
        ("member_died", 1010, 1020, False),
        ("member_paused", 990, 995, True),
        ("member_paused", 990, 990.9, False),
    ],
)
def test_a_fault_within_one_ttl_before_the_end_is_shown_as_a_coincidence(kind, began_s, ended_s, is_shown):
    store = Store()
    store.put(b"a", 1)
    store.delete(b"a", by=EXPIRY)
    told = store.answer(of_leases=logged(expiry("1", ttl_s=30)), faults=[fault(kind, began_s, ended_s)])
    assert ["may be unrelated" in one.summary for one in told.incidents if one.kind == kind] == [True] * is_shown


@pytest.mark.parametrize("key", [b"a\x1b[2J", b"a\xff", b"a" * 300])
def test_names_stay_text_and_have_their_namespace(key):
    store = Store()
    store.put(key)
    store.delete(key, by=Author("write", "x\x1b[2J\n{role}", "", ""))
    (told,) = store.answer(namespace=b"t/").incidents
    assert told.summary.isprintable()
    assert "deleted the key t/a" in told.summary


def taken(by=APP, holder=APP, **fields):
    line = {"event": "client.lock.deleted", "operation": "txn", "revision": 2, "lease": "1", "locks": ["a"]}
    actor = {"client": by.name, "peer": by.address, "holder": holder.name, "holder_peer": f"{holder.address}:7"}
    return line | actor | {"awaited": []} | fields


REVOKED = {"event": "client.lease.revoked", "operation": None, "revision": None}


@pytest.mark.parametrize(
    ("line", "beside", "is_loss"),
    [
        (taken(), None, False),
        (taken(ids_differ=True), None, True),
        (taken(holder=TOOL, operation="delete"), None, False),
        (taken(holder=TOOL, operation="delete", ids_differ=True), None, False),
        (taken(holder=TOOL, **REVOKED), None, False),
        (taken(operation="delete"), None, True),
        (taken(**REVOKED), None, True),
        (taken(), RANGE, True),
        (taken(), RANGE | {"start": "b", "end": "c"}, False),
        (taken(), RANGE | {"start": "0", "end": "a"}, False),
        (taken(), taken(lease="2"), True),
    ],
)
@pytest.mark.parametrize("later_releases", [0, 3])
def test_a_line_turns_a_release_into_a_loss_only_if_it_knows_more(line, beside, is_loss, later_releases):
    store = Store()
    store.put(b"a/1", 1)
    store.delete(b"a/1", by=evolve(APP, kind="write" if line["revision"] else "revoke"))
    for _ in range(later_releases):
        store.put(b"a/3", 3)
        store.delete(b"a/3")
    told = store.answer(*logged(line, *filter(None, [beside])), about="lock")
    assert [one.kind for one in told.incidents] == ["lock_lost"] * is_loss


def test_a_release_says_only_that_the_name_user_and_host_match():
    store = Store()
    store.put(b"a/1", 1)
    store.delete(b"a/1")
    (told,) = store.answer(about="lock").changes
    assert told.summary == (
        "app[1]@h at 10.0.0.1 deleted the key a/1 (revision 2). "
        "That client's name, user and host match those of the key's owner."
    )


@pytest.mark.parametrize(("client", "role"), [(APP, "holder"), (GO, "holder or waiter"), (None, "holder or waiter")])
def test_a_client_that_may_have_waited_for_a_nested_lock_is_not_called_the_holder(client, role):
    store = Store()
    store.put(b"a/1", 1)
    store.put(b"a/2", 2, by=client)
    store.delete(b"a/1")
    store.delete(b"a/2", by=client)
    (told,) = store.answer(about="lock", permits={"a": 1}).changes
    assert (told.facts.losses[0].role, "holder" in told.summary) == (role, False)
    assert "An older key was ahead of the key's owner in the queue until revision 3." in told.summary


def test_a_loss_is_told_without_the_releases_that_the_logs_have_joined_with_it():
    store = Store()
    store.put(b"a/1", 1)
    store.delete(b"a/1")
    store.put(b"a/2", 2, by=TOOL)
    store.delete(b"a/2")
    (told,) = store.answer(*logged(taken(), taken(holder=TOOL, revision=4, lease="2")), about="lock").incidents
    assert told.summary == (
        "tool[2]@h at 10.0.0.1:7 lost the lock a (with the key a/2): "
        "app[1]@h at 10.0.0.1 deleted its key in a transaction (revision 4)."
    )


def test_the_line_of_a_deleted_waiter_is_no_incident():
    for searched_after, count in ((0, 0), (7, 1)):
        told = Store().answer(*logged(taken(by=TOOL, awaited=["a"])), about="lock", searched_after=searched_after)
        assert (told.incidents, len(told.changes)) == ([], count)


def test_the_loser_is_who_wrote_the_key_and_not_who_was_granted_the_lease():
    store = Store()
    store.put(b"a/1", 1)
    held = Held(store.keys[b"a/1"], APP, APP, lease=LeaseStatus(1, 5, 9, Holder("granter", "", "10.0.0.9:7", 0)))
    (now,) = Wording(Subject("lock", b"a"), b"", Found(holders=[held])).present()
    assert now.startswith(f"Now: {APP} holds the lock a, with the lease 1, which has 5 s of 9 s left. That lease was")
    store.delete(b"a/1", by=TOOL)
    (told,) = store.answer(*logged(taken(by=TOOL, holder=GO)), about="lock").incidents
    (loss,) = told.facts.losses
    assert (loss.holder.name, loss.grantee.name, loss.author.name) == (APP.name, GO.name, TOOL.name)


def test_a_put_of_the_same_value_ends_no_holding():
    store = Store()
    for value, author in ((b"good", APP), (b"bad", TOOL), (b"bad", GO), (b"bad", GO)):
        store.put(b"a", by=author, value=value)
    assert [(end.revision, end.main.is_last) for end in store.ends()] == [(2, True)]
    store.delete(b"a")
    assert store.ends()[0].main.holder == TOOL


def test_what_both_the_logs_and_the_history_know_is_said_once():
    store = Store()
    store.put(b"a/1", 1)
    store.delete(b"a/1", by=evolve(TOOL, kind="revoke"))
    (told,) = store.answer(*logged(taken(by=TOOL, **REVOKED)), about="lock").incidents
    assert told.summary == (
        "app[1]@h at 10.0.0.1:7 lost the lock a (with the key a/1): "
        "tool[2]@h at 10.0.0.1 revoked the lease 1 (revision 2)."
    )
    store = Store()
    store.put(b"a")
    store.delete(b"a", by=TOOL)
    (told,) = store.answer(*logged(RANGE | {"prefix": "a", "client": TOOL.name, "peer": "10.0.0.1:9"})).incidents
    assert told.summary.startswith("tool[2]@h at 10.0.0.1:9 deleted 2 keys with the prefix a, including the key a (rev")
    assert told.summary.count("revision 2") == 1


def test_holders_with_one_cause_share_an_entry_that_has_the_facts_of_each():
    store = Store()
    store.put(b"a/1", 1)
    store.put(b"a/2", 2, by=TOOL)
    turn = store.delete(b"a/1", by=EXPIRY)
    store.delete(b"a/2", by=EXPIRY)
    lines = expiry("1", locks=["a"]), expiry("2", 1002.5, locks=["a"], client=TOOL.name, silent_ms=7000)
    (told,) = store.answer(*logged(*lines), about="lock").incidents
    facts = [(one.holder.name, one.revision, one.silent_s, one.waited_until_revision) for one in told.facts.losses]
    assert facts == [(APP.name, 3, 3, 0), (TOOL.name, 4, 7, turn)]
    assert (told.summary.count("in the queue until revision 3."), told.summary.count("not show why")) == (1, 1)


@pytest.mark.parametrize(("permits", "waited"), [(1, [0, 4, 5]), (2, [0, 0, 4]), (3, [0, 0, 0])])
def test_a_holder_had_waited_until_the_last_key_ahead_of_it_left(permits, waited):
    store = Store()
    for lease in (1, 2, 3):
        store.put(b"a/%d" % lease, lease)
    for lease in (1, 2, 3):
        store.delete(b"a/%d" % lease)
    assert [end.main.waited_until for end in reversed(store.ends(a=permits))] == waited


def test_an_expiry_that_only_the_history_has_gets_no_cause():
    store = Store()
    store.put(b"a/1", 1)
    store.delete(b"a/1", by=EXPIRY)
    (told,) = store.answer(about="lock").incidents
    assert told.summary.endswith("show why. The log line about that expiry is missing, or you may not read it.")


def test_the_deletes_of_one_client_in_the_history_are_one_entry():
    store = Store()
    for key in (b"a/x", b"a/y"):
        store.put(key)
        store.delete(key, by=TOOL)
    (told,) = store.answer().incidents
    assert [(one.key, one.last_revision) for one in told.facts.losses] == [("a/x", 1), ("a/y", 3)]


def test_a_release_that_only_the_logs_still_have_is_a_change():
    told = Store().answer(*logged(taken()), about="lock", searched_after=7)
    (change,) = told.changes
    assert change.summary.startswith("app[1]@h at 10.0.0.1 deleted a key of the lock a in a transaction (revision 2).")
    assert (told.incidents, any("Neither" in one for one in told.unseen)) == ([], False)


def test_the_routine_deletes_of_one_program_do_not_hide_the_delete_of_another():
    store = Store()
    for number, author in enumerate([GO, *[TOOL] * 20]):
        store.put(b"a/%d" % number)
        store.delete(b"a/%d" % number, by=author)
    assert [one.facts.losses[0].author.name for one in store.answer().incidents] == [GO.name, TOOL.name]


def test_no_compacted_revision_is_given_for_the_last_values():
    store = Store()
    for key in (b"a", b"b", b"b"):
        store.put(key)
    store.delete(b"a", by=TOOL)
    assert store.answer(compact_revision=3).incidents[0].facts.losses[0].last_revision == 3
    (told,) = Store().answer(*logged(RANGE), searched_after=7, compact_revision=7).incidents
    assert "last value" not in told.summary
    assert "previous values" not in told.summary


@pytest.mark.parametrize(("revision", "is_given"), [(2, True), (3, False)])
def test_the_values_before_a_delete_of_several_keys_end_with_its_compaction(revision, is_given):
    store = Store()
    store.put(b"a/x")
    store.put(b"a/y")
    store.delete(b"a/x", b"a/y", by=TOOL)
    (told,) = store.answer(compact_revision=revision).incidents
    assert ("The last values can be read at revision 2, unless" in told.summary) == is_given


@pytest.mark.parametrize(
    ("permits", "says"),
    [
        ({}, "An older key was ahead of the holder in the queue until revision 3."),
        ({"b": 1}, "An older key was ahead of the holder in the queue until revision 3."),
        ({"a": 1}, "The holder had waited in line until revision 3."),
        ({"a": 2}, None),
    ],
)
def test_a_holder_is_said_to_have_waited_only_if_the_permits_are_known(permits, says):
    store = Store()
    store.put(b"a/1", 1)
    store.put(b"a/2", 2)
    store.delete(b"a/1")
    store.delete(b"a/2", by=EXPIRY)
    (told,) = store.answer(*logged(expiry("2", locks=["a"])), about="lock", permits=permits).incidents
    assert re.findall(r"(?:An older|The holder had).*?\.", told.summary) == [says] * bool(says)
    assert told.facts.losses[0].is_wait_certain == (permits == {"a": 1})


@pytest.mark.parametrize(
    ("permits", "lines", "is_certain"),
    [({}, [], False), ({"a": 1}, [], True), ({}, [expiry("2", locks=["b"], awaited=["a"])], True)],
)
def test_a_key_behind_another_is_called_a_waiter_only_if_a_record_shows_that(permits, lines, is_certain):
    store = Store()
    store.put(b"a/1", 1)
    store.put(b"a/2", 2)
    store.delete(b"a/2", by=EXPIRY)
    (told,) = store.answer(of_leases=logged(*lines), about="lock", permits=permits).changes
    assert ("The waiter was" in told.summary, "An older key was still ahead" in told.summary) == (
        is_certain,
        not is_certain,
    )


@pytest.mark.parametrize(("lease", "total"), [(0, "that happened at least 9 times"), (1, "were at least 9 losses")])
def test_repeats_are_counted_beyond_the_examples_and_each_example_has_its_time(lease, total):
    store = Store()
    for author in (GO, *[TOOL] * 9):
        store.put(b"a", lease)
        store.delete(b"a", by=author)
    single, told = store.answer().incidents
    assert (len(told.facts.losses), told.facts.omitted, single.facts.omitted) == (5, 4, 0)
    assert re.match(r"At 1970-01-01T00:17:00Z, [^(]*\(revision 20\)", told.summary)
    assert f"{total} up to 1970-01-01T00:17:00Z." in told.summary
    assert not re.search("At |In all", single.summary)


def test_clean_releases_are_not_counted():
    store = Store()
    for _ in range(3):
        store.put(b"a/1", 1)
        store.delete(b"a/1")
    assert [one.facts.omitted for one in store.answer(about="lock").changes] == [0]


def test_a_write_without_a_time_gets_none():
    store = Store()
    for _ in range(2):
        store.put(b"a")
        store.delete(b"a", by=TOOL)
    store.writes = [evolve(one, time_ms=None) for one in store.writes]
    (told,) = store.answer().incidents
    assert told.summary.endswith("In all, that happened at least 2 times.")
    assert "1970" not in told.summary


def test_the_losses_of_many_keys_are_not_those_of_one_key():
    said = Store().answer(loss_count=12).unseen
    assert said[1].startswith("The history shows at least 12 deletes or expiries. ")


@pytest.mark.parametrize(("lines", "others"), [([], "at least 1"), ([RANGE | {"revision": 3}], "1")])
def test_only_the_logs_make_the_number_of_a_writes_keys_exact(lines, others):
    store = Store()
    store.put(b"a/x")
    store.put(b"a/y")
    store.delete(b"a/x", b"a/y", by=TOOL)
    assert f"the key a/x and {others} other key " in store.answer(*logged(*lines)).incidents[0].summary


def test_an_entry_has_the_time_of_the_losses_that_are_left_in_it():
    store = Store()
    lines = logged(RANGE | {"revision": 9, "at_s": 990}, RANGE)
    (told,) = store.answer(*lines, searched_after=7).incidents
    assert (told.began_s, told.intervals) == (1002, ((1002, 1002),))


def test_the_history_keeps_the_member_of_a_closed_connection_and_whether_the_lease_was_renewed():
    store = Store()
    store.put(b"a/1", 1)
    store.delete(b"a/1", by=EXPIRY)
    closed = {"event": "lease.connection.closed", "node": "n3", "leases": ["1"], "at_s": 1000}
    clock = {"event": "peer.clock.measured", "node": "n3", "name": "n1", "least_ms": 0, "most_ms": 0, "at_s": 1000}
    (told,) = store.answer(*logged(closed, clock, expiry("1", locks=["a"], was_renewed=True)), about="lock").incidents
    assert "A connection to n3 that had used that lease had closed by 1970-01-01T00:16:40Z." in told.summary
    assert told.as_json()["facts"]["losses"][0]["was_renewed"] is True


def test_the_facts_of_a_node_of_0_10_are_worded_with_the_weaker_sentences():
    loss = {"how": "delete", "at_s": 9, "revision": 7, "last_revision": 6, "keys": 2, "closed_at_s": 5}
    sent = incidents.Incident("large_delete", "", 1, 2, "Its words.", "", [], {"losses": [loss], "omitted": 150})
    (told,) = incidents_of(incidents.IncidentsResponse(Header(1, 1, 1, 1), [sent], False, {}))
    for words in ("A connection that had", "at revision 6, unless", "at least 151 times"):
        assert words in told.summary


def test_a_write_that_is_no_example_counts_each_of_its_holders():
    store = Store()
    for leases in ((1, 2), *[(1,)] * LOSSES_SHOWN):
        for lease in leases:
            store.put(b"a/x%d" % lease, lease)
        store.delete(*(b"a/x%d" % lease for lease in leases), by=TOOL)
    assert [one.facts.omitted for one in store.answer().incidents] == [2]


def test_a_total_has_no_write_that_is_newer_than_its_entry():
    store = Store()
    for key, author in ((b"a", APP), (b"a", TOOL), (b"a", APP), (b"a", TOOL), (b"a", TOOL), (b"b", GO), (b"b", GO)):
        store.put(key, by=author)
    store.put(b"a", by=TOOL)
    for key, author in ((b"c", APP), (b"c", TOOL), (b"d", APP), (b"d", TOOL), (b"d", TOOL), (b"b", GO)):
        store.put(key, by=author)
    told = next(one for one in store.answer().changes if one.facts.losses[0].author.name == TOOL.name)
    assert ([one.revision for one in told.facts.losses], told.facts.omitted) == ([10, 12], 4)


def test_losses_that_the_logs_list_are_not_counted_again_from_the_history():
    store = Store()
    lines = []
    for lease in range(1, 9):
        store.put(b"a/%d" % lease, lease)
        revision = store.delete(b"a/%d" % lease, by=TOOL)
        lines.append(taken(by=TOOL, lease=str(lease), revision=revision, at_s=1000 + revision))
    (told,) = store.answer(*logged(*lines), about="lock").incidents
    assert (len(told.facts.losses), told.facts.omitted, told.began_s, told.ended_s) == (8, 0, 1002, 1016)


@pytest.mark.parametrize(("first", "omitted", "began_s"), [(TOOL, 50, 900), (APP, 0, 1004)])
def test_what_a_node_has_left_out_counts_only_if_its_losses_include_no_release(first, omitted, began_s):
    store = Store()
    for lease, holder in ((1, first), (2, TOOL)):
        store.put(b"a/%d" % lease, lease, by=holder)
        store.delete(b"a/%d" % lease)
    (sent,) = logged(taken(holder=first), taken(holder=TOOL, revision=4, lease="2", at_s=1004))
    sent = evolve(sent, began_s=900, facts=evolve(sent.facts, omitted=50))
    (told,) = store.answer(sent, about="lock").incidents
    assert (told.facts.omitted, told.began_s, told.ended_s) == (omitted, began_s, 1004)


def test_an_entry_that_keeps_all_its_losses_keeps_its_times():
    (sent,) = logged(taken(by=TOOL), taken(by=TOOL, revision=4, lease="2", at_s=1004))
    sent = evolve(sent, began_s=1001, ended_s=1005, intervals=((1001, 1002), (1004, 1005)))
    assert Store().answer(sent, about="lock").incidents == [sent]


def test_an_expiry_is_dated_by_the_last_renewal():
    store = Store()
    store.put(b"a/1", 1)
    store.delete(b"a/1", by=EXPIRY)
    (told,) = store.answer(*logged(expiry("1", locks=["a"])), about="lock").incidents
    assert (told.began_s, told.ended_s, told.facts.losses[0].is_wait_certain) == (999, 1002, False)


@pytest.mark.parametrize("job", [None, JobStatus([], None)])
def test_a_job_with_a_record_is_found_without_any_history(job):
    assert any("found nothing" in one for one in Store().answer(about="lock", job=job).unseen) == (job is None)


def test_only_the_delete_of_a_key_that_is_still_missing_is_an_incident_if_its_writer_made_it():
    store = Store()
    store.put(b"a")
    store.delete(b"a")
    assert [(one.kind, one.facts.losses[0].how) for one in store.answer().incidents] == [("keys_deleted", "delete")]
    store.put(b"a")
    store.put(b"a", by=TOOL)
    told = store.answer()
    assert (told.incidents, [one.facts.losses[0].how for one in told.changes]) == ([], ["delete", "overwrite"])


def test_a_key_that_a_transaction_overwrote_is_not_among_the_keys_that_it_deleted():
    store = Store()
    store.put(b"a")
    store.put(b"a", by=TOOL)
    result = store.answer(*logged(RANGE | {"prefix": "u/", "operation": "txn"}))
    (told,) = [*result.incidents, *result.changes]
    assert "overwrote the key a (revision 2)." in told.summary


def test_the_key_of_a_waiter_is_found():
    assert "No such" not in str(Store().answer(waiter_count=1).unseen)


def test_a_search_with_since_does_not_claim_to_have_reached_the_compaction():
    (said,) = Wording(Subject("key", b"a", since_ms=1), b"", Found(compact_revision=7)).extent()
    assert "back to the time of --since, but not beyond the last compaction, at revision 7." in said


@pytest.mark.parametrize(
    ("about", "found", "says"),
    [
        ("key", Found(), "no key begins with a."),
        ("key", Found(is_one_key=True, has_exact_key=True), "there is no key a."),
        ("service", Found(), "the service a has no instance."),
        ("key", Found(holder_count=2), "a has 2 more keys."),
        ("key", Found(holder_count=2, waiter_count=1), "a has at least 2 more keys."),
        ("service", Found(ignored_count=2), "service discovery ignores 2 more keys of a."),
    ],
)
def test_the_present_is_exact_if_all_keys_were_read_and_counted(about, found, says):
    assert f"Now: {says}" in Wording(Subject(about, b"a"), b"", found).present()


@pytest.mark.parametrize(
    ("since_ms", "compacted", "end"),
    [(0, 0, "its start"), (1, 0, "the time of --since"), (0, 7, "the last compaction, at revision 7")],
)
def test_the_extent_names_the_only_bound_of_the_search(since_ms, compacted, end):
    words = Wording(Subject("key", b"a", since_ms), b"", Found(compact_revision=compacted))
    assert list(words.extent()) == [f"The history was searched back to {end}."]
