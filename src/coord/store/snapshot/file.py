"""The format of snapshot files. A snapshot is the store at one moment (S6).

A file is a magic and chunks. Each chunk is `length u32, CRC32C u32, payload`, and is checked when it is read. The
payload is CBOR:

- first the head: `["head", format, index, term]`, and in a backup the release that wrote it
- then the data: `[database, key lengths, keys, value lengths, values]`, with values as in the store, with checksums
- last the tail: `["tail", pairs, SHA-256 of all before this chunk]`

A file without a tail is incomplete.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from io import BytesIO
from pathlib import Path
from struct import Struct
from struct import error as StructError  # noqa: N812
from struct import pack as struct_pack
from struct import unpack as struct_unpack
from typing import Any, Final, Protocol

from attrs import define, field, frozen
from crc32c import crc32c

from coord.codec import NotCbor, array_head, bytes_head, decode, encode
from coord.disk import Disk, sequential_reader
from coord.errors import DamageError, DataDirError, DecodeError
from coord.limits import BACKUP_CHUNK_BYTES, MIB, SNAPSHOT_CHUNK_BYTES
from coord.protocol.features import NEWEST, RELEASES
from coord.store.engine import Pair, View
from coord.store.layout import CONTENT, check_values
from coord.store.snapshot.redaction import WithoutTokenKey

SNAPSHOT_FORMAT: Final = 1
MAGIC: Final = b"coord-snapshot\r\n"
PART_SUFFIX: Final = ".part"
SUFFIX: Final = ".snapshot"
_FRAME: Final = Struct(">II")
_CHUNK_BYTES_MAX: Final = SNAPSHOT_CHUNK_BYTES + 16 * MIB
"""The largest chunk that a reader accepts. The last pair of a chunk may exceed the target size, and can be as large as
the largest request."""

type Pause = Callable[[], object]
"""A callback that is called between the chunks of a snapshot. It may sleep, to throttle the work."""

type Read = Callable[[int], bytes]
"""Returns the next bytes of a file or a pipe: as many as asked for, or fewer at the end."""


class TooNewError(DataDirError):
    """A snapshot needs a later release of coord. `scan_snapshot` catches this, and adds that release to the message."""


class PairConsumer(Protocol):
    """An object that receives the key-value pairs of a snapshot as it is read. A `Stage` is an example."""

    def put(self, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Receive pairs of the database `name` as they are stored, in key order."""


@frozen
class SnapshotHead:
    """The metadata of a snapshot file: the index and term of its last entry, its number of pairs, size and hash."""

    index: int
    term: int
    pairs: int
    size_bytes: int
    sha256: bytes


def file_name(index: int, term: int) -> str:
    """Return the name of a finished snapshot. The names of one member sort by index."""
    return f"snapshot-{index:020d}-{term:020d}{SUFFIX}"


def no_pause() -> None:
    """Do not pause between chunks."""


@define
class SnapshotEncoder:
    """Encodes a view of the store as a snapshot file, chunk by chunk. `head` is set when the last chunk is yielded.

    With `is_backup`, the chunks are smaller, the file names the release that wrote it, and it omits the key that signs
    auth tokens.
    """

    view: View
    pause: Pause
    is_backup: bool = False
    head: SnapshotHead | None = None
    pairs: int = 0
    size_bytes: int = 0
    """The total size of the chunks that have been encoded so far."""
    _digest: Any = field(factory=hashlib.sha256)

    def chunks(self) -> Iterator[tuple[bytes, ...]]:
        """Yield the buffers of each chunk."""
        view = WithoutTokenKey(self.view) if self.is_backup else self.view
        index, term = view.applied
        release = [RELEASES[NEWEST]] if self.is_backup else []
        yield self._counted(MAGIC)
        yield self._chunk(encode(["head", SNAPSHOT_FORMAT, index, term, *release]))
        for name in CONTENT:
            for keys, values in batches(view.pairs(name), BACKUP_CHUNK_BYTES if self.is_backup else None):
                # Verify the stored checksums. Otherwise a snapshot could spread this member's corruption to other
                # members.
                check_values(name, keys, values)
                self.pairs += len(keys)
                yield self._chunk(_pack_pairs(name, keys, values))
                self.pause()
        sha256 = self._digest.digest()
        tail = self._chunk(encode(["tail", self.pairs, sha256]))
        self.head = SnapshotHead(index, term, self.pairs, self.size_bytes, sha256)
        yield tail

    def _chunk(self, payload: bytes) -> tuple[bytes, ...]:
        return self._counted(_FRAME.pack(len(payload), crc32c(payload)), payload)

    def _counted(self, *buffers: bytes) -> tuple[bytes, ...]:
        for data in buffers:
            self.size_bytes += len(data)
            self._digest.update(data)
        return buffers


def write_snapshot(
    disk: Disk, path: Path, view: View, pause: Pause = no_pause, *, is_backup: bool = False
) -> SnapshotHead:
    """Write a view into a new file and sync it. An unfinished file is removed."""
    file = disk.create(path)
    try:
        encoder = SnapshotEncoder(view, pause, is_backup)
        offset = 0
        for buffers in encoder.chunks():
            # Sync each chunk. One large sync at the end would stall the syncs of the write-ahead log.
            file.write_synced(offset, buffers)
            offset += sum(map(len, buffers))
        file.sync()
    except BaseException:
        file.close()
        disk.remove(path)
        raise
    file.close()
    assert encoder.head is not None
    return encoder.head


def copy_pairs(view: View, consumer: PairConsumer, on_copied: Callable[[int], None] = lambda _: None) -> None:
    """Give all pairs of a view to `consumer`, without a file. `on_copied` gets the number of pairs of each batch."""
    for name in CONTENT:
        for keys, values in batches(view.pairs(name)):
            consumer.put(name, keys, values)
            on_copied(len(keys))


def batches(pairs: Iterator[Pair], chunk_bytes: int | None = None) -> Iterator[tuple[list[bytes], list[bytes]]]:
    """Group keys and values into chunks, by default of `SNAPSHOT_CHUNK_BYTES`. The last pair may exceed that size."""
    chunk_bytes = chunk_bytes or SNAPSHOT_CHUNK_BYTES
    while True:
        keys: list[bytes] = []
        values: list[bytes] = []
        size = 0
        # Keep this loop minimal, because the work per pair is most of the cost of a snapshot.
        for key, value in pairs:
            keys.append(key)
            values.append(value)
            size += len(key) + len(value)
            if size >= chunk_bytes:
                break
        if not keys:
            return
        yield keys, values


def _pack_pairs(name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> bytes:
    # This gives the same bytes as `encode`, but copies the data only once. `encode` would take as long as reading the
    # pairs from the store.
    return b"".join([array_head(5), encode(name), *_packed(keys), *_packed(values)])


def _packed(items: Sequence[bytes]) -> Sequence[bytes]:
    """Encode `items` as two CBOR byte strings, first their lengths and then their concatenation, in pieces to join."""
    lengths = struct_pack(f">{len(items)}I", *map(len, items))
    return [bytes_head(len(lengths)), lengths, bytes_head(sum(map(len, items))), *items]


def _unpack_lengths(lengths: bytes, data: bytes) -> tuple[int, ...]:
    sizes: tuple[int, ...] = struct_unpack(f">{len(lengths) // 4}I", lengths)
    if sum(sizes) != len(data):
        raise ValueError("a chunk was written incorrectly, because the lengths recorded in it do not match its data")
    return sizes


def _unpack(sizes: Sequence[int], data: bytes) -> list[bytes]:
    return list(map(BytesIO(data).read, sizes))


def read_snapshot(
    disk: Disk, path: Path, consumer: PairConsumer | None = None, pause: Pause = no_pause
) -> SnapshotHead:
    """Verify a whole snapshot file, and pass its pairs to `consumer`. Raises the errors of `scan_snapshot`."""
    file = disk.open(path)
    try:
        return scan_snapshot(sequential_reader(file), str(path), consumer, pause)
    finally:
        file.close()


def scan_snapshot(read: Read, name: str, consumer: PairConsumer | None = None, pause: Pause = no_pause) -> SnapshotHead:
    """Check a whole snapshot from its first byte on, and give its pairs to `consumer`. `name` is for errors.

    Raises `DamageError` if it is cut off, damaged or no snapshot, and `DataDirError` if a newer release wrote it.
    """
    try:
        return _scan(read, name, consumer, pause)
    except (DecodeError, ValueError, TypeError, IndexError, AttributeError, StructError, NotCbor) as error:
        raise DamageError(
            f"{name} is not a complete snapshot: {error}; take a new snapshot, or copy the file again if the "
            "original is intact"
        ) from error


def _scan(read: Read, name: str, consumer: PairConsumer | None, pause: Pause) -> SnapshotHead:
    digest = hashlib.sha256()
    chunks = _chunks(read, digest)
    _, head, size = next(chunks, (b"", b"", 0))
    version, rest_of_head = _read_head(head)
    try:
        if version > SNAPSHOT_FORMAT:
            raise TooNewError(
                f"{name} has snapshot format {version}, but this release supports only formats up to {SNAPSHOT_FORMAT}"
            )
        index, term = rest_of_head[:2]
        pairs, size, sha256 = _scan_chunks(chunks, size, name, consumer, pause)
    except TooNewError as error:
        # All future formats keep the release as the last item of the head, so the error can name it.
        release = rest_of_head[-1] if rest_of_head else None
        remedy = f"use coord {release} or later" if type(release) is str else "upgrade"
        raise DataDirError(f"{error}: {remedy}") from None
    if read(1):
        raise ValueError(f"it has extra data after its trailer, at offset {size}")
    return SnapshotHead(index, term, pairs, size, sha256)


def _scan_chunks(
    chunks: Iterator[tuple[bytes, bytes, int]], size: int, name: str, consumer: PairConsumer | None, pause: Pause
) -> tuple[int, int, bytes]:
    """Verify the chunks after the head, which ends at offset `size`, and pass their pairs to `consumer`.

    Return the number of pairs, the size of the file, and the SHA-256 of everything before its tail chunk.
    """
    count = 0
    for sha256, payload, end in chunks:
        part, *items = decode(payload)
        if part == "tail":
            if items != [count, sha256]:
                raise ValueError("the count or checksum in its trailer does not match its content")
            return count, end, sha256
        if part not in CONTENT:
            # The chunk's checksum was correct, so an unknown database name means a newer release, and not corruption.
            raise TooNewError(
                f"{name} was written by a later release of coord, and this release does not support its section "
                f"{part!r}"
            )
        key_lengths, keys, value_lengths, values = items
        key_sizes = _unpack_lengths(key_lengths, keys)
        value_sizes = _unpack_lengths(value_lengths, values)
        if len(key_sizes) != len(value_sizes):
            raise ValueError("a chunk has different numbers of keys and values")
        count += len(key_sizes)
        if consumer is not None:
            consumer.put(part, _unpack(key_sizes, keys), _unpack(value_sizes, values))
        size = end
        pause()
    raise ValueError(f"it ends at offset {size}, and its trailer is missing")


def _read_head(payload: bytes) -> tuple[int, list[Any]]:
    """Decode a snapshot's head chunk, and return its format version and the items that follow the version."""
    if not payload:
        raise ValueError("its header is missing")
    kind, version, *rest = decode(payload)
    if kind != "head" or type(version) is not int:
        raise ValueError("its header is missing")
    return version, rest


def _chunks(read: Read, digest: Any) -> Iterator[tuple[bytes, bytes, int]]:
    """Verify each chunk's checksum, and yield `(SHA-256 of all bytes before it, its payload, offset of its end)`."""
    magic = read(len(MAGIC))
    if magic != MAGIC:
        raise ValueError("it does not start with the signature of a snapshot file" if magic else "it is empty")
    digest.update(magic)
    offset = len(MAGIC)
    while frame := read(_FRAME.size):
        if len(frame) < _FRAME.size:
            raise ValueError(f"it is truncated in the middle of the chunk at offset {offset}")
        length, checksum = _FRAME.unpack(frame)
        if length > _CHUNK_BYTES_MAX:
            raise ValueError(f"its chunk at offset {offset} is too long")
        payload = read(length)
        if len(payload) < length:
            raise ValueError(f"it is truncated in the middle of the chunk at offset {offset}")
        if crc32c(payload) != checksum:
            raise ValueError(f"its chunk at offset {offset} has a wrong checksum")
        before = digest.digest()
        digest.update(frame)
        digest.update(payload)
        offset += _FRAME.size + length
        yield before, payload, offset
