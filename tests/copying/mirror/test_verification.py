"""A mirror stops rather than destroy what only its target has, and goes on in all other cases."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import define, field

from coord.client.connection.endpoints import parse_endpoints
from coord.command_base.errors import CommandError
from coord.copying.mirror import engine
from coord.copying.mirror.changes import Event, Record, WatchMessage
from coord.copying.mirror.checkpoint import CHECKPOINTS, Checkpoint
from coord.copying.mirror.cutover import Finished, end_mirror, finish, leased
from coord.copying.mirror.json_client import Cluster, Json, MirrorError
from coord.copying.mirror.key_filter import KeyMapping
from coord.copying.mirror.verification import Verification, replace_advice
from coord.errors import Compacted, FailedPrecondition, InvalidArgument
from coord.transport.tls.context import Tls
from simulators.fuzz.mirror import InMemory, Stopped, begun

Changes = dict[bytes, bytes | None]
KEYS: Changes = {b"%02d" % number: b"first" for number in range(20)}
FOREIGN: list[Changes] = [{b"05": b"theirs"}, {b"05": None}, {b"05x": b"theirs"}]


@define
class Two:
    source: InMemory = field(factory=lambda: InMemory.new("source"))
    target: InMemory = field(factory=lambda: InMemory.new("target"))

    @property
    def checkpoint(self) -> Checkpoint:
        return Checkpoint.from_value(self.target.at()[CHECKPOINTS][0])

    def run(self, stops: Callable[[], object] = lambda: False, *, is_replacing: bool = False) -> None:
        """Run a mirror until it has long been idle, or until `stops`, which is asked before each call, says so."""
        calls = iter(range(150))

        def before() -> None:
            if next(calls, None) is None or stops():
                raise Stopped

        self.source.before = self.target.before = before
        try:
            with suppress(Stopped):
                begun(self.source, self.target, is_replacing=is_replacing).run()
        finally:
            self.source.before = self.target.before = lambda: None

    def compact(self, changes: Changes) -> None:
        self.source.history += [changes, {b"later": b"%d" % self.source.newest}]
        self.source.compacted = self.source.newest

    def check_goes_on(self, *, is_replacing: bool = False) -> None:
        self.run(is_replacing=is_replacing)
        assert self.target.values() == self.source.values()

    def check_refuses(self, *keys: bytes) -> None:
        before = list(self.target.history)
        with pytest.raises(CommandError) as refused:
            self.run()
        assert refused.value.text.endswith(": " + ", ".join(f"'{key.decode()}'" for key in keys))
        assert "once by hand with --replace" in refused.value.hint
        assert self.target.history == before, "not even the checkpoint is claimed"

    def once(self, when: Callable[[], object], then: Callable[[], object]) -> Callable[[], None]:
        pending = [then]

        def step() -> None:
            if pending and when():
                pending.pop()()

        return step

    def is_following(self) -> bool:
        return self.source.watched > self.source.newest


@pytest.fixture
def new(monkeypatch: pytest.MonkeyPatch) -> Two:
    monkeypatch.setattr(engine, "TICK_S", 0.0)
    two = Two()
    two.source.history.append(KEYS)
    return two


@pytest.fixture
def two(new: Two) -> Two:
    new.check_goes_on()
    new.source.watched = 0
    return new


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize("changes", FOREIGN)
def test_a_write_of_others_stops_each_start_until_it_is_replaced(
    two: Two, changes: Changes, is_compacted: bool
) -> None:
    two.target.history.append(changes)
    if is_compacted:
        two.compact({b"01": b"new"})
    two.check_refuses(*changes)
    two.check_goes_on(is_replacing=True)
    two.check_goes_on()


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_source_that_was_set_up_anew_empties_no_copy(two: Two, is_compacted: bool) -> None:
    two.source.history[2:] = [{key: value for key, value in KEYS.items() if key < b"18"}, {b"00": b"new"}]
    two.source.compacted = 3 * is_compacted
    two.check_refuses(b"18", b"19")


def test_a_missing_key_stops_the_mirror_if_the_history_of_neither_side_explains_it(two: Two) -> None:
    two.target.history += [{b"05": None}, {}]
    two.target.compacted = two.target.newest
    two.compact({b"01": b"new"})
    two.check_refuses(b"05")


def verification_of(source: dict[bytes, int], target: dict[bytes, int]) -> Verification:
    """Return the verification of two clusters that have these keys, with these leases."""

    def cluster(leases: dict[bytes, int]) -> SimpleNamespace:
        records = [Record(key, b"", lease, 2, 2) for key, lease in leases.items()]
        return SimpleNamespace(records=lambda *_, **__: iter(records), endpoint=InMemory.new("cluster").endpoint)

    mapping, checkpoint = KeyMapping(b"", b""), Checkpoint(2, b"", "m")
    return Verification(cluster(source), cluster(target), mapping, lambda _: False, checkpoint, 2, 2)


@pytest.mark.parametrize(
    ("target", "has_effects"),
    [({b"k": 0}, False), ({b"k": 7}, True), ({}, True)],
    ids=["not copied", "copied", "ended"],
)
def test_a_copied_lease_is_no_difference_but_is_noted(target: dict[bytes, int], has_effects: bool) -> None:
    verification = verification_of({b"k": 7}, target)
    verification.check_equal()
    assert verification.has_lease_effects is has_effects


def test_a_lock_in_the_target_is_no_difference_but_another_lease_is() -> None:
    with pytest.raises(CommandError, match=r": 'k', 'lock/9'$"):
        verification_of({b"k": 7}, {b"k": 8, b"lock/8": 8, b"lock/9": 8}).check_equal()


def test_a_skipped_key_of_the_source_is_no_difference() -> None:
    verification = verification_of({b"k": 0, b"skipped": 0}, {})
    verification.skips = b"skipped".__eq__
    with pytest.raises(CommandError, match=r": 'k'$"):
        verification.check_equal()


def event(kind: str, key: bytes, revision: int) -> Event:
    return Event(revision, key, None if kind == "DELETE" else b"")


@pytest.mark.parametrize(
    "messages",
    [
        [WatchMessage(9, [event("DELETE", b"job/a", 4), event("PUT", b"job/bb", 5)])],
        [WatchMessage(9, [event("DELETE", b"job/a", 4)]), WatchMessage(9)],
        [
            WatchMessage(9, [event("PUT", b"job/bb", 5)], is_fragment=True),
            WatchMessage(9, [event("DELETE", b"job/a", 5)]),
        ],
    ],
    ids=["reaches the revision", "progress", "fragments"],
)
def test_only_a_delete_in_the_history_explains_a_key_of_an_interrupted_copy(messages: list[WatchMessage]) -> None:
    unread = [WatchMessage(9, is_created=True), *messages, WatchMessage(9, [event("DELETE", b"job/bb", 6)])]
    watched = []

    def watch(prefix: bytes, since: int) -> nullcontext:
        watched.append((prefix, since))
        return nullcontext(SimpleNamespace(next=lambda _: unread.pop(0)))

    verification = verification_of({}, {b"job/a": 0, b"job/bb": 0})
    verification.checkpoint = Checkpoint(0, b"", "m")
    verification.source.watch, verification.source.timeout_s = watch, 1
    with pytest.raises(CommandError, match=r"^an earlier copy was interrupted, .*: 'job/bb'$"):
        verification.check_harmless(5)
    assert (watched, len(unread)) == ([(b"job/", 1)], 1)


def test_the_search_for_deletes_begins_at_the_compaction_and_ends_once_all_keys_are_explained() -> None:
    unread = [WatchMessage(9, [event("DELETE", b"job", 9), event("DELETE", b"job/a", 9)], is_fragment=True)]
    watched = []

    def watch(prefix: bytes, since: int) -> nullcontext:
        watched.append((prefix, since))
        if since < 9:
            raise Compacted("compacted", 9)
        return nullcontext(SimpleNamespace(next=lambda _: unread.pop(0)))

    verification = verification_of({}, {b"job": 0, b"job/a": 0})
    verification.checkpoint = Checkpoint(0, b"", "m")
    verification.source.watch, verification.source.timeout_s = watch, 1
    verification.check_harmless(9)
    assert watched == [(b"job", 1), (b"job", 9)]


def test_the_unexplained_keys_of_an_interrupted_copy_are_named_in_order() -> None:
    verification = verification_of({}, dict.fromkeys(KEYS, 0))
    verification.checkpoint = Checkpoint(0, b"", "m")
    with pytest.raises(CommandError, match=", ".join(f"'{key.decode()}'" for key in KEYS) + "$"):
        verification.check_harmless(0)


def test_after_a_compaction_even_a_delete_that_the_source_remembers_stops(two: Two) -> None:
    two.compact({b"01": b"new"})
    two.source.history.append({b"05": None})
    two.check_refuses(b"05")


@pytest.mark.parametrize(
    ("checkpoint", "had", "stops"), [(2, "pair", True), (2, None, False), (1, "pair", False)], ids=str
)
def test_a_missing_key_was_deleted_by_others_only_if_it_had_been_copied(
    checkpoint: int, had: str | None, stops: bool
) -> None:
    verification = verification_of({b"k": 0}, {})
    verification.checkpoint = Checkpoint(2, b"", "m", checkpoint)
    verification.target.get = lambda *_: had
    with pytest.raises(CommandError) if stops else nullcontext():
        verification.check_harmless(5)


def test_a_difference_that_was_found_before_a_compaction_stops() -> None:
    def records(*_: object, **__: object) -> Iterator[Record]:
        yield from (Record(key, b"", 0, 2, 2) for key in (b"a", b"b"))
        raise Compacted("compacted")

    verification = verification_of({}, {})
    verification.source.records = records
    with pytest.raises(CommandError, match="'a'"):
        verification.check_equal()


def test_a_refusal_names_only_the_first_keys(two: Two) -> None:
    two.target.history.append({b"x%02d" % number: b"" for number in range(30)})
    with pytest.raises(CommandError, match=r"'x19', and more$"):
        two.run()


def test_after_a_compaction_puts_go_on_and_a_delete_stops(two: Two) -> None:
    two.compact({b"01": b"new", b"new": b""})
    two.check_goes_on()
    two.compact({b"00": b"new", b"19": None})
    two.check_refuses(b"19")


@pytest.mark.parametrize("is_running", [False, True])
def test_a_compaction_that_took_no_mirrored_change_stops_no_later_delete(two: Two, is_running: bool) -> None:
    def compact_and_delete() -> None:
        two.source.history += [{}] * 9
        two.source.compacted = two.source.newest
        two.source.history.append({b"05": None})

    if not is_running:
        compact_and_delete()
    two.run(two.once(lambda: is_running and two.is_following(), compact_and_delete))
    assert b"05" not in two.target.values()
    assert two.target.values() == two.source.values()


def test_a_delete_in_the_very_revision_of_the_compaction_stops(two: Two) -> None:
    two.source.history += [{}, {b"05": None}]
    two.source.compacted = two.source.newest
    two.source.history.append({})
    two.check_refuses(b"05")


@pytest.mark.parametrize("is_replacing", [False, True])
@pytest.mark.parametrize("foreign", [{}, *FOREIGN])
def test_a_running_mirror_decides_before_its_first_write(two: Two, foreign: Changes, is_replacing: bool) -> None:
    def compact() -> None:
        two.target.history.append(foreign)
        two.compact(dict.fromkeys(list(KEYS)[:5], b"new") | ({} if foreign else {b"05": None}))

    with pytest.raises(CommandError, match=r"has compacted .*: '05x?'$"):
        two.run(two.once(two.is_following, compact), is_replacing=is_replacing)
    assert two.target.history[-1] is foreign


def test_a_key_that_appears_after_the_verification_is_kept(two: Two) -> None:
    mirror = begun(two.source, two.target)
    two.target.history.append({b"theirs": b""})
    with pytest.raises(CommandError, match="'theirs'"):
        finish(mirror, lambda: end_mirror(mirror))
    two.check_refuses(b"theirs")


def finished(two: Two, after_start: Callable[[], object] = lambda: None) -> list[tuple[str, bytes]]:
    """Run `--finish`, and return the cluster and the prefix of each pass over the keys."""
    passes = []

    def records(self: Cluster, prefix: bytes, *more: int, **options: Any) -> Iterator[Record]:
        passes.append((self.role, prefix))
        return Cluster.records(self, prefix, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(InMemory, "records", records)
        mirror = begun(two.source, two.target)
        after_start()
        assert finish(mirror, lambda: end_mirror(mirror)) == Finished(len(two.source.values()), 0, two.source.newest)
    assert two.target.values() == two.source.values()
    return sorted(passes)


ONE_PASS = [("source", b""), ("target", b"")]


def test_finishing_a_mirror_that_is_in_sync_reads_each_side_once(two: Two) -> None:
    assert finished(two) == ONE_PASS


def test_a_change_of_the_source_is_copied_and_then_verified_once(two: Two) -> None:
    assert finished(two, lambda: two.source.history.append({b"05": None})) == sorted(3 * ONE_PASS)


def test_a_write_to_the_target_between_the_verification_and_the_claim_is_noticed(
    two: Two, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = InMemory.call

    def write_before_claim(self: InMemory, path: str, *more: Json) -> Json:
        if path == "kv/txn" and b"theirs" not in self.values():
            self.history.append({b"theirs": b""})
        return call(self, path, *more)

    monkeypatch.setattr(InMemory, "call", write_before_claim)
    with pytest.raises(CommandError, match="'theirs'"):
        finished(two)


def test_finishing_completes_a_revision_that_was_written_in_part(two: Two) -> None:
    two.source.history.append(dict.fromkeys(KEYS, b"new"))
    two.run(lambda: two.checkpoint.part)
    finished(two)


def with_leases(patch: pytest.MonkeyPatch, role: str, leases: dict[bytes, int]) -> list[bytes]:
    """Give keys of one cluster leases. Return a list that gets the prefix of each pass over that cluster."""
    prefixes = []

    def records(self: Cluster, prefix: bytes, *more: int, **_: object) -> Iterator[Record]:
        found = (one for one in Cluster.records(self, prefix, *more) if one.key.startswith(prefix))
        if self.role != role:
            return found
        prefixes.append(prefix)
        return (one._replace(lease=leases.get(one.key, 0)) for one in found)

    patch.setattr(InMemory, "records", records)
    return prefixes


def test_finishing_restores_a_copy_that_has_ended_with_its_lease(two: Two, monkeypatch: pytest.MonkeyPatch) -> None:
    two.target.history.append({b"12": None})
    with_leases(monkeypatch, "source", {b"12": 7})
    finish(begun(two.source, two.target), lambda: 0)
    assert two.target.values() == KEYS


def test_a_start_restores_a_copy_that_has_ended_with_its_lease(two: Two, monkeypatch: pytest.MonkeyPatch) -> None:
    two.target.history.append({b"12": None})
    with_leases(monkeypatch, "source", {b"12": 7})
    two.check_goes_on()


def test_each_comparison_counts_the_mirrored_keys_anew(two: Two) -> None:
    two.source.history.append({CHECKPOINTS + b"other": b"", b"05": b"new"})
    mirror = begun(two.source, two.target)
    for _ in range(2):
        two.source.history.append({})
        mirror.compare()
        assert mirror.tally.keys == len(KEYS)


def test_finishing_names_a_lock_that_only_the_target_has(two: Two, monkeypatch: pytest.MonkeyPatch) -> None:
    two.target.history.append({b"lock/8": b""})
    with_leases(monkeypatch, "target", {b"lock/8": 8})
    mirror = begun(two.source, two.target)
    finish(mirror, lambda: 0)
    assert mirror.left_alone == [b"lock/8"]


@pytest.mark.parametrize("is_idle", [False, True])
@pytest.mark.parametrize(("keys", "prefix"), [([b"12"], b"12"), ([b"12", b"17"], b"1"), ([b"02", b"12"], b"")])
def test_leases_are_copied_from_the_prefix_that_has_all_of_them(
    two: Two, monkeypatch: pytest.MonkeyPatch, keys: list[bytes], prefix: bytes, is_idle: bool
) -> None:
    prefixes = with_leases(monkeypatch, "source", dict.fromkeys(keys, 7))
    two.source.history += [] if is_idle else [{}]
    mirror = begun(two.source, two.target)
    assert finish(mirror, lambda: 0).keys == len(KEYS)
    assert (list(leased(mirror)), prefixes[-1]) == ([(key, b"first", 7) for key in keys], prefix)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_an_interrupted_copy_resumes_and_deletes_only_what_the_source_has_deleted(new: Two, is_compacted: bool) -> None:
    new.source.compacted = 2 * is_compacted
    new.run(lambda: len(new.target.values()) > 5)
    assert not new.checkpoint.revision
    new.source.history.append({b"00": None, b"01": b"new"})
    new.target.history += [{b"theirs": b""}, {CHECKPOINTS: new.checkpoint.to_value()}]
    new.check_refuses(b"theirs")
    new.target.history.append({b"theirs": None, b"02": b"theirs"})
    new.check_refuses(b"02")
    new.target.history.append({b"02": None})
    new.check_goes_on()


def test_an_interrupted_repair_resumes(two: Two) -> None:
    two.compact(dict.fromkeys(KEYS, b"new"))
    two.run(lambda: not two.checkpoint.revision)
    two.source.history.append({b"00": None})
    two.check_goes_on()


def test_a_revision_that_was_written_in_part_is_verified_and_resumed(two: Two) -> None:
    two.source.history.append({key: None if key.endswith(b"1") else b"new" for key in KEYS})
    two.run(lambda: two.checkpoint.part)
    two.target.history.append({b"15": b"theirs"})
    two.check_refuses(b"15")
    two.target.history.append({b"15": b"first"})
    two.check_goes_on()


def test_the_writes_of_a_mirror_that_still_runs_are_no_difference(two: Two) -> None:
    calls = iter(range(12))

    def copy() -> None:
        if (number := next(calls, None)) is not None:
            two.source.history.append(changes := {b"19": b"%d" % number})
            two.target.history.append({**changes, CHECKPOINTS: two.checkpoint.at(two.source.newest).to_value()})

    two.run(copy)
    assert two.target.values() == two.source.values()


def test_a_compaction_of_the_target_only_repeats_the_verification(two: Two) -> None:
    calls = iter(range(9))

    def compact() -> None:
        if next(calls, None) is not None:
            two.target.history.append({})
            two.target.compacted = two.target.newest

    two.source.history.append({b"00": None})
    two.run(compact)
    assert two.target.values() == two.source.values()


@pytest.mark.parametrize(
    ("prefix", "words"), [(b"", ""), (b"a b/", " --prefix 'a b/'"), (b"-a", " --prefix -- -a")], ids=str
)
@pytest.mark.parametrize("endpoint", ["https://h:1", "h:1"])
def test_the_advice_saves_the_keys_under_their_names_in_the_target(prefix: bytes, words: str, endpoint: str) -> None:
    advice = replace_advice(Cluster("target", parse_endpoints(endpoint), 1, 1), KeyMapping(b"other/", prefix))
    assert f"coord export --endpoints={endpoint}{words} > saved.jsonl" in advice


@pytest.mark.parametrize(
    ("refusal", "has_auth"),
    [
        (FailedPrecondition("etcdserver: authentication is not enabled"), False),
        (InvalidArgument("etcdserver: authentication failed, invalid user ID or password"), True),
    ],
)
def test_an_old_etcd_shows_a_client_with_a_certificate_whether_it_has_auth(refusal: Exception, has_auth: bool) -> None:
    class Old(Cluster):
        def call(self, path: str, body: Json, bytes_max: int = 0) -> Json:
            raise MirrorError("refused") from (refusal if path == "auth/authenticate" else None)

    assert Old("source", parse_endpoints("a"), 1, 1, Tls(cert_file="c", key_file="k")).has_auth() is has_auth


TWICE = [*((key, None) for key in KEYS), *((key, b"new") for key in list(KEYS)[5:]), (b"19", None), (b"18", b"last")]


@pytest.mark.parametrize("part", [0, 3, 22, len(TWICE) - 1])
def test_a_revision_that_changes_keys_twice_resumes_where_2_0_has_left_it(two: Two, part: int) -> None:
    two.source.write(TWICE)
    if part:
        checkpoint = two.checkpoint.at(two.source.newest, part)
        two.target.history.append({**dict(TWICE[:part]), CHECKPOINTS: checkpoint.to_value()})
        two.target.history.append({b"01": b"theirs"})
        two.check_refuses(b"01")
        two.target.history.append({b"01": None})
    two.check_goes_on()


def test_2_0_can_resume_anywhere_in_a_revision_that_changes_keys_twice(two: Two) -> None:
    """It skips `part` events, and wants each key to be as before or after the revision."""
    two.source.write(TWICE)
    first = two.target.newest
    two.check_goes_on()
    parts = []
    for revision in range(first + 1, two.target.newest):
        found = {key: value for key, (value, _) in two.target.at(revision).items()}
        if part := Checkpoint.from_value(found.pop(CHECKPOINTS)).part:
            parts.append(part)
            assert all(found.get(key) in (b"first", dict(TWICE)[key]) for key in KEYS)
            assert {key: value for key, value in (found | dict(TWICE[part:])).items() if value} == two.source.values()
    assert parts == [3, 21, 24, 27, 30, 35]
