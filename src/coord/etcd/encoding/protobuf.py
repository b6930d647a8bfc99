"""Encodes and decodes the messages of `schema` in protobuf's wire format.

A message is a plain list of field values. The package `protobuf` creates an object for each message, and objects or
dicts would dominate the cost of small messages.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any, ClassVar, Final

from attrs import define, frozen

from coord.errors import DecodeError
from coord.etcd.encoding.pairs import write_events, write_key_value, write_pairs
from coord.etcd.encoding.request_limits import DEPTH_MAX, FIELDS_AT_ONCE, Todo, in_steps, too_deep
from coord.etcd.encoding.schema import ENUMS, MESSAGES, Field
from coord.etcd.encoding.varint import varint
from coord.etcd.status import INTERNAL

if TYPE_CHECKING:
    from coord.node.core.ports import NodePort

Message = list[Any]
type _Convert = Callable[[Any], Any]
"""Converts the wire value of a scalar (non-message) field to its Python value."""

_VARINT: Final = 0
_BYTES: Final = 2
_FIXED: Final = {1: 8, 5: 4}
"""The size in bytes of each fixed-width wire type. etcd's messages do not use these types, so this is only needed to
skip unknown fields."""
_STEP: Final = range(FIELDS_AT_ONCE)

_UINT64: Final = 1 << 64
_INT64: Final = 1 << 63
_DEFAULTS: Final[dict[str, Any]] = {"bytes": b"", "string": "", "bool": False}
_SIGNED: Final = frozenset(("int64", "int32", *ENUMS))


def _read_varint(data: bytes, place: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = data[place]
        place += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value & _UINT64 - 1, place
        shift += 7
        if shift > 63:
            raise DecodeError("malformed protobuf: a varint is longer than ten bytes")


def read(name: str, data: bytes) -> Message:
    """Decode a message into the values of its fields. Unknown fields are ignored.

    Raises `DecodeError`, or `ApiError` if messages are nested too deeply.
    """
    plan = _plan(name)
    values = plan.new()
    todo: Todo = deque()
    _fill(todo, plan, values, data, 0, len(data), 0)
    while todo:
        _fill(todo, *todo.popleft())
    return values


def read_in_steps(name: str, data: bytes) -> Generator[None, None, Message]:
    """Decode a message like `read`, but yield where it may be paused.

    Raises `ApiError` if it exceeds a request limit.
    """
    plan = _plan(name)
    values = plan.new()
    yield from in_steps(name, _fill, plan, values, data, 0, len(data), 0)
    return values


def write(name: str, values: Sequence[Any]) -> bytes:
    """Encode a message. Default values are left out, as in proto3.

    A nested message may be given as already encoded bytes.
    """
    return _writer(name)(values)


@frozen
class _Plan:
    """How to decode one message type.

    `fields` maps each wire tag to: the field's position in the value list, whether it is repeated, its converter, its
    message type if it is a nested message, and the positions of the other fields of its `oneof`.
    """

    name: str
    initial: Message
    repeated: tuple[int, ...]
    fields: Mapping[int, tuple[int, bool, _Convert | None, str, tuple[int, ...]]]
    by_number: Mapping[int, Field]

    def new(self) -> Message:
        """Return a new list with the default value of each of the message's fields."""
        values = self.initial.copy()
        for at in self.repeated:
            values[at] = []
        return values


@cache
def _plan(name: str) -> _Plan:
    fields = list(enumerate(MESSAGES[name]))
    return _Plan(
        name,
        [None if field.is_oneof or field.is_repeated else _default(field) for _, field in fields],
        tuple(place for place, field in fields if field.is_repeated),
        {
            _tag(field): (
                place,
                field.is_repeated,
                _from_wire(field),
                field.type if field.type in MESSAGES else "",
                tuple(at for at, other in fields if field.is_oneof and other.is_oneof and at != place),
            )
            for place, field in fields
        },
        {field.number: field for _, field in fields},
    )


def _fill(todo: Todo, plan: _Plan, values: Message, data: bytes, place: int, end: int, depth: int) -> tuple[int, int]:
    """Decode fields of the message in `data[place:end]` into `values`, and add its nested messages to `todo`.

    Return the number of fields read and the number of messages queued (see `request_limits.Fill`). Offsets are passed
    instead of slices, because a copy at each nesting level would multiply the memory use.
    """
    fields = plan.fields
    queued = 0
    try:
        for count in _STEP:
            if place >= end:
                return count, queued
            tag, place = (data[place], place + 1) if data[place] < 0x80 else _read_varint(data, place)
            if tag & 5:
                begin = place = place + _fixed_bytes(plan.name, tag)
            else:
                # The tag is followed by a varint, which is either the value itself or the length of the value.
                number, begin = (data[place], place + 1) if data[place] < 0x80 else _read_varint(data, place)
                place = begin + number if tag & _BYTES else begin
            if place > end:
                raise IndexError
            field = fields.get(tag)
            if field is None:
                if tag >> 3 in plan.by_number:
                    todo.appendleft((plan, values, data, place, end, depth))
                    return count + 1 + _unpack(plan, values, tag, data[begin:place]), queued
                continue
            at, is_repeated, convert, inner, alternatives = field
            value: Any
            if inner:
                if depth >= DEPTH_MAX:
                    raise too_deep(inner)
                # As protobuf specifies, if a non-repeated message field occurs twice, the two occurrences are merged.
                inner_plan = _plan(inner)
                value = inner_plan.new() if is_repeated or values[at] is None else values[at]
                todo.append((inner_plan, value, data, begin, place, depth + 1))
                queued += 1
            else:
                value = data[begin:place] if tag & _BYTES else number
                value = value if convert is None else convert(value)
            if is_repeated:
                values[at].append(value)
            else:
                values[at] = value
                # As protobuf specifies, the last field of a `oneof` wins, so clear the others.
                for alternative in alternatives:
                    values[alternative] = None
    except IndexError:
        raise DecodeError(f"the protobuf message {plan.name} is truncated") from None
    except UnicodeDecodeError as error:
        raise DecodeError(f"a string in the protobuf message {plan.name} is not valid UTF-8: {error}") from None
    todo.appendleft((plan, values, data, place, end, depth))
    return FIELDS_AT_ONCE, queued


def _fixed_bytes(name: str, tag: int) -> int:
    if tag & 7 not in _FIXED:
        raise DecodeError(f"the protobuf message {name} has a field of the unknown wire type {tag & 7}")
    return _FIXED[tag & 7]


def _unpack(plan: _Plan, values: Message, tag: int, data: bytes) -> int:
    """Append the numbers of a packed repeated field to `values`, and return their count."""
    field = plan.by_number[tag >> 3]
    if tag & 7 != _BYTES or not field.is_repeated:
        # S42: refuse a known field with the wrong wire type. If it were skipped as unknown, a put could silently lose
        # its lease, or a range its end.
        raise DecodeError(
            f"the field {field.name} of the protobuf message {plan.name} has the wrong wire type {tag & 7}"
        )
    at, _, convert, _, _ = plan.fields[_tag(field)]
    place = count = 0
    while place < len(data):
        number, place = _read_varint(data, place)
        values[at].append(number if convert is None else convert(number))
        count += 1
        if count > FIELDS_AT_ONCE:
            raise DecodeError(
                f"the field {field.name} of the protobuf message {plan.name} has more than {FIELDS_AT_ONCE} numbers"
            )
    return count


def _tag(field: Field) -> int:
    return field.number << 3 | (_BYTES if _is_length_delimited(field) else _VARINT)


def _is_length_delimited(field: Field) -> bool:
    return field.type in ("bytes", "string") or field.type in MESSAGES


def _default(field: Field) -> Any:
    return None if field.type in MESSAGES else _DEFAULTS.get(field.type, 0)


def _from_wire(field: Field) -> _Convert | None:
    """Return a function that converts an encoded value, or None if it needs no conversion."""
    if field.type == "string":
        return bytes.decode
    if field.type == "bool":
        return bool
    if field.type in _SIGNED:
        return lambda number: number - _UINT64 if number >= _INT64 else number
    return None


@cache
def _writer(name: str) -> Callable[[Sequence[Any]], bytes]:
    if name in _BY_HAND:
        return _BY_HAND[name]
    plan = [(_to_wire(field), field.is_oneof) for field in MESSAGES[name]]

    def write_message(values: Sequence[Any]) -> bytes:
        parts: list[bytes] = []
        for value, (to_wire, is_oneof) in zip(values, plan, strict=False):
            if value or (is_oneof and value is not None):
                parts.append(to_wire(value))
        return b"".join(parts)

    return write_message


def _write_range_response(values: Sequence[Any]) -> bytes:
    header, pairs, more, count = values
    parts: list[bytes] = []
    if header:
        data = header if type(header) is bytes else _writer("ResponseHeader")(header)
        parts += (b"\x0a", varint(len(data)), data)
    for pair in pairs or ():
        data = write_key_value(pair)
        parts += (b"\x12", varint(len(data)), data)
    if more:
        parts.append(b"\x18\x01")
    if count:
        parts += (b"\x20", varint(count))
    return b"".join(parts)


_BY_HAND: Final = {"KeyValue": write_key_value, "RangeResponse": _write_range_response}
"""Hand-written encoders for the messages that make up most responses. They take a third of the time of the generic
encoder."""


def _to_wire(field: Field) -> Callable[[Any], bytes]:
    """Return a function that encodes a field with its tag."""
    tag = varint(_tag(field))
    kind = field.type
    if field.is_repeated and not _is_length_delimited(field):
        packed = varint(field.number << 3 | _BYTES)

        def write_numbers(value: Any) -> bytes:
            numbers = b"".join(map(varint, value))
            return packed + varint(len(numbers)) + numbers

        return write_numbers

    def write_messages(values: Any) -> bytes:
        # Encode the repeated messages in a plain loop. `map` with the helper `write_one` would add stack frames at each
        # level, and the most deeply nested transaction would use up most of Python's recursion limit.
        write_message = _writer(kind)
        parts = []
        for value in values:
            data = value if type(value) is bytes else write_message(value)
            parts += [tag, varint(len(data)), data]
        return b"".join(parts)

    if field.is_repeated and kind in MESSAGES:
        return write_messages

    def write_one(value: Any) -> bytes:
        if kind in MESSAGES and type(value) is not bytes:
            # Look up the nested message's writer only at call time, because message types can be recursive.
            value = _writer(kind)(value)
        data: bytes = value.encode() if kind == "string" else value
        return tag + varint(len(data)) + data

    one = write_one if _is_length_delimited(field) else lambda value: tag + varint(int(value))
    return (lambda value: b"".join(map(one, value))) if field.is_repeated else one


@define
class ProtobufEncoding:
    """The `Encoding` for gRPC. It caches the parts of the response header that rarely change."""

    node: NodePort
    _context: tuple[int, int, int] = (-1, -1, -1)
    _before: bytes = b""
    _after: bytes = b""
    _revision: int = -1
    _header: bytes = b""
    """The most recently encoded `ResponseHeader`. It is reused while the revision, term and leader stay the same."""

    separator: ClassVar[bytes] = b""
    read = staticmethod(read)
    read_in_steps = staticmethod(read_in_steps)
    write = staticmethod(write)
    pairs = staticmethod(write_pairs)
    event_items = staticmethod(write_events)

    def decode_error_status(self, error: DecodeError) -> tuple[int, str]:
        """Return the gRPC status and text for an undecodable request, with the same wording as Go's gRPC servers."""
        return INTERNAL, f"grpc: error unmarshalling request: {error}"

    def header(self, revision: int) -> bytes:
        context = self.node.context
        if context == self._context and revision == self._revision:
            return self._header
        if context != self._context:
            self._context = cluster, term, _ = context
            self._before = write("ResponseHeader", [cluster, self.node.member_id])
            self._after = write("ResponseHeader", [0, 0, 0, term])
        stated = b"\x18" + varint(revision) if revision else b""
        self._revision, self._header = revision, b"".join((self._before, stated, self._after))
        return self._header

    def write_header_only(self, revision: int) -> bytes:
        header = self.header(revision)
        return b"\x0a" + varint(len(header)) + header

    def read_plain_get(self, data: bytes) -> bytes:
        size = len(data) - 2
        return data[2:] if 0 < size < 0x80 and data[0] == 0x0A and data[1] == size else b""

    def write_plain_get(self, revision: int, record: Message) -> bytes:
        key, create, mod, version, lease, value = record
        header = self.header(revision)
        pair = write_key_value((key, create, mod, version, value, lease))
        return b"\x0a%b%b\x12%b%b\x20\x01" % (varint(len(header)), header, varint(len(pair)), pair)

    def field(self, name: str, place: int, value: Any) -> bytes:
        values: Message = [None] * len(MESSAGES[name])
        values[place] = value
        return write(name, values)

    def items(self, name: str, place: int, items: Sequence[Any]) -> bytes:
        """Encode a run of items of a repeated field. In protobuf, such runs can simply be concatenated."""
        return self.field(name, place, items)

    def around_items(self, field: Field) -> tuple[bytes, bytes]:
        return b"", b""

    def around_message(self, field: Field | None, size_bytes: int) -> tuple[bytes, bytes]:
        return b"" if field is None else varint(field.number << 3 | 2) + varint(size_bytes), b""

    def events(self, revision: int, watches: Sequence[int], runs: Sequence[bytes]) -> Iterator[bytes]:
        header = self.write_header_only(revision)
        for watch_id in watches:
            yield b"".join((header, b"\x10" + varint(watch_id) if watch_id else b"", *runs))
