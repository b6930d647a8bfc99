"""Checks the types of positional arguments. Errors say what is wrong, and where."""

from __future__ import annotations

from enum import Enum, auto
from typing import Any, Final

from attrs import field, frozen

from coord.errors import DecodeError, InvalidArgument, Unimplemented

_INT64: Final = 1 << 63
_UINT64: Final = 1 << 64


class Kind(Enum):
    """The required type of a positional item in a decoded message. A boolean does not count as an integer."""

    BYTES = auto()
    BOOL = auto()
    INT = auto()
    UINT = auto()
    TEXT = auto()
    LIST = auto()


BYTES: Final = Kind.BYTES
BOOL: Final = Kind.BOOL
INT: Final = Kind.INT
"""A signed integer of 64 bits."""
UINT: Final = Kind.UINT
"""An unsigned integer of 64 bits."""
TEXT: Final = Kind.TEXT
LIST: Final = Kind.LIST
"""An array. Its items must be checked separately."""

_TYPE: Final[dict[Kind, type[Any]]] = {
    Kind.BYTES: bytes,
    Kind.BOOL: bool,
    Kind.INT: int,
    Kind.UINT: int,
    Kind.TEXT: str,
    Kind.LIST: list,
}
_WORD: Final = {
    Kind.TEXT: "text",
    Kind.LIST: "an array",
    Kind.BYTES: "a byte string",
    Kind.BOOL: "a boolean",
    Kind.INT: "an integer",
    Kind.UINT: "an unsigned integer",
}


@frozen
class Field:
    """The name and required kind of a positional item in a message. `type` is its Python type once it is decoded."""

    name: str
    kind: Kind
    type: type[Any] = field(init=False)

    def __attrs_post_init__(self) -> None:
        # Look the type up once and store it, because hashing an enum member for every check would be slow.
        object.__setattr__(self, "type", _TYPE[self.kind])


def check_fields(what: str, items: Any, fields: tuple[Field, ...], required: int) -> None:
    """Check that `items` is a list of at least `required` items, whose types match `fields`.

    Raises `InvalidArgument`, or `Unimplemented` if there are more items than fields. `what` names the list in the error
    message.
    """
    if type(items) is not list:
        raise InvalidArgument(f"coord: the arguments of {what} must be an array, not {name_of(items)}")
    if len(items) > len(fields):
        noun = "item" if len(fields) == 1 else "items"
        raise Unimplemented(f"coord: {what} has more than the {len(fields)} {noun} that this release supports")
    if len(items) < required:
        raise InvalidArgument(f"coord: {what} is missing the field '{fields[len(items)].name}'")
    item: Any
    for item, expected in zip(items, fields, strict=False):
        if type(item) is not expected.type:
            word = _WORD[expected.kind]
            raise InvalidArgument(f"coord: the field '{expected.name}' of {what} must be {word}, not {name_of(item)}")
        if expected.kind is INT and not -_INT64 <= item < _INT64:
            raise InvalidArgument(f"coord: the field '{expected.name}' of {what} must fit in 64 bits")
        if expected.kind is UINT and not 0 <= item < _UINT64:
            raise InvalidArgument(f"coord: the field '{expected.name}' of {what} must be between 0 and 2^64-1")


def read_fields(what: str, items: Any, fields: tuple[Field, ...]) -> list[Any]:
    """Check a list from another member against `fields`, and return the items that this release knows.

    Extra items at the end are dropped, because a newer release may send more. Raises `DecodeError`, in whose message
    `what` names the list.
    """
    if type(items) is not list:
        raise DecodeError(f"{what} must be an array, not {name_of(items)}")
    if len(items) < len(fields):
        raise DecodeError(f"{what} is missing the field '{fields[len(items)].name}'")
    item: Any
    for item, expected in zip(items, fields, strict=False):
        if type(item) is not expected.type:
            raise DecodeError(
                f"the field '{expected.name}' of {what} must be {_WORD[expected.kind]}, not {name_of(item)}"
            )
        if expected.kind is UINT and not 0 <= item < _UINT64:
            raise DecodeError(f"the field '{expected.name}' of {what} must be between 0 and 2^64-1")
    return items[: len(fields)]


def name_of(item: Any) -> str:
    """Return the kind of a decoded item in words, for an error message."""
    if item is None:
        return "null"
    if isinstance(item, bool):
        return "a boolean"
    if isinstance(item, float):
        return f"a float ({item!r}): send an integer"
    if isinstance(item, int):
        return f"the integer {item}"
    if isinstance(item, bytes):
        return "a byte string"
    if isinstance(item, str):
        return "a text string"
    if isinstance(item, list):
        return "an array"
    return f"a {type(item).__name__}"


def from_items[Record](record: type[Record], *items: Any) -> Record:
    """Build an attrs class or a named tuple from the items of a message, whose order is that of its fields.

    A later release may append items, and these are ignored. If an earlier release sends fewer items, the remaining
    fields keep their defaults. A new field therefore needs no change to the code that reads the message.
    """
    return record(*items[: len(record.__match_args__)])  # type: ignore[attr-defined]
