"""The encoding of messages: the interface, and protobuf for gRPC. `json_form` has the JSON encoding."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from typing import Any, ClassVar, Protocol

from attrs import define

from coord.errors import DecodeError
from coord.etcd.encoding.protobuf import Message, read, reading, varint, write, write_found
from coord.etcd.encoding.schema import MESSAGES, Field
from coord.etcd.status import INTERNAL
from coord.node.ports import NodePort


class Form(Protocol):
    """Encodes and decodes the messages of `schema`. Only `header` makes and reads headers."""

    separator: ClassVar[bytes]
    """What stands between fields, and between items."""

    def read(self, name: str, data: bytes) -> Message:
        """Decode a message into the values of its fields. Raises `DecodeError`."""

    def reading(self, name: str, data: bytes) -> Generator[None, None, Message]:
        """Decode a long message in steps. It also raises `ApiError`, if the message is past a limit."""

    def unreadable(self, error: DecodeError) -> tuple[int, str]:
        """Return the gRPC status and text for a message that cannot be decoded."""

    def header(self, revision: int) -> Any:
        """Return a `ResponseHeader` with the node's current state."""

    def write(self, name: str, values: Sequence[Any]) -> bytes:
        """Encode a message. A message in it may be the result of `header`."""

    def only_header(self, revision: int) -> bytes:
        """Return an answer with nothing but a header."""

    def only_key(self, data: bytes) -> bytes:
        """Return the key if `data` is a `RangeRequest` with only a key, as most are.

        Otherwise return an empty string.
        """

    def found(self, revision: int, record: Message) -> bytes:
        """Return the answer to such a request, from a record of coord."""

    def field(self, name: str, place: int, value: Any) -> bytes:
        """Encode one field of a message that is written in pieces."""

    def items(self, name: str, place: int, items: Sequence[Any]) -> bytes:
        """Encode some items of a repeated field."""

    def around_items(self, field: Field) -> tuple[bytes, bytes]:
        """Return what stands before and after all items of a repeated field."""

    def around_message(self, field: Field | None, size_bytes: int) -> tuple[bytes, bytes]:
        """Return what stands before and after the fields of a message. It is in `field`, or by itself."""

    def events(self, revision: int, watches: Sequence[int], events: Message) -> Iterator[bytes]:
        """Yield a `WatchResponse` for each watch that gets the same events."""


@define
class Protobuf:
    """The encoding for gRPC. Most of a header is encoded only when it changes."""

    node: NodePort
    _context: tuple[int, int, int] = (-1, -1, -1)
    _before: bytes = b""
    _behind: bytes = b""
    _revision: int = -1
    _header: bytes = b""
    """The last header. Answers that are sent together share it."""

    separator: ClassVar[bytes] = b""
    read = staticmethod(read)
    reading = staticmethod(reading)
    write = staticmethod(write)

    def unreadable(self, error: DecodeError) -> tuple[int, str]:
        """See `Form`. The text is that of Go's servers."""
        return INTERNAL, f"grpc: error unmarshalling request: {error}"

    def header(self, revision: int) -> bytes:
        """See `Form`."""
        context = self.node.context
        if context == self._context and revision == self._revision:
            return self._header
        if context != self._context:
            self._context = cluster, term, _ = context
            self._before = write("ResponseHeader", [cluster, self.node.member_id])
            self._behind = write("ResponseHeader", [0, 0, 0, term])
        stated = b"\x18" + varint(revision) if revision else b""
        self._revision, self._header = revision, b"".join((self._before, stated, self._behind))
        return self._header

    def only_header(self, revision: int) -> bytes:
        """See `Form`."""
        header = self.header(revision)
        return b"\x0a" + varint(len(header)) + header

    def only_key(self, data: bytes) -> bytes:
        """See `Form`."""
        size = len(data) - 2
        return data[2:] if 0 < size < 0x80 and data[0] == 0x0A and data[1] == size else b""

    def found(self, revision: int, record: Message) -> bytes:
        """See `Form`."""
        return write_found(self.header(revision), record)

    def field(self, name: str, place: int, value: Any) -> bytes:
        """See `Form`."""
        values: Message = [None] * len(MESSAGES[name])
        values[place] = value
        return write(name, values)

    def items(self, name: str, place: int, items: Sequence[Any]) -> bytes:
        """See `Form`. Encoded parts of a message can simply be joined."""
        return self.field(name, place, items)

    def around_items(self, field: Field) -> tuple[bytes, bytes]:
        """See `Form`."""
        return b"", b""

    def around_message(self, field: Field | None, size_bytes: int) -> tuple[bytes, bytes]:
        """See `Form`."""
        return b"" if field is None else varint(field.number << 3 | 2) + varint(size_bytes), b""

    def events(self, revision: int, watches: Sequence[int], events: Message) -> Iterator[bytes]:
        """See `Form`. The events are encoded once."""
        tail = write("WatchResponse", [None, 0, False, False, 0, "", False, events])
        header = self.only_header(revision)
        for watch_id in watches:
            yield b"%b\x10%b%b" % (header, varint(watch_id), tail) if watch_id else header + tail
