"""Registered keys as replicated state (S52)."""

from __future__ import annotations

import pytest
from attrs import evolve

from coord.errors import Unauthenticated
from coord.mvcc.auth import store
from coord.mvcc.auth.store import Login
from coord.mvcc.state_hash import digest_steps, hash_users
from coord.protocol.access.passwords import DUMMY_HASH
from coord.protocol.entries import encode_members, encode_version
from coord.protocol.features import REGISTERED_KEYS
from coord.protocol.ops import OldPassword, Op
from tests.mvcc.rig import Rig, run

HOST, ANN, OTHER = (bytes([number]) * 32 for number in range(3))


def set_members(rig: Rig, key: bytes = HOST, **changes: object) -> None:
    membership = rig.machine.membership
    members = tuple(evolve(one, key=key) for one in membership.members)
    rig.apply(encode_members(evolve(membership, members=members, **changes)))


def hashes(rig: Rig) -> tuple[int, int]:
    state = rig.machine.copy_state()
    return run(digest_steps(state))[0], run(hash_users(state))


@pytest.fixture
def rig() -> Rig:
    rig = Rig()
    rig.apply(encode_version(REGISTERED_KEYS.since))
    set_members(rig, requires_keys=True)
    assert rig.write(Op.USER_ADD, "ann", DUMMY_HASH).ok
    assert rig.write(Op.USER_KEY, "ann", ANN, True).ok
    return rig


def test_a_key_counts_for_its_user_alone_also_after_a_restart(rig: Rig) -> None:
    before = hashes(rig)
    rig.reload()
    accepts = rig.machine.accepts_key
    assert accepts("root", HOST)
    assert accepts("ann", ANN)
    assert not any(accepts(*one) for one in (("root", ANN), ("ann", OTHER), ("root", OTHER)))
    assert hashes(rig) == before


def test_a_member_without_a_key_lets_in_no_certificate_whose_key_is_unreadable(rig: Rig) -> None:
    set_members(rig, b"")
    assert not rig.machine.accepts_key("root", b"")


def test_a_login_ends_with_the_entry_that_begins_to_remove_its_host(rig: Rig) -> None:
    login = Login("root", key=HOST)
    rig.machine.auth.check_login(login)
    set_members(rig, outgoing=frozenset({7}), removed=frozenset({7}))
    with pytest.raises(Unauthenticated, match="unregistered key"):
        rig.machine.auth.check_login(login)


def test_keys_outlast_passwords_and_end_one_by_one_all_at_once_or_with_their_user(rig: Rig) -> None:
    def keys() -> frozenset[bytes]:
        rig.reload()
        return rig.machine.auth.users["ann"].keys

    for arguments in ([DUMMY_HASH, int(OldPassword.STAYS)], ["", int(OldPassword.ENDS_ALONE)], [""]):
        assert rig.write(Op.USER_PASSWORD, "ann", *arguments).ok
        assert keys() == {ANN}
    for _ in range(2):
        assert rig.write(Op.USER_KEY, "ann", OTHER, True).ok
        assert keys() == {ANN, OTHER}
    assert rig.write(Op.USER_KEY, "ann", ANN, False).ok
    assert not rig.write(Op.USER_KEY, "ann", ANN, False).ok
    assert keys() == {OTHER}
    assert rig.write(Op.USER_KEY, "ann", b"", False).ok
    assert not keys()
    for write in ((Op.USER_KEY, "ann", ANN, True), (Op.USER_DELETE, "ann"), (Op.USER_ADD, "ann", "")):
        assert rig.write(*write).ok
    assert not keys()


def test_wrong_keys_and_too_many_are_refused(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    for arguments in (("ann", b"", True), ("ann", OTHER[1:], True), ("bob", OTHER, True)):
        assert not rig.write(Op.USER_KEY, *arguments).ok
    monkeypatch.setattr(store, "USER_KEYS_MAX", 1)
    assert not rig.write(Op.USER_KEY, "ann", OTHER, True).ok
    assert rig.write(Op.USER_KEY, "ann", ANN, False).ok


def test_a_hash_check_sees_each_key_and_whether_keys_are_required(rig: Rig) -> None:
    seen = {hashes(rig)}
    for change in ({"key": OTHER}, {"key": OTHER, "requires_keys": False}):
        set_members(rig, **change)
        seen.add(hashes(rig))
    assert len(seen) == 3


def test_a_lower_version_leaves_no_trace_of_keys_and_takes_none(rig: Rig) -> None:
    plain = Rig()
    rig.apply(encode_version(REGISTERED_KEYS.since - 1))
    plain.apply(encode_version(REGISTERED_KEYS.since - 1))
    assert plain.write(Op.USER_ADD, "ann", DUMMY_HASH).ok
    set_members(plain, requires_keys=True)
    assert not plain.write(Op.USER_KEY, "ann", ANN, True).ok
    assert rig.rows()["members"] == plain.rows()["members"]
    assert rig.rows()["auth"][b"user/ann"] == plain.rows()["auth"][b"user/ann"]
    assert rig.machine.accepts_key("root", OTHER)
