"""`coord import` follows a running etcd until the switch. Without etcd, a coord node stands in for it."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import coord
from coord.errors import PermissionDenied
from tests.cli.players import clean_environ, run_here

from .mirrors import TIMEOUT_S, Side, sides, text
from .processes import until


def fill(etcd: Side) -> list[int]:
    """Give an etcd keys, users and roles, and let only users in. Return a lease with a key, and one without."""
    leases = [int(etcd.call("lease/grant", TTL="600")["ID"]) for _ in range(2)]
    etcd.put("app/leased", lease=str(leases[0]))
    etcd.put("app/old")
    etcd.call("auth/role/add", name="reader")
    etcd.call("auth/role/grant", name="reader", perm={"key": text("app/"), "range_end": text("app0")})
    for name, role in (("root", "root"), ("alice", "reader")):
        etcd.call("auth/user/add", name=name, password="first")
        etcd.call("auth/user/grant", user=name, role=role)
    etcd.call("auth/enable")
    return leases


def move(etcd: Side, ours: Side) -> None:
    """Follow an etcd, switch, and see that all is there."""
    leases = fill(etcd)
    words = ["import", f"http://{etcd.endpoint}", f"--endpoints={ours.cluster.endpoints}", "--command-timeout=60s"]
    assert run_here(words, clean_environ(), b"")[2].endswith(b"say who you are with --source-user\n")
    status, _, error = run_here([*words, "--source-user=alice:first"], clean_environ(), b"")
    assert (status, b"permission denied" in error) == (1, True), "a missing right is told before the switch"
    words.append("--source-user=root:first")
    root = Side(etcd.cluster, etcd.call("auth/authenticate", name="root", password="first")["token"])
    with subprocess.Popen([sys.executable, "-m", "coord", *words], stdout=subprocess.DEVNULL) as running:
        try:
            until(lambda: "app/old" in ours.values(), TIMEOUT_S, "the first copy")
            root.delete("app/old")
            until(lambda: "app/old" not in ours.values(), TIMEOUT_S, "a change")
        finally:
            running.kill()
    root.put("app/last")
    root.call("auth/user/changepw", name="alice", password="second")
    status, told, error = run_here([*words, "--finish"], clean_environ(), b"")
    both = "2 keys, 2 leases, 2 users, 1 roles"
    assert (status, error) == (0, b""), error
    assert f"The source has {both}. The cluster now has {both}.\n" in told.decode(), told
    assert b"coord auth enable" in told
    with coord.connect_sync(ours.endpoint, timeout=TIMEOUT_S) as client:
        assert [client.lease_time_to_live(lease, keys=True).keys for lease in leases] == [[b"app/leased"], []]
        assert sorted(client.leases()) == sorted(leases)
        client.auth_enable()
    with coord.connect_sync(ours.endpoint, user="alice", password="second", timeout=TIMEOUT_S) as alice:
        assert [pair.key for pair in alice.range("app/", prefix=True)] == [b"app/last", b"app/leased"]
        with pytest.raises(PermissionDenied):
            alice.put("app/last", b"")


@pytest.mark.parametrize("kind", ["coord", pytest.param("etcd", marks=pytest.mark.conformance)])
def test_keys_leases_users_and_roles_come_along(kind: str, tmp_path: Path) -> None:
    with sides(tmp_path, kind, "coord") as (etcd, ours):
        move(etcd, ours)
