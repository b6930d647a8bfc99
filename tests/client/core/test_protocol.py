"""The frames that the client sends, and how it reads the node's frames."""

from __future__ import annotations

from decimal import Decimal
from functools import partial
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import coord
from coord.client.requests import range_arguments
from coord.client.responses import event, key_values
from coord.client.txn import Compare, txn_arguments
from coord.codec import decode, encode
from coord.errors import InvalidArgument, Kind, ProtocolViolation
from coord.limits import CBOR_DEPTH_MAX, CBOR_ITEMS_MAX
from coord.protocol import client_protocol as protocol
from coord.protocol.ops import ServerMessage
from coord.protocol.server_protocol import Refused, Requests, decode_message
from coord.protocol.write_batches import encode_body
from coord.types import CompareResult, CompareTarget, Event, EventType, KeyValue, LeaseId, Revision


def test_writes_are_sent_as_one_byte_string() -> None:
    writes = [(0, 1, None, (b"k", b"v")), (0, 4, None, (7,))]
    frame = protocol.writes_frame([(5, 100), (6, 200)], writes, client=9, low=3)
    kind, client, low, ids, body = decode(frame)
    assert (kind, client, low, ids) == (2, 9, 3, [[5, 100], [6, 200]])
    assert body == encode(writes)
    together = protocol.writes_frame([(5, 100), (6, 100)], writes, client=9, low=3)
    assert decode(together) == [2, 9, 3, [5, 100, 2], body]


def test_hello_names_the_cluster_once_it_is_known() -> None:
    assert decode(protocol.hello("me", 0)) == [0, 1, "me"]
    assert decode(protocol.hello("me", 77)) == [0, 1, "me", 77]


def test_a_frame_that_no_node_would_take_is_not_made() -> None:
    with pytest.raises(InvalidArgument, match="too large"):
        protocol.writes_frame([(1, 1)], [(0, 1, None, (b"k", bytes(2_200_000)))])
    with pytest.raises(InvalidArgument, match="too large"):
        protocol.requests_frame([(1, 20, 1, (bytes(2_200_000),))])


def test_a_frame_may_be_exactly_as_large_as_a_node_allows() -> None:
    for build in (
        partial(protocol.requests_frame, [(1, 20, 1, [b"k"])]),
        partial(protocol.writes_frame, [(1, 1)], [(0, 1, None, (b"k", b"v"))]),
    ):
        frame = build()
        assert build(bytes_max=len(frame)) == frame
        with pytest.raises(InvalidArgument, match="too large"):
            build(bytes_max=len(frame) - 1)


def nested(levels: int) -> list[Any]:
    return [nested(levels - 1)] if levels else []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("largest", "beyond"),
    [
        ([[0] * (CBOR_ITEMS_MAX - 9)], [[0] * (CBOR_ITEMS_MAX - 8)]),
        ([0] * (CBOR_ITEMS_MAX - 8), [0] * (CBOR_ITEMS_MAX - 7)),
        (nested(CBOR_DEPTH_MAX - 3), nested(CBOR_DEPTH_MAX - 2)),
        ([b"k", 2**64 - 1], [b"k", 2**64]),
        ([-(2**64)], [-(2**64) - 1]),
        (["", b"\xc2\x49"], ["", 2**800]),
        ([1.5], [Decimal(1)]),
    ],
    ids=["items", "plain items", "nesting", "positive", "negative", "huge", "tag"],
)
def test_the_client_refuses_exactly_the_requests_that_a_node_cannot_read(largest: Any, beyond: Any) -> None:
    assert type(decode_message(protocol.requests_frame([(1, 20, 1, largest)]))) is Requests
    assert type(decode_message(encode([1, [[1, 20, 1, beyond]]]))) is Refused
    for others in ([], [(2, 20, 1, [b"k", b"l"])]):
        with pytest.raises(InvalidArgument) as refused:
            protocol.requests_frame([(1, 20, 1, beyond), *others])
        assert (refused.value.kind is Kind.REQUEST_TOO_LARGE) == (len(encode(beyond)) > 1000)


def test_a_map_is_refused_in_a_frame_whose_items_a_node_counts() -> None:
    with pytest.raises(InvalidArgument, match="wrong type"):
        protocol.requests_frame([(1, 20, 1, [{}]), (2, 20, 1, [bytes(20_000)])])


def test_a_plain_request_is_not_decoded_to_check_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(protocol, "decode")
    protocol.requests_frame([(1, 20, 1, [b"k"]), (2, 20, 1, range_arguments("k", {"prefix": True, "limit": 9}, 0))])


def test_no_frame_has_more_requests_than_a_node_takes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(protocol, "FRAME_REQUESTS_MAX", 2)
    requests = [(number, 20, 1, [number]) for number in range(5)]
    frames = [decode(frame)[1] for frame in protocol.requests_frames(requests)]
    assert [[request[0] for request in frame] for frame in frames] == [[0, 1], [2, 3], [4]]
    with pytest.raises(InvalidArgument, match="too large"):
        protocol.requests_frame(requests[:3])
    write = (0, 1, None, (b"k", b"v"))
    protocol.writes_frame([(1, 1)] * 2, [write] * 2)
    with pytest.raises(InvalidArgument, match="too large"):
        protocol.writes_frame([(1, 1)] * 3, [write] * 3)


UINT = st.integers(0, 2**64 - 1)
KEYS = st.binary(max_size=300) | st.just(bytes(70_000))
PUTS = st.tuples(UINT, st.just(1), st.none(), st.lists(KEYS, min_size=2, max_size=2))
WRITES = st.tuples(
    UINT, st.integers(0, 9), st.none() | st.lists(UINT), st.lists(st.binary(max_size=9) | UINT, min_size=3)
)


@pytest.mark.slow
@settings(max_examples=50, deadline=None, derandomize=True)
@given(st.lists(st.tuples(PUTS | PUTS | WRITES, UINT, UINT), min_size=1, max_size=40), UINT, UINT)
def test_writes_are_encoded_as_the_codec_encodes_them(writes: list[Any], client: int, low: int) -> None:
    ids = [(request_id, timeout_ms) for _, request_id, timeout_ms in writes]
    body = encode_body([write for write, _, _ in writes])
    sent = [write for write, _, _ in writes]
    first, timeout_ms = ids[0]
    run = [(first + place, timeout_ms) for place in range(len(ids))]
    stated = ids if ids != run or len(ids) == 1 else [first, timeout_ms, len(ids)]
    assert protocol.writes_frame(ids, sent, client, low) == encode([2, client, low, stated, body])
    together = encode([2, client, low, [first, timeout_ms, len(ids)], body])
    assert len(ids) == 1 or protocol.writes_frame(run, sent, client, low) == together


def test_timeouts_are_whole_milliseconds_that_a_node_takes() -> None:
    seconds = [-1, 0, 0.0001, 0.0039, 0.1, 1, 2.5, 5, 1e6, float("inf")]
    sent_ms = [protocol.milliseconds(one) for one in seconds]
    assert sent_ms == [1, 1, 1, 1, 50, 800, 2250, 4700, 600_000, 600_000]


def test_items_of_later_releases_are_ignored() -> None:
    hello = protocol.decode_message(encode([0, 1, 2, 3, "n", "0.2", 4, 5, 6, "new"]))
    assert hello == protocol.ServerHello(1, 2, 3, "n", "0.2", 4, 5, 6)
    frame = protocol.decode_message(encode([1, 2, 3, 4, 5, [[1, 2, None]], "new"]))
    assert frame == protocol.Frame(ServerMessage.REPLIES, 2, 3, 4, 5, [[1, 2, None]])
    assert protocol.decode_message(encode([3, "bye", "new"])) == protocol.ShutdownNotice("bye")
    assert protocol.decode_message(encode([99, "new"])) is None
    pair = KeyValue(b"k", Revision(2), Revision(3), 2, LeaseId(0), b"v")
    as_now = [b"k", 2, 3, 2, 0, b"v"]
    for wire in ([as_now], [[*as_now, "new"]], [as_now, [*as_now, "new"]], []):
        found = key_values(wire)
        assert found == [pair] * len(wire)
        assert all(type(one) is KeyValue for one in found)
    assert event([0, [b"k", 2, 3, 2, 0, b"v", "new"], None, "new"]) == Event(EventType.PUT, pair)


@pytest.mark.slow
def test_a_large_reply_is_not_refused_for_its_items() -> None:
    items = [[number, 1, [[], False, 0]] for number in range(100_000)]
    frame = protocol.decode_message(encode([1, 2, 3, 4, 5, items]))
    assert isinstance(frame, protocol.Frame)
    assert len(frame.items) == 100_000


JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**64), 2**64 - 1) | st.binary(max_size=9) | st.text(max_size=9),
    lambda inner: st.lists(inner, max_size=6),
    max_leaves=20,
)


@pytest.mark.slow
@given(st.binary(max_size=60) | JSON.map(encode))
def test_malformed_input_is_always_a_protocol_violation(data: bytes) -> None:
    try:
        protocol.decode_message(data)
    except ProtocolViolation:
        return


def test_compares_read_like_comparisons() -> None:
    made = [
        (coord.version("k") == 3)._to_wire(),
        (coord.create_revision(b"k") != 0)._to_wire(),
        (coord.mod_revision("k") > 5)._to_wire(),
        (coord.value("k") < b"x")._to_wire(),
        (coord.lease_of("a/", prefix=True) == 0)._to_wire(),
        (coord.value("a", range_end="b") == b"")._to_wire(),
    ]
    assert made == [
        [0, 0, b"k", 3],
        [1, 3, b"k", 0],
        [2, 1, b"k", 5],
        [3, 2, b"k", b"x"],
        [4, 0, b"a/", 0, b"a0"],
        [3, 0, b"a", b"", b"b"],
    ]


def test_a_compare_is_no_truth_value_and_takes_its_own_kind_only() -> None:
    with pytest.raises(TypeError, match="only the cluster can evaluate it"):
        bool(coord.version("k") == 1)
    for wrong in (
        lambda: coord.value("k") == "text",
        lambda: coord.version("k") == b"1",
        lambda: coord.version("k") > True,
    ):
        with pytest.raises(TypeError):
            wrong()
    with pytest.raises(ValueError, match="64 bits"):
        _ = coord.version("k") == 2**63
    with pytest.raises(ValueError, match="not both"):
        coord.version("k", prefix=True, range_end="z")


def test_operations_match_the_schema() -> None:
    compare = Compare(CompareTarget.VERSION, CompareResult.EQUAL, b"k", 0)
    then = [coord.op.put("k", b"v"), coord.op.put("k", b"v", lease=7, prev_kv=True), coord.op.delete("k", prefix=True)]
    orelse = [coord.op.get("k"), coord.op.get("k", limit=2), coord.op.txn(when=[compare])]
    assert txn_arguments([compare], then, orelse) == [
        [[0, 0, b"k", 0]],
        [[1, [b"k", b"v"]], [1, [b"k", b"v", 7, True]], [2, [b"k", b"l", False]]],
        [
            [20, [b"k"]],
            [20, [b"k", b"", 2]],
            [3, [[[0, 0, b"k", 0]], [], []]],
        ],
    ]


def test_a_key_range_is_given_by_prefix_or_by_end() -> None:
    assert range_arguments("", {"prefix": True}, 0) == [b"\0", b"\0"]
    assert range_arguments(b"\xff", {"prefix": True}, 0) == [b"\xff", b"\0"]
    assert range_arguments("a", {"range_end": b"\0"}, 0) == [b"a", b"\0"]
    assert range_arguments("a", {"serializable": True}, 9)[-1] == 9
