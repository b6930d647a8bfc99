"""Messages of members survive encoding and decoding, and match peer.cddl. Hostile bytes raise only `DecodeError`."""

from __future__ import annotations

import random
from contextlib import nullcontext
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from coord.codec import decode, encode
from coord.errors import DecodeError
from coord.limits import PEER_FRAME_BYTES_MAX
from coord.protocol.entries import Member
from coord.protocol.peer.checksum import encode_with_checksum
from coord.protocol.peer.frames import decode_frame, encode_frame
from coord.protocol.peer.hello import (
    Hello,
    Namesake,
    Purpose,
    Refusal,
    RefusalCode,
    Welcome,
    decode_answer,
    decode_hello,
    encode_answer,
    encode_hello,
)
from coord.protocol.peer.messages import (
    Append,
    AppendReply,
    BackupBid,
    Call,
    CallReply,
    HashReport,
    Heartbeat,
    HeartbeatReply,
    PeerMessage,
    Propose,
    Proposed,
    ReadIndexReply,
    ReadIndexRequest,
    SpaceReport,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from coord.protocol.peer.release import FIRST, Release
from coord.protocol.peer.rollback_evidence import RollbackEvidence
from coord.protocol.peer.snapshot import (
    SnapshotChunk,
    SnapshotFrame,
    SnapshotHead,
    SnapshotResult,
    decode_snapshot_frame,
    encode_snapshot_frame,
)

from .cddl import Schema

SCHEMA = Schema.of_peers()
MAX = 2**64 - 1
UINTS = st.integers(0, MAX)
IDS = st.integers(1, MAX)
TEXTS = st.text(max_size=8)

MESSAGES: list[PeerMessage] = [
    VoteRequest(7, 8, 3, 10, 2, is_pre=True),
    VoteReply(7, 8, 3, True, "the leader was heard 40 ms ago"),
    VoteReply(7, 8, 3, False),
    Append(7, 8, 4, 0, 0, 0, []),
    Append(7, 8, 9, 10, 2, 5, [(11, 2, b"a"), (12, 2, b""), (13, 9, b"x" * 5_000)]),
    Append(7, 8, MAX, MAX - 1, MAX, MAX, [(MAX, MAX, b"the last")]),
    AppendReply(7, 8, 4, 12, is_rejected=True, hint_index=3, hint_term=1),
    Heartbeat(7, 8, 4, 12, MAX),
    HeartbeatReply(7, 8, 4, 5, True),
    ReadIndexRequest(7, 8, 4, 1 << 41),
    ReadIndexReply(7, 8, 4, 1 << 41, 12),
    TimeoutNow(7, 8, 4),
    Propose(7, 8, [(1 << 40, b"one"), (2, b"two")]),
    Proposed(7, 8, [(1, 4, 13), (2, 0, 0)], 8),
    Call(7, 8, 6, 53, 5_000, [9, b"k", None, [True]]),
    CallReply(7, 8, 6, b"\x01"),
    CallReply(7, 8, 6, None, ["NotFound", "etcdserver: member not found", []], is_unhandled=True),
    SpaceReport(7, 8, 5_000_000, MAX, True),
    HashReport(7, 8, 90, [1, MAX, 0, 5]),
    HashReport(7, 8, 90, []),
    BackupBid(7, 8, True),
]
MEMBER = Member(9, "n3", ("http://n3:7380",), (), True, 0, True)
EVIDENCE = RollbackEvidence((2, 90), (3, 100), True, (5, 6), ((8, 21, (2, 80)),), 4, True, (2, 85))
HELLO = Hello(5, 0, 7, ("http://n1:7380",), 11, 1, 12, 8, "n1", ("http://n1:7379",), 100, evidence=EVIDENCE)
WELCOME = Welcome(99, 8, 7, (MEMBER, Member(8, "", (), (), incarnation=4)), 21, 3, 22, 0, evidence=EVIDENCE)
SNAPSHOT: list[SnapshotFrame] = [
    SnapshotHead(7, 8, 4, 100, 3, 5_000_000),
    SnapshotChunk(4096, b"x"),
    SnapshotChunk(1 << 40, bytes(70_000)),
    SnapshotResult(""),
]


def test_schema_defines_every_name_it_uses() -> None:
    assert SCHEMA.undefined() == set()


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_a_message_survives_a_round_trip(message: PeerMessage) -> None:
    frame = encode_frame([message])
    assert SCHEMA.allows("messages", decode(frame))
    assert decode_frame(frame) == [message]


def test_a_frame_carries_messages_in_order() -> None:
    frame = encode_frame(MESSAGES)
    assert SCHEMA.allows("peer-message", decode(frame))
    assert decode_frame(frame) == MESSAGES
    assert encode(decode(frame)) == frame, "what members send is deterministic"


entries = st.lists(st.tuples(st.integers(1, 3), st.binary(max_size=20)), max_size=20)


@pytest.mark.slow
@given(previous=st.integers(0, 1 << 40), term=st.integers(3, MAX), items=entries)
def test_entries_keep_index_term_and_bytes(previous: int, term: int, items: list[tuple[int, bytes]]) -> None:
    terms = sorted(entry_term for entry_term, _ in items)
    placed = [(previous + 1 + place, terms[place], data) for place, (_, data) in enumerate(items)]
    message = Append(1, 2, term, previous, 0, previous, placed)
    assert decode_frame(encode_frame([message])) == [message]


def test_a_hello_with_the_short_evidence_of_release_0_2_decodes_and_names_its_release() -> None:
    old = evolve(HELLO, release=Release("0.2.0", 2))
    sent = decode(encode_hello(old))[:18]
    sent[16] = [2, 90, 3, 100, True, [5], [[8, 21, 80]]]
    assert decode_hello(encode(sent)) == evolve(old, evidence=None)


@pytest.mark.parametrize(("message", "missing"), [([8, 4], "pins"), ([11, 6, 53, 5_000, []], "user")])
def test_a_message_without_a_field_that_every_member_sends_is_malformed(message: list[Any], missing: str) -> None:
    with pytest.raises(DecodeError, match=f"is missing the field '{missing}'"):
        decode_frame(encode_with_checksum([3, 7, 8, [message]]))


def test_a_refusal_can_carry_its_senders_evidence() -> None:
    refusal = Refusal(RefusalCode.RETURNING, "wait", EVIDENCE)
    assert SCHEMA.allows("refusal", decode(encode_answer(refusal)))
    assert decode_answer(encode_answer(refusal)) == refusal


def test_items_of_a_newer_release_are_ignored() -> None:
    frame = decode(encode_frame(MESSAGES))
    frame.append("more")
    for item in frame[3]:
        item.append({"more": 1})
    assert decode_frame(encode(frame)) == MESSAGES
    assert decode_hello(encode([*decode(encode_hello(HELLO)), 1])) == HELLO
    assert decode_answer(encode([*decode(encode_answer(WELCOME)), 1])) == WELCOME


CHECKED = pytest.mark.parametrize(
    ("data", "read"),
    [
        (encode_frame(MESSAGES), decode_frame),
        (encode_hello(HELLO), decode_hello),
        (encode_answer(WELCOME), decode_answer),
    ],
    ids=["messages", "hello", "welcome"],
)


@pytest.mark.slow
@CHECKED
def test_every_flipped_bit_is_noticed(data: bytes, read: Any) -> None:
    for bit in range(8 * len(data)):
        with pytest.raises(DecodeError):
            read((int.from_bytes(data) ^ 1 << bit).to_bytes(len(data)))


@CHECKED
def test_only_the_handshake_decodes_without_a_checksum(data: bytes, read: Any) -> None:
    """A release that sends none is refused in the handshake, with a reason."""
    with pytest.raises(DecodeError, match="no checksum") if read is decode_frame else nullcontext():
        assert read(encode(decode(data)[:-1])) == read(data)


def frame_of(*items: Any) -> bytes:
    return encode([3, 7, 8, list(items)])


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"", "malformed CBOR"),
        (encode(1), "a frame must be an array, not the integer 1"),
        (encode([3, 7]), "a frame is missing the field 'receiver'"),
        (encode([3, -1, 8, []]), "'sender' of a frame must be between 0 and 2.64-1"),
        (encode([3, True, 8, []]), "'sender' of a frame must be an unsigned integer, not a boolean"),
        (encode([9, 7, 8, [[8, 1]]]), r"expected a frame of messages \(kind 3\), but got kind 9"),
        (frame_of(), "peer frame: it contains no messages"),
        (frame_of(7), "a peer message must be an array"),
        (frame_of([]), "a peer message must be an array"),
        (frame_of([16]), "does not support peer messages of kind 16"),
        (frame_of([14, 90, [1, -1]]), "state-report's hashes must be between 0"),
        (frame_of([[]]), r"does not support peer messages of kind \[\]"),
        (frame_of([4, 1, 2]), "heartbeat is missing the field 'round'"),
        (frame_of([4, 1, 2, 3.0]), "'round' of heartbeat must be an unsigned integer, not a float"),
        (frame_of([2, 4, 10, 2, 5, [2], [b"a"]]), "pairs of term and count"),
        (frame_of([2, 4, 10, 2, 5, [2, 2], [b"a"]]), "add up to its 1 entries"),
        (frame_of([2, 4, 10, 2, 5, [2, 1, 3, 0], [b"a"]]), "each with a count"),
        (frame_of([2, 4, 10, 3, 5, [2, 1], [b"a"]]), "ascending order between 3 and 4"),
        (frame_of([2, 4, 10, 2, 5, [5, 1], [b"a"]]), "ascending order between 2 and 4"),
        (frame_of([2, 4, 10, 2, 5, [4, 1, 3, 1], [b"a", b"b"]]), "must be in ascending order"),
        (frame_of([2, 4, 10, 2, 5, [2, 1], ["a"]]), "append's entries must be of type bytes, not str"),
        (frame_of([2, 4, 10, 2, 5, [2, -1], []]), "append's terms must be between 0"),
        (frame_of([2, MAX, MAX, 2, 5, [2, 1], [b""]]), "beyond the highest possible log index"),
        (frame_of([9, [1], []]), "1 proposal numbers for 0 entries"),
        (frame_of([9, [None], [b""]]), "propose's numbers must be of type int, not NoneType"),
        (frame_of([10, 0, [[1, 2]]]), "must be an array of 3 items"),
        (frame_of([10, 0, [[1, 2, MAX], [1, 2, b""]]]), "must be of type int, not bytes"),
        (frame_of([11, 1, 50, 0, b"", ""]), "'arguments' of call must be an array"),
        (frame_of([12, 1, False]), "its result field or its error field is missing"),
        (frame_of([12, 1, False, None, None]), "either a result or an error"),
        (frame_of([12, 1, False, b"", ["a", "b", []]]), "either a result or an error"),
        (frame_of([12, 1, False, "x", None]), "must be a byte string"),
        (
            frame_of([12, 1, False, None, ["a", 1, []]]),
            "'text' of the error in the peer message 'call-reply' must be text",
        ),
    ],
)
def test_a_malformed_frame_gets_a_clear_error(data: bytes, text: str) -> None:
    with pytest.raises(DecodeError, match=text):
        decode_frame(data)


hellos = st.builds(
    Hello, UINTS, UINTS, UINTS, st.lists(TEXTS, max_size=3).map(tuple), IDS, UINTS, IDS, UINTS, TEXTS,
    st.lists(TEXTS, max_size=3).map(tuple), UINTS, st.sampled_from(Purpose),
    listen_urls=st.lists(TEXTS, max_size=3).map(tuple),
    namesakes=st.lists(st.builds(Namesake, IDS, UINTS, IDS, TEXTS), max_size=2).map(tuple),
)  # fmt: skip


@pytest.mark.slow
@given(hellos)
def test_a_hello_survives_a_round_trip(hello: Hello) -> None:
    data = encode_hello(hello)
    assert SCHEMA.allows("hello", decode(data))
    assert decode_hello(data) == hello


def test_a_hello_of_the_first_release_is_understood() -> None:
    """It has neither listen URLs nor namesakes. It must decode, so that its refusal can name the remedy."""
    first = decode(encode_hello(HELLO))[:14]
    assert SCHEMA.allows("hello", first)
    assert decode_hello(encode(first)) == evolve(HELLO, evidence=None, release=FIRST)


@pytest.mark.parametrize("answer", [WELCOME, *(Refusal(code, "do this") for code in RefusalCode)], ids=str)
def test_an_answer_survives_a_round_trip(answer: Welcome | Refusal) -> None:
    data = encode_answer(answer)
    assert SCHEMA.allows("peer-message", decode(data))
    assert decode_answer(data) == answer


def test_a_refusal_for_an_unknown_reason_is_temporary() -> None:
    answer = decode_answer(encode([2, 2, "too-young", "wait"]))
    assert answer == Refusal(RefusalCode.NOT_READY, "wait")
    assert not answer.code.is_final


@pytest.mark.parametrize(
    ("items", "text"),
    [
        ([1, *range(13)], "'peer URLs' of the hello must be an array"),
        (
            [3, 1, 0, 0, 0, [], 1, 1, 1, 0, "", [], 0, 0],
            "must begin with a handshake .hello., but began with a frame of kind 3, version 1",
        ),
        ([0, 0, 0, 0, 0, [], 1, 1, 1, 0, "", [], 0, 0], "but began with a frame of kind 0, version 0"),
        (
            [0, 1, 0, 0, 0, [], 1, 1, 1, 0, "", [], 0, 9],
            r"does not support the type of peer connection .*\(purpose 9\)",
        ),
        ([0, 1, 0, 0, 0, [7], 1, 1, 1, 0, "", [], 0, 0], "a URL of the hello must be a string, not the integer 7"),
        ([0, 1, 0, 0, 0, [], 1, 1, 1, 0, "", [], 0, 0, [], [[1, 1, 1]]], "a claimant is missing the field 'address'"),
    ],
)
def test_a_malformed_hello_gets_a_clear_error(items: list[Any], text: str) -> None:
    with pytest.raises(DecodeError, match=text):
        decode_hello(encode(items))


@pytest.mark.parametrize(
    ("items", "text"),
    [
        (7, "the welcome must be an array"),
        ([], "the welcome is missing the field 'kind'"),
        ([2, 1, "x"], "the refusal is missing the field 'text'"),
        ([0, 1, 0, 0, 0, [], 1, 1, 1, 0], r"\(welcome\), but got a frame of kind 0"),
        ([1, 1, 0, 0, 0, [[1]], 1, 1, 1, 0], "a member is missing the field 'name'"),
        ([1, 1, 0, 0, 0, [0] * 1_001, 1, 1, 1, 0], "lists 1001 members"),
    ],
)
def test_a_malformed_answer_gets_a_clear_error(items: Any, text: str) -> None:
    with pytest.raises(DecodeError, match=text):
        decode_answer(encode(items))


@pytest.mark.parametrize("frame", SNAPSHOT, ids=lambda frame: type(frame).__name__)
def test_a_snapshot_frame_survives_a_round_trip(frame: SnapshotFrame) -> None:
    data = encode_snapshot_frame(frame)
    assert data == encode(decode(data)), "it is deterministic"
    assert SCHEMA.allows("peer-message", decode(data))
    assert decode_snapshot_frame(data) == frame


@pytest.mark.parametrize(
    ("items", "text"),
    [
        (7, "unknown kind during a snapshot transfer: the kind is the integer 7"),
        ([3], "unknown kind during a snapshot transfer: the kind is the integer 3"),
        ([None], "unknown kind during a snapshot transfer: the kind is null"),
        ([5, 1], "a frame of kind 5 is missing the field 'data'"),
        ([5, 1, "x"], "'data' of a frame of kind 5 must be a byte string"),
    ],
)
def test_a_malformed_snapshot_frame_gets_a_clear_error(items: Any, text: str) -> None:
    with pytest.raises(DecodeError, match=text):
        decode_snapshot_frame(encode(items))


DECODERS = (decode_frame, decode_hello, decode_answer, decode_snapshot_frame)


@pytest.mark.slow
@settings(max_examples=300)
@given(st.binary(max_size=200))
def test_hostile_bytes_raise_only_decode_errors(data: bytes) -> None:
    for decoder in DECODERS:
        with pytest.raises(DecodeError):
            decoder(data)


items = st.recursive(
    st.none() | st.booleans() | st.integers(-MAX, MAX) | st.floats() | st.binary(max_size=3) | TEXTS,
    lambda inner: st.lists(inner, max_size=7),
    max_leaves=20,
)


@pytest.mark.nightly
@pytest.mark.slow
@settings(max_examples=300)
@given(st.integers(-1, 14), st.lists(items, max_size=7))
def test_hostile_items_are_refused_or_decoded(kind: int, rest: list[Any]) -> None:
    try:
        (message,) = decode_frame(frame_of([kind, *rest]))
    except DecodeError:
        return
    assert decode_frame(encode_frame([message])) == [message]


def test_mutated_frames_are_refused_or_decoded() -> None:
    rng = random.Random(5)
    frames = [(decode_frame, encode_frame(MESSAGES)), (decode_hello, encode_hello(HELLO))]
    frames += [(decode_answer, encode_answer(WELCOME)), (decode_snapshot_frame, encode_snapshot_frame(SNAPSHOT[0]))]
    for decoder, frame in frames:
        for _ in range(400):
            changed = bytearray(frame)
            for _ in range(rng.randint(1, 3)):
                changed[rng.randrange(len(changed))] = rng.randrange(256)
            try:
                decoder(bytes(changed[: rng.randint(1, len(changed))]))
            except DecodeError:
                continue


def test_a_frame_of_many_empty_arrays_is_refused_before_it_takes_memory() -> None:
    """A frame of the largest size could hold fifty million empty arrays, which would need gigabytes of memory."""
    bomb = b"\x84\x03\x07\x08" + b"\x9a\x02\x00\x00\x00" + b"\x80" * (1 << 25)
    assert len(bomb) < PEER_FRAME_BYTES_MAX
    with pytest.raises(DecodeError, match="more than 262144 items"):
        decode_frame(bomb)
