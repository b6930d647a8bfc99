"""The rule that tells holders from waiters and losses from releases, and how the logs add their reasons."""

import pytest

from coord.client.admin.authors import Author
from coord.client.admin.writes import Write, WrittenKey
from coord.observe.explain.event import show_time
from coord.observe.explain.incident import Incident
from coord.tools.blame.answer import Logged, answer
from coord.tools.blame.ends import LOSSES_SHOWN, find_ends, judged, worth_telling
from coord.tools.blame.search import Found, Revert, Subject
from coord.tools.blame.sentences import Wording
from coord.types import KeyValue

APP = Author("write", "app[1]@h", "", "10.0.0.1")
TOOL = Author("write", "tool[2]@h", "", "10.0.0.1")
GO = Author("write", "grpc-go/1.59.0", "", "10.0.0.1")
EXPIRY = Author("expiry", "", "", "")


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

    def put(self, key, lease=0, by=APP):
        revision = len(self.writes) + 1
        before = self.keys.get(key)
        self.keys[key] = KeyValue(key, before.create_revision if before else revision, revision, 1, lease, b"")
        return self._write([WrittenKey(key, before, self.keys[key])], by)

    def delete(self, *keys, by=APP):
        return self._write([WrittenKey(key, self.keys.pop(key), None) for key in keys], by)

    def ends(self, **permits):
        permits = {name.encode(): count for name, count in permits.items()}
        return [judged(end, self.authors) for end in find_ends(self.writes, self.keys.values(), permits)]

    def losses(self, **permits):
        return [end.revision for end in self.ends(**permits) if end.main.is_loss]

    def answer(self, *logged, about="key", of_leases=(), faults=(), namespace=b"", **found):
        words = Wording(Subject(about, b"a"), namespace, Found(ends=worth_telling(self.ends()), **found))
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
    told = Store().answer(incident("keys_deleted", event="client.keys.deleted", revision=5), searched_after=7)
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
