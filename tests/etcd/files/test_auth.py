"""Users may do the same after a move to coord or to etcd, and no more."""

from __future__ import annotations

import random
import subprocess
import sys
import urllib.error
from base64 import b64encode
from itertools import product
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from coord.command_base.errors import CommandError
from coord.copying.importer.keys import ImportResult
from coord.copying.importer.users import import_users
from coord.etcd.encoding.protobuf import read, write
from coord.etcd.files.auth import notes_for_etcd, permissions_of, role_rows
from coord.etcd.files.from_etcd import EtcdView
from coord.limits import PERMISSIONS_MAX
from coord.mvcc.auth.rows import StoredAuth, User
from coord.protocol.ops import Op
from coord.types import PermissionType
from simulators.fuzz.etcd_files import try_permissions
from tests.clients.etcd import etcd_node
from tests.clients.run_etcd_files import founded, place, started
from tests.integration.cluster import NodeProcess
from tests.integration.mirrors import Side, sides

from .files import opened
from .test_round_trips import etcd_file, refused

READ = PermissionType.READ
WRITE = PermissionType.WRITE
READWRITE = PermissionType.READWRITE


def test_the_permissions_of_one_interval_are_united() -> None:
    for seed in range(20):
        try_permissions(random.Random(seed))


def test_what_allows_nothing_in_etcd_allows_nothing_here() -> None:
    assert permissions_of([[READ, b"", b"\0"], [3, b"a", b""], [-1, b"a", b""]]) == {}


def test_a_user_without_a_password_is_imported_without_one(tmp_path: Path) -> None:
    user = write("User", [b"ci", b"$2a$10$" + b"." * 53, [], [True]])
    view = EtcdView(opened(etcd_file(tmp_path / "file", authUsers=[(b"ci", user)])), 1)
    assert view.auth().users["ci"].password == ""


@pytest.mark.parametrize(
    ("bucket", "row", "message"),
    [
        ("authUsers", write("User", [b"\0", b"", [], None]), "cannot import the user or role '\\x00'"),
        ("authRoles", write("Role", [b"\xff", []]), "cannot import the user or role"),
        ("authRoles", b"\x0a\x05a", "damaged in its users and roles"),
        ("lease", write("Lease", [-5, 60, 0]), "cannot import the lease -5"),
        ("lease", write("Lease", [-5, 60, 0]), "in etcd, attach its keys to another lease, only then revoke it"),
        ("authRoles", write("Role", [b"\xff", []]), "recreate it under another name if it is in use, then delete it"),
        ("lease", b"\x08", "damaged in its leases"),
    ],
)
def test_unsupported_auth_rows_are_named(tmp_path: Path, bucket: str, row: bytes, message: str) -> None:
    assert message in refused(etcd_file(tmp_path / "file", **{bucket: [(b"k", row)]}))


def test_exported_roles_mean_the_same_in_etcd_including_the_backup_role() -> None:
    role = {(b"", b"b"): READ, (b"\0", b"b"): WRITE, (b"", b""): READ, (b"c", b"c"): READ}
    auth = StoredAuth(users={"job": User(1, "new", ("backup",), 1, "old")}, roles={"app": dict(role)})
    assert [read("Role", row) for _, row in role_rows(auth)] == [
        [b"app", [[READWRITE, b"\0", b"b"]]],
        [b"backup", [[READ, b"\0", b"\0"]]],
    ]
    backup, password = notes_for_etcd(auth)
    assert backup.endswith("requires the role root. Affected users: job.")
    assert password.endswith("old passwords that are still valid are not exported. Affected users: job.")


def imported_writes(permissions: dict[tuple[bytes, bytes], int]) -> list[tuple[Any, ...]]:
    """Return the writes of an import into a cluster whose role `app` may write `a`."""
    client = SimpleNamespace(
        role_list=lambda: SimpleNamespace(names=["app"]),
        user_list=lambda: SimpleNamespace(names=[]),
        role_get=lambda _: SimpleNamespace(permissions=[SimpleNamespace(key=b"a", range_end=b"", type=WRITE)]),
    )
    writes: list[tuple[Any, ...]] = []
    changes = SimpleNamespace(write=lambda *one: writes.append(one))
    import_users(
        cast(Any, client), cast(Any, changes), StoredAuth(roles={"app": permissions}), ImportResult(False), False
    )
    return writes


def test_an_import_removes_no_permission_and_leaves_none_out() -> None:
    assert imported_writes({(b"a", b""): READ}) == [(Op.ROLE_GRANT, "app", READWRITE, b"a", b"")]
    assert imported_writes({(b"a", b""): WRITE}) == []
    with pytest.raises(
        CommandError, match=f"after the import there would be {PERMISSIONS_MAX + 1} permissions in the role 'app'"
    ):
        imported_writes({(b"%d" % number, b""): READ for number in range(PERMISSIONS_MAX)})


GRANTS: list[list[tuple[int, bytes, bytes]]] = [
    [(READ, b"a", b""), (READ, b"a", b"b"), (WRITE, b"a", b"b")],
    [(WRITE, b"a", b""), (READWRITE, b"a", b"c"), (READ, b"a", b"c"), (WRITE, b"c", b"\0")],
    [(READ, b"", b"\0"), (WRITE, b"", b"b")],
    [(READ, b"a", b"b"), (READ, b"b", b"c"), (WRITE, b"\0", b"\0")],
]
"""Of one user each."""


def text(data: bytes) -> str:
    return b64encode(data).decode()


def fill(side: Side, grants: list[list[tuple[int, bytes, bytes]]]) -> None:
    for name, permissions in (("root", []), *((f"u{number}", one) for number, one in enumerate(grants))):
        side.call("auth/user/add", name=name, password="pw")
        side.call("auth/role/add", name=name)
        side.call("auth/user/grant", user=name, role=name)
        for kind, key, end in permissions:
            side.call("auth/role/grant", name=name, perm={"permType": kind, "key": text(key), "range_end": text(end)})


def permissions(side: Side, users: int) -> set[tuple[int, str, bytes, bytes]]:
    """Return the calls that each user may make."""
    found = set()
    for number in range(users):
        user = Side(side.cluster, side.call("auth/authenticate", name=f"u{number}", password="pw")["token"])
        for path, key, end in product(("range", "deleterange"), (b"a", b"ax", b"b", b"d"), (b"", b"c", b"\0")):
            if end == b"c" and key > end:
                continue
            try:
                user.call(f"kv/{path}", key=text(key), range_end=text(end))
                found.add((number, path, key, end))
            except urllib.error.HTTPError as error:
                with error:
                    if b"permission denied" not in error.read():
                        raise
    return found


def coord(*words: str) -> None:
    subprocess.run([sys.executable, "-m", "coord", *words], check=True, capture_output=True, timeout=120)


@pytest.mark.conformance
def test_users_keep_their_permissions_from_etcd_to_coord_and_back(tmp_path: Path) -> None:
    nodes: list[NodeProcess] = []
    with sides(tmp_path, "etcd", "coord") as (old, ours):
        fill(old, GRANTS)
        coord("import", f"http://{old.endpoint}", f"--endpoints={ours.endpoint}", "--finish", "--command-timeout=30s")
        for side in (old, ours):
            side.call("auth/enable")
        expected = permissions(old, len(GRANTS))
        assert permissions(ours, len(GRANTS)) == expected
        # Only coord has this role.
        root = Side(ours.cluster, ours.call("auth/authenticate", name="root", password="pw")["token"])
        root.call("auth/user/grant", user="u2", role="backup")
        expected = permissions(ours, len(GRANTS))
        coord("export", f"--etcd={tmp_path}/file", f"--endpoints={ours.endpoint}", "--user=root:pw")
        new = etcd_node(place(str(tmp_path), "new"), "etcd")
        restore = ["etcdctl", "snapshot", "restore", f"{tmp_path}/file", *founded(new)]
        subprocess.run(restore, check=True, capture_output=True, timeout=60)
        try:
            assert permissions(Side(cast(Any, {"n1": started(new, nodes)})), len(GRANTS)) == expected
        finally:
            new.cleanup()
