"""Archive files: what was written is read back, and anything else is named by its place."""

from __future__ import annotations

from io import BytesIO

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.codec import encode
from coord.errors import DamageError, DataDirError
from coord.wal.archive.file import MAGIC, ArchiveFile, EntryChunk, Origin, _frame, encode_chunk, encode_head

ORIGIN = Origin(2**64 - 1, 7)
FIRST = EntryChunk(1_700_000_000_000, 5, (2, 0), [(7, 3, b"one"), (8, 3, b""), (9, 4, b"three" * 100)])
SECOND = EntryChunk(1_700_000_001_000, 6, (4, 2**32 - 1), [(12, 4, b"four")])
HEAD = encode_head(ORIGIN)
WHOLE = HEAD + encode_chunk(FIRST) + encode_chunk(SECOND)


def read(data: bytes) -> tuple[Origin, list[EntryChunk], str]:
    """Return the origin, the good chunks, and what is wrong behind them."""
    file = ArchiveFile(BytesIO(data).read, "a.archive")
    origin = file.origin()
    found = []
    try:
        for chunk in file.chunks():
            found.append(chunk)
    except DamageError as error:
        return origin, found, str(error)
    assert file.offset == len(data)
    return origin, found, ""


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(1, 2**60), st.binary(max_size=300)), min_size=1), st.integers(1, 2**60))
def test_a_chunk_is_read_as_it_was_written(entries: list[tuple[int, bytes]], first: int) -> None:
    chunk = EntryChunk(1, 2, (3, 4), [(index, term, data) for index, (term, data) in enumerate(entries, first)])
    assert read(HEAD + encode_chunk(chunk)) == (ORIGIN, [chunk], "")


def test_each_truncation_keeps_the_earlier_chunks_and_reports_its_offset() -> None:
    assert read(WHOLE) == (ORIGIN, [FIRST, SECOND], "")
    ends = [len(HEAD), len(HEAD + encode_chunk(FIRST)), len(WHOLE)]
    for size in range(len(HEAD), len(WHOLE)):
        _, found, error = read(WHOLE[:size])
        good = sum(end <= size for end in ends) - 1
        assert found == [FIRST, SECOND][:good]
        assert error == ("" if size in ends else cut_at(ends[good]))


def cut_at(offset: int) -> str:
    return f"the archive file a.archive is corrupt from offset {offset} on: the chunk at that offset is truncated"


def test_each_changed_byte_is_found() -> None:
    for place in range(len(WHOLE)):
        changed = bytearray(WHOLE)
        changed[place] ^= 0x10
        if place < len(HEAD):
            with pytest.raises(
                DamageError, match=r"a\.archive (is not a coord archive file|is corrupt from offset 15)"
            ):
                read(bytes(changed))
            continue
        _, found, error = read(bytes(changed))
        is_second = place >= len(HEAD + encode_chunk(FIRST))
        assert found == ([FIRST] if is_second else [])
        assert f"from offset {len(HEAD + encode_chunk(FIRST)) if is_second else len(HEAD)} on" in error


def test_earlier_entries_behind_later_ones_are_damage() -> None:
    _, found, error = read(HEAD + encode_chunk(SECOND) + encode_chunk(FIRST))
    assert found == [SECOND]
    assert error.endswith("malformed: its log entries are out of order")


@pytest.mark.parametrize(
    "payload",
    [
        encode([1, 2, 3, [4, 5], [[1, 2**60]], bytes([0, 0, 0, 1]), b"x"]),
        encode([1, 2, 3, [4, 5], [[1, 1]], bytes([0, 0, 0, 9]), b"x"]),
        encode([1, 2, 3, [4, 5], [], b"", b""]),
        encode([1, 2, 3]),
        encode(7),
        b"\xff",
    ],
)
def test_a_wrong_chunk_with_a_right_checksum_is_damage(payload: bytes) -> None:
    assert f"from offset {len(HEAD)} on: the chunk at that offset is malformed" in read(HEAD + _frame(payload))[2]


def test_foreign_files_and_later_formats_get_different_errors() -> None:
    for data, why in ((b"", "is empty"), (b"coord-snapshot\r\n" * 9, "is not a coord archive file")):
        with pytest.raises(DamageError, match=f"a.archive {why}"):
            read(data)
    with pytest.raises(
        DataDirError, match=r"a.archive has archive format 2, but this release supports only formats up to 1: upgrade"
    ):
        read(MAGIC + _frame(encode(["head", 2, 1, 1, "new"])))
    with pytest.raises(DamageError, match=r"offset 15 on: the chunk at that offset is not a valid file header"):
        read(MAGIC + _frame(encode(["tail", 1, 1, 1])))
    with pytest.raises(DamageError, match=r"offset 15 on: the chunk at that offset is not a valid file header"):
        read(MAGIC)
