"""Header blocks from the package `hpack`, whose encoder uses the table and compresses as clients do."""

from __future__ import annotations

import pytest
from hpack import Encoder
from hypothesis import given
from hypothesis import strategies as st

from coord.transport.http2 import huffman
from coord.transport.http2.frames import ConnectionFault
from coord.transport.http2.hpack import HeaderTable
from coord.transport.http2.request_headers import RequestReader
from coord.transport.http2.response_headers import header_block, trailer_block
from tests.transport.http2.helpers import CALL, HEADERS_OF_CALL

NAMES = st.sampled_from([":path", "grpc-timeout", "token", "te", "content-type"]) | st.text("abcxyz-", min_size=1)
FIELDS = st.tuples(
    NAMES, st.text(st.characters(max_codepoint=255), max_size=300) | st.sampled_from(["", "/", "a" * 3_000])
)


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(st.lists(FIELDS, max_size=20), st.booleans(), st.sampled_from([None, 0, 100, 4_096])), max_size=20
    )
)
def test_blocks_decode_correctly_while_the_dynamic_table_fills_and_shrinks(
    blocks: list[tuple[list[tuple[str, str]], bool, int | None]],
) -> None:
    encoder = Encoder()
    table = HeaderTable()
    for fields, is_compressed, table_bytes in blocks:
        if table_bytes is not None:
            encoder.header_table_size = table_bytes
        raw = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in fields]
        assert table.decode(encoder.encode(raw, huffman=is_compressed)) == fields


@pytest.mark.slow
@given(
    st.lists(st.tuples(*map(st.sampled_from, (["/a/A", "/b/B"], ["x", "y" * 900, "z" * 2_000], ["1S", "2S", "3S"]))))
)
def test_calls_keep_their_own_headers_while_the_dynamic_table_changes(calls: list[tuple[str, str, str]]) -> None:
    encoder = Encoder()
    reader = RequestReader()
    for path, token, timeout in calls:
        fields = HEADERS_OF_CALL | {":path": path, "token": token, "grpc-timeout": timeout}
        request = reader.read(encoder.encode(fields))
        assert isinstance(request, tuple)
        assert (request[0], request[1]["token"], request[2]) == (path, token, int(timeout[0]) * 1_000)


def test_equal_blocks_decode_differently_after_the_dynamic_table_changes() -> None:
    reader = RequestReader()
    newest = CALL + b"\xbe"
    for token in ("a", "b", "a"):
        reader.read(CALL + b"\x40\x05token\x01" + token.encode())
        for _ in range(2):
            request = reader.read(newest)
            assert isinstance(request, tuple)
            assert request[1]["token"] == token


@given(st.binary())
def test_any_bytes_give_fields_or_an_error(block: bytes) -> None:
    table = HeaderTable()
    for _ in range(2):
        try:
            table.decode(block)
        except ConnectionFault:
            return


def test_every_byte_has_its_huffman_code() -> None:
    encoder = Encoder()
    for byte in range(256):
        assert huffman.decode(encoder.huffman_coder.encode(bytes((byte,)) * 3)) == chr(byte) * 3


@pytest.mark.parametrize("data", [b"\xff" * 4, b"\x07\xff", b"\x00"])
def test_invalid_huffman_codes_are_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match="code"):
        huffman.decode(data)


@pytest.mark.parametrize("size", [0, 126, 127, 128, 255, 4_000])
def test_own_blocks_are_read_back(size: int) -> None:
    table = HeaderTable()
    assert table.decode(header_block("x" * size)) == [(":status", "200"), ("content-type", "x" * size)]
    assert table.decode(trailer_block(7, "x" * size))[0] == ("grpc-status", "7")
    assert table.changes == 0
