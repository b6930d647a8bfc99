"""Keys with a lease come and go. That stops neither a mirror after a compaction, nor a cutover."""

from __future__ import annotations

import json

import pytest
from attrs import evolve

from coord.command_base.errors import CommandError
from coord.copying.mirror import engine
from coord.copying.mirror.checkpoint import CHECKPOINTS
from coord.copying.mirror.cutover import end_mirror, finish
from coord.copying.mirror.json_client import Json, MirrorError
from coord.copying.mirror.leased_copies import DOUBTS_MAX
from coord.errors import NotFound
from simulators.fuzz.mirror import InMemory, Leased
from tests.copying.mirror.pair import Pair

SESSIONS = [b"session/%d" % number for number in range(8)]


@pytest.fixture
def pair(monkeypatch: pytest.MonkeyPatch) -> Pair:
    monkeypatch.setattr(engine, "TICK_S", 0.0)
    pair = Pair()
    pair.source.history.append({b"orders/1f": b"v", b"setting": b"v", **dict.fromkeys(SESSIONS, Leased(b"v"))})
    pair.check_goes_on()
    return pair


@pytest.mark.parametrize("is_running", [False, True])
def test_expired_keys_are_deleted_after_a_compaction(pair: Pair, is_running: bool) -> None:
    def compact() -> None:
        pair.compact({b"setting": Leased(b"new"), SESSIONS[0]: b"lasts", b"new": Leased(b""), SESSIONS[1]: None})

    if not is_running:
        compact()
    pair.check_goes_on(*[compact] * is_running)


def test_any_number_of_them_fits_into_the_checkpoint(pair: Pair) -> None:
    size = len(pair.target.at()[CHECKPOINTS][0])
    many = [b"many/%d" % number for number in range(3 * DOUBTS_MAX)]
    for changes in (
        dict.fromkeys(many, Leased(b"")),
        dict.fromkeys(many[::2]) | dict.fromkeys(many[1::2], Leased(b"2")),
    ):
        pair.compact(changes)
        pair.start()
        pair.mirror.txn_limits = evolve(pair.mirror.txn_limits, ops=1000)
        pair.mirror.compare()
        assert pair.target.values() == pair.source.values()
        assert len(pair.target.at()[CHECKPOINTS][0]) < size + 5


def test_a_key_that_is_only_named_like_a_lock_stops_the_mirror_and_is_named_alone(pair: Pair) -> None:
    pair.compact(dict.fromkeys([b"orders/1f", *SESSIONS]))
    pair.check_refuses("'orders/1f'")


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_key_that_has_lost_its_lease_is_kept(pair: Pair, is_compacted: bool) -> None:
    pair.source.history.append({SESSIONS[0]: b"v"})
    pair.start()
    pair.mirror.compare() if is_compacted else pair.run()
    pair.compact(dict.fromkeys(SESSIONS))
    pair.check_refuses("'session/0'")


@pytest.mark.parametrize("is_before_checkpoint", [False, True])
def test_a_value_that_others_have_put_over_such_a_copy_is_kept(pair: Pair, is_before_checkpoint: bool) -> None:
    pair.target.history.append({SESSIONS[0]: b"theirs"})
    pair.target.history += [{CHECKPOINTS: pair.checkpoint.to_value()}] * is_before_checkpoint
    pair.compact({SESSIONS[0]: None})
    pair.check_refuses("'session/0'")


def test_such_a_copy_is_kept_if_its_owner_has_put_it_again_with_a_lease_of_the_target(pair: Pair) -> None:
    pair.target.history += [{SESSIONS[0]: Leased(b"v")}, {CHECKPOINTS: pair.checkpoint.to_value()}]
    pair.compact(dict.fromkeys(SESSIONS))
    pair.check_refuses("'session/0'")


def test_copies_that_have_ended_or_become_locks_in_the_target_stop_nothing(pair: Pair) -> None:
    pair.source.history.append({b"lock/7": Leased(b"v")})
    pair.check_goes_on()
    pair.target.history += [{SESSIONS[0]: None, b"lock/7": Leased(b"v")}, {CHECKPOINTS: pair.checkpoint.to_value()}]
    pair.compact({SESSIONS[1]: None, b"lock/7": None})
    pair.start()
    pair.run()
    assert pair.target.values() == pair.source.values() | {b"lock/7": b"v"}


@pytest.mark.parametrize("has_run", [False, True])
def test_a_checkpoint_of_2_0_proves_no_lease_until_a_start_has_read_the_source(pair: Pair, has_run: bool) -> None:
    fields = json.loads(pair.checkpoint.to_value())
    del fields["leased"]
    pair.target.history.append({CHECKPOINTS: json.dumps(fields).encode()})
    if has_run:
        pair.start()
    pair.compact({SESSIONS[0]: None})
    pair.check_goes_on() if has_run else pair.check_refuses("'session/0'")


def test_an_interrupted_deletion_goes_on(pair: Pair) -> None:
    pair.compact(dict.fromkeys(SESSIONS))
    pair.start()
    pair.run(stops=lambda: not pair.checkpoint.revision)
    assert SESSIONS[-1] in pair.target.values()
    pair.check_goes_on()


def test_a_revision_that_was_written_in_part_keeps_the_leases_of_the_rest(pair: Pair) -> None:
    pair.source.history.append(dict.fromkeys(SESSIONS))
    pair.run(stops=lambda: pair.checkpoint.part)
    pair.start()
    pair.compact({})
    pair.check_goes_on()


def test_the_last_writes_of_the_mirror_before_count(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    call = InMemory.call
    earlier = [pair.mirror]

    def write_first(cluster: InMemory, path: str, *more: Json) -> Json:
        if path == "kv/txn" and earlier:
            pair.source.history.append({SESSIONS[0]: b"v", b"new": Leased(b"")})
            earlier.pop().compare()
        return call(cluster, path, *more)

    monkeypatch.setattr(InMemory, "call", write_first)
    pair.check_goes_on(lambda: pair.source.history.append({SESSIONS[1]: None}))
    pair.compact({SESSIONS[0]: None, b"new": None})
    pair.check_refuses("'session/0'")


def finish_while(pair: Pair, changes: list[dict[bytes, bytes | None]]) -> None:
    """Finish the mirror, and make the next of these changes in the source before each comparison."""
    compare = engine.Mirror.compare

    def change_first(mirror: engine.Mirror) -> int:
        pair.source.history.append(changes.pop(0))
        return compare(mirror)

    pair.start()
    pair.mirror.compare()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(engine.Mirror, "compare", change_first)
        finish(pair.mirror, lambda: 0)


def test_a_cutover_succeeds_while_keys_expire(pair: Pair) -> None:
    finish_while(pair, [{b"setting": b"last"}, *({key: None} for key in SESSIONS)])
    assert pair.target.values() == pair.source.values()


@pytest.mark.parametrize("kind", ["put", "put with a lease", "delete", "delete with a living lease"])
def test_a_cutover_fails_while_somebody_writes_and_names_the_key(pair: Pair, kind: str) -> None:
    keys = [b"written/%d" % number for number in range(5)]
    pair.source.history.append(dict.fromkeys(keys, Leased(b"old") if "lease" in kind else b"old"))
    pair.source.is_lease_alive = "living" in kind
    value = {"put": b"new", "put with a lease": Leased(b"new")}.get(kind)
    expired = [{} if "living" in kind else {key: None} for key in SESSIONS]
    with pytest.raises(CommandError, match=r"still being written to: .* 'written/4'$"):
        finish_while(pair, [{key: value} | expired.pop() for key in keys])


def test_keys_end_with_a_lease_that_expires_while_they_are_attached(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = InMemory.call

    def expire(cluster: InMemory, path: str, body: Json, *more: int) -> Json:
        if path == "kv/txn" and "lease" in body["success"][0].get("request_put", {}):
            raise MirrorError("refused") from NotFound("etcdserver: requested lease not found")
        return call(cluster, path, body, *more)

    monkeypatch.setattr(InMemory, "call", expire)
    finish(pair.mirror, lambda: end_mirror(pair.mirror))
    assert list(pair.target.at()) == [b"orders/1f", b"setting"]


def test_a_copy_that_is_missing_at_a_start_is_not_in_the_digest(pair: Pair) -> None:
    pair.target.history.append({SESSIONS[0]: None})
    pair.start()
    pair.compact(dict.fromkeys(SESSIONS))
    pair.check_goes_on()


def test_keys_that_cannot_be_attached_for_another_reason_stay(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    call = InMemory.call

    def refuse(cluster: InMemory, path: str, body: Json, *more: int) -> Json:
        if path == "kv/txn" and body["success"][0].get("request_put", {}).get("ignore_value"):
            raise MirrorError("refused")
        return call(cluster, path, body, *more)

    monkeypatch.setattr(InMemory, "call", refuse)
    with pytest.raises(MirrorError, match="refused"):
        finish(pair.mirror, lambda: end_mirror(pair.mirror))
    assert pair.target.values() == pair.source.values()
