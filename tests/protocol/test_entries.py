"""Entries of the replicated log are as coord.cddl says."""

from __future__ import annotations

from coord.codec import decode, encode
from coord.protocol.entries import (
    NOTHING,
    Frame,
    HashRequest,
    WritesHeader,
    decode_entry,
    encode_entry,
    encode_hash_request,
    encode_writes,
    read_hash_request,
    read_writes,
)
from coord.protocol.ops import EntryKind, Op, Resolved

from .cddl import Schema


def test_write_entries_match_the_schema_and_round_trip() -> None:
    put = [1, int(Op.PUT), None, [b"k", b"v"]]
    grant = [2, int(Op.LEASE_GRANT), None, [60]]
    bad = [3, 99, None, []]
    # The array's head is longer than necessary. Coord's own clients never encode it like this.
    foreign = b"\x81\x98\x04" + encode(put)[1:]
    resolved = {0: (Resolved.LEASE, 77, 60), 1: (Resolved.REFUSED, ["Unimplemented", "unknown", []])}
    header = WritesHeader(2**64 - 1, 2**63, 128)
    frames = [
        Frame(5, 1, "", NOTHING, foreign, [put]),
        Frame(2**64 - 1, 2, "root", resolved, encode([grant, bad]), [grant, bad]),
        Frame(0, 0, "", NOTHING, b"\xff", None),
    ]
    data = encode_writes(header, frames)
    assert Schema.of_coord().allows("entry", decode(data))
    assert foreign in data
    assert read_writes(*decode_entry(data)[1:]) == (header, frames)


def test_a_hash_request_is_a_no_op_whose_header_names_a_process() -> None:
    request = HashRequest(2**64 - 1, 5, 7)
    data = encode_hash_request(request)
    schema = Schema.of_coord()
    kind, header, body = decode_entry(data)
    assert schema.allows("entry", decode(data))
    assert schema.allows("mark-header", header)
    assert not schema.allows("mark-header", ["other", *header[1:]])
    assert (kind, read_hash_request(header), body) == (EntryKind.NOOP, request, b"")
    # No-ops can also come from a later release or a new leader, or have other contents one day.
    assert read_hash_request([*header, "more"]) == request
    assert read_hash_request(decode_entry(encode_entry(EntryKind.NOOP, None, b""))[1]) is None
    assert read_hash_request(["check"]) is read_hash_request(["other", 1, 2, 3]) is read_hash_request("check") is None
