"""S42: each field of etcd's requests is obeyed or refused.

A row says what the node is asked for a request; `tests/conformance` shows that the node obeys that. A field counts as
proved only if a row comes out differently without it. So a new field of the schema needs a row.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Iterator
from copy import deepcopy
from typing import Any

import grpc
import pytest

from coord.errors import DecodeError
from coord.etcd.encoding.protobuf import read, write
from coord.etcd.encoding.schema import ENUMS, MESSAGES, Field
from coord.etcd.json_paths import PATHS
from coord.etcd.services.handler_table import HANDLERS
from coord.etcd.services.unary import UNARY_CALLS
from coord.protocol.access.passwords import DUMMY_HASH
from coord.protocol.ops import Method, Op
from coord.protocol.requests import SHAPES

from .rig import Rig

Request = dict[str, Any]
A = b64encode(b"a").decode()
B = b64encode(b"b").decode()
HASH = "$2a$04$" + "x" * 53
HASHED = b64encode(HASH.encode()).decode()
LEADER = {"name": A, "key": b64encode(b"a/7").decode(), "rev": 3, "lease": 7}
KEYS = {"key": A, "range_end": B}
TAKES = {path: kind.request_type for path, kind in (*UNARY_CALLS.items(), *HANDLERS.items())}


def asks(code: int, **named: Any) -> tuple[int, list[Any]]:
    """Return a request of the node, from the names of its arguments."""
    arguments = [named.pop(field.name.replace(" ", "_").lower(), field.type()) for field in SHAPES[code].fields]
    assert not named
    return code, trimmed(code, arguments)


def trimmed(code: int, arguments: list[Any]) -> list[Any]:
    while len(arguments) > SHAPES[code].required and not arguments[-1]:
        arguments = arguments[:-1]
    return arguments


def one_each(path: str, code: int, base: Request, known: Request, **values: Any) -> Iterator[tuple[str, Request, Any]]:
    """Yield a row for each field that has the same name and value in the node's request."""
    for name, value in values.items():
        yield path, base | {name: value}, asks(code, **known, **{name: value})


def entering(value: bytes, keeps_value: bool) -> tuple[int, list[Any]]:
    reads = [[20, [b"a/7"]]]
    again = [1, [b"a/7", value, 0, False, keeps_value, True]]
    return Op.TXN, [[[4, 0, b"a/7", 7]], [again, *reads], [[1, [b"a/7", value, 7]], *reads]]


_AB = {"key": b"a", "range_end": b"b"}
_FILTERS = {f"{end}_{what}_revision": 5 for end in ("min", "max") for what in ("mod", "create")}
_FLAGS = dict.fromkeys(("serializable", "keys_only", "count_only"), True)
_OPERANDS = {"version": 5, "create_revision": 5, "mod_revision": 5, "value": B, "lease": 5}
_OPERATIONS = [{"request_range": {"key": A}}, {"request_put": {"key": A}}, {"request_delete_range": {"key": B}}]
_STILL = [[1, 0, b"a/7", 3]]
# fmt: off
ROWS: list[tuple[str, Request, Any]] = [
    # The last request that the node gets, or a part of the answer.
    *one_each("kv/range", Op.RANGE, KEYS, _AB, limit=5, revision=5, sort_order=2, sort_target=3, **_FLAGS, **_FILTERS),
    *one_each("kv/put", Op.PUT, {"key": A}, {"key": b"a"}, lease=7, prev_kv=True, ignore_value=True, ignore_lease=True),
    ("kv/put", {"key": A, "value": B}, asks(Op.PUT, key=b"a", value=b"b")),
    *one_each("kv/deleterange", Op.DELETE_RANGE, KEYS, _AB, prev_kv=True),
    *one_each("kv/compaction", Op.COMPACT, {"revision": 5}, {"revision": 5}, physical=True),
    *(
        ("kv/txn", {"compare": [KEYS | {"result": 2, "target": target, name: operand}]},
         asks(Method.TXN, compares=[[target, 2, b"a", b"b" if operand == B else operand, b"b"]]))
        for target, (name, operand) in enumerate(_OPERANDS.items())
    ),
    ("kv/txn", {"compare": [{"key": A, "value": B}]}, "operand is for a different target"),
    ("kv/txn", {"compare": [{"key": A, "version": 0, "lease": 0}]}, "not both"),
    ("kv/txn", {"success": [_OPERATIONS[0] | _OPERATIONS[1]]}, "not both"),
    ("kv/txn", {"success": _OPERATIONS, "failure": [{"request_txn": {}}]},
     asks(Op.TXN, success=[[20, [b"a"]], [1, [b"a", b""]], [2, [b"b"]]], failure=[[3, [[], [], []]]])),
    *(
        ("watch", {"create_request": KEYS | given}, asks(Method.WATCH_CREATE, **_AB, **(named or given)))
        for given, named in (
            ({"start_revision": 5}, None), ({"watch_id": 5}, None), ({"progress_notify": True}, None),
            ({"prev_kv": True}, None), ({"fragment": True}, None),
            ({"filters": [0]}, {"no_put": True}), ({"filters": [1]}, {"no_delete": True}),
        )
    ),
    ("watch", {"cancel_request": {"watch_id": 5}}, asks(Method.WATCH_CANCEL, watch_id=5)),
    ("watch", {"progress_request": {}}, asks(Method.WATCH_PROGRESS)),
    ("lease/grant", {"TTL": 5, "ID": 7}, asks(Op.LEASE_GRANT, ttl=5, id=7)),
    ("lease/revoke", {"ID": 7}, asks(Op.LEASE_REVOKE, id=7)),
    ("lease/revoke", {"ID": 1e18}, "whole number"),
    ("lease/keepalive", {"ID": 7}, asks(Method.LEASE_KEEP_ALIVE, ids=[7])),
    ("lease/timetolive", {"ID": 7, "keys": True}, asks(Method.LEASE_TIME_TO_LIVE, id=7, keys=True)),
    ("cluster/member/add", {"peerURLs": ["u"], "isLearner": True},
     asks(Method.MEMBER_ADD, peer_urls=["u"], learner=True)),
    ("cluster/member/remove", {"ID": 7}, asks(Method.MEMBER_REMOVE, ids=[7])),
    ("cluster/member/update", {"ID": 7, "peerURLs": ["u"]}, asks(Method.MEMBER_UPDATE, id=7, peer_urls=["u"])),
    ("cluster/member/promote", {"ID": 7}, asks(Method.MEMBER_PROMOTE, id=7)),
    ("cluster/member/list", {"linearizable": True}, asks(Method.MEMBER_LIST, linearizable=True)),
    ("maintenance/alarm", {"action": 2, "memberID": 7, "alarm": 1}, asks(Op.ALARM, action=2, member=7, alarm=1)),
    ("maintenance/alarm", {"memberID": 2}, '"alarms":[{"memberID":"2","alarm":"NOSPACE"}]'),
    ("maintenance/alarm", {"alarm": 2}, '"alarms":[{"memberID":"1","alarm":"CORRUPT"}]'),
    ("maintenance/hashkv", {"revision": 5}, asks(Method.HASH_KV, revision=5)),
    ("maintenance/transfer-leadership", {"targetID": 7}, asks(Method.MOVE_LEADER, id=7)),
    ("auth/authenticate", {"name": "u", "password": "p"}, asks(Method.AUTHENTICATE, user="u", password="p")),
    ("auth/user/add", {"name": "u", "hashedPassword": HASHED}, asks(Op.USER_ADD, user="u", hash=HASH)),
    ("auth/user/add", {"name": "u", "options": {"no_password": True}}, asks(Op.USER_ADD, user="u")),
    ("auth/user/add", {"name": "u"}, asks(Op.USER_ADD, user="u", hash=DUMMY_HASH)),
    ("auth/user/changepw", {"name": "u", "hashedPassword": HASHED}, asks(Op.USER_PASSWORD, user="u", hash=HASH)),
    *((f"auth/user/{call}", {"name": "u", "password": "p"}, asks(Method.PASSWORD_HASH, password="p"))
      for call in ("add", "changepw")),
    ("auth/user/get", {"name": "u"}, asks(Method.USER_GET, user="u")),
    ("auth/user/delete", {"name": "u"}, asks(Op.USER_DELETE, user="u")),
    ("auth/user/grant", {"user": "u", "role": "r"}, asks(Op.USER_GRANT, user="u", role="r")),
    ("auth/user/revoke", {"name": "u", "role": "r"}, asks(Op.USER_REVOKE, user="u", role="r")),
    ("auth/role/add", {"name": "r"}, asks(Op.ROLE_ADD, role="r")),
    ("auth/role/get", {"role": "r"}, asks(Method.ROLE_GET, role="r")),
    ("auth/role/delete", {"role": "r"}, asks(Op.ROLE_DELETE, role="r")),
    ("auth/role/grant", {"name": "r", "perm": KEYS | {"permType": 1}}, asks(Op.ROLE_GRANT, role="r", type=1, **_AB)),
    ("auth/role/grant", {"name": "r", "perm": {"key": B, "range_end": A}}, "invalid auth management"),
    ("auth/role/grant", {"name": "r", "perm": {}}, "invalid auth management"),
    ("auth/role/revoke", KEYS | {"role": "r"}, asks(Op.ROLE_REVOKE, role="r", **_AB)),
    ("lock/lock", {"name": A, "lease": 7}, entering(b"", True)),
    ("lock/unlock", {"key": A}, asks(Op.DELETE_RANGE, key=b"a")),
    ("election/campaign", {"name": A, "lease": 7, "value": B}, entering(b"b", False)),
    ("election/leader", {"name": A}, asks(Op.RANGE, key=b"a/", range_end=b"a0", limit=1, sort_order=1, sort_target=2)),
    ("election/proclaim", {"leader": LEADER, "value": B},
     asks(Op.TXN, compares=_STILL, success=[[1, [b"a/7", b"b", 0, False, False, True]]])),
    ("election/resign", {"leader": LEADER}, asks(Op.TXN, compares=_STILL, success=[[2, [b"a/7"]]])),
    ("election/resign", {"leader": LEADER | {"name": B}}, "does not match its name and lease"),
    ("election/resign", {"leader": LEADER | {"lease": 8}}, "does not match its name and lease"),
]
# fmt: on
GRPC_ROWS: list[tuple[str, list[Any]]] = [
    # JSON has no path for these. Each request has one field, which changes the answer.
    ("/grpc.health.v1.Health/Check", ["x"]),
    *(
        ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", ["", *[None] * place, value])
        for place, value in enumerate(("kv.proto", "etcdserverpb.KV", ["x", 0], "mvccpb.Event", "*"))
    ),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", ["host"]),
]
REFUSED_WHOLE = {"ExtensionRequest"}
"""No message has extensions, so each such request is answered NOT_FOUND."""


def holds(path: str, request: Request, expected: Any) -> bool:
    rig = Rig().post(path, request)
    if isinstance(expected, str):
        return expected in rig.answer
    return expected in [(code, trimmed(code, arguments)) for code, arguments in rig.node.asked]


def fields_in(name: str, message: Request) -> Iterator[tuple[str, Field, Request]]:
    """Yield each field that is given, with the name of its message and the object that holds it."""
    for field in MESSAGES[name]:
        if field.name in message:
            yield name, field, message
            if field.type in MESSAGES:
                for inner in message[field.name] if field.is_repeated else [message[field.name]]:
                    yield from fields_in(field.type, inner)


def variants(path: str, request: Request) -> Iterator[tuple[str, Field, Request, Request]]:
    """Yield a copy of a request for each of its fields, with the object in it that holds the field."""
    for place in range(len(list(fields_in(TAKES[PATHS[path]], request)))):
        copy = deepcopy(request)
        yield *list(fields_in(TAKES[PATHS[path]], copy))[place], copy


def all_fields() -> set[tuple[str, str]]:
    names = list(TAKES.values())
    for name in names:
        names.extend({field.type for field in MESSAGES[name] if field.type in MESSAGES} - set(names))
    return {(name, field.name) for name in set(names) - REFUSED_WHOLE for field in MESSAGES[name]}


@pytest.mark.parametrize(("path", "given", "expected"), ROWS, ids=[row[0] for row in ROWS])
def test_a_request_reaches_the_node_whole_or_is_refused(path: str, given: Request, expected: Any) -> None:
    assert holds(path, given, expected), (Rig().post(path, given).node.asked, Rig().post(path, given).answer)


def test_each_field_of_each_request_has_a_row_that_depends_on_it() -> None:
    proved = {(TAKES[path], MESSAGES[TAKES[path]][len(values) - 1].name) for path, values in GRPC_ROWS}
    for path, request, expected in ROWS:
        for name, field, holder, copy in variants(path, request):
            del holder[field.name]
            if not holds(path, copy, expected):
                proved.add((name, field.name))
    assert not all_fields() - proved


@pytest.mark.parametrize(("path", "values"), GRPC_ROWS)
def test_a_field_that_only_grpc_has_changes_the_answer(channel: grpc.Channel, path: str, values: list[Any]) -> None:
    def answer(values: list[Any]) -> object:
        kind = HANDLERS[path]
        try:
            answered = read(
                kind.response_type, next(channel.stream_stream(path)(iter([write(kind.request_type, values)]), 30))
            )
        except grpc.RpcError as error:
            return error.code()
        return answered[:1] + answered[2:]  # the second field of reflection repeats the request

    if values[-1] == ["x", 0]:
        assert answer(values)[-1][0] == grpc.StatusCode.NOT_FOUND.value[0]  # type: ignore[index]
    else:
        assert answer(values) != answer([])


def test_an_unknown_enum_value_is_refused() -> None:
    tried = set()
    for path, request, _ in ROWS:
        for name, field, holder, copy in variants(path, request):
            for value in (-9, -1, len(ENUMS[field.type]), 2**31 - 1, 2**40, "OTHER") if field.type in ENUMS else ():
                holder[field.name] = [value] if field.is_repeated else value
                rig = Rig().post(path, copy)
                tried.add((name, field.name))
                if field.type == "CompareResult" and value in (4, 2**31 - 1):
                    continue  # It is obeyed as in etcd: see the row compare.unknown-relation.
                assert not rig.node.asked, copy
                assert '"error"' in rig.answer or "cancel_reason" in rig.answer, copy
    assert tried == {(name, one.name) for name, _ in all_fields() for one in MESSAGES[name] if one.type in ENUMS}


def test_a_call_of_etcd_that_is_not_served_is_refused() -> None:
    assert json.loads(Rig().post("maintenance/downgrade", {"action": 1}).answer)["code"] == 12


def test_concatenated_messages_and_oneofs_follow_protobufs_merge_rules() -> None:
    put = write("RequestOp", [None, [b"a"]])
    get = write("RequestOp", [[b"b"]])
    assert read("RequestOp", get + put) == read("RequestOp", put)
    assert read("RequestOp", put + write("RequestOp", [None, [b"", b"v"]]))[1][:2] == [b"a", b"v"]


def test_only_unknown_fields_of_protobuf_are_ignored() -> None:
    put = write("PutRequest", [b"a"])
    for unknown in (b"\x78\x01", b"\x7a\x01a", b"\x7d" + b"\xff" * 4, b"\x79" + b"\xff" * 8):
        assert read("PutRequest", put + unknown) == read("PutRequest", put)
    for lease in (b"\x1a\x01\x07", b"\x19" + bytes(8)):
        with pytest.raises(DecodeError, match="lease of the protobuf message PutRequest has the wrong wire type"):
            read("PutRequest", put + lease)
