"""Makes objects of the declared types from what was written.

attrs classes and dataclasses do not check the types that they declare, so `convert` does. Models of pydantic validate
themselves.
"""

from __future__ import annotations

import json
import sys
from collections import OrderedDict, deque
from collections.abc import Iterator, Mapping, Sequence, Set
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from inspect import formatannotation, isabstract
from types import NoneType
from typing import Any, Final, Literal, Union, get_args, get_origin, is_protocol

from attrs import frozen

from coord.client.recipes.schema.fields import (
    Path,
    alternatives,
    fields_of,
    has_fields,
    is_named_tuple,
    takes_text,
    unwrapped,
    validates_itself,
    without_none,
)
from coord.text.durations import duration_ns, iso_duration_s

_CONCRETE: Final[dict[Any, type]] = {Sequence: tuple, Mapping: dict, Set: frozenset}
_SCALARS: Final = NoneType, bool, int, float, str
_LISTS: Final = list, tuple, set, frozenset, deque
_DICTS: Final = dict, frozendict, OrderedDict


@frozen
class _Digits:
    """A JSON number with a fraction or an exponent. As a `float`, it would lose digits that a `Decimal` keeps."""

    text: str


@frozen
class Kept:
    """A part of a field's default, which has its type already."""

    value: object


@frozen
class Written:
    """The value of one key: as JSON, or as text if it is none, so that `coord put api/colour green` needs no quotes."""

    found: Any
    word: str | None = None
    """The text of a number or a boolean. It counts if the field takes text, as `Literal["1", "2"]` does."""

    @classmethod
    def of(cls, value: bytes, hint: Any) -> Written:
        """Decode the value of a key whose field has the type `hint`."""
        text = value.decode(errors="backslashreplace")
        try:
            found = json.loads(value, parse_float=_Digits, parse_constant=int)  # `int` refuses NaN, which is no JSON
        except ValueError, RecursionError:
            return cls(text)
        is_null = found is None and NoneType in alternatives(hint)
        kind = without_none(hint)
        if kind is str and not (isinstance(found, str) or is_null):
            return cls(text)
        if kind is Decimal and type(found) is _Digits:
            with suppress(ArithmeticError):  # the exponent is too large
                return cls(Decimal(found.text))  # pydantic would get a `float`
        return cls(found, text.strip() if isinstance(found, int | _Digits) else None)


def _plain(found: Any) -> Any:
    """Return what `json.loads` would have made of a value."""
    match found:
        case _Digits(text):
            return float(text)
        case Written(value):
            return _plain(value)
        case Kept(value):
            return value
        case list():
            return list(map(_plain, found))
        case dict():
            return {key: _plain(value) for key, value in found.items()}
    return found


def why_unreadable(hint: Any, seen: tuple[Any, ...] = ()) -> str:
    """Say why no value can be converted to a type, or return an empty text. `seen` has the types around it."""
    hint = unwrapped(hint)
    origin = _CONCRETE.get(origin := get_origin(hint) or hint, origin)
    if hint in seen or origin in (Any, Literal, *_SCALARS) or validates_itself(origin):
        return ""
    seen += (hint,)
    if origin is Union:
        reasons = [why_unreadable(one, seen) for one in alternatives(hint) if one is not NoneType]
        return reasons[0] if all(reasons) else ""
    if origin in _LISTS + _DICTS:
        return next(filter(None, (why_unreadable(one, seen) for one in get_args(hint) if one is not ...)), "")
    if has_fields(origin):
        return why_no_fields(origin, seen)
    if not isinstance(origin, type) or origin.__module__ == "builtins" or isabstract(origin) or is_protocol(origin):
        return f"a value cannot be read as {_name_of(hint)}"
    return ""


def why_no_fields(kind: type, seen: tuple[Any, ...] = ()) -> str:
    """Say why a field that has no default cannot be read, or return an empty text."""
    for field in () if validates_itself(kind) else fields_of(kind):
        if field.is_required and (why := why_unreadable(field.hint, seen)):
            return f"{field.attribute}: {why}"
    return ""


def _name_of(hint: Any) -> str:
    return formatannotation(hint, getattr(hint, "__module__", None))


def build[Model](kind: type[Model], found: Mapping[str, Any]) -> Model:
    """Construct a class from the values in `found`. Raises `ValueError`, which names the bad argument.

    Names that the class does not take are ignored, because they may be meant for another release of the program.
    """
    fields = fields_of(kind)  # type: ignore[arg-type]  # mypy takes a class for unhashable
    given = {path[0]: found[path[0]] for field in fields for path in field.paths if path[0] in found}
    try:
        if validates_itself(kind):
            return _validate(kind, given)
        for field in fields:
            [(name,)] = field.paths
            if name in given:
                given[name] = _converted(name, given[name], field.hint)
            elif field.is_required:
                raise ValueError(f"{name} is missing")
        return kind(**given)
    except Exception as error:
        raise ValueError(_reason(error)) from error


def _converted(name: str, found: Any, hint: Any) -> Any:
    try:
        return convert(found, hint)
    except Exception as error:  # a class may refuse a value with any exception: `ZoneInfo` raises a `KeyError`
        raise ValueError(f"{name}: {_reason(error)}") from None


def _validate[Model](kind: type[Model], given: dict[str, Any]) -> Model:
    """Let pydantic make a model, and give it the text of those keys whose numbers it refuses."""
    try:
        return _validate_once(kind, _plain(given))
    except ValueError as error:
        places = [problem["loc"] for problem in getattr(error, "errors", list)()]
        with_words = _with_words(given, places, ())
        if with_words != given:
            with suppress(ValueError):
                return _validate_once(kind, _plain(with_words))
        raise


def _validate_once[Model](kind: type[Model], given: dict[str, Any]) -> Model:
    try:
        return kind(**given)
    except ValueError:
        if (validator := getattr(kind, "__pydantic_validator__", None)) is None:
            raise
    # A strict model takes a tuple, a date or an enum only as such an object, or from JSON.
    return validator.validate_json(json.dumps(given, default=_as_json))  # type: ignore[no-any-return]


def _as_json(kept: Any) -> object:
    if hasattr(kept, "get_secret_value"):  # pydantic would write stars
        return kept.get_secret_value()
    return sys.modules["pydantic_core"].to_jsonable_python(kept)


def _with_words(found: Any, places: Sequence[Path], at: Path) -> Any:
    if isinstance(found, dict):
        return {name: _with_words(value, places, (*at, name)) for name, value in found.items()}
    if isinstance(found, Written) and found.word and any(place[: len(at)] == at for place in places):
        return found.word
    return found


def convert(found: Any, hint: Any) -> Any:
    """Convert a decoded JSON value to the declared type `hint`. Raises any `Exception` if it does not fit."""
    if isinstance(found, Kept):
        return found.value
    if isinstance(found, Written):
        return _convert_written(found, hint)
    hint = unwrapped(hint)
    origin = get_origin(hint) or hint
    inner = get_args(hint)
    kind = float if type(found) is _Digits else type(found)
    if origin is Any or (kind is origin and not inner) or (origin is Union and kind in inner):
        return _plain(found)
    if origin is Literal and any(_plain(found) == one and kind is type(one) for one in inner):
        return _plain(found)
    if origin is Union:
        for one in inner:
            with suppress(Exception):
                return convert(found, one)
    elif isinstance(origin, type):
        with suppress(TypeError, ArithmeticError, AttributeError):
            return _as_class(found, _CONCRETE.get(origin, origin), inner)
    raise ValueError(f"{_plain(found)!r:.100} is not a valid {_name_of(hint)}")


def _convert_written(written: Written, hint: Any) -> Any:
    try:
        return convert(written.found, hint)
    except Exception:
        # A timestamp in milliseconds can look like a date and a time without separators.
        for one in alternatives(hint) if written.word else ():
            if not hasattr(one, "fromisoformat"):
                with suppress(Exception):
                    return convert(written.word, one)
        raise


def _as_class(found: Any, kind: Any, inner: tuple[Any, ...]) -> Any:
    """Convert `found` to the class `kind`, whose type arguments are `inner`. Raises `TypeError` for a wrong shape."""
    if kind in _LISTS and isinstance(found, list):
        return kind(_items(found, kind, inner))
    if kind in _DICTS and isinstance(found, dict):
        key_kind, value_kind = inner or (Any, Any)
        return kind({convert(key, key_kind): convert(value, value_kind) for key, value in found.items()})
    if kind is float and type(found) is int:
        return float(found)
    if kind.__module__ == "builtins" or kind in _LISTS + _DICTS:
        # Never convert by calling such a type, which would accept wrong values: `bool("no")` is True.
        raise TypeError
    if has_fields(kind):
        if (named := by_name(found, kind)) is None:
            raise TypeError
        return build(kind, named)
    if (issubclass(kind, Decimal | Fraction) or _takes_days(kind)) and not issubclass(kind, Enum):
        return _as_number(found, kind)
    # These would keep a number in place of text, or cut off its fraction.
    if not issubclass(kind, Enum) and (
        (not isinstance(found, str | list | dict) and takes_text(kind))
        or (issubclass(kind, int) and type(found) is _Digits and not _plain(found).is_integer())
    ):
        raise TypeError
    return getattr(kind, "fromisoformat", kind)(_plain(found))


def by_name(found: Any, kind: Any) -> dict[str, Any] | None:
    """Return the values that `found` has for the fields of a class, or None if it has another shape."""
    if isinstance(found, dict):
        return found
    if not is_named_tuple(kind) or found is None:
        return None
    values = found if isinstance(found, list) else [found]
    return dict(zip(kind._fields, values, strict=False)) if len(values) <= len(kind._fields) else None


def _items(found: list[Any], kind: type, inner: tuple[Any, ...]) -> Iterator[Any]:
    is_homogeneous = kind is not tuple or ... in inner or not inner
    kinds = (inner or (Any,))[:1] * len(found) if is_homogeneous else inner
    if len(kinds) != len(found):
        raise TypeError
    return map(convert, found, kinds)


def _takes_days(kind: Any) -> bool:
    """Return whether `kind` is made as a `timedelta` is. A subclass such as `Minutes` reads its value itself."""
    if timedelta not in kind.__mro__:
        return False
    return kind.__new__ is timedelta.__new__ or all(one.attribute == "days" for one in fields_of(kind)[:1])


def _as_number(found: Any, kind: Any) -> Any:
    if type(found) not in (_Digits, int, str):
        raise TypeError
    text = found.text if type(found) is _Digits else str(found)
    if issubclass(kind, timedelta):
        return kind(seconds=_seconds(text.strip()))
    number = kind(Decimal(text) if type(found) is _Digits else found)
    hash(number)  # refuses a signalling NaN, which would raise when the settings are compared
    return number


def _seconds(text: str) -> float:
    for read in float, iso_duration_s, lambda text: duration_ns(text) / 1e9:
        with suppress(ValueError):
            return read(text)
    raise ValueError(f"{text!r:.100} is not a valid duration: write 30s, PT30S or a number of seconds")


def _reason(error: Exception) -> str:
    """Return a one-line reason from the exception that a class's constructor raised."""
    # An error with an `errors` method is taken for pydantic's `ValidationError`. Report only the first problem that it
    # lists.
    if callable(errors := getattr(error, "errors", None)):
        first = errors()[0]
        return ": ".join((*map(str, first["loc"]), first["msg"]))
    # Use only the first argument, because the validators of attrs pass the field and the value as further ones.
    return str(error.args[0] if error.args and not isinstance(error, OSError) else error) or type(error).__name__
