"""The table of request fields is complete and equals etcd's schema. It also gives the keys that a request accesses."""

from __future__ import annotations

from typing import Any

import pytest

from coord.etcd.encoding.schema import MESSAGES
from coord.protocol.ops import Method, Op
from coord.protocol.requests import SHAPES, Access, Privilege, accessed

KEY = (b"k", b"k\0")
READ = Access.READ
WRITE = Access.WRITE


def test_every_request_is_in_the_table() -> None:
    assert set(SHAPES) == {*map(int, Op), *map(int, Method)}


def test_every_request_declares_its_required_permission() -> None:
    """`Shape` has no default for this, so none is forgotten. What shows or changes nothing of others is for anybody."""
    assert all(isinstance(shape.privilege, Privilege) for shape in SHAPES.values())
    free = {shape.name for shape in SHAPES.values() if shape.privilege is Privilege.ANYBODY}
    assert free == {"watch_cancel", "watch_progress", "cancel", "auth_status", "authenticate"}
    for shape in SHAPES.values():
        assert shape.access is None or shape.privilege is Privilege.KEYS, shape.name


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (Op.PUT, "PutRequest"),
        (Op.DELETE_RANGE, "DeleteRangeRequest"),
        (Op.RANGE, "RangeRequest"),
        (Op.COMPACT, "CompactionRequest"),
        (Op.LEASE_REVOKE, "LeaseRevokeRequest"),
        (Method.LEASE_TIME_TO_LIVE, "LeaseTimeToLiveRequest"),
        (Method.MEMBER_LIST, "MemberListRequest"),
    ],
)
def test_what_etcd_s_clients_send_is_passed_on_as_it_is(code: int, message: str) -> None:
    ours = [field.name.lower() for field in SHAPES[code].fields if field.name not in ("min_revision", "add")]
    assert ours == [field.name.lower() for field in MESSAGES[message]]


@pytest.mark.parametrize(
    ("code", "arguments", "keys"),
    [
        (Op.RANGE, [b"k"], [(READ, KEY)]),
        (Op.RANGE, [b"k", b"\0"], [(READ, (b"k", None))]),
        (Op.PUT, [b"k", b"value"], [(WRITE, KEY)]),
        (Op.PUT, [b"k", b"", 0, True], [(WRITE, KEY), (READ, KEY)]),
        (Op.PUT, [b"k", b"", 0, False, True], [(WRITE, KEY), (READ, KEY)]),
        (Op.DELETE_RANGE, [b"a", b"b"], [(WRITE, (b"a", b"b"))]),
        (Op.DELETE_RANGE, [b"a", b"b", True], [(WRITE, (b"a", b"b")), (READ, (b"a", b"b"))]),
        (Method.WATCH_CREATE, [b"k"], [(READ, KEY)]),
        (Method.STATUS, [], []),
        (
            Op.TXN,
            [[[0, 0, b"k", 1]], [[Op.PUT, [b"a", b""]]], [[Op.TXN, [[], [[Op.RANGE, [b"b"]]], []]]]],
            [(READ, KEY), (WRITE, (b"a", b"a\0")), (READ, (b"b", b"b\0"))],
        ),
    ],
)
def test_the_keys_of_a_request(code: int, arguments: list[Any], keys: list[Any]) -> None:
    assert list(accessed(code, arguments)) == keys
