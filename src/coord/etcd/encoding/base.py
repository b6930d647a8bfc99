"""The interface of an encoding. `protobuf` and `json` implement it."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sequence
from typing import Any, ClassVar, Protocol

from coord.errors import DecodeError
from coord.etcd.encoding.protobuf import Message
from coord.etcd.encoding.schema import Field


class Encoding(Protocol):
    """Encodes and decodes the messages of `schema`. Only `header` makes and reads headers."""

    separator: ClassVar[bytes]
    """What stands between fields, and between items."""

    def read(self, name: str, data: bytes) -> Message:
        """Decode a message into the values of its fields. Raises `DecodeError`."""

    def read_in_steps(self, name: str, data: bytes) -> Generator[None, None, Message]:
        """Decode a long message in steps. It also raises `ApiError`, if the message is past a limit."""

    def decode_error_status(self, error: DecodeError) -> tuple[int, str]:
        """Return the gRPC status and text for a message that cannot be decoded."""

    def header(self, revision: int) -> Any:
        """Return a `ResponseHeader` with the node's current state."""

    def write(self, name: str, values: Sequence[Any]) -> bytes:
        """Encode a message. A message in it may be the result of `header`."""

    def write_header_only(self, revision: int) -> bytes:
        """Return a response with nothing but a header."""

    def read_plain_get(self, data: bytes) -> bytes:
        """Return the key if `data` is a `RangeRequest` with only a key, as most are.

        Otherwise return an empty string.
        """

    def write_plain_get(self, revision: int, record: Message) -> bytes:
        """Return the response to such a request, from a record of coord."""

    def field(self, name: str, place: int, value: Any) -> bytes:
        """Encode one field of a message that is written in chunks."""

    def items(self, name: str, place: int, items: Sequence[Any]) -> bytes:
        """Encode some items of a repeated field."""

    def pairs(self, records: Iterable[bytes]) -> bytes:
        """Encode some items of a `RangeResponse`'s `kvs`, from records as they are stored."""

    def around_items(self, field: Field) -> tuple[bytes, bytes]:
        """Return what stands before and after all items of a repeated field."""

    def around_message(self, field: Field | None, size_bytes: int) -> tuple[bytes, bytes]:
        """Return what stands before and after the fields of a message. It is in `field`, or by itself."""

    def events(self, revision: int, watches: Sequence[int], events: Message) -> Iterator[bytes]:
        """Yield a `WatchResponse` for each watch that gets the same events."""
