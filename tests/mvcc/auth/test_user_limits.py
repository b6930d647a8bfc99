"""The limits of users and the owners of sessions, as replicated state (S53)."""

from __future__ import annotations

from typing import Any

import pytest

from coord.codec import encode
from coord.mvcc.state_hash import digest_steps, hash_users
from coord.protocol.access.passwords import DUMMY_HASH
from coord.protocol.access.user_limits import KEEP, LIMIT_MAX, Limits
from coord.protocol.entries import Frame, encode_version
from coord.protocol.features import SESSION_OWNERS, USER_LIMITS
from coord.protocol.ops import OldPassword, Op, Resolved
from tests.mvcc.rig import Rig, run

SESSION = 1 << 32


def write(rig: Rig, user: str, op: Op, *arguments: Any, client: int = 0, resolved: Any = None) -> Any:
    """Return the result of a write, or the text of its error."""
    number = client and rig.machine.applied_index
    body = [[number, int(op), None, list(arguments)]]
    (answer,) = rig.frames(Frame(client, number, user, {0: resolved} if resolved else {}, encode(body), body))
    return answer.result if answer.ok else answer.result[1]


def grant(rig: Rig, user: str, lease: int, *, is_numbered: bool = True, is_chosen: bool = True) -> Any:
    client = write(rig, user, Op.REGISTER) if is_numbered else 0
    resolved = Resolved.LEASE, lease, 60, ["program", "10.0.0.7:1"]
    return write(rig, user, Op.LEASE_GRANT, 60, *[lease] * is_chosen, client=client, resolved=resolved)


def secured(version: int = USER_LIMITS.since) -> Rig:
    rig = Rig()
    rig.apply(encode_version(version))
    rig.write(Op.ROLE_ADD, "all")
    rig.write(Op.ROLE_GRANT, "all", 2, b"\0", b"\0")
    for name, role in (("root", "root"), ("ann", "all"), ("bob", "all")):
        rig.write(Op.USER_ADD, name, DUMMY_HASH)
        rig.write(Op.USER_GRANT, name, role)
    assert write(rig, "", Op.AUTH_ENABLE, resolved=(Resolved.TOKEN_KEY, b"key")) is None
    return rig


def hashes(rig: Rig) -> tuple[int, int]:
    state = rig.machine.copy_state()
    return run(digest_steps(state))[1], run(hash_users(state))


def test_limits_change_one_by_one_and_outlast_a_password_and_a_restart_but_not_their_user() -> None:
    rig = secured()
    before = hashes(rig)
    assert write(rig, "root", Op.USER_LIMIT, "ann", 1, 2, 3, 4, LIMIT_MAX) is None
    assert write(rig, "root", Op.USER_LIMIT, "ann", KEEP, 0, 7, KEEP, KEEP) is None
    assert write(rig, "root", Op.USER_PASSWORD, "ann", DUMMY_HASH, int(OldPassword.STAYS)) is None
    rig.reload()
    assert rig.machine.auth.limits == {"ann": Limits(1, 0, 7, 4, LIMIT_MAX)}
    assert hashes(rig) != before
    write(rig, "root", Op.USER_LIMIT, "bob", 1, 1, 1, 1, 1)
    write(rig, "root", Op.USER_LIMIT, "bob", 0, 0, 0, 0, 0)
    write(rig, "root", Op.USER_DELETE, "ann")
    assert rig.machine.auth.limits == {}


@pytest.mark.parametrize(
    ("user", "arguments", "text"),
    [
        ("ann", ["ann", 0, 0, 0, 0, 0], "user limit needs the role root"),
        ("root", ["nobody", 1, 0, 0, 0, 0], "user name not found"),
        ("root", ["root", 1, 0, 0, 0, 0], "the user root has no limits"),
        ("root", ["ann", 9, -2, 0, 0, 0], "limit on write_bytes must be 1 to"),
        ("root", ["ann", 9, 0, 0, 0, LIMIT_MAX + 1], "limit on connections must be 1 to"),
        ("root", ["ann", 9, 0, "1", 0, 0], "leases"),
    ],
)
def test_a_bad_limit_changes_nothing(user: str, arguments: list[Any], text: str) -> None:
    rig = secured()
    write(rig, "root", Op.USER_LIMIT, "ann", 1, 2, 3, 4, 5)
    before = hashes(rig)
    assert text in write(rig, user, Op.USER_LIMIT, *arguments)
    assert (hashes(rig), rig.machine.auth.limits) == (before, {"ann": Limits(1, 2, 3, 4, 5)})


def test_leases_count_for_their_user_until_they_end() -> None:
    rig = secured()
    grant(rig, "ann", 1)
    write(rig, "root", Op.USER_LIMIT, "ann", 0, 0, 2, 0, 0)
    write(rig, "root", Op.USER_LIMIT, "bob", 1, 0, 0, 0, 0)
    assert [grant(rig, user, lease) for user, lease in (("ann", 2), ("bob", 3))] == [[2, 60], [3, 60]]
    rig.reload()
    assert "user 'ann' is at its limit of 2 leases" in grant(rig, "ann", 4, is_numbered=False)
    rig.expire(1, 3)
    assert grant(rig, "ann", 4) == [4, 60]
    assert rig.machine.auth.leases.by_user == {"ann": {2: None, 4: None}}


def test_only_its_user_or_root_ends_a_session_without_keys_or_attaches_the_first() -> None:
    rig = secured()
    grant(rig, "ann", SESSION)
    rig.reload()
    put = [b"k", b"", SESSION]
    nested = [[], [], [[int(Op.TXN), [[], [[int(Op.PUT), put]], []]]]]
    for _ in range(2):
        for op, arguments in ((Op.LEASE_REVOKE, [SESSION]), (Op.PUT, put), (Op.TXN, nested)):
            assert "is a session of another user" in write(rig, "bob", op, *arguments)
        assert write(rig, "ann", Op.PUT, *put) is None
        assert write(rig, "bob", Op.PUT, *put) is None, "with keys, etcd's rule holds"
        write(rig, "bob", Op.DELETE_RANGE, b"k")
    for user in ("root", "ann"):
        assert write(rig, user, Op.LEASE_REVOKE, SESSION) is None
        assert rig.machine.auth.leases.sessions == {}
        grant(rig, "ann", SESSION)


@pytest.mark.parametrize(("lease", "how"), [(SESSION, "is_numbered"), (SESSION, "is_chosen"), (SESSION - 1, "")])
def test_plain_leases_keep_the_rules_of_etcd(lease: int, how: str) -> None:
    rig = secured()
    grant(rig, "ann", lease, **({how: False} if how else {}))
    assert write(rig, "bob", Op.LEASE_REVOKE, lease) is None


def test_a_lower_version_leaves_no_trace_of_limits_and_sessions_and_takes_none() -> None:
    rig = secured()
    old = secured(SESSION_OWNERS.since - 1)
    for one in (rig, old):
        grant(one, "ann", SESSION)
    assert hashes(rig)[0] != hashes(old)[0]
    assert write(rig, "root", Op.USER_LIMIT, "ann", 1, 2, 3, 4, 5) is None
    assert "knows no write" in write(old, "root", Op.USER_LIMIT, "ann", 1, 2, 3, 4, 5)
    rig.apply(encode_version(SESSION_OWNERS.since - 1))
    assert rig.rows()["leases"] == old.rows()["leases"]
    assert rig.rows()["auth"][b"user/ann"] == old.rows()["auth"][b"user/ann"]
    assert [write(one, "bob", Op.LEASE_REVOKE, SESSION) for one in (rig, old)] == [None, None]
    assert rig.machine.auth.limits == {}
