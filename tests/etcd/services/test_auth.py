"""S42: a password authenticates only if exactly that one was set. `make conformance` asks etcd the same."""

from __future__ import annotations

import http.client
import json
from base64 import b64encode, encodebytes
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import bcrypt
import grpc
import pytest

import coord
from coord.etcd.encoding.protobuf import read, write
from coord.etcd.services.handler_table import HANDLERS
from coord.protocol.access.passwords import is_password
from tests.conformance.etcd import etcd_server
from tests.integration.cluster import NodeProcess

HASH = bcrypt.hashpw(b"hashed", bcrypt.gensalt(4))
HASHED = b64encode(HASH).decode()
FIRST = {"password": "first"}
NONE = {"options": {"no_password": True}}
Fields = dict[str, Any]

CASES: dict[str, tuple[Fields, list[Fields], list[str], list[str] | None]] = {
    # The fields of UserAdd and of each UserChangePassword, and the passwords that let in: at coord, and at etcd 3.5 and
    # later if that differs. At coord, "refused" stands for an error of the last call.
    "changed": (FIRST, [{"password": "second"}], ["second"], None),
    "changed-to-hash": (FIRST, [{"hashedPassword": HASHED}], ["hashed"], None),
    "hash-in-lines": (FIRST, [{"hashedPassword": encodebytes(HASH).decode()}], ["hashed"], None),
    "locked": (FIRST, [{}], [], None),
    "unlocked": (FIRST, [{}, {"password": "second"}], ["second"], None),
    "none-stays": (NONE, [{}], [], None),
    "none-gains-none": (NONE, [{}, {"password": "second"}], ["refused"], []),
    "none-gains-no-hash": (NONE, [{"hashedPassword": HASHED}], ["refused"], []),
    "none-and-one": (NONE | FIRST, [], ["refused"], []),
    "none-and-hash": (NONE | {"hashedPassword": HASHED}, [], ["refused"], []),
    "added-empty": ({}, [], [], [""]),
    "added-empty-changed": ({}, [{"password": "second"}], ["second"], None),
    "added-with-hash": ({"hashedPassword": HASHED}, [], ["hashed"], [""]),
    "both": (FIRST, [{"password": "second", "hashedPassword": HASHED}], ["refused", "first"], ["second"]),
    "no-base64": (FIRST, [{"hashedPassword": "ü"}], ["refused", "first"], ["refused", "first"]),
    "no-hash": (FIRST, [{"hashedPassword": b64encode(b"second").decode()}], ["refused", "first"], []),
    "hash-of-nothing": (
        {"hashedPassword": b64encode(bcrypt.hashpw(b"", bcrypt.gensalt(4))).decode()},
        [],
        [],
        [""],
    ),
}


def post(port: int, path: str, **fields: Any) -> bool:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as link:
        link.request("POST", f"/v3/auth/{path}", json.dumps(fields))
        return link.getresponse().status == 200


def outcomes(port: int, enable: Any) -> dict[str, list[str]]:
    """Play all cases, enable authentication, and try the passwords that each case has named."""
    accepted = {}
    for name, (added, changes, *_) in CASES.items():
        is_done = post(port, "user/add", name=name, **added)
        for change in changes:
            is_done = post(port, "user/changepw", name=name, **change)
        accepted[name] = [] if is_done else ["refused"]
    assert post(port, "user/add", name="root", password="top")
    assert post(port, "user/grant", user="root", role="root")
    enable()
    for name, (added, changes, *_) in CASES.items():
        tried = {"", *(one.get("password", "") for one in (added, *changes))}
        if any("hashedPassword" in one for one in (added, *changes)):
            tried.add("hashed")
        accepted[name] += [one for one in sorted(tried) if post(port, "authenticate", name=name, password=one)]
    return accepted


@pytest.fixture(scope="module")
def accepted(node: NodeProcess) -> Iterator[dict[str, list[str]]]:
    with coord.connect_sync(node.endpoint) as client:
        yield outcomes(node.client_port, lambda: client.auth_enable(insecure=True))


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_only_the_password_that_was_set_authenticates(accepted: dict[str, list[str]], name: str) -> None:
    assert accepted[name] == CASES[name][2]


@pytest.mark.conformance
def test_etcd_has_the_expected_outcome_in_each_password_case(tmp_path: Any) -> None:
    with etcd_server(tmp_path, "--bcrypt-cost=4") as server:
        accepted = outcomes(server.client_port, lambda: post(server.client_port, "enable"))
    assert accepted == {name: ours if theirs is None else theirs for name, (_, _, ours, theirs) in CASES.items()}


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.usefixtures("accepted")
def test_no_api_accepts_an_empty_password(node: NodeProcess, channel: grpc.Channel) -> None:
    def call(method: str, *fields: Any, token: str = "") -> list[Any]:
        kind = HANDLERS[path := f"/etcdserverpb.Auth/{method}"]
        return read(
            kind.response_type, channel.unary_unary(path)(write(kind.request_type, fields), 30, [("token", token)])
        )

    token = call("Authenticate", "root", "top")[1]
    call("UserAdd", "by-grpc", "first", token=token)
    call("UserChangePassword", "by-grpc", "", HASHED, token=token)
    assert call("Authenticate", "by-grpc", "hashed")[1]
    with coord.connect_sync(node.endpoint, user="root", password="top") as root:
        root.user_add("own", "first")
        root.user_password("own", "")
    for name, password in (("by-grpc", ""), ("own", ""), ("own", "first")):
        with pytest.raises(grpc.RpcError, match="authentication failed"):
            call("Authenticate", name, password)


def test_a_stored_hash_of_the_empty_password_never_authenticates() -> None:
    assert not is_password("", bcrypt.hashpw(b"", bcrypt.gensalt(4)).decode())
