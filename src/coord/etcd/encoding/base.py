"""The `Encoding` interface for etcd's messages, which `protobuf.py` and `json.py` implement."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sequence
from typing import Any, ClassVar, Protocol

from coord.errors import DecodeError
from coord.etcd.encoding.protobuf import Message
from coord.etcd.encoding.schema import Field


class Encoding(Protocol):
    """Encodes and decodes the messages of `schema`. The value that `header` returns is opaque to callers."""

    separator: ClassVar[bytes]
    """The bytes between two fields, or between two items of a repeated field: a comma in JSON, and nothing in
    protobuf."""

    def read(self, name: str, data: bytes) -> Message:
        """Decode a message into the values of its fields.

        Raises `DecodeError`, or `ApiError` if it nests too deeply.
        """

    def read_in_steps(self, name: str, data: bytes) -> Generator[None, None, Message]:
        """Decode a long message, yielding where it may be paused. Raises `ApiError` if it exceeds a request limit."""

    def decode_error_status(self, error: DecodeError) -> tuple[int, str]:
        """Return the gRPC status and text for a message that cannot be decoded."""

    def header(self, revision: int) -> Any:
        """Return a `ResponseHeader` with `revision` and the node's cluster id, member id and current term."""

    def write(self, name: str, values: Sequence[Any]) -> bytes:
        """Encode a message of type `name`. A header among `values` may be the opaque result of `header`."""

    def write_header_only(self, revision: int) -> bytes:
        """Return a response with nothing but a header."""

    def read_plain_get(self, data: bytes) -> bytes:
        """Return the key if `data` is a `RangeRequest` that sets only a short key, or else empty bytes.

        This is a fast path for the most common request. An encoding that has no such path always returns empty bytes.
        """

    def write_plain_get(self, revision: int, record: Message) -> bytes:
        """Encode the `RangeResponse` for a get of one key, given that key's `record`. This is a fast path."""

    def field(self, name: str, place: int, value: Any) -> bytes:
        """Encode only the field at position `place` of the message `name`, for a message that is written in chunks."""

    def items(self, name: str, place: int, items: Sequence[Any]) -> bytes:
        """Encode some consecutive items of the repeated field at position `place` of the message type `name`."""

    def pairs(self, records: Iterable[bytes]) -> bytes:
        """Encode a run of items for the `kvs` of a `RangeResponse`, from records in coord's storage format."""

    def event_items(self, events: Sequence[Message]) -> bytes:
        """Encode a run of items for the `events` of a `WatchResponse`, from the decoded events of coord's protocol."""

    def around_items(self, field: Field) -> tuple[bytes, bytes]:
        """Return the bytes that open and close a repeated field, such as `"name":[` and `]` in JSON."""

    def around_message(self, field: Field | None, size_bytes: int) -> tuple[bytes, bytes]:
        """Return the bytes that open and close a message nested in `field`, or a top-level one if `field` is None."""

    def events(self, revision: int, watches: Sequence[int], runs: Sequence[bytes]) -> Iterator[bytes]:
        """Yield one encoded `WatchResponse` for each id in `watches`. `runs` are results of `event_items`."""
