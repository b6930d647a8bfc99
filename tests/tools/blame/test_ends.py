"""The rule that tells holders from waiters and losses from releases, and how the logs add their reasons."""

import pytest
from attrs import evolve

from coord.client.admin.authors import Author
from coord.client.admin.writes import Write, WrittenKey
from coord.observe.explain.event import Event, show_time
from coord.observe.explain.incident import Incident
from coord.observe.explain.rules.actions import revert_advice
from coord.tools.blame.answer import Logged, answer
from coord.tools.blame.ends import LOSSES_SHOWN, find_ends, judged, worth_telling
from coord.tools.blame.search import Found, Held, Revert, Subject
from coord.tools.blame.sentences import Wording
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

    def answer(self, *logged, about="key", of_leases=(), faults=(), namespace=b"", **found):
        ends = self.ends()
        words = Wording(Subject(about, b"a"), namespace, Found(ends=worth_telling(ends), all_ends=ends, **found))
        return answer(words, Logged(logged, of_leases, faults), "c")


def incident(kind, began_s=1000, ended_s=1000, **line):
    evidence = ({"at": show_time(ended_s)} | line,)
    return Incident(kind, None, began_s, ended_s, f"<{kind}>", "<advice>", evidence, "c", ((began_s, ended_s),))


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
    covering = incident("keys_deleted", event="client.keys.deleted", revision=revision + 1)
    (told,) = store.answer(covering).incidents
    assert told.summary.startswith(f"tool[2]@h from 10.0.0.1 deleted the key a (revision {revision}).")
    assert not told.evidence


def test_before_the_compaction_the_logs_answer_with_a_caveat_and_no_advice():
    told = Store().answer(incident("keys_deleted", **RANGE | {"prefix": "a"}), searched_after=7)
    assert [(one.summary, one.advice) for one in told.incidents] == [("<keys_deleted>", "")]
    assert "a later change may be missing" in " ".join(told.unseen)


@pytest.mark.parametrize(("author", "is_reason"), [(EXPIRY, True), (APP, False), (None, False)])
def test_the_expiry_of_a_lease_is_no_reason_for_a_key_that_was_released_before(author, is_reason):
    store = Store()
    store.put(b"a", 255)
    store.delete(b"a", by=author)
    told = store.answer(of_leases=[incident("lock_lost", 1020, 1030, event="lease.holder.expired", lease="ff")])
    assert [(one.kind, "<lock_lost>" in one.summary) for one in told.incidents] == [("key_lost", True)] * is_reason


def test_the_log_knows_better_whether_a_key_held_its_lock():
    store = Store()
    store.put(b"a/1", 1)
    store.put(b"a/2", 2)
    store.delete(b"a/2", by=EXPIRY)
    of_semaphore = incident("lock_lost", event="lease.holder.expired", lease="2", locks=["a"])
    assert [one.kind for one in store.answer(of_semaphore, about="lock").incidents] == ["lock_lost"]
    store.delete(b"a/1", by=EXPIRY)
    of_waiter = incident("lock_lost", event="lease.holder.expired", lease="1", awaited=["a"])
    assert not store.answer(of_leases=[of_waiter], about="lock").incidents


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
    expiry = incident("lock_lost", event="lease.holder.expired", lease="1", ttl_s=30)
    told = store.answer(of_leases=[expiry], faults=[incident(kind, began_s, ended_s)])
    assert ["coincidence" in one.summary for one in told.incidents if one.kind == kind] == [True] * is_shown


@pytest.mark.parametrize(
    ("key", "word"), [(b"a", "a"), (b"a b", '"a b"'), (b"a$(x)", "KEY"), (b"a\xff", "KEY"), (b"a" * 300, "KEY")]
)
def test_names_stay_text_and_a_revert_names_the_namespace(key, word):
    store = Store()
    store.put(key)
    store.delete(key, by=Author("write", "x\x1b[2J\n{role}", "", ""))
    (told,) = store.answer(namespace=b"t/", reverts={2: Revert(key, False)}).incidents
    assert told.summary.isprintable()
    assert f"'coord revert --namespace=t/ --to 1 --one-key {word}'" in told.advice


def taken(by=APP, holder=APP, **fields):
    line = {"event": "client.lock.deleted", "operation": "txn", "revision": 2, "lease": "1", "locks": ["a"]}
    actor = {"client": by.name, "peer": by.address, "holder": holder.name, "holder_peer": f"{holder.address}:7"}
    return incident("lock_lost", **line | actor | fields)


@pytest.mark.parametrize(
    ("logged", "beside", "is_loss"),
    [
        (taken(), None, False),
        (taken(holder=TOOL, operation="delete"), None, False),
        (taken(holder=TOOL, event="client.lease.revoked", operation=None, revision=None), None, False),
        (taken(operation="delete"), None, True),
        (taken(event="client.lease.revoked", operation=None, revision=None), None, True),
        (taken(), RANGE, True),
        (taken(), RANGE | {"start": "b", "end": "c"}, False),
        (taken(), RANGE | {"start": "0", "end": "a"}, False),
        (taken(), taken(lease="2").evidence[0], True),
    ],
)
@pytest.mark.parametrize("later_releases", [0, 3])
def test_a_line_turns_a_release_into_a_loss_only_if_it_knows_more(logged, beside, is_loss, later_releases):
    store = Store()
    store.put(b"a/1", 1)
    store.delete(b"a/1", by=evolve(APP, kind="write" if logged.evidence[0]["revision"] else "revoke"))
    for _ in range(later_releases):
        store.put(b"a/3", 3)
        store.delete(b"a/3")
    logged = evolve(logged, evidence=(*logged.evidence, *filter(None, [beside])))
    assert [one.kind for one in store.answer(logged, about="lock").incidents] == ["lock_lost"] * is_loss


def test_a_loss_is_told_without_the_releases_that_the_logs_have_joined_with_it():
    store = Store()
    store.put(b"a/1", 1)
    store.delete(b"a/1")
    store.put(b"a/2", 2, by=TOOL)
    store.delete(b"a/2")
    lines = *taken().evidence, *taken(holder=TOOL, revision=4, lease="2", awaited=[]).evidence
    (told,) = store.answer(evolve(taken(), evidence=lines), about="lock").incidents
    assert told.summary.endswith("a key in a transaction (revision 4), so tool[2]@h at 10.0.0.1:7 lost the lock a.")


def test_the_line_of_a_deleted_waiter_is_no_incident():
    waiter = evolve(taken(by=TOOL, awaited=["a"]), kind="action")
    for searched_after, count in ((0, 0), (7, 1)):
        told = Store().answer(waiter, about="lock", searched_after=searched_after)
        assert (told.incidents, len(told.changes)) == ([], count)


def test_the_loser_is_who_wrote_the_key_and_not_who_was_granted_the_lease():
    store = Store()
    store.put(b"a/1", 1)
    held = Held(store.keys[b"a/1"], APP, APP, Holder("granter", "", "10.0.0.9:7", 0))
    (now,) = Wording(Subject("lock", b"a"), b"", Found(holders=[held])).present()
    assert now.startswith(f"Now: {APP} holds the lock a, with the lease 1. That lease was granted to granter")
    store.delete(b"a/1", by=TOOL)
    (told,) = store.answer(taken(by=TOOL, holder=GO), about="lock").incidents
    assert told.summary == f"{TOOL} deleted the key a/1 of the lock a (revision 2). The holder was {APP}."


@pytest.mark.parametrize("is_in_history", [False, True])
def test_a_live_answer_does_not_point_to_explain_again(is_in_history):
    store = Store()
    if is_in_history:
        store.put(b"a/1", 1)
        store.delete(b"a/1", by=TOOL)
    advice = revert_advice(Event("client.keys.deleted", "", 0, 0, RANGE, "", 0))
    (told,) = store.answer(evolve(taken(by=TOOL), advice=f"Check. {advice}"), about="lock").incidents
    assert told.advice == "Check."


def test_a_range_that_merely_covers_the_key_is_doubted_before_the_compaction():
    (told,) = Store().answer(incident("keys_deleted", **RANGE), searched_after=7).incidents
    assert told.summary == "<keys_deleted> The logs do not tell whether this key was among the deleted keys."


def test_a_put_of_the_same_value_ends_no_holding():
    store = Store()
    for value, author in ((b"good", APP), (b"bad", TOOL), (b"bad", GO), (b"bad", GO)):
        store.put(b"a", by=author, value=value)
    assert [(end.revision, end.main.is_last, end.main.repeated_at) for end in store.ends()] == [(2, True, 4)]
    store.delete(b"a")
    assert store.ends()[0].main.holder == TOOL


def test_a_revert_of_a_prefix_says_that_it_undoes_the_puts_of_the_write():
    store = Store()
    store.put(b"a/x")
    store.delete(b"a/x")
    for puts in (0, 1):
        (told,) = store.answer(reverts={2: Revert(b"a/", True, puts)}).incidents
        assert ("also put 1 key there" in told.advice) == bool(puts)


def test_neither_a_revoke_nor_its_key_is_told_twice():
    store = Store()
    store.put(b"a/1", 1)
    store.delete(b"a/1", by=evolve(TOOL, kind="revoke"))
    (told,) = store.answer(taken(by=TOOL, event="client.lease.revoked", revision=None), about="lock").incidents
    assert told.summary == "<lock_lost> That deleted the key a/1 of the lock a (revision 2)."
    store = Store()
    store.put(b"a", 1)
    store.delete(b"a", by=TOOL)
    said = "It deleted the key a (revision 2)."
    (told,) = store.answer(evolve(incident("keys_deleted", **RANGE), summary=said)).incidents
    assert told.summary == f"{said} The holder was {APP}."
