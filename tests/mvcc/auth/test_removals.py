"""What the entry of a removal does to the key for tokens, and to invitations (S52)."""

from __future__ import annotations

import pytest
from attrs import evolve

from coord.mvcc.machine import StateMachine
from coord.protocol.access.invites import Token, claim_hash, parse_token
from coord.protocol.entries import Member, encode_issued_tokens, encode_members, encode_token_key, encode_version
from coord.protocol.ops import Op, Resolved
from tests.mvcc.rig import Rig, run

MEMBERS = tuple(
    Member(number, f"n{number}", (f"http://n{number}:1",), (), key=bytes([number]) * 32) for number in (1, 2, 3)
)


def write(rig, op, *arguments):
    [answer] = rig.entry(
        [0, int(op), None, list(arguments)], resolved={0: (int(Resolved.TOKEN_KEY), b"old")}, user="root"
    )
    assert answer.ok


def remove(rig, gone):
    before = rig.machine.membership
    members = tuple(one for one in before.members if one.id != gone)
    rig.apply(encode_members(evolve(before, members=members, removed=before.removed | {gone})))


def reloaded(rig):
    rig.machine.flush_rows()
    machine = StateMachine(rig.backend)
    run(machine.load())
    return machine.auth


@pytest.fixture
def rig():
    rig = Rig()
    rig.apply(encode_version(4))
    rig.apply(encode_members(evolve(rig.machine.membership, members=MEMBERS, requires_keys=True)))
    write(rig, Op.USER_ADD, "root", "")
    write(rig, Op.USER_GRANT, "root", "root")
    write(rig, Op.AUTH_ENABLE)
    return rig


def test_a_key_counts_only_if_no_removed_member_can_have_got_it(rig):
    rig.apply(encode_token_key(rig.term, 0, b"while there is one"))
    assert rig.machine.auth.token_key == b"old"
    remove(rig, 3)
    rig.apply(encode_token_key(rig.term, 0, b"proposed before the removal"))
    rig.apply(encode_token_key(rig.term - 1, 1, b"proposed by an earlier leader"))
    assert reloaded(rig).token_key == b""
    rig.apply(encode_token_key(rig.term, 1, b"new"))
    rig.apply(encode_members(rig.machine.membership))
    assert reloaded(rig).token_key == b"new"


def test_the_tokens_that_expire_first_make_room(rig, monkeypatch):
    monkeypatch.setattr("coord.mvcc.auth.store.TOKENS_RECORDED_MAX", 8)
    hashed = rig.machine.auth.copy()
    rig.apply(encode_issued_tokens([[b"%d" % number, number] for number in range(1, 9)]))
    assert len(rig.machine.auth.issued) == 8
    assert rig.machine.auth.copy() != hashed
    rig.apply(encode_issued_tokens([[b"1", 20], [b"8", 1], [b"9", 9]]))
    assert reloaded(rig).issued == rig.machine.auth.issued
    assert sorted(rig.machine.auth.issued.values()) == [4, 5, 6, 7, 8, 9, 20]


@pytest.mark.parametrize("end", [lambda rig: rig.apply(encode_version(3)), lambda rig: write(rig, Op.AUTH_DISABLE)])
def test_no_token_is_recorded_without_authentication_or_at_version_3(rig, end):
    rig.apply(encode_issued_tokens([[b"before", 1]]))
    end(rig)
    rig.apply(encode_issued_tokens([[b"after", 1]]))
    assert reloaded(rig).issued == rig.machine.auth.issued == {}


@pytest.mark.parametrize(
    ("maker", "replaces", "used_at", "lasts"),
    [
        pytest.param(3, 0, "", False, id="made there"),
        pytest.param(0, 0, "", False, id="made anywhere"),
        pytest.param(1, 0, "", True, id="made elsewhere"),
        pytest.param(1, 3, "", True, id="to replace it"),
        pytest.param(1, 0, "http://n3:1", False, id="its own"),
        pytest.param(1, 9, "http://n3:1", False, id="its own, in place of another"),
        pytest.param(3, 0, "http://n4:1", True, id="used by another host"),
        pytest.param(3, 3, "http://n3:1", True, id="used to replace it at its address"),
    ],
)
@pytest.mark.parametrize("version", [3, 4])
def test_a_removal_ends_the_invitations_that_its_host_may_know(rig, version, maker, replaces, used_at, lasts):
    rig.apply(encode_version(version))
    token = Token("n3", 1, bytes(16), bytes(32), ["n1:1"], replaces, maker)
    assert parse_token(token.text()) == token
    record = token.record(99)
    auth = rig.machine.auth
    write(rig, Op.ROLE_ADD, "invite:others")
    write(rig, Op.ROLE_ADD, record)
    if used_at:
        write(rig, Op.USER_ADD, record, claim_hash("claim", used_at, replaces))
    remove(rig, 3)
    lasts |= version == 3
    assert (record in auth.roles, record in auth.users) == (lasts, lasts and bool(used_at))
    assert "invite:others" in auth.roles
