"""Unary calls of etcd's clients, made with Google's gRPC library to a real node."""

from __future__ import annotations

from typing import Any

import grpc
import pytest

from coord.etcd.encoding.protobuf import read, write
from tests.etcd.conftest import Ask

FUTURE = "etcdserver: mvcc: required revision is a future revision"


@pytest.mark.slow
def test_a_pair_is_put_read_changed_and_deleted(ask: Ask) -> None:
    header, before = ask("KV/Put", b"a", b"1")
    assert all(header)
    assert before is None
    first = header[2]
    header, before = ask("KV/Put", b"a", b"2", 0, True)
    assert before == [b"a", first, first, 1, b"1", 0]
    header, pairs, more, count = ask("KV/Range", b"a")
    assert (header[2], pairs, more, count) == (first + 1, [[b"a", first, first + 1, 2, b"2", 0]], False, 1)
    assert ask("KV/Range", b"a", b"", 0, first)[1][0][4] == b"1"
    assert ask("KV/DeleteRange", b"a", b"", True)[1:] == [1, [[b"a", first, first + 1, 2, b"2", 0]]]
    assert ask("KV/Range", b"a")[1:] == [[], False, 0]


@pytest.mark.slow
def test_transactions_with_every_kind_of_operation(ask: Ask) -> None:
    put = [None, [b"t/1", b"x", 0, False, False, False], None, None]
    absent = [0, 1, b"t/1", None, 0, None, None, None, b""]
    nested = [None, None, None, [[], [put], []]]
    ranged = [[b"t/", b"t0", *[0] * 4, *[False] * 3, *[0] * 4], None, None, None]
    deleted = [None, None, [b"t/1", b"", True], None]
    _, succeeded, results = ask("KV/Txn", [absent], [nested], [ranged])
    assert succeeded
    assert results[0][3][2][0][1] is not None
    _, succeeded, results = ask("KV/Txn", [absent], [nested], [ranged, deleted])
    assert not succeeded
    assert [pair[0] for pair in results[0][0][1]] == [b"t/1"]
    assert results[1][2][1] == 1


def test_leases_and_their_attached_keys(ask: Ask) -> None:
    _, lease, ttl_s, error = ask("Lease/LeaseGrant", 60)
    assert (ttl_s, error) == (60, "")
    ask("KV/Put", b"leased", b"", lease)
    _, found, left_s, granted_s, keys = ask("Lease/LeaseTimeToLive", lease, True)
    assert (found, granted_s, keys) == (lease, 60, [b"leased"])
    assert 50 < left_s <= 60
    assert [lease] in ask("Lease/LeaseLeases")[1]
    ask("Lease/LeaseRevoke", lease)
    assert ask("KV/Range", b"leased")[3] == 0
    assert ask("Lease/LeaseTimeToLive", lease)[1:] == [lease, -1, 0, []]


def test_member_list_and_status_describe_the_cluster(ask: Ask) -> None:
    header, (member,) = ask("Cluster/MemberList", True)
    assert (member[0], member[1]) == (header[1], "n1")
    assert header[2] == 0, "members have no revision"
    status = ask("Maintenance/Status")
    assert status[3] == header[1]
    assert status[2] > 0
    assert status[10] == status[1], "etcdctl shows the version of the store"
    assert status[12] == [False, ""]
    ask("KV/Put", b"hashed", b"")  # the hash of an empty store is 0
    assert ask("Maintenance/HashKV")[1]
    assert ask("Maintenance/Hash")[1] == ask("Maintenance/HashKV")[1]


def test_there_are_no_users(channel: grpc.Channel) -> None:
    answer = channel.unary_unary("/etcdserverpb.Auth/AuthStatus")(b"", timeout=30)
    assert read("AuthStatusResponse", answer)[1:] == [False, 1]


def test_an_alarm_is_activated_listed_and_deactivated(ask: Ask) -> None:
    member = ask("Maintenance/Status")[3]
    no_space = [[member, 1]]
    assert ask("Maintenance/Alarm", 1, member, 1)[1] == no_space
    assert ask("Maintenance/Alarm")[1] == no_space
    assert ask("Maintenance/Alarm", 2, member, 1)[1] == no_space
    assert ask("Maintenance/Alarm")[1] == []


@pytest.mark.parametrize(
    ("method", "fields", "code", "text"),
    [
        ("KV/Put", [b"", b""], grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: key is not provided"),
        ("KV/Range", [b"a", b"", 0, 1 << 40], grpc.StatusCode.OUT_OF_RANGE, FUTURE),
        ("KV/Txn", [[], [[None] * 4], []], grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: key not found"),
        ("Lease/LeaseRevoke", [7], grpc.StatusCode.NOT_FOUND, "etcdserver: requested lease not found"),
        ("Cluster/MemberRemove", [7], grpc.StatusCode.NOT_FOUND, "etcdserver: member not found"),
    ],
)  # fmt: skip
def test_error_texts_equal_etcds(ask: Ask, method: str, fields: list[Any], code: grpc.StatusCode, text: str) -> None:
    with pytest.raises(grpc.RpcError) as caught:
        ask(method, *fields)
    assert (caught.value.code(), caught.value.details()) == (code, text)


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("/etcdserverpb.KV/Nothing", "unknown method Nothing for service etcdserverpb.KV"),
        ("/other.Service/Call", "unknown service other.Service"),
    ],
)
def test_unknown_calls(channel: grpc.Channel, path: str, text: str) -> None:
    with pytest.raises(grpc.RpcError) as caught:
        channel.unary_unary(path)(b"", timeout=30)
    assert (caught.value.code(), caught.value.details()) == (grpc.StatusCode.UNIMPLEMENTED, text)


def test_a_malformed_message_fails_only_its_call(channel: grpc.Channel, ask: Ask) -> None:
    with pytest.raises(grpc.RpcError) as caught:
        channel.unary_unary("/etcdserverpb.KV/Put")(write("PutRequest", [b"a", b"1"])[:-1], timeout=30)
    assert caught.value.code() is grpc.StatusCode.INTERNAL
    ask("KV/Put", b"a", b"1")


@pytest.mark.parametrize(
    ("method", "text"),
    [
        ("AuthEnable", "etcdserver: root user does not exist"),
        ("UserGet", "etcdserver: user name not found"),
        ("RoleGet", "etcdserver: role name not found"),
        ("UserAdd", "etcdserver: user name is empty"),
    ],
)
def test_there_are_no_users_and_roles(channel: grpc.Channel, method: str, text: str) -> None:
    with pytest.raises(grpc.RpcError) as error:
        channel.unary_unary(f"/etcdserverpb.Auth/{method}")(b"", timeout=30)
    assert error.value.details() == text
    assert channel.unary_unary("/etcdserverpb.Auth/UserList")(b"", timeout=30)


def test_responses_have_no_header_where_etcds_have_none(channel: grpc.Channel, ask: Ask) -> None:
    member = ask("Maintenance/Status")[3]
    assert channel.unary_unary("/etcdserverpb.Maintenance/MoveLeader")(write("MoveLeaderRequest", [member]), 30) == b""
    assert channel.unary_unary("/etcdserverpb.Maintenance/Defragment")(b"", timeout=30) == b""


@pytest.mark.slow
def test_a_range_of_any_size_equals_its_pages(channel: grpc.Channel, ask: Ask) -> None:
    """Large ranges are read in pages, so that the node can do other work in between."""
    for at in range(0, 3000, 100):
        puts = [
            [None, [b"many/%04d" % key, b"v" * 200, 0, False, False, False], None, None] for key in range(at, at + 100)
        ]
        ask("KV/Txn", [], puts, [])
    pages = []
    key = b"many/"
    while key:
        _, pairs, more, _ = ask("KV/Range", key, b"many0", 100)
        pages += pairs
        key = pairs[-1][0] + b"\0" if more else b""
    assert len(pages) == 3000
    assert ask("KV/Range", b"many/", b"many0")[1:] == [pages, False, 3000]
    assert ask("KV/Range", b"many/", b"many0", 2000)[1:] == [pages[:2000], True, 3000]


def test_a_cancelled_large_range_does_not_affect_other_calls(ask: Ask, channel: grpc.Channel) -> None:
    for part in range(30):
        puts = [[None, [b"given_up/%d/%d" % (part, n), bytes(100), 0, *[False] * 3], None, None] for n in range(100)]
        ask("KV/Txn", [], puts, [])
    read_all = channel.unary_unary("/etcdserverpb.KV/Range")
    calls = [read_all.future(write("RangeRequest", [b"given_up/", b"given_up0"]), timeout=60) for _ in range(10)]
    for call in calls[::2]:
        call.cancel()
    for call in calls[1::2]:
        assert read("RangeResponse", call.result())[3] == 3000
