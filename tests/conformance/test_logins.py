"""Every call of etcd's API, by every kind of caller, while authentication is enabled: on coord, and on etcd."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import pytest

from bench.launcher import free_port
from coord.etcd.encoding.protobuf import read, write
from coord.etcd.services.handler_table import HANDLERS
from coord.etcd.services.unary import UNARY_CALLS
from tests.conformance.etcd import etcd_server
from tests.integration.certificates import Files
from tests.integration.cluster import NodeProcess

METHODS: dict[str, Any] = {path.partition(".")[2]: (path, one) for path, one in {**UNARY_CALLS, **HANDLERS}.items()}
OK = "OK"
NO_USER = "INVALID_ARGUMENT etcdserver: user name is empty"
BAD_TOKEN = "UNAUTHENTICATED etcdserver: invalid auth token"
DENIED = "PERMISSION_DENIED etcdserver: permission denied"
USER_NOT_FOUND = "FAILED_PRECONDITION etcdserver: user name not found"
ROLE_NOT_FOUND = "FAILED_PRECONDITION etcdserver: role name not found"
MEMBER_NOT_FOUND = "NOT_FOUND etcdserver: member not found"
LEASE_NOT_FOUND = "NOT_FOUND etcdserver: requested lease not found"
BAD_MANAGEMENT = "INVALID_ARGUMENT etcdserver: invalid auth management"
LEASE = 7
NO_LEASE = 8
"""The first has a key that only root may touch."""

ALL = ("nobody", "forger", "stranger's certificate", "user", "user's certificate", "root", "root's certificate")
ANYBODY = ALL
VALID = ("nobody", *ALL[2:])
NAMED = ALL[2:]
USERS = ALL[3:]
ROOT = ALL[5:]


class Call(NamedTuple):
    """A request that can be repeated, the callers that may make it, and what they get."""

    method: str
    fields: list[Any]
    allowed: tuple[str, ...]
    outcome: str = OK


CALLS = (
    Call("KV/Range", [b"own"], USERS),
    Call("KV/Range", [b"other"], ROOT),
    Call("KV/RangeStream", [b"own"], USERS),
    Call("KV/RangeStream", [b"other"], ROOT),
    Call("KV/Put", [b"own"], USERS),
    Call("KV/Put", [b"own", b"", NO_LEASE], USERS, LEASE_NOT_FOUND),
    Call("KV/Put", [b"other", b"", LEASE], ROOT),
    Call("KV/DeleteRange", [b"own", b"", True], USERS),
    Call("KV/DeleteRange", [b"own", b"p"], ROOT),
    Call("KV/Txn", [[], [[[b"own"]]]], USERS),
    Call("KV/Txn", [[], [], [[None, None, None, [[], [[None, [b"other"]]]]]]], ROOT),
    Call("KV/Compact", [10**6], ROOT, "OUT_OF_RANGE etcdserver: mvcc: required revision is a future revision"),
    Call("Watch/Watch", [[b"own"]], USERS),
    Call("Watch/Watch", [[b"other"]], ROOT),
    Call("Lease/LeaseGrant", [60], USERS),
    Call("Lease/LeaseRevoke", [NO_LEASE], USERS, LEASE_NOT_FOUND),
    Call("Lease/LeaseKeepAlive", [NO_LEASE], USERS),
    Call("Lease/LeaseKeepAlive", [LEASE], ROOT),
    Call("Lease/LeaseTimeToLive", [LEASE], USERS),
    Call("Lease/LeaseTimeToLive", [LEASE, True], ROOT),
    Call("Lease/LeaseLeases", [], ROOT),
    Call("Cluster/MemberList", [], NAMED),
    Call("Cluster/MemberList", [True], NAMED),
    Call("Cluster/MemberRemove", [1], ROOT, MEMBER_NOT_FOUND),
    Call("Cluster/MemberUpdate", [1, ["http://127.0.0.1:1"]], ROOT, MEMBER_NOT_FOUND),
    Call("Cluster/MemberPromote", [1], ROOT, MEMBER_NOT_FOUND),
    Call("Cluster/MemberAdd", [["PEER"], True], ROOT, "FAILED_PRECONDITION etcdserver: Peer URLs already exists"),
    Call("Maintenance/Alarm", [0], NAMED),
    Call("Maintenance/Alarm", [2, 1, 1], ROOT),
    Call("Maintenance/Status", [], NAMED),
    Call("Maintenance/Defragment", [], ROOT),
    Call("Maintenance/Hash", [], ROOT),
    Call("Maintenance/HashKV", [], ROOT),
    Call("Maintenance/Snapshot", [], ROOT),
    Call("Maintenance/MoveLeader", [1], ROOT, "FAILED_PRECONDITION etcdserver: bad leader transferee"),
    Call("Auth/AuthStatus", [], VALID),
    Call("Auth/AuthEnable", [], ROOT),
    Call("Auth/Authenticate", ["user", "secret"], ANYBODY),
    Call("Auth/UserAdd", ["user", "", [True]], ROOT, "FAILED_PRECONDITION etcdserver: user name already exists"),
    Call("Auth/UserGet", ["user"], USERS),
    Call("Auth/UserGet", ["absent"], ROOT, USER_NOT_FOUND),
    Call("Auth/UserList", [], ROOT),
    Call("Auth/UserDelete", ["root"], ROOT, BAD_MANAGEMENT),
    Call("Auth/UserChangePassword", ["absent"], ROOT, USER_NOT_FOUND),
    Call("Auth/UserGrantRole", ["user", "absent"], ROOT, ROLE_NOT_FOUND),
    Call(
        "Auth/UserRevokeRole", ["user", "root"], ROOT, "FAILED_PRECONDITION etcdserver: role is not granted to the user"
    ),
    Call("Auth/RoleAdd", ["own"], ROOT, "FAILED_PRECONDITION etcdserver: role name already exists"),
    Call("Auth/RoleGet", ["own"], USERS),
    Call("Auth/RoleGet", ["root"], ROOT),
    Call("Auth/RoleList", [], ROOT),
    Call("Auth/RoleDelete", ["absent"], ROOT, ROLE_NOT_FOUND),
    Call("Auth/RoleGrantPermission", ["absent", [0, b"a"]], ROOT, ROLE_NOT_FOUND),
    Call(
        "Auth/RoleRevokePermission",
        ["own", b"a"],
        ROOT,
        "FAILED_PRECONDITION etcdserver: permission is not granted to the role",
    ),
    Call("Lock/Lock", [b"name", NO_LEASE], ROOT, "UNKNOWN etcdserver: requested lease not found"),
    Call("Lock/Unlock", [b"own"], USERS),
    Call("Election/Campaign", [b"name", NO_LEASE], ROOT, "UNKNOWN etcdserver: requested lease not found"),
    Call("Election/Leader", [b"name"], ROOT, "UNKNOWN election: no leader"),
    Call("Election/Proclaim", [[b"name", b"name/8", 1, NO_LEASE]], ROOT, "UNKNOWN election: not leader"),
    Call("Election/Resign", [[b"name", b"name/8", 1, NO_LEASE]], ROOT),
    Call("health.v1.Health/Check", [], ANYBODY),
)


class Server:
    """A server with a plain port, and one that requires a certificate."""

    def __init__(self, port: int, tls_port: int, files: Files, stack: ExitStack) -> None:
        self.plain = stack.enter_context(grpc.insecure_channel(f"127.0.0.1:{port}"))
        self.callers: dict[str, tuple[grpc.Channel, str]] = {"nobody": (self.plain, ""), "forger": (self.plain, "a.1")}
        for name in ("stranger", "user", "root"):
            certificate, key = files.issue(name, "client.example", common_name=name)
            credentials = grpc.ssl_channel_credentials(*(one.read_bytes() for one in (files.ca, key, certificate)))
            channel = stack.enter_context(grpc.secure_channel(f"127.0.0.1:{tls_port}", credentials))
            self.callers[f"{name}'s certificate"] = channel, ""
        self.peer_url = self.ask("Cluster/MemberList", [])[1][0][2][0]
        self.ask("Lease/LeaseGrant", [600, LEASE])
        self.ask("KV/Put", [b"other", b"", LEASE])
        for name, role in (("root", "root"), ("user", "own")):
            self.ask("Auth/UserAdd", [name, "secret"])
            self.ask("Auth/RoleAdd", [role])
            self.ask("Auth/UserGrantRole", [name, role])
        self.ask("Auth/RoleGrantPermission", ["own", [2, b"own"]])
        self.ask("Auth/AuthEnable", [])
        for name in ("root", "user"):
            self.callers[name] = self.plain, self.ask("Auth/Authenticate", [name, "secret"])[1]

    def ask(self, method: str, fields: list[Any], caller: str = "nobody") -> list[Any]:
        """Return the first response of a call."""
        (path, known) = METHODS[method]
        (channel, token) = self.callers[caller]
        request = write(known.request_type, fields)
        responses = channel.stream_stream(path)(iter([request]), 30, [("token", token)] if token else [])
        try:
            return read(known.response_type, next(responses))
        finally:
            responses.cancel()

    def outcome(self, method: str, fields: list[Any], caller: str) -> str:
        try:
            response = self.ask(method, [[self.peer_url] if one == ["PEER"] else one for one in fields], caller)
        except grpc.RpcError as error:
            return f"{error.code().name} {error.details()}"
        return response[5] if method == "Watch/Watch" and response[3] else OK


@contextmanager
def started(kind: str, directory: Path) -> Iterator[Server]:
    files = Files(directory)
    port = free_port()
    tls_port = free_port()
    certificate, key = files.issue("server", "127.0.0.1")
    flags = [f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={files.ca}", "--client-cert-auth"]
    flags.append(f"--listen-client-urls=http://127.0.0.1:{port},https://127.0.0.1:{tls_port}")
    with ExitStack() as stack:
        if kind == "etcd":
            stack.enter_context(etcd_server(directory, *flags, "--bcrypt-cost=4", port=port))
        else:
            node = NodeProcess(directory, client_port=port, flags=tuple(flags))
            stack.callback(node.cleanup)
            node.start()
        yield Server(port, tls_port, files, stack)


@pytest.fixture(
    scope="module",
    params=[pytest.param("coord", marks=pytest.mark.slow), pytest.param("etcd", marks=pytest.mark.conformance)],
)
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def server(kind: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with started(kind, tmp_path_factory.mktemp(kind)) as running:
        yield running


def expected(call: Call, caller: str, kind: str) -> str:
    if caller in call.allowed:
        return call.outcome
    if kind == "etcd" and caller == "stranger's certificate":
        # `docs/reference/conformance.md` lists these two differences.
        if call.method.startswith("Lease") and call.allowed == USERS:
            return call.outcome
        if call.method.startswith(("Auth", "Cluster", "Maintenance", "KV/Compact")):
            return USER_NOT_FOUND
    refusal = {"nobody": NO_USER, "forger": BAD_TOKEN}.get(caller, DENIED)
    code, _, text = refusal.partition(" ")
    if call.method == "Watch/Watch":
        return f"rpc error: code = {code.title().replace('_', '')} desc = {text}"
    has_code = not call.method.startswith(("Lock", "Election")) or (kind, caller) == ("coord", "forger")
    return refusal if has_code else f"UNKNOWN {text}"


def test_each_call_asks_for_the_login_that_etcd_asks_for(server: Server, kind: str) -> None:
    wrong = []
    for call in CALLS:
        for caller in ALL:
            if (outcome := server.outcome(call.method, call.fields, caller)) != expected(call, caller, kind):
                wrong.append(f"{call.method}{call.fields} by {caller}: {outcome}")
    assert not wrong, "\n".join(wrong)


def test_the_role_root_has_a_permission_for_all_keys(server: Server) -> None:
    assert server.ask("Auth/RoleGet", ["root"], "root")[1] == [[2, b"", b"\0"]]


@pytest.mark.parametrize("keys", [(b"", b""), (b"", b"\0"), (b"", b"b"), (b"b", b"a"), (b"b", b"b")])
def test_a_permission_needs_a_key_and_an_end_after_it(server: Server, keys: tuple[bytes, bytes]) -> None:
    assert server.outcome("Auth/RoleGrantPermission", ["own", [0, *keys]], "root") == BAD_MANAGEMENT


def test_the_table_has_every_call() -> None:
    cannot_be_repeated = {"Auth/AuthDisable"}
    waits = {"Election/Observe", "health.v1.Health/Watch"}
    missing = METHODS.keys() - {call.method for call in CALLS} - cannot_be_repeated - waits
    assert all("Reflection" in method for method in missing), missing
