"""The writes in one frame of a client: a list of writes, or a compact "run" of plain puts (`body` in coord.cddl).

Most writes are puts of only a key and a value, and are sent many at a time. Much of their cost is the objects that
decoding creates on each node. A run therefore holds them in one flat array of keys and values, where the sequence
number of each put follows from its position.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from coord.codec import NULL, array_head, bytes_head, encode, uint
from coord.errors import InvalidArgument, Unimplemented
from coord.protocol.fields import name_of
from coord.protocol.ops import Op

Write = Sequence[Any]
"""`[sequence number, op, guard, arguments]`. In a write that is still to be encoded, the arguments may be bytes that
are encoded already."""

_PUT: Final = int(Op.PUT)
_REGISTER: Final = int(Op.REGISTER)
_UINT64: Final = 1 << 64


def encode_body(writes: Sequence[Write]) -> bytes:
    """Encode writes as the body of a frame, in the compact form (a run) if they are all consecutive plain puts."""
    number, op, _, arguments = writes[0]
    if op != _PUT or len(arguments) != 2:
        return _encode_writes(writes)
    expected = number
    step = min(number, 1)
    parts = [array_head(1 + 2 * len(writes)), uint(number)]
    for stated, op, guard, arguments in writes:
        if op != _PUT or guard is not None or len(arguments) != 2 or not arguments[0] or stated != expected:
            return _encode_writes(writes)
        expected += step
        key, value = arguments
        parts += (bytes_head(len(key)), key, bytes_head(len(value)), value)
    return b"".join(parts)


def _encode_writes(writes: Sequence[Write]) -> bytes:
    # This gives the same bytes as `encode`, but faster, because `encode` spends more time on finding the type of each
    # list than on encoding its items.
    parts = [array_head(len(writes))]
    for number, op, guard, arguments in writes:
        parts += (b"\x84", uint(number), uint(op), NULL if guard is None else encode(guard))
        parts.append(arguments if type(arguments) is bytes else encode(arguments))
    return b"".join(parts)


def check_body(body: Any) -> int:
    """Check the structure of a decoded body of writes, and return how many writes it has.

    Raises `InvalidArgument`, or `Unimplemented` if a write has an item that this release does not know. In both cases
    no write of the body can be applied. A run of plain puts is fully validated here, and does not need `check_write`.
    """
    if type(body) is not list or not body:
        raise InvalidArgument("coord: the body of a writes message must be an array of at least one write")
    number = body[0]
    if type(number) is not int:
        _check_writes(body)
        return len(body)
    items = len(body) - 1
    if not items or items % 2 or [*map(type, body)].count(bytes) != items or not all(body[1::2]):
        raise InvalidArgument(
            "coord: a batch of plain puts must be an array [number, key, value, key, value, …] in which no key is empty"
        )
    count = items // 2
    if not 0 <= number <= _UINT64 - count:
        raise InvalidArgument(
            "coord: the sequence numbers in a batch of plain puts must be unsigned integers of 64 bits"
        )
    return count


def _check_writes(body: list[Any]) -> None:
    for write in body:
        if type(write) is not list or len(write) != 4:
            _refuse_shape(write)
        number = write[0]
        if type(number) is not int or not 0 <= number < _UINT64:
            raise InvalidArgument(
                f"coord: the sequence number of a write must be an unsigned integer, not {name_of(number)}"
            )
        if write[1] == _REGISTER and len(body) > 1:
            raise InvalidArgument("coord: a client's register operation must be the only write in its message")


def _refuse_shape(write: Any) -> None:
    if type(write) is list and len(write) > 4:
        raise Unimplemented("coord: a write has more than the 4 items that this release supports")
    raise InvalidArgument("coord: a write must be an array [number, op, guard, arguments]")


def is_run(body: list[Any]) -> bool:
    """Return True if a body that passed `check_body` is a run: the compact, flat array of plain puts."""
    return type(body[0]) is int


def registers(body: list[Any]) -> bool:
    """Return True if the body is a single write that registers a client."""
    return type(body[0]) is not int and body[0][1] == _REGISTER


def writes_of(body: list[Any]) -> list[list[Any]]:
    """Return a body's writes as `[number, op, guard, arguments]` lists, expanding the compact form of plain puts."""
    if not is_run(body):
        return body
    first = body[0]
    pairs = zip(body[1::2], body[2::2], strict=True)
    return [[first and first + position, _PUT, None, [key, value]] for position, (key, value) in enumerate(pairs)]
