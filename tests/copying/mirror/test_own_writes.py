"""A running mirror overwrites no value of another writer, and reads both sides again only when it has to."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import nullcontext, suppress
from types import SimpleNamespace

import pytest
from attrs import evolve

from coord.command_base.errors import CommandError
from coord.copying.mirror import engine, own_writes
from coord.copying.mirror.changes import Change
from coord.copying.mirror.checkpoint import CHECKPOINTS
from coord.copying.mirror.json_client import Json, MirrorError
from coord.copying.mirror.leased_copies import fingerprint
from simulators.fuzz.mirror import InMemory, Leased, Stopped, begun

KEYS = [b"%d" % number for number in range(8)]


class Running:
    """A new mirror, whose verifications are counted."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        patch.setattr(engine, "RETRY_PAUSE_S", 0.0)
        self.source = InMemory.new("source")
        self.target = InMemory.new("target")
        self.source.history.append(dict.fromkeys(KEYS, b"first"))
        self.mirror = begun(self.source, self.target)
        self.verifications = 0
        verification = engine.Verification

        def counted(*arguments: object) -> object:
            self.verifications += 1
            return verification(*arguments)

        patch.setattr(engine, "Verification", counted)

    def run(self, each_call: Callable[[], object] = lambda: None) -> None:
        calls = iter(range(100))

        def before() -> None:
            if next(calls, None) is None:
                raise Stopped
            each_call()

        self.source.before = self.target.before = before
        with suppress(Stopped):
            self.mirror.run()
        self.source.before = self.target.before = lambda: None

    def copy(self, keys: Iterable[bytes], value: bytes | None) -> None:
        """Copy a change into a target that has other writers outside the mirrored keys."""
        self.source.history.append(dict.fromkeys(keys, value))
        self.run(lambda: self.target.history.append({}))

    def change_source(self, changes: dict[bytes, bytes | None], *, is_compacted: bool) -> None:
        self.source.history += [{}, changes]
        self.source.compacted = self.source.newest * is_compacted

    def restart(self, patch: pytest.MonkeyPatch, written: dict[bytes, bytes | None]) -> None:
        """Start another mirror. The target gets `written` between that mirror's verification and its takeover."""
        call = InMemory.call
        pending = [written]

        def write_first(cluster: InMemory, path: str, body: Json, bytes_max: int = 0) -> Json:
            if path == "kv/txn" and pending:
                cluster.history.append(pending.pop())
            return call(cluster, path, body)

        patch.setattr(InMemory, "call", write_first)
        self.mirror = begun(self.source, self.target)

    def check_equal(self, verifications: int) -> None:
        assert (self.target.values(), self.verifications) == (self.source.values(), verifications)

    def check_keeps_theirs(self, key: bytes) -> None:
        with pytest.raises(CommandError, match=f": '{key.decode()}'$"):
            self.run()
        assert self.target.values()[key] == b"theirs"

    def write_as_import(self, groups: Iterable[list[Change]], revision: int) -> None:
        self.mirror.write((), evolve(self.mirror.checkpoint, batch=7))
        self.target.history += [{one.key: one.value for one in group} for group in groups]
        self.target.history.append({CHECKPOINTS: self.mirror.checkpoint.at(revision).to_value()})
        self.mirror.resume()


def slow_in_target(watch: Callable[..., object]) -> Callable[..., object]:
    """Return a `watch` that delivers nothing in the target, so that only the guards of the writes protect its keys."""
    silent = SimpleNamespace(endpoint=None, next=lambda _: None)
    return lambda cluster, *more: nullcontext(silent) if cluster.role == "target" else watch(cluster, *more)


@pytest.fixture
def running(monkeypatch: pytest.MonkeyPatch) -> Running:
    return Running(monkeypatch)


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize(("key", "value"), [(b"5", b"ours"), (b"5", None), (b"new", b"ours")])
def test_a_value_of_others_is_kept_also_after_later_writes_of_the_mirror(
    running: Running, key: bytes, value: bytes | None, is_compacted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(InMemory, "watch", slow_in_target(InMemory.watch))
    running.run()
    running.target.history.append({key: b"theirs"})
    running.copy([b"0"], b"later")
    running.change_source({key: value}, is_compacted=is_compacted)
    running.check_keeps_theirs(key)


def test_a_value_that_others_put_during_the_first_copy_is_kept(running: Running) -> None:
    def put_once() -> None:
        if len(running.target.values()) == 3:
            running.target.history.append({b"7": b"theirs"})

    with pytest.raises(CommandError, match=r": '7'$"):
        running.run(put_once)
    assert running.target.values()[b"7"] == b"theirs"


def test_a_value_that_others_put_just_before_a_takeover_is_kept(
    running: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    running.run()
    running.restart(monkeypatch, {b"5": b"theirs"})
    running.source.history.append({b"5": b"ours"})
    running.check_keeps_theirs(b"5")


def test_the_last_write_of_the_mirror_before_stops_nothing(running: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    running.run()
    running.source.history.append({b"5": b"second"})
    checkpoint = running.mirror.checkpoint.at(running.source.newest)
    running.restart(monkeypatch, {b"5": b"second", CHECKPOINTS: checkpoint.to_value()})
    running.change_source({b"5": b"third"}, is_compacted=True)
    running.run()
    running.check_equal(verifications=2)


def test_a_put_of_the_same_value_costs_one_verification(running: Running) -> None:
    running.copy(KEYS, b"first")
    running.target.history.append({b"5": b"first"})
    for value in (b"second", b"third"):
        running.copy(KEYS, value)
    running.check_equal(verifications=1)


def test_other_keys_of_the_target_and_lost_answers_cost_no_verification(
    running: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = InMemory.call

    def lose_answer(self: InMemory, path: str, body: Json, bytes_max: int = 0) -> Json:
        answer = call(self, path, body)
        if path == "kv/txn":
            raise MirrorError("lost", is_transient=True)
        return answer

    running.copy(KEYS, b"second")
    monkeypatch.setattr(InMemory, "call", lose_answer)
    for value in (b"third", None, b"fourth"):
        running.copy(KEYS, value)
    running.check_equal(verifications=0)


def test_only_existing_keys_in_a_shared_target_are_remembered(
    running: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(own_writes, "KEYS_MAX", 2)
    running.run()
    for keys in (KEYS[:2], KEYS[2:4]):
        for value in (b"second", b"third", None):
            running.copy(keys, value)
    running.check_equal(verifications=0)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_forgotten_keys_cost_one_verification_and_stop_nothing(
    running: Running, monkeypatch: pytest.MonkeyPatch, is_compacted: bool
) -> None:
    monkeypatch.setattr(own_writes, "KEYS_MAX", 2)
    running.run()
    running.copy(KEYS[:3], b"second")
    running.change_source({b"0": b"third"}, is_compacted=is_compacted)
    running.run()
    running.check_equal(verifications=1)


def restore_target(running: Running) -> None:
    """Take the target back by two of the mirror's writes, as etcd's restore of a backup does."""
    running.run()
    backup = list(running.target.history)
    for value in (b"second", b"third"):
        running.source.history.append({b"0": value})
        running.run()
    running.target.history = backup


def test_a_restored_target_costs_one_verification_and_stops_nothing(running: Running) -> None:
    restore_target(running)
    running.source.history.append({b"0": b"fourth"})
    running.run()
    running.change_source({b"0": b"fifth"}, is_compacted=True)
    running.run()
    running.check_equal(verifications=2)  # the other one is for the compaction


def test_a_value_that_others_put_into_a_restored_target_is_kept(running: Running) -> None:
    restore_target(running)
    running.target.history.append({b"0": b"theirs"})
    running.check_keeps_theirs(b"0")


def test_a_mirror_that_has_replaced_the_target_keeps_later_values_of_others(running: Running) -> None:
    running.run()
    running.mirror = begun(running.source, running.target, is_replacing=True)
    running.target.history.append({b"4": b"theirs"})
    running.run()
    running.check_equal(verifications=0)
    running.target.history.append({b"5": b"theirs"})
    running.source.history.append({b"5": b"ours"})
    running.check_keeps_theirs(b"5")


def test_a_first_batch_whose_answer_was_lost_stops_nothing(running: Running) -> None:
    def lose_answer(groups: Iterable[list[Change]], revision: int) -> None:
        running.write_as_import(groups, revision)
        raise MirrorError("lost", is_transient=True)

    running.mirror.write_atomically = lose_answer
    running.run()
    running.change_source({b"5": b"second"}, is_compacted=True)
    running.run()
    running.check_equal(verifications=1)


def test_an_import_knows_the_keys_of_its_batches_and_checks_them_first(running: Running) -> None:
    running.mirror.write_atomically = running.write_as_import
    running.run()
    for value in (b"second", b"third"):
        running.copy(KEYS, value)
    running.check_equal(verifications=0)
    running.target.history.append({b"7": b"theirs"})
    running.source.history.append(dict.fromkeys(KEYS))
    running.check_keeps_theirs(b"7")


def test_an_import_notices_a_write_of_others_during_its_first_batch(running: Running) -> None:
    def write(groups: Iterable[list[Change]], revision: int) -> None:
        running.write_as_import([*groups, [Change(b"5", b"theirs")]], revision)

    running.mirror.write_atomically = write
    running.check_keeps_theirs(b"5")
    assert not running.target.watched, "a watch would send the whole copy back"


def test_an_import_copies_the_last_change_of_a_key_and_knows_the_leases_of_its_batches(running: Running) -> None:
    def write(groups: Iterable[list[Change]], revision: int) -> None:
        running.write_as_import(groups, revision)
        digests.append(running.mirror.dated(running.mirror.checkpoint).leased)

    digests: list[int] = []
    running.mirror.write_atomically = write
    running.source.history.append({b"a": Leased(b"v")})
    running.run()
    running.source.write([(b"new", b""), (b"new", None), (b"b", Leased(b"v")), *((key, None) for key in KEYS)])
    running.run()
    running.check_equal(verifications=0)
    assert digests == [fingerprint(b"a", b"v"), fingerprint(b"a", b"v") ^ fingerprint(b"b", b"v")]
