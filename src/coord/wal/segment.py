"""Segments, the files of the log: their names, headers and contents.

A segment has a fixed size. A header of one block comes first, then batches, then whatever the file held before. The
header is written once, when the segment is started. It repeats what would be lost with the release of earlier segments:
term, vote, commit, and the end of the log.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from typing import Final

from attrs import field, frozen
from crc32c import crc32c

from coord.errors import DamageError, DataDirError
from coord.limits import MIB, WAL_BLOCK_BYTES
from coord.raft.types import HardState
from coord.remedies import Remedy, advice, joined
from coord.wal.batch import Batch, MalformedBatch, names_segment, read_batch

FORMAT_VERSION: Final = 1
TEMPORARY_SUFFIX: Final = ".tmp"
"""Files with this suffix are not part of the log, whatever they hold (S5)."""

_MAGIC: Final = b"coordWAL"
_CRC_END: Final = len(_MAGIC) + 4
_START: Final = struct.Struct("<8sII")
"""Magic, the CRC32C of the rest of the block, and the format version. These stay the same in all future versions."""
_FIELDS: Final = struct.Struct("<QQQIIQQQQQQ")
_NAME: Final = re.compile(r"([0-9a-f]{16})\.wal")
_SPARE_NAME: Final = re.compile(r"spare-([0-9a-f]{8})\.tmp")

REMEDY: Final = joined(
    "Do not edit or remove the log's files: acknowledged writes would be lost. ",
    advice(
        Remedy.REPLACE_DAMAGED_LOG,
        "Restore this member from the others only while they have a leader: remove it from the cluster, move its data "
        "directory aside, and add it again. If it is the only member, move the directory aside and restore a backup.",
    ),
)


def damage(path: object, offset: int, found: str) -> DamageError:
    """Return the error for damaged bytes: where they are, what is wrong, and what to do."""
    return DamageError(joined(f"the write-ahead log is corrupt at {path}, offset {offset}: {found}. ", REMEDY))


def segment_name(number: int) -> str:
    """Return the file name of a segment."""
    return f"{number:016x}.wal"


def segment_number(name: str) -> int | None:
    """Return the number of the segment with this file name, or None for other files."""
    match = _NAME.fullmatch(name)
    return int(match[1], 16) if match else None


def spare_name(number: int) -> str:
    """Return the name of a spare file, which is not part of the log."""
    return f"spare-{number:08x}{TEMPORARY_SUFFIX}"


def spare_number(name: str) -> int | None:
    """Return the number of the spare file with this name, or None for other files."""
    match = _SPARE_NAME.fullmatch(name)
    return int(match[1], 16) if match else None


@frozen
class Header:
    """The first block of a segment.

    `previous_batch` and `previous_crc` name the last batch of the segment before, and are 0 in the first segment.
    `last_index` and `last_term` name the last entry of the log at that time.
    """

    number: int
    segment_bytes: int
    member: int
    salt: int
    previous_crc: int
    previous_batch: int
    hard_state: HardState
    last_index: int
    last_term: int

    def encode(self) -> bytes:
        """Encode the header as one block, including the magic bytes and the checksum."""
        state = self.hard_state
        fields = _FIELDS.pack(
            self.number,
            self.segment_bytes,
            self.member,
            self.salt,
            self.previous_crc,
            self.previous_batch,
            state.term,
            state.vote,
            state.commit,
            self.last_index,
            self.last_term,
        )
        block = (_START.pack(_MAGIC, 0, FORMAT_VERSION) + fields).ljust(WAL_BLOCK_BYTES, b"\0")
        return _MAGIC + crc32c(block[_CRC_END:]).to_bytes(4, "little") + block[_CRC_END:]

    @classmethod
    def decode(cls, block: bytes, path: object) -> Header:
        """Return the header in a block of the file `path`.

        Raises `DamageError` for an invalid one, and `DataDirError` for a newer version.
        """
        if len(block) < WAL_BLOCK_BYTES:
            raise damage(path, 0, f"the file ends within its header, after {len(block)} bytes")
        magic, crc, version = _START.unpack_from(block)
        if magic != _MAGIC:
            raise damage(path, 0, f"expected a segment header, but found the bytes {bytes(magic)!r}")
        if crc != crc32c(block[_CRC_END:WAL_BLOCK_BYTES]):
            raise damage(path, 0, "the header's checksum is wrong")
        if version > FORMAT_VERSION:
            raise DataDirError(
                f"{path} has log format {version}, but this release supports only formats up to {FORMAT_VERSION}: "
                "upgrade coord first"
            )
        number, size, member, salt, previous_crc, previous_batch, term, vote, commit, index, index_term = (
            _FIELDS.unpack_from(block, _START.size)
        )
        state = HardState(term, vote, commit)
        return cls(number, size, member, salt, previous_crc, previous_batch, state, index, index_term)


@frozen
class Contents:
    """A segment as read: its header, its batches, and where the valid batches end."""

    path: object
    data: bytes = field(repr=False)
    header: Header
    batches: list[Batch]
    end: int
    dirty_end: int
    """The offset from which the rest of the file is all zeros. It equals `end` if nothing follows the last valid
    batch."""
    later: int | None
    """The offset of a valid batch after an invalid one, if there is one."""
    is_torn: bool
    """True if the bytes at `end` look like the start of a batch of this segment, which means that a write was
    interrupted."""

    @property
    def last_batch(self) -> tuple[int, int]:
        """The number and CRC of this segment's last batch or, if it has none, of the last batch before this segment."""
        if self.batches:
            return self.batches[-1].number, self.batches[-1].crc
        return self.header.previous_batch, self.header.previous_crc


def read_header(path: object, block: bytes, size_bytes: int) -> Header:
    """Decode the segment header in `block`.

    Raises `DamageError` if it is invalid, or disagrees with the file's size.
    """
    header = Header.decode(block, path)
    if size_bytes != header.segment_bytes:
        raise damage(path, 0, f"the file has {size_bytes} bytes, but its header says {header.segment_bytes}")
    return header


def read_segment(path: object, data: bytes) -> Contents:
    """Return what a segment's file holds.

    Raises `DamageError` for what this file alone can show: an invalid header, a wrong size, or a valid batch out of
    order.
    """
    header = read_header(path, data[:WAL_BLOCK_BYTES], len(data))
    view = memoryview(data)
    batches: list[Batch] = []
    end = WAL_BLOCK_BYTES
    for batch in _batches(path, view, header):
        expected = header.previous_batch + len(batches) + 1
        if batch.number != expected:
            raise damage(path, end, f"expected batch {expected}, but found batch {batch.number}")
        batches.append(batch)
        end += batch.blocks_bytes
    is_torn = end < len(view) and names_segment(view, end, header.number)
    dirty_end = max(_end_before_zeros(data), end)
    later = _find_later(path, view, header, end, dirty_end)
    return Contents(path, data, header, batches, end, dirty_end, later, is_torn)


def _end_before_zeros(data: bytes) -> int:
    """Return where the trailing zeros begin. `rstrip` alone takes 0.2 s for an empty segment."""
    zeros = bytes(MIB)
    end = len(data)
    while data.endswith(zeros, 0, end):
        end -= MIB
    start = max(0, end - MIB)
    return start + len(data[start:end].rstrip(b"\0"))


def _batches(path: object, view: memoryview, header: Header) -> Iterator[Batch]:
    offset = WAL_BLOCK_BYTES
    while (batch := _read(path, view, offset, header)) is not None:
        yield batch
        offset += batch.blocks_bytes


def _read(path: object, view: memoryview, offset: int, header: Header) -> Batch | None:
    try:
        return read_batch(view, offset, header.salt, header.number)
    except MalformedBatch as error:
        raise damage(path, offset, f"a batch has a valid checksum, but is malformed: {error}") from error


def _find_later(path: object, view: memoryview, header: Header, end: int, dirty_end: int) -> int | None:
    # Search only up to `dirty_end`. A batch starts with a nonzero length and segment number, so none can start in the
    # trailing zeros that fill most of a segment.
    last = min(dirty_end, len(view) - WAL_BLOCK_BYTES + 1)
    for offset in range(end + WAL_BLOCK_BYTES, last, WAL_BLOCK_BYTES):
        if names_segment(view, offset, header.number) and _read(path, view, offset, header) is not None:
            return offset
    return None
