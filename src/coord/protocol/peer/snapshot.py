"""The messages that transfer a snapshot to another member: a header, the chunks in order, and one result.

A transfer has its own connection (S6), which begins with a hello. The messages have no checksums, because the snapshot
file has its own. peer.cddl is the schema.
"""

from __future__ import annotations

from typing import Any, Final

from attrs import frozen

from coord.codec import array_head, bytes_head, decode, encode, uint
from coord.errors import DecodeError
from coord.protocol.fields import BYTES, TEXT, UINT, Field, name_of, read_fields
from coord.protocol.ops import PeerFrame


@frozen
class SnapshotHead:
    """The first message of a transfer. The leader of `term` announces the snapshot's index, log term and size."""

    sender: int
    to: int
    term: int
    index: int
    log_term: int
    size_bytes: int


@frozen
class SnapshotChunk:
    """The bytes of the file from `offset` on. Chunks come in order and without gaps."""

    offset: int
    data: bytes


@frozen
class SnapshotResult:
    """The receiver's answer. `refusal` is empty if it has installed the snapshot, and otherwise the reason."""

    refusal: str = ""


SnapshotFrame = SnapshotHead | SnapshotChunk | SnapshotResult

_KIND: Final = Field("kind", UINT)
_FRAMES: Final[dict[PeerFrame, tuple[type[Any], tuple[Field, ...]]]] = {
    PeerFrame.SNAPSHOT_HEAD: (
        SnapshotHead,
        (
            _KIND,
            Field("sender", UINT),
            Field("to", UINT),
            Field("term", UINT),
            Field("index", UINT),
            Field("log_term", UINT),
            Field("size_bytes", UINT),
        ),
    ),
    PeerFrame.SNAPSHOT_CHUNK: (SnapshotChunk, (_KIND, Field("offset", UINT), Field("data", BYTES))),
    PeerFrame.SNAPSHOT_RESULT: (SnapshotResult, (_KIND, Field("refusal", TEXT))),
}
_CHUNK_HEAD: Final = array_head(3) + uint(PeerFrame.SNAPSHOT_CHUNK)


def encode_snapshot_frame(frame: SnapshotFrame) -> bytes:
    """Encode one message of a snapshot transfer."""
    if type(frame) is SnapshotChunk:
        # This gives the same bytes as `encode`, but copies the chunk only once, which matters on the event loop.
        return b"".join((_CHUNK_HEAD, uint(frame.offset), bytes_head(len(frame.data)), frame.data))
    for kind, (make, fields) in _FRAMES.items():
        if type(frame) is make:
            return encode([int(kind), *[getattr(frame, field.name) for field in fields[1:]]])
    raise TypeError(f"internal error: cannot encode {frame!r} for a snapshot transfer; please report this bug")


def decode_snapshot_frame(data: bytes) -> SnapshotFrame:
    """Decode a frame. Raises `DecodeError`, which says what is wrong."""
    items = decode(data)
    kind = items[0] if type(items) is list and items else items
    if type(kind) is not int or kind not in _BY_KIND:
        raise DecodeError(
            f"received a frame of an unknown kind during a snapshot transfer: the kind is {name_of(kind)}"
        )
    make, fields = _BY_KIND[kind]
    frame: SnapshotFrame = make(*read_fields(f"a frame of kind {kind}", items, fields)[1:])
    return frame


_BY_KIND: Final = {int(kind): what for kind, what in _FRAMES.items()}
