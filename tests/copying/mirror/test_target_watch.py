"""A running mirror notices what others do to its copies, and reads no more than it needs for that."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from coord.copying.mirror import engine, target_watch
from coord.copying.mirror.changes import Event, WatchMessage
from coord.copying.mirror.checkpoint import CHECKPOINTS
from coord.copying.mirror.json_client import Json, MirrorError, WatchIdle
from coord.copying.mirror.key_filter import KeyMapping
from coord.copying.mirror.retries import Retries
from coord.copying.mirror.target_watch import TargetWatch
from coord.copying.mirror.verification import damaged_copies
from coord.errors import Compacted
from simulators.fuzz.mirror import InMemory, Leased
from tests.copying.mirror.pair import Pair, Step

Changes = dict[bytes, bytes | None]


@pytest.fixture
def pair(monkeypatch: pytest.MonkeyPatch) -> Pair:
    monkeypatch.setattr(engine, "TICK_S", 0.0)
    pair = Pair()
    pair.source.history.append({b"a": b"v", b"b": b"v", b"lock/7": Leased(b"v"), b"session": Leased(b"v")})
    return pair


def write(cluster: InMemory, changes: Changes, *, is_compacted: bool = False) -> Step:
    def step() -> None:
        cluster.history.append(changes)
        cluster.compacted = cluster.newest * is_compacted

    return step


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize("changes", [{b"a": None}, {b"a": b"theirs"}, {b"a": Leased(b"v")}, {b"session": b""}], ids=str)
def test_a_damaged_copy_stops_the_mirror_and_leaves_no_lag_of_0(
    pair: Pair, changes: Changes, is_compacted: bool
) -> None:
    damage = write(pair.target, changes, is_compacted=is_compacted)
    pair.check_refuses(f"'{next(iter(changes)).decode()}'", lambda: pair.compact({}), damage)
    assert pair.target.history[-1] is changes
    assert pair.mirror.lag.revisions


def test_the_lag_is_above_0_from_the_first_difference_on_and_the_search_ends_early(pair: Pair) -> None:
    many: Changes = {b"many/%03d" % number: b"" for number in range(200)}
    pair.source.history.append(many)
    pair.start()
    pair.mirror.compare()
    lags = []

    def damage() -> None:
        pair.target.history.append(dict.fromkeys(many))
        pair.source.before = lambda: lags.append(pair.mirror.lag.revisions)

    pair.check_refuses(", ".join(f"'{key.decode()}'" for key in list(many)[:20]) + ", and more", damage)
    assert (lags[-1], len(lags) < 10) == (pair.source.newest, True)


def test_a_foreign_value_still_stops_a_start_after_later_writes_and_a_compaction(pair: Pair) -> None:
    pair.check_goes_on()
    pair.target.history += [{b"a": b"theirs"}, {CHECKPOINTS: pair.checkpoint.to_value()}]
    pair.compact({b"b": b"new"})
    pair.check_refuses("'a'")


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize(
    "changes", [{}, {b"a": b"v"}, {b"theirs": b""}, {b"lock/7": Leased(b"holder")}, {b"session": Leased(b"v")}], ids=str
)
def test_what_damages_no_copy_stops_nothing(pair: Pair, changes: Changes, is_compacted: bool) -> None:
    pair.start()
    pair.run(write(pair.target, changes, is_compacted=is_compacted), write(pair.source, {b"b": b"new"}))
    assert pair.target.values() == pair.source.values() | changes


@pytest.mark.parametrize("is_lease_alive", [False, True])
def test_a_missing_copy_of_a_key_with_a_lease_is_restored_unless_its_owner_has_moved(
    pair: Pair, is_lease_alive: bool
) -> None:
    pair.target.is_lease_alive = is_lease_alive
    pair.target.history.append({})
    pair.start()
    lags = []

    def delete() -> None:
        pair.target.history.append({b"lock/7": None, b"session": None})
        report = pair.mirror.on_progress
        pair.mirror.on_progress = lambda error: (lags.append(pair.mirror.lag.revisions), report(error))

    pair.run(delete)
    assert pair.source.values().keys() - pair.target.values().keys() == ({b"lock/7"} if is_lease_alive else set())
    assert set(lags) == {0}
    pair.compact({b"session": None, b"lock/7": None})
    pair.check_goes_on()


def test_the_writes_of_a_mirror_that_has_taken_over_are_no_damage(pair: Pair) -> None:
    pair.check_goes_on()
    pair.target.history.append({b"a": b"newer", CHECKPOINTS: pair.checkpoint.to_value()})
    with pytest.raises(engine.CheckpointConflict):
        pair.mirror._verify_keys([b"a"])


@pytest.mark.parametrize("is_shared", [False, True])
def test_own_writes_are_not_verified_and_need_no_watch_in_a_standby(
    pair: Pair, is_shared: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine, "damaged_copies", lambda *_: pytest.fail("a key was verified"))
    other = write(pair.target, {CHECKPOINTS + b"other": b""}) if is_shared else lambda: None
    for _ in range(2):
        pair.check_goes_on(other, write(pair.source, {b"a": None}), other, write(pair.source, {b"a": b"new"}))
    assert bool(pair.target.watched) == is_shared


def test_changes_are_still_copied_while_the_target_refuses_the_watch(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    watch = InMemory.watch
    errors: list[str] = []

    @contextmanager
    def refuse_in_target(cluster: InMemory, prefix: bytes, since: int) -> Iterator[object]:
        if cluster is pair.target:
            raise MirrorError("the node is full", is_transient=True)
        created = [WatchMessage(cluster.newest, is_created=True)]
        with watch(cluster, prefix, since) as stream:
            yield SimpleNamespace(
                endpoint=cluster.endpoint, next=lambda wait_s: created.pop() if created else stream.next(wait_s)
            )

    def fail(error: str) -> None:
        errors.append(error)
        if len(errors) == 1:
            pair.source.history.append({b"a": b"new"})

    monkeypatch.setattr(InMemory, "watch", refuse_in_target)
    monkeypatch.setattr(engine, "TICK_S", 0.05)
    pair.start()
    pair.mirror.retries = Retries(fail, 0.0)
    pair.target.history.append({b"theirs": b""})
    pair.target.history.append({b"theirs": None})
    pair.run(stops=lambda: len(errors) == 3)
    assert errors == ["the node is full"] * 3
    assert pair.target.values() == pair.source.values()


def test_keys_are_verified_under_their_names_in_the_source() -> None:
    source, target = InMemory.new("source"), InMemory.new("target")
    source.history += [dict.fromkeys([b"a", b"b", b"skipped"], b"v"), {b"pending": b""}]
    target.history.append({b"copy/": b"", b"copy/a": b"v"})
    keys = [b"copy/" + name for name in (b"", b"a", b"b", b"pending", b"skipped")]
    found = damaged_copies(source, target, KeyMapping(b"", b"copy/"), b"skipped".__eq__, 3, keys)
    assert [(one.key, stops) for one, stops in found] == [(b"copy/b", True)]


@pytest.mark.parametrize(("step", "calls_max", "read_max"), [(1, 40, 1000), (100, 10, 50)])
def test_neighbours_are_read_in_pages_and_distant_keys_alone(
    step: int, calls_max: int, read_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = InMemory.new("target")
    keys = [b"%03d" % number for number in range(1000)]
    cluster.history.append(dict.fromkeys(keys, b""))
    pages = []
    call = InMemory.call

    def counted(*arguments: Any) -> Json:
        answer = call(*arguments)
        pages.append(len(answer["kvs"]))
        return answer

    monkeypatch.setattr(InMemory, "call", counted)
    assert [one.key for one in cluster.records_of(keys[::step])] == keys[::step]
    assert len(pages) <= calls_max
    assert sum(pages) <= read_max


class Watched:
    """A `TargetWatch` from revision 5 on, and its target at revision 9, which sends the given messages."""

    def __init__(self, *messages: WatchMessage | Exception) -> None:
        self.messages = list(messages)
        self.endpoint = "first"
        self.newest = 9
        self.log: list[object] = []
        self.subject = TargetWatch(self, KeyMapping(b"", b""), lambda _: False)
        self.subject.start_at(5)

    def revision(self, key: bytes) -> int:
        return self.newest

    def may_omit_deletes(self) -> bool:
        return False

    @contextmanager
    def watch(self, prefix: bytes, since: int) -> Iterator[object]:
        self.log.append(since)
        yield SimpleNamespace(endpoint=self.endpoint, next=self.next)
        self.log.append("closed")

    def next(self, timeout_s: float) -> WatchMessage | None:
        if self.messages and isinstance(self.messages[0], Exception):
            raise self.messages.pop(0)
        return self.messages.pop(0) if self.messages else None

    def check(self) -> list[object]:
        """Return the first revision of each watch, its end, and the keys of each verification, since the last call."""
        self.subject.check(self.log.append)
        log, self.log = self.log, []
        return log


def changed(revision: int, key: bytes, *, is_fragment: bool = False) -> WatchMessage:
    return WatchMessage(9, [Event(revision, key, None)], is_fragment=is_fragment)


def test_a_broken_watch_resumes_before_the_revision_that_it_has_not_delivered_whole() -> None:
    watched = Watched(changed(5, b"old"), changed(7, b"b", is_fragment=True), MirrorError("down"), changed(7, b"a"))
    with pytest.raises(MirrorError):
        watched.check()
    assert watched.check() == [5, "closed", 6, [b"a", b"b"]]
    assert watched.check() == []


def test_a_watch_moves_on_from_a_node_that_was_left_or_is_silent() -> None:
    watched = Watched(WatchMessage(9, is_created=True), WatchMessage(8), WatchIdle())
    assert watched.check() == [5, "closed"]
    assert watched.check() == [8]
    watched.endpoint = "second"
    assert watched.check() == ["closed", 8]


def test_a_compaction_costs_one_verification_of_all_keys_which_is_repeated_until_it_succeeds() -> None:
    watched = Watched(Compacted("compacted"))

    def fail(keys: Sequence[bytes] | None) -> None:
        raise MirrorError("down")

    with pytest.raises(MirrorError):
        watched.subject.check(fail)
    assert watched.check() == [5, "closed", 9, "closed", 9, None]
    assert watched.check() == []


def test_a_restored_target_is_verified_in_full() -> None:
    watched = Watched()
    watched.check()
    watched.newest = 8
    assert watched.check() == ["closed", 8, None]


def test_few_keys_wait_for_their_verification(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(target_watch, "SUSPECTS_MAX", 2)
    watched = Watched(
        changed(6, b"a"), changed(7, b"b"), changed(9, b"c"), *(changed(10 + n, b"%d" % n) for n in range(3))
    )
    assert watched.check() == [5, [b"a", b"b"], [b"c"]]
    watched.subject.read()
    watched.newest = 11
    assert watched.check() == [[b"0", b"1"]]


def test_the_revisions_between_the_mirrors_own_are_verified() -> None:
    watched = Watched(*(changed(revision, b"%d" % revision) for revision in range(5, 11)))
    watched.newest = 10
    for revision in (6, 8, 10):
        watched.subject.note_own(revision)
    assert watched.check() == [6, [b"7", b"9"]]


def test_a_delete_that_an_old_etcd_leaves_out_of_a_running_watch_is_noticed(pair: Pair) -> None:
    pair.check_refuses("'a'", write(pair.target, {}), write(pair.target, {b"a": None}, is_compacted=True))


def test_a_lock_whose_copy_was_changed_stops_the_mirror_although_its_lease_is_alive(pair: Pair) -> None:
    def change() -> None:
        pair.target.is_lease_alive = True
        pair.target.history.append({b"lock/7": b"theirs"})

    pair.check_refuses("'lock/7'", change)


def test_a_refusal_at_a_write_leaves_no_lag_of_0_either(pair: Pair) -> None:
    def collide() -> None:
        pair.target.history.append({b"a": b"theirs"})
        pair.source.history.append({b"a": b"ours"})

    pair.check_refuses("'a'", collide)
    assert not pair.mirror.lag.revision


def test_a_restored_target_that_has_used_its_revisions_again_is_verified(pair: Pair) -> None:
    def restore() -> None:
        pair.target.history[-1:] = [{b"b": None}, {}]

    pair.check_refuses("'b'", write(pair.source, {b"a": b"new"}), restore)
