"""The format of archive files, which hold applied entries of the log.

A file is a magic and chunks. Each chunk is `length u32, CRC32C u32, payload`, as in a snapshot file. The payload is
CBOR:

- first the head: `["head", format, cluster id, member]`
- then chunks of consecutive entries: `[time, revision, first index, [term, checksum] of the entry before,
  [[term, count], …], lengths, entries]`, with lengths as u32

A node that dies while it writes leaves a part of a chunk at the end. It never writes to that file again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from io import BytesIO
from itertools import groupby, repeat
from operator import itemgetter
from struct import Struct
from struct import error as StructError  # noqa: N812
from struct import pack as struct_pack
from struct import unpack as struct_unpack
from typing import Final

from attrs import define, frozen
from crc32c import crc32c

from coord.codec import array_head, bytes_head, decode, encode
from coord.errors import DamageError, DataDirError, DecodeError
from coord.limits import ARCHIVE_CHUNK_BYTES, WAL_BATCH_BYTES_MAX
from coord.raft.types import Entry

ARCHIVE_FORMAT: Final = 1
MAGIC: Final = b"coord-archive\r\n"
_FRAME: Final = Struct(">II")
_CHUNK_BYTES_MAX: Final = 2 * (ARCHIVE_CHUNK_BYTES + WAL_BATCH_BYTES_MAX)
"""The largest chunk length that a reader accepts. A chunk's last entry can take it beyond `ARCHIVE_CHUNK_BYTES`, and
the factor of 2 leaves room for the lists of lengths and terms."""

Fingerprint = tuple[int, int]
"""Term of an entry, and the CRC32C of its data or 0 if that is not known."""
type Read = Callable[[int], bytes]
"""Returns the next bytes of a file: as many as asked for, or fewer at the end."""


@frozen
class Origin:
    """Identifies the cluster and the member that wrote an archive file."""

    cluster_id: int
    member: int


@frozen
class EntryChunk:
    """One or more consecutive log entries, as stored together in an archive file.

    `time_ms` is the Unix time at which the node archived them, so none was proposed later. `revision` is the store's
    revision after the last entry, or 0 if the node did not know it. `before` is the `fingerprint` of the entry that
    precedes the chunk.
    """

    time_ms: int
    revision: int
    before: Fingerprint
    entries: Sequence[Entry]

    @property
    def first_index(self) -> int:
        """The Raft log index of this chunk's first entry."""
        return self.entries[0][0]

    @property
    def last_index(self) -> int:
        """The index of the last entry."""
        return self.entries[-1][0]


def fingerprint(entry: Entry) -> Fingerprint:
    """Return the entry's term and checksum. The next chunk stores them, so that diverged logs are never joined."""
    return entry[1], crc32c(entry[2])


def fingerprints_match(one: Fingerprint, other: Fingerprint) -> bool:
    """Return True if two fingerprints for the same index can belong to the same entry. A checksum of 0 matches any.

    Comparing terms is normally enough (Log Matching, thesis §3.5). The checksum covers a single node whose data
    directory was rolled back to an older copy, because such a node can reuse a term.
    """
    return one[0] == other[0] and (one[1] == other[1] or not one[1] or not other[1])


def encode_head(origin: Origin) -> bytes:
    """Return the bytes that start an archive file: the magic string and the header chunk."""
    return MAGIC + _frame(encode(["head", ARCHIVE_FORMAT, origin.cluster_id, origin.member]))


def encode_chunk(chunk: EntryChunk) -> bytes:
    """Encode a chunk for an archive file, including its length and checksum."""
    entries = chunk.entries
    terms = [[term, len(list(group))] for term, group in groupby(entries, itemgetter(1))]
    sizes = [len(data) for _, _, data in entries]
    facts = (chunk.time_ms, chunk.revision, chunk.first_index, chunk.before, terms)
    head = [encode(fact) for fact in facts]
    lengths = encode(struct_pack(f">{len(sizes)}I", *sizes))
    # Assemble the CBOR array by hand. The result is what `encode` would produce, but the entries are copied only once.
    return _frame(array_head(7), *head, lengths, bytes_head(sum(sizes)), *[data for _, _, data in entries])


def _frame(*payload: bytes) -> bytes:
    checksum = 0
    for part in payload:
        checksum = crc32c(part, checksum)
    return b"".join([_FRAME.pack(sum(map(len, payload)), checksum), *payload])


@define
class ArchiveFile:
    """Parses an archive file from its beginning. Call `origin` first, then `chunks`.

    `name` is used only in error messages.
    """

    read: Read
    name: str
    offset: int = 0
    """The file offset up to which everything has been read and found valid."""

    def origin(self) -> Origin:
        """Read the file's header, and return the cluster and member that wrote it.

        Raises `DamageError` if the file is truncated, damaged or not an archive, and `DataDirError` if a newer release
        wrote it.
        """
        magic = self.read(len(MAGIC))
        if magic != MAGIC:
            raise DamageError(f"{self.name} {'is not a coord archive file' if magic else 'is empty'}")
        self.offset = len(MAGIC)
        payload = self._payload()
        try:
            kind, version, *rest = decode(payload)
            if kind != "head" or type(version) is not int:
                raise ValueError("the first chunk is not a header")
            if version > ARCHIVE_FORMAT:
                raise DataDirError(
                    f"{self.name} has archive format {version}, but this release supports only formats up to "
                    f"{ARCHIVE_FORMAT}: upgrade coord"
                )
            cluster_id, member = rest
        except (DecodeError, ValueError, TypeError) as error:
            raise self._damage("is not a valid file header") from error
        self.offset += _FRAME.size + len(payload)
        return Origin(cluster_id, member)

    def chunks(self) -> Iterator[EntryChunk]:
        """Yield the chunks. Raises `DamageError` at one that is cut off or damaged. All before it are good."""
        last_index = 0
        while payload := self._payload():
            try:
                chunk = _decode_chunk(payload)
                if chunk.first_index <= last_index:
                    raise ValueError("its log entries are out of order")
            except (DecodeError, ValueError, TypeError, OverflowError, StructError) as error:
                raise self._damage(f"is malformed: {error}") from error
            last_index = chunk.last_index
            self.offset += _FRAME.size + len(payload)
            yield chunk

    def _payload(self) -> bytes:
        """Return the payload of the next chunk, or no bytes at the end of the file."""
        frame = self.read(_FRAME.size)
        if not frame:
            return b""
        if len(frame) < _FRAME.size:
            raise self._damage("is truncated")
        length, checksum = _FRAME.unpack(frame)
        if not 0 < length <= _CHUNK_BYTES_MAX:
            raise self._damage("has an invalid length")
        payload = self.read(length)
        if len(payload) < length:
            raise self._damage("is truncated")
        if crc32c(payload) != checksum:
            raise self._damage("has a wrong checksum")
        return payload

    def _damage(self, what: str) -> DamageError:
        return DamageError(
            f"the archive file {self.name} is corrupt from offset {self.offset} on: the chunk at that offset {what}"
        )


def _decode_chunk(payload: bytes) -> EntryChunk:
    time_ms, revision, index, (term, checksum), runs, lengths, data = decode(payload, is_counted=False)
    sizes = struct_unpack(f">{len(lengths) // 4}I", lengths)
    terms = (run_term for run_term, count in runs for _ in repeat(None, count))
    if not sizes or sum(sizes) != len(data):
        raise ValueError("the recorded lengths of its entries do not match its data")
    datas = map(BytesIO(data).read, sizes)
    entries = list(zip(range(index, index + len(sizes)), terms, datas, strict=True))
    return EntryChunk(time_ms, revision, (term, checksum), entries)
