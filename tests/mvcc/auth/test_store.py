"""Users, roles and permissions, as each member checks them when it applies an entry (S15)."""

from __future__ import annotations

from typing import Any

import pytest

from coord.errors import PermissionDenied, Unauthenticated
from coord.mvcc.auth.store import SYSTEM, Login
from coord.protocol.access.passwords import SALT_BYTES, hash_password
from coord.protocol.entries import encode_version
from coord.protocol.features import NEWEST
from coord.protocol.ops import Method, OldPassword, Op
from simulators.model.store import Answer
from tests.mvcc.rig import COMPACT, DELETE, GRANT, PUT, RANGE, REVOKE, TXN, Rig, frame

READ = 0
WRITE = 1
BOTH = 2
KEY = {0: (2, b"a key for tokens")}


def change(rig: Rig, op: Op, *arguments: Any, user: str = "root") -> Answer:
    return rig.entry([0, int(op), None, list(arguments)], resolved=KEY, user=user)[0]


def must(answer: Answer) -> None:
    assert answer.ok, answer


@pytest.fixture
def rig() -> Rig:
    """A cluster where ann may read `app/`, and write `app/ann/`."""
    rig = Rig()
    rig.apply(encode_version(NEWEST))
    rig.put(b"app/1", b"one")
    rig.put(b"secret", b"two")
    for op, *arguments in (
        (Op.USER_ADD, "root", ""),
        (Op.USER_GRANT, "root", "root"),
        (Op.USER_ADD, "ann", ""),
        (Op.ROLE_ADD, "app"),
        (Op.ROLE_GRANT, "app", READ, b"app/", b"app0"),
        (Op.ROLE_GRANT, "app", BOTH, b"app/ann/", b"app/ann0"),
        (Op.USER_GRANT, "ann", "app"),
        (Op.AUTH_ENABLE,),
    ):
        must(change(rig, op, *arguments))
    return rig


def write(rig: Rig, op: int, *arguments: Any, user: str = "ann", guard: Any = None) -> Answer:
    return rig.entry([0, op, guard, list(arguments)], user=user)[0]


OWN = b"app/ann/1"
ALLOWED: list[tuple[int, list[Any]]] = [
    (PUT, [OWN, b"x"]),
    (PUT, [OWN, b"x", 0, True]),
    (DELETE, [b"app/ann/", b"app/ann0", True]),
    (TXN, [[[1, 0, b"app/1", 0]], [[PUT, [OWN, b"x"]]], [[RANGE, [b"app/", b"app0"]]]]),
    (GRANT, [60, 9]),
]
DENIED: list[tuple[int, list[Any]]] = [
    (PUT, [b"app/1", b"x"]),
    (DELETE, [b"app/ann/", b"app/anz"]),
    (DELETE, [b"app/ann/", b"\0"]),
    (COMPACT, [2]),
    (TXN, [[[1, 0, b"secret", 0]], [[PUT, [OWN, b"x"]]], []]),
    (TXN, [[], [[PUT, [OWN, b"x"]]], [[RANGE, [b"secret"]]]]),
    (TXN, [[], [[PUT, [OWN, b"x"]], [TXN, [[], [], [[PUT, [b"secret", b"x"]]]]]], []]),
    (Op.ALARM, [1, 7, 1]),
    (Op.USER_PASSWORD, ["ann", ""]),
    (Op.AUTH_DISABLE, []),
]


@pytest.mark.parametrize(("op", "arguments"), ALLOWED)
def test_a_user_may_do_what_the_roles_allow(rig: Rig, op: int, arguments: list[Any]) -> None:
    assert write(rig, op, *arguments).ok


@pytest.mark.parametrize(("op", "arguments"), DENIED)
def test_anything_else_is_refused_and_changes_nothing(rig: Rig, op: int, arguments: list[Any]) -> None:
    before = rig.rows(), rig.machine.revision
    answer = write(rig, op, *arguments)
    assert answer.result[0] == "PermissionDenied"
    assert answer.result[1].startswith("etcdserver: permission denied: user 'ann'")
    assert (rig.rows()["auth"], rig.machine.revision) == (before[0]["auth"], before[1])
    assert write(rig, op, *arguments, user="").result == ("InvalidArgument", "etcdserver: user name is empty")
    assert write(rig, op, *arguments, user="root").ok or op == Op.AUTH_DISABLE


def test_runs_of_puts_are_checked_put_by_put(rig: Rig) -> None:
    """These take a path of their own, which shares the cost of many puts."""
    of_ann = [[0, PUT, None, [key, b"x"]] for key in (OWN, b"secret", OWN)]
    of_root = [[0, PUT, None, [b"secret", b"y"]]]
    answers = rig.frames(frame(*of_ann, user="ann"), frame(*of_root, user="root"), frame(*of_root, user="nobody"))
    assert [answer.ok for answer in answers] == [True, False, True, True, False]
    assert rig.get(b"secret")[5] == b"y"
    assert rig.get(OWN)[3] == 2


def test_a_fence_shows_whether_a_key_exists_and_so_needs_read_permission(rig: Rig) -> None:
    assert "may not read 'secret'" in write(rig, PUT, OWN, b"x", guard=[b"secret", 3]).result[1]
    assert write(rig, PUT, OWN, b"x", guard=[b"app/1", 2]).ok


def test_a_user_who_cannot_write_a_key_cannot_revoke_or_renew_its_lease(rig: Rig) -> None:
    must(write(rig, GRANT, 60, 5))
    must(write(rig, PUT, b"secret", b"x", 5, user="root"))
    for op, arguments in ((REVOKE, [5]), (PUT, [OWN, b"x", 5]), (TXN, [[], [[PUT, [OWN, b"x", 5]]], []])):
        assert "lease 5 has keys that this user may not write" in write(rig, op, *arguments).result[1]
    assert rig.expire(5).answers == []
    assert rig.get(b"secret") is None, "the cluster itself ends leases, whoever owns the keys"
    assert write(rig, COMPACT, 3, user=SYSTEM.name).ok


def test_a_user_never_gets_the_recorded_answers_of_another_user(rig: Rig) -> None:
    """S18: clients have small numbers that can be guessed."""
    client = rig.entry([0, 7, None, []], user="root")[0].result
    deletion = [1, DELETE, None, [b"secret", b"", True]]
    assert rig.entry(deletion, client=client, low=1, user="root")[0].ok
    rig.reload()
    for user in ("ann", ""):
        assert rig.entry(deletion, client=client, low=1, user=user)[0].result[0] == "FailedPrecondition"
    assert rig.entry(deletion, client=client, low=1, user="root")[0].result[1][0][5] == b"two"


def test_permissions_are_lost_and_gained_at_once(rig: Rig) -> None:
    must(change(rig, Op.ROLE_REVOKE, "app", b"app/ann/", b"app/ann0"))
    assert not write(rig, PUT, OWN, b"x").ok
    must(change(rig, Op.ROLE_GRANT, "app", WRITE, OWN))
    assert write(rig, PUT, OWN, b"x").ok
    must(change(rig, Op.USER_GRANT, "ann", "root"))
    assert write(rig, PUT, b"secret", b"x").ok
    must(change(rig, Op.USER_DELETE, "ann"))
    assert "there is no such user" in write(rig, PUT, OWN, b"x").result[1]
    must(change(rig, Op.AUTH_DISABLE))
    assert write(rig, PUT, OWN, b"x", user="").ok


def test_users_and_roles_survive_a_restart(rig: Rig) -> None:
    before = rig.machine.auth.copy()
    rig.reload()
    assert rig.machine.auth.copy() == before
    assert not write(rig, PUT, b"secret", b"x").ok


@pytest.mark.parametrize(
    ("op", "arguments", "text"),
    [
        (Op.USER_ADD, ["ann", ""], "user name already exists"),
        (Op.USER_ADD, ["", ""], "user name is empty"),
        (Op.USER_GRANT, ["bob", "app"], "user name not found"),
        (Op.USER_GRANT, ["ann", "ops"], "role name not found"),
        (Op.USER_REVOKE, ["ann", "root"], "role is not granted to the user"),
        (Op.ROLE_ADD, ["app"], "role name already exists"),
        (Op.ROLE_REVOKE, ["app", b"x"], "permission is not granted to the role"),
        (Op.USER_DELETE, ["root"], "invalid auth management"),
        (Op.USER_REVOKE, ["root", "root"], "invalid auth management"),
    ],
)
def test_auth_errors_have_etcds_texts(rig: Rig, op: Op, arguments: list[Any], text: str) -> None:
    before = rig.machine.auth.copy()
    assert change(rig, op, *arguments).result[1] == f"etcdserver: {text}"
    assert rig.machine.auth.copy() == before


def test_authentication_is_enabled_only_with_a_root_that_can_disable_it() -> None:
    rig = Rig()
    rig.apply(encode_version(NEWEST))
    assert change(rig, Op.AUTH_ENABLE).result[1] == "etcdserver: root user does not exist"
    must(change(rig, Op.USER_ADD, "root", ""))
    assert change(rig, Op.AUTH_ENABLE).result[1] == "etcdserver: root user does not have root role"


def test_the_cluster_version_cannot_be_lowered_while_users_exist(rig: Rig) -> None:
    rig.apply(encode_version(1))
    assert rig.machine.version == NEWEST
    must(change(rig, Op.AUTH_DISABLE))
    for name in ("root", "ann"):
        must(change(rig, Op.USER_DELETE, name))
    must(change(rig, Op.ROLE_DELETE, "app"))
    rig.apply(encode_version(1))
    assert rig.machine.version == 1
    assert change(rig, Op.ROLE_ADD, "app").result == ("Unimplemented", "coord: this release knows no write with op 16")


def test_both_passwords_are_valid_until_the_old_one_is_revoked(rig: Rig) -> None:
    old, new, newest = (hash_password(word, bytes(SALT_BYTES)) for word in ("old", "new", "newest"))
    auth = rig.machine.auth
    must(change(rig, Op.USER_PASSWORD, "ann", old))
    former = Login("ann", auth.users["ann"].generation)
    must(change(rig, Op.USER_PASSWORD, "ann", new, OldPassword.STAYS))
    present = Login("ann", auth.users["ann"].generation)
    rig.reload()
    for login in (former, present):
        rig.machine.auth.check_login(login)
    assert list(rig.machine.auth.users["ann"].passwords.values()) == [new, old]
    assert "--end-old" in change(rig, Op.USER_PASSWORD, "ann", newest, OldPassword.STAYS).result[1]
    must(change(rig, Op.USER_PASSWORD, "ann", "", OldPassword.ENDS_ALONE))
    rig.machine.auth.check_login(present)
    with pytest.raises(Unauthenticated):
        rig.machine.auth.check_login(former)
    assert "no old password" in change(rig, Op.USER_PASSWORD, "ann", "", OldPassword.ENDS_ALONE).result[1]
    assert "unknown value 3 for the option" in change(rig, Op.USER_PASSWORD, "ann", "", 3).result[1]


def test_a_plain_password_change_revokes_both_passwords(rig: Rig) -> None:
    """Whoever changes a stolen password must not have to think of an older one."""
    for word, old in (("1", OldPassword.ENDS), ("2", OldPassword.STAYS), ("3", OldPassword.ENDS)):
        must(change(rig, Op.USER_PASSWORD, "ann", hash_password(word, bytes(SALT_BYTES)), old))
    assert len(rig.machine.auth.users["ann"].passwords) == 1


def test_the_role_backup_reads_and_saves_everything_and_changes_nothing(rig: Rig) -> None:
    must(change(rig, Op.USER_ADD, "saver", ""))
    must(change(rig, Op.USER_GRANT, "saver", "backup"))
    auth = rig.machine.auth
    for method, *arguments in ((Method.SNAPSHOT,), (Method.RANGE, b"secret"), (Method.RANGE, b"\0", b"\0")):
        auth.check("saver", method, arguments)
    for op, arguments in (*ALLOWED[:3], *DENIED):
        assert write(rig, op, *arguments, user="saver").result[0] == "PermissionDenied", op
    for method in (Method.MOVE_LEADER, Method.MEMBER_REMOVE, Method.USER_LIST, Method.HASH_KV):
        with pytest.raises(PermissionDenied):
            auth.check("saver", method, [0])
    with pytest.raises(PermissionDenied, match="a snapshot needs the role backup"):
        auth.check("ann", Method.SNAPSHOT, [])
    auth.check("saver", Method.BACKUP_REPORT, [60])
    with pytest.raises(PermissionDenied, match="a backup report needs the role backup"):
        auth.check("ann", Method.BACKUP_REPORT, [60])


def test_a_user_defined_role_named_backup_has_only_its_own_permissions(rig: Rig) -> None:
    """An imported etcd may have one, and its users must not gain permissions by the move."""
    must(change(rig, Op.ROLE_ADD, "backup"))
    must(change(rig, Op.ROLE_GRANT, "backup", READ, b"app/1"))
    must(change(rig, Op.USER_ADD, "saver", ""))
    must(change(rig, Op.USER_GRANT, "saver", "backup"))
    auth = rig.machine.auth
    auth.check("saver", Method.RANGE, [b"app/1"])
    for method, *arguments in ((Method.SNAPSHOT,), (Method.RANGE, b"secret")):
        with pytest.raises(PermissionDenied):
            auth.check("saver", method, arguments)


def test_no_password_gets_into_the_log(rig: Rig) -> None:
    assert "must be hashed" in change(rig, Op.USER_ADD, "bob", "my password").result[1]
