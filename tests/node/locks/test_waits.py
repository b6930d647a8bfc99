"""Who is answered when, on a real state machine."""

from __future__ import annotations

import random
from itertools import count
from typing import Any

import pytest

from coord.codec import decode
from coord.errors import Unavailable
from coord.mvcc import slicing
from coord.mvcc.apply_result import ApplyResult, Changes
from coord.mvcc.auth.store import ANONYMOUS, Login
from coord.node.core.outbox import Outbox
from coord.node.locks import queue, waits
from coord.node.locks.waits import LockWaits
from coord.protocol.entries import encode_version
from coord.protocol.locks import LockKind, LockState, LockWait, prefix_of, rivals_of
from coord.protocol.ops import Op
from tests.mvcc.auth.test_store import BOTH, change, must
from tests.mvcc.rig import Rig, run
from tests.node.fake_context import fake_context

OWNED, QUEUED, BEHIND, DELETED, ABSENT = LockState


class Member(Rig):
    """A state machine with its waits, and the one connection to it. A request's id is the lease of its key."""

    login = ANONYMOUS

    def __init__(self) -> None:
        self.locks: LockWaits | None = None
        super().__init__()
        # The clock makes each turn end after one step.
        self.locks = self.waits = LockWaits(
            fake_context(machine=self.machine, outbox=Outbox(), clock=count().__next__), lambda *refusal: None
        )
        self.states: dict[int, Any] = {}
        self.asked: dict[int, LockWait] = {}

    def apply(self, data: bytes) -> ApplyResult:
        applied = super().apply(data)
        if self.locks is not None and self.locks.queues:
            run(self.locks.follow(applied))
        return applied

    def reply(self, reply: bytes) -> None:
        request_id, _, result, *error = decode(reply)
        assert self.states.get(request_id, QUEUED) == QUEUED, "a reply after the last one"
        self.states[request_id] = error[0][1] if error else result[0]

    def contend(self, lease: int, prefix: bytes = b"a/", kind: int = 0, permits: int = 1, once: bool = False) -> None:
        key = prefix + b"%x" % lease
        self.write(Op.LEASE_GRANT, 60, lease)
        self.put(key, b"", lease)
        self.asked[lease] = LockWait(key, self.machine.revision, kind, permits, once)
        self.waits.add(self, lease, self.asked[lease])  # type: ignore[arg-type]

    def leave(self, lease: int) -> None:
        self.write(Op.DELETE_RANGE, self.asked[lease].key)

    def settled(self) -> list[Any]:
        while self.waits.turn():
            pass
        return [self.states.get(lease) for lease in self.asked]

    @property
    def is_empty(self) -> bool:
        locks = self.waits
        watched = [found for wait in self.asked.values() for found in locks._by_key.match(wait.key)]
        return not (locks.queues or locks.load or locks._waiters or locks.due or watched)


def queued(number: int, **how: Any) -> Member:
    member = Member()
    for lease in range(1, number + 1):
        member.contend(lease, **how)
    member.settled()
    return member


def test_a_release_answers_the_next_waiter_in_one_step() -> None:
    member = queued(4)
    assert member.settled() == [OWNED, QUEUED, QUEUED, QUEUED]
    member.leave(1)
    assert not member.waits.turn(), "nobody else was examined"
    member.leave(3)
    assert member.settled() == [OWNED, OWNED, DELETED, QUEUED]
    member.expire(2)
    assert member.settled()[3] == OWNED
    assert member.is_empty


def test_the_only_contender_is_answered_without_a_turn_whatever_other_keys_there_are() -> None:
    member = Member()
    member.write(Op.LEASE_GRANT, 60, 0xAB)
    for key in (b"a/1", b"a/AB", b"a/0ab", b"a/b/ab", b"a/abc"):
        member.put(key, b"", 0xAB)
    member.contend(5)
    assert member.states == {5: OWNED}
    assert member.is_empty


@pytest.mark.parametrize("change", ["created again", "detached", "snapshot"])
def test_being_the_only_contender_is_not_enough(change: str) -> None:
    member = queued(1)
    if change == "created again":
        member.leave(1)
    member.put(b"a/1", b"", 0 if change == "detached" else 1)
    member.waits.is_paused = change == "snapshot"
    member.waits.add(member, 2, member.asked[1])
    member.settled()
    assert member.states.get(2) == (None if change == "snapshot" else ABSENT)


def test_trying_once_leaves_no_waiter() -> None:
    member = queued(2, once=True)
    assert member.settled() == [OWNED, BEHIND]
    assert member.is_empty


def test_a_key_that_was_created_again_or_lost_its_lease_owns_nothing() -> None:
    """S25."""
    member = queued(3)
    member.leave(2)
    member.put(b"a/2", b"", 2)
    member.put(b"a/3")
    member.leave(1)
    assert member.settled() == [OWNED, DELETED, DELETED]


def test_a_key_that_is_older_than_its_put_is_absent() -> None:
    """S26: it may be one that was released."""
    member = Member()
    member.put(b"a/1")
    member.contend(1)
    assert member.settled() == [ABSENT]


@pytest.mark.parametrize(("kind", "state"), [(LockKind.ELECTION, OWNED), (LockKind.ETCD, QUEUED)])
def test_other_keys_count_only_for_etcds_services(kind: int, state: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """S25. However many there are, they are read in slices (S39)."""
    monkeypatch.setattr(queue, "SCAN_SLICE_KEYS", 2)
    member = Member()
    member.write(Op.LEASE_GRANT, 60, 0xAB)
    keys = (b"a/1", b"a/AB", b"a/0ab", b"a/zzz", b"a/b/ab", b"a/abc")
    for key in keys:
        member.put(key, b"", 0xAB)
    member.contend(5, kind=kind)
    assert member.waits.turn() == (kind == LockKind.ETCD)
    assert member.settled() == [state]
    for key in keys:
        assert member.settled() == [state]
        member.write(Op.DELETE_RANGE, key)
    assert member.settled() == [OWNED]


@pytest.mark.parametrize("auth_changed", [False, True])
def test_a_scan_goes_on_between_large_entries(auth_changed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """S47."""
    monkeypatch.setattr(queue, "SCAN_SLICE_KEYS", 2)
    member = Member()
    for lease in range(1, 7):
        member.write(Op.LEASE_GRANT, 60, lease)
        member.put(b"a/%x" % lease, b"", lease)
    member.contend(7, permits=7)
    large = ApplyResult(0, 0, False, changes=[Changes(0, [b"other", 0, b"", None] * 5_000)], auth_changed=auth_changed)
    for _ in range(4):
        member.waits.turn()
        assert len(list(member.waits.follow(large))) == 5
    assert member.states == {7: OWNED}


def test_nothing_is_decided_on_a_state_that_is_half_there() -> None:
    member = queued(2)
    member.leave(1)
    for member.machine.is_applying, member.waits.is_paused in ((True, False), (False, True)):
        assert member.settled() == [OWNED, QUEUED]


def test_a_wait_ends_with_its_request_or_its_connection() -> None:
    member = queued(3)
    member.waits.cancel(member, 2)  # type: ignore[arg-type]
    member.waits.forget(member)  # type: ignore[arg-type]
    member.leave(1)
    assert member.settled() == [OWNED, "request canceled", QUEUED]
    assert member.is_empty


@pytest.mark.parametrize("is_gone", [False, True])
def test_many_waits_end_in_slices_and_even_during_a_snapshot(is_gone: bool) -> None:
    member = queued(4)
    member.waits.is_paused = True
    member.waits.forget(member) if is_gone else member.waits.fail_all(Unavailable("ended"))  # type: ignore[arg-type]
    assert member.waits.turn()
    assert member.waits.load == 2
    assert member.settled() == [OWNED, *3 * [QUEUED if is_gone else "ended"]]
    assert member.is_empty


def test_waiters_are_bounded_and_a_free_lock_is_still_granted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waits, "LOCK_WAITERS_MAX", 3)
    member = queued(2)
    for lease in (3, 4):
        member.contend(lease, b"b" * 1024 + b"/")
    member.contend(5)
    member.contend(6, b"free/")
    assert member.settled() == [OWNED, QUEUED, OWNED, QUEUED, "etcdserver: too many requests", OWNED]


def test_the_contenders_of_a_name_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waits, "LOCK_CONTENDERS_MAX", 3)
    member = queued(2, kind=LockKind.ETCD)
    member.put(b"a/x")
    member.put(b"a/y")
    assert member.settled() == [
        OWNED,
        "coord: this lock or election has too many holders and waiters: the limit is 3 keys",
    ]
    assert member.is_empty


def expected(member: Member, wait: LockWait) -> LockState:
    created = {pair[0]: pair[1] for pair in member.range(b"a/", b"a0")[0]}
    if wait.key not in created:
        return DELETED
    rivals = rivals_of(prefix_of(wait.key), wait.kind)
    ahead = [key for key, revision in created.items() if prefix_of(key) in rivals and revision < wait.create_revision]
    return OWNED if len(ahead) < wait.permits else QUEUED


@pytest.mark.parametrize("seed", range(6))
def test_a_waiter_owns_exactly_when_few_enough_are_ahead(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """All kinds come and go between any two steps of a scan. In half of the seeds, each entry counts as huge."""
    monkeypatch.setattr(queue, "SCAN_SLICE_KEYS", 2)
    monkeypatch.setattr(slicing, "SLICE_WORK", 1 if seed % 2 else 1_000)
    randomness = random.Random(seed)
    member = Member()
    present = []
    kinds = [(b"a/", 0, 1), (b"a/", 0, 3), (b"a/read/", 1, 1), (b"a/write/", 2, 1)]
    for lease in randomness.sample(range(1, 1000), 60):
        member.contend(lease, *randomness.choice(kinds))
        present.append(lease)
        while len(present) > 1 and randomness.random() < 0.42:
            member.leave(present.pop(randomness.choice((0, randomness.randrange(len(present))))))
        is_settled = randomness.random() < 0.3
        member.settled() if is_settled else member.waits.turn()
        for one in present:
            if is_settled or member.states.get(one) == OWNED:
                assert member.states[one] == expected(member, member.asked[one])
    member.write(Op.DELETE_RANGE, b"a/", b"a0")
    assert QUEUED not in member.settled()
    assert member.is_empty


def test_a_key_without_a_lease_owns_nothing():
    member = Member()
    member.put(b"a/0")
    wait = LockWait(b"a/0", member.machine.revision, 0, 1)
    member.contend(1)
    member.waits.add(member, 9, wait)
    member.settled()
    assert member.states[9] == ABSENT


def test_a_free_lock_is_answered_without_a_turn_only_to_a_user_with_permission():
    member = Member()
    member.apply(encode_version(3))
    member.contend(1, b"a/")
    member.contend(2, b"b/")
    for step in (
        (Op.USER_ADD, "root", ""),
        (Op.USER_GRANT, "root", "root"),
        (Op.USER_ADD, "app", ""),
        (Op.ROLE_ADD, "app"),
        (Op.ROLE_GRANT, "app", BOTH, b"a/", b"a0"),
        (Op.USER_GRANT, "app", "app"),
        (Op.AUTH_ENABLE,),
    ):
        must(change(member, *step))
    while not member.machine.auth.merge_slice("app"):
        pass
    for member.login, at_once in ((Login("app"), {1: OWNED}), (Login("app", 1), {}), (ANONYMOUS, {})):
        member.states.clear()
        for lease, wait in member.asked.items():
            member.waits.add(member, lease, wait)
        assert member.states == at_once
        assert member.settled().count(OWNED) == len(at_once)
