"""The messages of `schema` as JSON, like in etcd's gateway.

Bytes are base64, 64-bit numbers are strings, and enumerations are names. Default values are left out.
"""

from __future__ import annotations

import re
from binascii import a2b_base64, b2a_base64
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any, ClassVar, Final

import orjson
from attrs import define, frozen

from coord.codec import decode_trusted
from coord.errors import DecodeError
from coord.etcd.encoding.protobuf import Message
from coord.etcd.encoding.request_limits import DEPTH_MAX, FIELDS_AT_ONCE, Todo, check_counts, in_steps, too_deep
from coord.etcd.encoding.schema import ENUMS, MESSAGES, Field
from coord.etcd.services.unary import key_value
from coord.etcd.status import INVALID_ARGUMENT
from coord.node.core.ports import NodePort

_NOT_COUNTED: Final = bytes(byte for byte in range(256) if byte not in b"{[,")
_BITS: Final = {
    "int64": (-(1 << 63), 1 << 63),
    "uint64": (0, 1 << 64),
    "int32": (-(1 << 31), 1 << 31),
    "uint32": (0, 1 << 32),
}
_DIGITS_MAX: Final = 32
_BRACES: Final = re.compile(rb'["\\{}]')
_NUMBERS: Final = b'","create_revision":"%d","mod_revision":"%d","version":"%d'
_BLANKS: Final = b" \t\r\n"


@define
class JsonEncoding:
    """The `Encoding` of the JSON gateway."""

    node: NodePort
    separator: ClassVar[bytes] = b","

    def read(self, name: str, data: bytes) -> Message:
        values, steps = _steps(name, data)
        for _ in steps:
            pass
        return values

    def read_in_steps(self, name: str, data: bytes) -> Generator[None, None, Message]:
        # Estimate the numbers of fields and messages by counting punctuation, and enforce the limits before parsing.
        # The JSON parser cannot be paused, and allocates 70 bytes for each `{}`. Real names and URLs contain too few of
        # these characters to distort the count.
        punctuation = data.translate(None, _NOT_COUNTED)
        check_counts(name, len(punctuation), punctuation.count(b"{") - 1)
        values, steps = _steps(name, data)
        yield
        yield from steps
        return values

    def decode_error_status(self, error: DecodeError) -> tuple[int, str]:
        return INVALID_ARGUMENT, str(error)

    def header(self, revision: int) -> Message:
        cluster, term, _ = self.node.context
        return [cluster, self.node.member_id, revision, term]

    def write(self, name: str, values: Sequence[Any]) -> bytes:
        return orjson.dumps(_write(name, values))

    def write_header_only(self, revision: int) -> bytes:
        return self.write("DefragmentResponse", [self.header(revision)])

    def read_plain_get(self, data: bytes) -> bytes:
        """Return empty bytes, because JSON has no fast path for single-key gets."""
        return b""

    def write_plain_get(self, revision: int, record: Message) -> bytes:
        return self.write("RangeResponse", [self.header(revision), [key_value(record)], False, 1])

    def field(self, name: str, place: int, value: Any) -> bytes:
        return self.write(name, [*[None] * place, value])[1:-1]

    def items(self, name: str, place: int, items: Sequence[Any]) -> bytes:
        return orjson.dumps(list(map(_to_json(MESSAGES[name][place].type), items)))[1:-1]

    def pairs(self, records: Iterable[bytes]) -> bytes:
        return b",".join(map(_pair, map(decode_trusted, records)))

    def event_items(self, events: Sequence[Message]) -> bytes:
        return b",".join(
            [
                _pair(
                    record,
                    b'{"type":"DELETE","kv":' if is_delete else b'{"kv":',
                    b"}" if before is None else _pair(before, b',"prev_kv":', b"}"),
                )
                for is_delete, record, before in events
            ]
        )

    def around_items(self, field: Field) -> tuple[bytes, bytes]:
        return b'"%b":[' % field.name.encode(), b"]"

    def around_message(self, field: Field | None, size_bytes: int) -> tuple[bytes, bytes]:
        return b"{" if field is None or field.is_repeated else b'"%b":{' % field.name.encode(), b"}"

    def events(self, revision: int, watches: Sequence[int], runs: Sequence[bytes]) -> Iterator[bytes]:
        parts = [b","] * (2 * len(runs) - 1)
        parts[::2] = runs
        for watch_id in watches:
            head = self.write("WatchResponse", [self.header(revision), watch_id]).removesuffix(b"}")
            yield b"".join((head, b',"events":[', *parts, b"]}"))


def from_object(name: str, value: Mapping[str, Any]) -> Message:
    """Convert a parsed JSON object to the field values of the message `name`. Raises `DecodeError`."""
    values = _plan(name).new()
    todo: Todo = deque([(name, values, value, 0)])
    while todo:
        _fill(todo, *todo.popleft())
    return values


def to_object(name: str, values: Sequence[Any]) -> dict[str, Any]:
    """Convert the field values of the message `name` to a dict that can be serialized as JSON."""
    return _write(name, values)


class ObjectSplitter:
    """Splits a streamed request body into its top-level JSON objects. Each byte is scanned only once."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._seen = self._depth = 0
        self._is_text = False

    def feed(self, data: bytes) -> list[bytes]:
        """Add `data` to the buffer, and return the JSON objects that it completes."""
        self._data += data
        found = []
        start = 0
        place = self._seen
        while match := _BRACES.search(self._data, place):
            token = match[0]
            place = match.end()
            if self._is_text:
                if token == b"\\":
                    place += 1
                self._is_text = token != b'"'
            elif token == b'"':
                self._is_text = True
            elif token != b"\\":
                self._depth += 1 if token == b"{" else -1
                if self._depth <= 0:
                    self._depth = 0
                    found.append(bytes(self._data[start:place]))
                    start = place
        self._seen = max(place, len(self._data)) - start
        del self._data[:start]
        return found

    def rest(self) -> bytes:
        """Return the buffered bytes that do not form a complete object, without surrounding whitespace."""
        return bytes(self._data).strip(_BLANKS)

    def __len__(self) -> int:
        return len(self._data)


# ---- reading


@frozen
class _Plan:
    """How to decode one message type from JSON.

    `places` maps each field name, in both snake_case and camelCase, to the field's position and converter.
    """

    initial: Message
    repeated: tuple[int, ...]
    places: Mapping[str, tuple[int, Field, Callable[[Any], Any]]]

    def new(self) -> Message:
        """Return a new list with the default value of each of the message's fields."""
        values = self.initial.copy()
        for at in self.repeated:
            values[at] = []
        return values


@cache
def _plan(name: str) -> _Plan:
    initial: Message = []
    places = {}
    for place, field in enumerate(MESSAGES[name]):
        convert = _from_json(field)
        for spelling in (field.name, _camel(field.name)):
            places[spelling] = place, field, convert
        is_absent = field.is_oneof or field.is_repeated or field.type in MESSAGES
        initial.append(None if is_absent else _DEFAULTS.get(field.type, 0))
    return _Plan(initial, tuple(at for at, field in enumerate(MESSAGES[name]) if field.is_repeated), places)


_DEFAULTS: Final[dict[str, Any]] = {"bytes": b"", "string": "", "bool": False}


def _camel(name: str) -> str:
    first, *others = name.split("_")
    return first + "".join(word.capitalize() for word in others)


def _steps(name: str, data: bytes) -> tuple[Message, Generator[None]]:
    """Parse `data`, and return an empty value list for the message `name`, with a generator that fills it in."""
    try:
        value = orjson.loads(data)
    except orjson.JSONDecodeError as error:
        raise DecodeError(f"the message is not valid JSON: {error}") from None
    values = _plan(name).new()
    return values, in_steps(name, _fill, name, values, value, 0)


def _fill(todo: Todo, name: str, values: Message, value: Any, depth: int) -> tuple[int, int]:
    """Fill `values` from one JSON object, and add its nested messages to `todo`.

    Return the number of fields read and the number of messages queued (see `request_limits.Fill`).
    """
    if type(value) is not dict:
        raise DecodeError(f"a {name} must be a JSON object, not {_shown(value)}")
    if depth > DEPTH_MAX:
        raise too_deep(name)
    places = _plan(name).places
    before = len(todo)
    fields = len(value)
    chosen = ""
    for key, item in value.items():
        known = places.get(key)
        if known is None or item is None:
            continue
        place, field, convert = known
        if field.is_oneof:
            if chosen:
                # S42: refuse a request that sets two fields of one `oneof`, instead of silently ignoring one of them.
                raise DecodeError(f"a {name} may have either {chosen} or {key}, but not both")
            chosen = key
        if field.is_repeated and type(item) is not list:
            raise DecodeError(f"{field.name} must be an array, not {_shown(item)}")
        items = item if field.is_repeated else (item,)
        if field.type in MESSAGES:
            check_counts(name, 0, len(items))
            converted = [_plan(field.type).new() for _ in items]
            todo += [(field.type, *pair, depth + 1) for pair in zip(converted, items, strict=True)]
        elif len(items) > FIELDS_AT_ONCE:
            raise DecodeError(f"{field.name} of a {name} has more than {FIELDS_AT_ONCE} items")
        else:
            converted = list(map(convert, items))
        values[place] = converted if field.is_repeated else converted[0]
        fields += len(items) if field.is_repeated else 0
    return fields, len(todo) - before


def _shown(item: Any) -> str:
    """Return a short description of a JSON value for an error message. `repr` would traverse a huge value entirely."""
    if type(item) in (list, dict) and item:
        return "an array" if type(item) is list else "an object"
    return repr(item[:40] if type(item) is str else item)[:40]


def _from_json(field: Field) -> Callable[[Any], Any]:
    """Return a function that validates and converts the JSON value of a scalar (non-message) field."""
    kind = field.type

    def convert(item: Any) -> Any:
        if kind in _BITS:
            return _number(field, item)
        if kind in ENUMS:
            return _enum(field, item)
        if kind == "bytes" and type(item) is str:
            return _bytes(field, item)
        if type(item) is (bool if kind == "bool" else str) and kind != "bytes":
            return item
        raise DecodeError(f"{field.name} must be {_EXPECTED[kind]}, not {_shown(item)}")

    return convert


_EXPECTED: Final = {"bool": "true or false", "string": "a string", "bytes": "a base64 string"}


def _number(field: Field, item: Any) -> int:
    lowest, end = _BITS[field.type]
    try:
        # Accept a float only up to 2**53. A larger one has already lost precision, and could denote the wrong lease or
        # revision.
        is_whole = type(item) is float and item.is_integer() and abs(item) <= 1 << 53
        if (type(item) is str and len(item) <= _DIGITS_MAX) or type(item) is int or is_whole:
            number = int(item)
            if lowest <= number < end:
                return number
    except ValueError:
        pass
    raise DecodeError(f"{field.name} must be a whole number of type {field.type}, not {_shown(item)}")


def _enum(field: Field, item: Any) -> int:
    names = ENUMS[field.type]
    if type(item) is int and -(1 << 31) <= item < 1 << 31:
        return item
    if item in names:
        return names.index(item)
    raise DecodeError(f"{field.name} must be one of {', '.join(names)}, not {_shown(item)}")


def _bytes(field: Field, item: str) -> bytes:
    """Decode base64 in any form: URL-safe or not, with padding or not."""
    try:
        text = item.replace("-", "+").replace("_", "/").rstrip("=")
        return a2b_base64(text + "=" * (-len(text) % 4), strict_mode=True)
    except ValueError:
        raise DecodeError(f"{field.name} must be base64-encoded, not {_shown(item)}") from None


# ---- writing


def _pair(record: Message, before: bytes = b"", after: bytes = b"") -> bytes:
    """Encode a decoded record as a `KeyValue`, between other bytes. `_write` takes five times as long."""
    key, create, mod, version, lease, value = record
    if not (create and version):  # a deleted key, whose zeros are left out
        return before + orjson.dumps(_write("KeyValue", key_value(record))) + after
    return b"".join(
        (
            before,
            b'{"key":"',
            b2a_base64(key, newline=False),
            _NUMBERS % (create, mod, version),
            b'","value":"' if value else b"",
            b2a_base64(value, newline=False),
            b'","lease":"%d"}' % lease if lease else b'"}',
            after,
        )
    )


def _write(name: str, values: Sequence[Any]) -> dict[str, Any]:
    written = {}
    for value, field in zip(values, MESSAGES[name], strict=False):
        if value or (field.is_oneof and value is not None):
            to_json = _to_json(field.type)
            written[field.name] = list(map(to_json, value)) if field.is_repeated else to_json(value)
    return written


@cache
def _to_json(kind: str) -> Callable[[Any], Any]:
    if kind == "TxnResponse":
        # Encode each nested transaction separately, because orjson refuses to nest more than 255 objects and arrays.
        return lambda value: orjson.Fragment(orjson.dumps(_write(kind, value)))
    if kind in MESSAGES:
        return lambda value: _write(kind, value)
    if kind in ("int64", "uint64"):
        return str
    if kind == "bytes":
        return lambda value: b2a_base64(value, newline=False).decode()
    if kind in ENUMS:
        names = ENUMS[kind]
        return lambda value: names[value] if 0 <= value < len(names) else value
    return lambda value: value
