"""A real node with users: the command line, coord's clients, and clients of etcd log in to it."""

from __future__ import annotations

import asyncio
import json
import os
import re
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
import trio

import coord
from bench.launcher import until
from coord.errors import ApiError, InvalidArgument, PermissionDenied, PutsFailed, Unauthenticated
from coord.etcd.encoding.protobuf import read, write
from coord.protocol.access.passwords import RESET_FILE
from tests.cli.runners import clean_environ, run_here

from .certificates import Files
from .cluster import NodeProcess

pytestmark = pytest.mark.slow

ALICE = {"user": "alice", "password": "secret"}
DENIED = "etcdserver: permission denied"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node with authentication enabled. alice may read and write `app/`."""
    node = NodeProcess(tmp_path_factory.mktemp("node"), flags=("--audit",))
    try:
        node.start()
        for line, output in (
            ("user add root:top", "User root created"),
            ("user add alice:secret", "User alice created"),
            ("role add app", "Role app created"),
            ("role grant-permission app readwrite app/ --prefix", "Role app updated"),
            ("user grant-role alice app", "Role app is granted to user alice"),
            ("put secret two", "OK"),
            ("auth enable", "Authentication Enabled"),
            ("--user root:top put app/1 one", "OK"),
        ):
            assert run(node, line) == (0, f"{output}\n"), line
        yield node
    finally:
        node.cleanup()
    node.log()


def run(node: NodeProcess, line: str, stdin: bytes = b"") -> tuple[int, str]:
    """Run a command line, and return its status and what it printed."""
    status, stdout, stderr = run_here(line.split(), clean_environ(COORD_ENDPOINTS=node.endpoint), stdin)
    return status, (stdout + stderr).decode()


def test_the_command_line_logs_in_and_names_a_missing_permission(node: NodeProcess) -> None:
    assert run(node, "--user=alice:secret get app/1") == (0, "app/1\none\n")
    status, output = run(node, "get app/1")
    assert (status, output.splitlines()[0]) == (1, "Error: etcdserver: user name is empty")
    assert "--user" in output
    status, output = run(node, "get app/1 --user alice --password wrong")
    assert (status, output.splitlines()[0]) == (
        2,
        "Error: etcdserver: authentication failed, invalid user ID or password",
    )
    status, output = run(node, "--user=alice:secret get secret")
    assert (status, output.splitlines()[0]) == (1, f"Error: {DENIED}: user 'alice': it may not read 'secret'")


def test_the_command_line_shows_users_and_roles_as_etcdctl_does(node: NodeProcess) -> None:
    for line, output in (
        ("user list", "alice\nroot\n"),
        ("user get alice", "User: alice\nRoles: app\n"),
        ("role get app", "Role app\nKV Read:\n\t[app/, app0) (prefix app/)\nKV Write:\n\t[app/, app0) (prefix app/)\n"),
        ("role get root", "Role root\nKV Read:\n\t[, <open ended>\nKV Write:\n\t[, <open ended>\n"),
        ("auth status", "Authentication Status: true\nAuthRevision: 7\n"),
    ):
        assert run(node, f"--user=root:top {line}") == (0, output)


def test_both_clients_log_in_and_hold_locks(node: NodeProcess) -> None:
    with coord.connect_sync(node.endpoint, **ALICE) as client:
        with client.session() as session, session.lock("app/lock") as lock:
            client.put("app/2", b"x", fence=lock)
        with pytest.raises(PermissionDenied, match="may not write 'secret'"):
            client.put("secret", b"x")
        assert client.status(node.endpoint).version
        assert client.health(node.endpoint).is_healthy

    async def main() -> None:
        async with coord.connect(node.endpoint, **ALICE) as client:
            async with client.session() as session, session.lock("app/lock") as lock:
                await client.put("app/3", b"x", fence=lock)
            with pytest.raises(PermissionDenied):
                await client.get("secret")
            assert (await client.health(node.endpoint)).is_healthy
        with pytest.raises(InvalidArgument, match="authentication failed"):
            async with coord.connect(node.endpoint, user="alice", password="wrong"):
                pass

    trio.run(main)


def test_a_new_password_ends_logins_and_the_same_one_again_does_not(node: NodeProcess) -> None:
    with (
        coord.connect_sync(node.endpoint, user="root", password="top") as root,
        coord.connect_sync(node.endpoint, user="bob", password="old") as bob,
    ):
        root.user_add("bob", "old")
        root.user_grant("bob", "app")
        bob.put("app/bob", b"1")
        root.user_password("bob", "old")
        bob.put("app/bob", b"2")
        root.user_password("bob", "new")
        with pytest.raises(Unauthenticated, match="log in again"):
            bob.put("app/bob", b"3")
        root.user_delete("bob")


def call(channel: grpc.Channel, method: str, *fields: Any, gives: str = "RangeResponse", token: str = "") -> list[Any]:
    takes = {"KV/Range": "RangeRequest", "KV/Put": "PutRequest", "Auth/Authenticate": "AuthenticateRequest"}[method]
    metadata = [("token", token)] if token else None
    path = f"/etcdserverpb.{method}"
    return read(gives, channel.unary_unary(path)(write(takes, fields), timeout=30, metadata=metadata))


def test_etcd_clients_get_a_token_that_outlives_a_restart(node: NodeProcess) -> None:
    with grpc.insecure_channel(node.endpoint) as channel:
        _, token = call(channel, "Auth/Authenticate", "alice", "secret", gives="AuthenticateResponse")
        assert call(channel, "KV/Range", b"app/1", token=token)[1][0][4] == b"one"
        call(channel, "KV/Put", b"app/4", b"x", gives="PutResponse", token=token)
        for key, with_token, status, text in (
            (b"secret", token, grpc.StatusCode.PERMISSION_DENIED, DENIED),
            (b"app/1", "x.y", grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token"),
            (b"app/1", "", grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty"),
        ):
            with pytest.raises(grpc.RpcError) as caught:
                call(channel, "KV/Range", key, token=with_token)
            assert (caught.value.code(), caught.value.details()) == (status, text)
    node.terminate()
    node.start()
    with grpc.insecure_channel(node.endpoint) as channel:
        assert call(channel, "KV/Range", b"app/1", token=token)[1][0][4] == b"one"


def ask(node: NodeProcess, path: str, body: dict[str, Any], token: str = "") -> tuple[int, Any]:
    """Make a call in JSON. Return the status, and the first message of the answer."""
    headers = {"Authorization": token} if token else {}
    request = urllib.request.Request(f"http://{node.endpoint}/v3/{path}", json.dumps(body).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return answer.status, json.loads(answer.readline())
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


def token_of_alice(node: NodeProcess) -> str:
    return str(ask(node, "auth/authenticate", {"name": "alice", "password": "secret"})[1]["token"])


def test_the_json_gateway_accepts_the_token_too(node: NodeProcess) -> None:
    token = token_of_alice(node)
    for header in (token, f"Bearer {token}"):
        assert ask(node, "kv/range", {"key": "YXBwLzE="}, header)[1].get("count") == "1"
    assert ask(node, "kv/range", {"key": "c2VjcmV0"}, token)[0] == 403


def test_each_call_of_etcd_checks_permissions(node: NodeProcess) -> None:
    """JSON and gRPC share the code behind these calls."""
    token = token_of_alice(node)
    secret = "c2VjcmV0"
    with coord.connect_sync(node.endpoint, user="root", password="top") as root:
        lease = root.lease_grant(60).id
        root.put("leased", b"x", lease=lease)
    leader = {"leader": {"name": secret, "key": secret, "rev": 2}}
    bodies: dict[str, dict[str, Any]] = {
        "kv/txn": {"success": [{"request_txn": {"failure": [{"request_range": {"key": secret}}]}}]},
        "kv/put": {"key": "YXBwLzE=", "lease": lease},
        "watch": {"create_request": {"key": secret}},
        "lease/timetolive": {"ID": lease, "keys": True},
        "maintenance/alarm": {"action": 1, "alarm": 1},
        **{f"lease/{call}": {"ID": lease} for call in ("revoke", "keepalive")},
        **{path: {"key": secret} for path in ("kv/range", "kv/deleterange", "lock/unlock")},
        **{f"election/{call}": leader for call in ("proclaim", "resign")},
        **{
            path: {"name": secret} for path in ("lock/lock", "election/campaign", "election/leader", "election/observe")
        },
        **{path: {} for path in ("lease/leases", "maintenance/snapshot", "maintenance/hash", "auth/disable")},
        **{f"auth/user/{call}": {"name": "root", "password": "x"} for call in ("add", "changepw")},
    }
    for path, body in bodies.items():
        assert DENIED in str(ask(node, path, body, token)[1]), path
        assert "user name is empty" in str(ask(node, path, body)[1]), path


def test_a_watch_ends_when_its_permission_is_revoked(node: NodeProcess) -> None:
    with (
        coord.connect_sync(node.endpoint, user="root", password="top") as root,
        coord.connect_sync(node.endpoint, **ALICE) as alice,
        alice.watch("app/", prefix=True) as watch,
    ):
        root.role_revoke("app", "app/", prefix=True)
        with pytest.raises(ApiError, match="permission denied"):
            next(iter(watch))
        root.role_grant("app", "readwrite", "app/", prefix=True)


def test_the_backup_job_has_a_user_of_its_own(node: NodeProcess, tmp_path: Path) -> None:
    for line in ("user add saver:s", "user grant-role saver backup"):
        assert run(node, f"--user=root:top {line}")[0] == 0
    status, output = run(node, f"--user=saver:s snapshot save {tmp_path / 'all.snapshot'}")
    assert (status, output.split(":")[0]) == (0, f"Snapshot saved at {tmp_path / 'all.snapshot'}")
    for line in ("put app/1 x", "del secret", "compaction 2", "member remove 1", "user add other:x", "alarm disarm"):
        status, output = run(node, f"--user=saver:s {line}")
        assert status, line
        assert "permission denied: user 'saver'" in output, line
    assert run(node, f"--user=alice:secret snapshot save {tmp_path / 'none'}")[0] == 1


def test_a_password_changes_without_a_gap(node: NodeProcess) -> None:
    assert run(node, "--user=root:top user add carol:old")[0] == 0
    assert run(node, "--user=root:top user grant-role carol app")[0] == 0
    assert run(node, "--user=root:top user passwd carol --keep-old --interactive=false", b"new\n")[0] == 0
    assert run(node, "--user=root:top user get carol")[1].splitlines()[2] == "Old password: not used lately"
    for password in ("old", "new"):
        assert run(node, f"--user=carol:{password} get app/1")[0] == 0
    output = run(node, "--user=root:top user get carol")[1].splitlines()[2]
    assert re.fullmatch(r"Old password: coord from 127\.0\.0\.1 at n1, \d+ s ago", output)
    with coord.connect_sync(node.endpoint, user="carol", password="old", name="app") as late:
        late.put("app/2", b"x")
        assert "app from 127.0.0.1 at n1;" in run(node, "--user=root:top user get carol")[1]
    assert run(node, "--user=root:top user passwd carol --end-old") == (0, "Old password ended\n")
    assert run(node, "--user=carol:old get app/1")[0] == 2
    assert run(node, "--user=carol:new get app/1")[0] == 0


def test_a_lost_root_password_is_reset_on_the_host(node: NodeProcess) -> None:
    with coord.connect_sync(node.endpoint, user="root", password="top") as root:
        root.get("secret")
        reset = f"auth reset-root --data-dir={node.data} --interactive=false"
        assert run(node, reset, b"found\n") == (0, "Password updated\n")
        with pytest.raises(Unauthenticated):
            root.get("secret")
    assert run(node, "--user=root:found get secret")[0] == 0
    assert run(node, "--user=root:top get secret")[0] == 2
    assert run(node, "auth reset-root --data-dir=/nowhere")[0] == 1
    assert run(node, "--user=root:found user passwd root --interactive=false", b"top\n")[0] == 0


def test_the_node_can_read_a_new_root_password_that_came_by_sudo(tmp_path: Path) -> None:
    """Only root can give a file away. For other users, this shows that the command still works."""
    identity = tmp_path / "identity"
    reset_file = tmp_path / RESET_FILE
    identity.touch()
    os.chown(identity, os.geteuid() or 12_345, -1)
    with ThreadPoolExecutor(1) as thread:
        line = ["auth", "reset-root", f"--data-dir={tmp_path}", "--interactive=false"]
        command = thread.submit(run_here, line, clean_environ(), b"found\n")
        until(reset_file.exists, 30, "the command leaves the hash")
        owner = reset_file.stat().st_uid
        reset_file.unlink()
    assert (command.result()[0], owner) == (0, identity.stat().st_uid)


def test_the_audit_log_names_the_user_of_each_change_and_no_secret(node: NodeProcess) -> None:
    run(node, "--user=alice:secret put app/audited hidden-value")
    run(node, "--user=alice:secret put other hidden-value")
    done, refused = node.events("client.change.made")[-2:]
    assert (done["user"], done["peer"], done["operation"]) == ("alice", "127.0.0.1", "put")
    assert (done["keys"], done["outcome"]) == (["app/audited"], "done")
    assert refused["outcome"] == f"{DENIED}: user 'alice': it may not write 'other'"
    text = node.log_path.read_text()
    assert "hidden-value" not in text
    assert "$2a$" not in text
    assert node.wait_for_event("client.write.denied", user="alice", reason=refused["outcome"])
    with coord.connect_sync(node.endpoint) as client, pytest.raises(ApiError, match="user name is empty"):
        client.put("app/1", b"x")
    assert node.events("client.write.denied")[-1]["reason"] == "etcdserver: user name is empty"


def test_auth_check_lists_the_clients_that_authentication_would_refuse(tmp_path: Path) -> None:
    node = NodeProcess(tmp_path)
    try:
        node.start()
        assert run(node, "auth check")[0] == 0
        for line in ("user add root:top", "user add alice:secret"):
            assert run(node, line)[0] == 0
        with (
            coord.connect_sync(node.endpoint, name="old-app") as stranger,
            coord.connect_sync(node.endpoint, name="new-app", **ALICE) as alice,
            grpc.insecure_channel(node.endpoint) as channel,
        ):
            stranger.put("a", b"1")
            alice.put("a", b"2")
            status, output = run(node, "auth check")
            assert (status, "old-app from 127.0.0.1 at n1\n" in output, "new-app" in output) == (1, True, False)
            call(channel, "KV/Put", b"a", b"3", gives="PutResponse")
            assert "gRPC from 127.0.0.1 at n1\n" in run(node, "auth check")[1]
            with pytest.raises(grpc.RpcError, match="authentication is not enabled"):
                call(channel, "Auth/Authenticate", "alice", "secret", gives="AuthenticateResponse")
            assert "gRPC" not in run(node, "auth check")[1], "it will log in when authentication is enabled"
        status, output = run(node, "auth check")
        assert (status, output.splitlines()[0]) == (
            0,
            "no client is connected without a user now, but these clients had no user within the last hour:",
        )
        assert re.search(r"old-app from 127\.0\.0\.1 at n1, \d+ s ago", output)
    finally:
        node.cleanup()


@pytest.mark.nightly
def test_a_full_disk_for_the_log_blocks_no_client_and_is_counted(tmp_path: Path) -> None:
    node = NodeProcess(tmp_path, flags=("--audit",), wrapper=("sh", "-c", 'exec "$@" 2>/dev/full', "sh"))
    try:
        node.start()
        assert run(node, "put a b") == (0, "OK\n")
        lost = next(line for line in node.http("/metrics")[1].splitlines() if line.startswith("coord_log_lines_lost"))
        assert run(node, "put a c") == (0, "OK\n")
        assert f"{lost}\n" not in node.http("/metrics")[1]
        assert int(lost.split()[1]) > 0
    finally:
        node.cleanup()


@pytest.mark.nightly
def test_a_strict_audit_refuses_writes_while_the_log_is_not_read(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    node = NodeProcess(tmp_path, flags=("--audit", "--audit-strict"), wrapper=("sh", "-c", f'exec "$@" 2>{pipe}', "sh"))
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    lines = bytearray()

    def write_much() -> None:
        for round_ in range(200):
            client.put_many({f"{round_}/{number}": b"" for number in range(100)})

    def has_all_lines() -> bool:
        with suppress(BlockingIOError):
            lines.extend(os.read(reader, 1 << 20))
        return lines.count(b'"operation":"put","keys"') == written

    try:
        node.start()
        with coord.connect_sync(node.endpoint, timeout=5) as client:
            with pytest.raises(PutsFailed, match="cannot write its audit log"):
                write_much()
            assert client.get("0/0") is not None
            written = client.range_response("", prefix=True, count_only=True).count
            until(has_all_lines, 60, "the log has a line for each key")
            assert client.put("afterwards", b"") == written + 2
    finally:
        node.cleanup()
        os.close(reader)


@pytest.mark.limit(90)
def test_each_recipe_without_permission_is_refused_every_time(node: NodeProcess) -> None:
    """The removal of its key is refused too. The next try must not wait for that."""
    with coord.connect_sync(node.endpoint, **ALICE) as client, client.session() as session:
        with session.lead("app/chief"), session.register("app/api", "a:80"), client.discover("app/api") as api:
            assert api.pick().address == "a:80"
        for begin in 2 * [
            lambda: session.lock("chief"),
            lambda: session.lead("chief"),
            lambda: session.double_barrier("step", 1),
            lambda: session.register("api", "a:80"),
            lambda: client.discover("api"),
        ]:
            with pytest.raises(PermissionDenied, match="user 'alice'"), begin():
                pytest.fail("alice has no permission for this name")


def test_a_restricted_user_times_out_at_a_double_barrier_in_a_namespace(node: NodeProcess) -> None:
    async def main() -> None:
        async with coord.connect(node.endpoint, namespace="app/", **ALICE) as client, client.session() as session:
            with pytest.raises(TimeoutError, match="was not entered"):
                await session.double_barrier("step", 2, wait=0.05).__aenter__()
            async with session.double_barrier("step", 1, wait=1e-9):
                assert await client.get("step/party/round") is not None

    asyncio.run(main())


def test_a_lock_that_could_not_be_released_is_free_when_the_permission_is_back(node: NodeProcess) -> None:
    with (
        coord.connect_sync(node.endpoint, user="root", password="top") as root,
        coord.connect_sync(node.endpoint, **ALICE) as client,
        client.session(ttl=600) as session,
    ):
        try:
            with session.lock("app/owed"):
                root.user_revoke("alice", "app")
        finally:
            root.user_grant("alice", "app")
        until(lambda: not root.range_response("app/owed/", prefix=True).kvs, 30, "the key is removed")


def test_the_name_in_a_certificate_is_a_user(tmp_path: Path) -> None:
    files = Files(tmp_path)

    def tls(name: str) -> coord.Tls:
        made = files.issuer.issue_cert(f"{name}.example", common_name=name)
        certificate = tmp_path / f"{name}.crt"
        key = tmp_path / f"{name}.key"
        certificate.write_bytes(made.cert_chain_pems[0].bytes())
        made.private_key_pem.write_to_path(key)
        return coord.Tls(ca_file=str(files.ca), cert_file=str(certificate), key_file=str(key))

    flags = (*files.flags("n1"), f"--trusted-ca-file={files.ca}", "--client-cert-auth")
    node = NodeProcess(tmp_path, flags=flags)
    try:
        node.start()
        with coord.connect_sync(node.endpoint, tls=tls("root")) as root:
            for name in ("root", "alice"):
                root.user_add(name)
            root.user_grant("root", "root")
            root.role_add("app")
            root.role_grant("app", "write", "app/", prefix=True)
            root.user_grant("alice", "app")
            root.auth_enable()
            root.put("secret", b"x")
        with coord.connect_sync(node.endpoint, tls=tls("alice")) as alice:
            alice.put("app/1", b"x")
            with pytest.raises(PermissionDenied, match="user 'alice'"):
                alice.put("secret", b"x")
        with coord.connect_sync(node.endpoint, tls=tls("bob")) as bob, pytest.raises(PermissionDenied):
            bob.put("app/1", b"x")
    finally:
        node.cleanup()
