"""Builds a program's settings from the keys below a prefix, as an object of its own class.

attrs classes and dataclasses do not check the types that they declare, so `convert` does. Models of pydantic validate
themselves.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import is_dataclass
from inspect import Parameter, formatannotation, signature
from os import PathLike
from pathlib import Path
from types import UnionType
from typing import Any, Final, Generic, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

from attrs import has

from coord.client.core.retry import is_outage
from coord.client.log import LOG
from coord.client.recipes.cache.contents import CATCH_UP_S
from coord.client.recipes.views.settings.cache_file import CacheFile
from coord.client.txn import Key, key_bytes
from coord.types import KeyValue

Model = TypeVar("Model")
_PYDANTIC_METHOD: Final = "model_validate"
"""A pydantic model is recognized by this method, so that coord need not import or depend on pydantic."""
_CONCRETE: Final[dict[Any, type]] = {Sequence: tuple, Mapping: dict, Set: frozenset}


class Schema(Generic[Model]):
    """Describes a settings class by the parameters of its constructor, whose types are in `hints`."""

    def __init__(self, kind: type[Model]) -> None:
        self._kind = kind
        self._validates_itself = hasattr(kind, _PYDANTIC_METHOD)
        self._parameters = {
            name: one
            for name, one in signature(kind).parameters.items()
            if one.kind not in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
        }
        if not self._parameters:
            raise TypeError(
                f"{kind.__name__} cannot hold settings, because its constructor takes no arguments: make it a "
                "dataclass, or an attrs or pydantic class"
            )
        # Resolve the annotations in the namespace of the class's module. The `__init__` that attrs generates does not
        # have that module's globals.
        known = {} if self._validates_itself else get_type_hints(kind.__init__, vars(sys.modules[kind.__module__]))
        self.hints = {name: known.get(name, one.annotation) for name, one in self._parameters.items()}

    def build(self, found: Mapping[str, Any]) -> Model:
        """Construct the settings class from the values in `found`. Raises `ValueError`, which names the bad argument.

        Names that the class does not take are ignored, because they may be meant for another release of the program.
        """
        given = {name: found[name] for name in self._parameters if name in found}
        if not self._validates_itself:
            for name, one in self._parameters.items():
                if name not in given and one.default is one.empty:
                    raise ValueError(f"{name} is missing")
            given = {name: self._converted(name, value) for name, value in given.items()}
        try:
            return self._kind(**given)
        except Exception as error:
            raise ValueError(_reason(error)) from error

    def _converted(self, name: str, value: Any) -> Any:
        try:
            return convert(value, self.hints[name])
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None


def convert(found: Any, kind: Any) -> Any:
    """Convert the decoded JSON value `found` to the declared type `kind`. Raises `ValueError` if it does not fit."""
    kind = getattr(kind, "__supertype__", kind)  # unwrap a `NewType`
    origin = get_origin(kind) or kind
    inner = get_args(kind)
    if origin in (Any, Parameter.empty) or (type(found) is origin and not inner):
        return found
    if origin is Literal and any(found == one and type(found) is type(one) for one in inner):
        return found
    if origin in (Union, UnionType):
        if type(found) in inner:
            return found
        for one in inner:
            with suppress(ValueError):
                return convert(found, one)
    elif isinstance(origin, type):
        with suppress(TypeError, ArithmeticError, AttributeError):
            return _as_class(found, _CONCRETE.get(origin, origin), inner)
    raise ValueError(f"{found!r:.100} is not a valid {formatannotation(kind, getattr(kind, '__module__', None))}")


def _as_class(found: Any, kind: type, inner: tuple[Any, ...]) -> Any:
    """Convert `found` to the class `kind`, whose type arguments are `inner`.

    Raises `ValueError` for an invalid value, and an error such as `TypeError` if the value has the wrong shape.
    """
    if isinstance(found, list) and kind in (list, tuple, set, frozenset):
        is_homogeneous = kind is not tuple or ... in inner or not inner
        kinds = (inner or (Any,))[:1] * len(found) if is_homogeneous else inner
        if len(kinds) != len(found):
            raise TypeError
        return kind(map(convert, found, kinds))
    if isinstance(found, dict) and kind is dict:
        key_kind, value_kind = inner or (Any, Any)
        return {convert(key, key_kind): convert(value, value_kind) for key, value in found.items()}
    if kind is float and type(found) is int:
        return float(found)
    if kind.__module__ == "builtins":
        # Never convert by calling a builtin type, which would accept wrong values: `bool("no")` is True.
        raise TypeError
    if has(kind) or is_dataclass(kind) or hasattr(kind, _PYDANTIC_METHOD):
        if not isinstance(found, dict):
            raise TypeError
        return Schema(kind).build(found)
    return getattr(kind, "fromisoformat", kind)(found)


def _reason(error: Exception) -> str:
    """Return a one-line reason from the exception that a settings class's constructor raised."""
    # An error with an `errors` method is taken for pydantic's `ValidationError`. Report only the first problem that it
    # lists.
    if callable(errors := getattr(error, "errors", None)):
        first = errors()[0]
        return ": ".join((*map(str, first["loc"]), first["msg"]))
    # Use only the first argument, because the validators of attrs pass the field and the value as further ones.
    return str(error.args[0]) if error.args else type(error).__name__


class SettingsView(Generic[Model]):
    """The newest valid settings below `name/`. This is the base class of `Settings` and `BlockingSettings`."""

    _current: Model

    def __init__(self, name: Key, kind: type[Model], cache_file: str | PathLike[str] | None, how_to_enter: str) -> None:
        self._prefix = key_bytes(name).rstrip(b"/") + b"/"
        self._file = None if cache_file is None else CacheFile(Path(cache_file).absolute(), self._prefix)
        self._saved: dict[str, KeyValue] | None = None
        self._schema = Schema(kind)
        self._how_to_enter = how_to_enter
        """The statement that error messages suggest for entering the settings. It is cleared once they are loaded, so a
        non-empty value also means that they have not been entered yet."""
        self._why_invalid = ""
        """Why the current keys are not valid settings, or empty if they are. It is kept so that each problem is logged
        only once."""

    @property
    def current(self) -> Model:
        """The newest valid settings. This does not wait, except at its first use in a forked process."""
        if self._how_to_enter:
            raise RuntimeError(
                f"the settings cannot be read before their block is entered: write `{self._how_to_enter}`"
            )
        self._resume()
        return self._current

    def _resume(self) -> None:
        """Restart the updates after a fork. This hook does nothing here; the blocking client overrides it."""

    def _require_new(self) -> None:
        if not self._how_to_enter:
            raise ValueError("a settings object can be entered only once: create a new one with client.settings()")

    def _first_timeout(self, timeout: float | None) -> float | None:
        """Return the timeout for the first read of the settings.

        If a cache file exists and the caller gave no timeout, it is short. During an outage, a web server's worker must
        start from the file before its master process gives up on it.
        """
        return CATCH_UP_S if timeout is None and self._file is not None and self._file.exists() else timeout

    def _load_first(self, kvs: Mapping[bytes, KeyValue]) -> None:
        """Load the first settings. Raises `ValueError` if they are invalid."""
        try:
            self._current = self._read(kvs)
        except ValueError as error:
            raise ValueError(
                f"the settings under the prefix {self._prefix_text} are invalid: {error}"
            ) from error.__cause__
        self._how_to_enter = ""
        self._save(kvs)

    def _load_last_known(self, error: BaseException) -> bool:
        """Load the settings from the cache file, if the first read failed with an outage or an invalid value.

        Return whether that succeeded.
        """
        if self._file is None or not (isinstance(error, ValueError) or is_outage(error)):
            return False
        try:
            self._current = self._read(self._file.read())
        except (OSError, ValueError, RecursionError) as unusable:
            error.add_note(f"the settings cannot be loaded from the cache file {self._file.path} either: {unusable}")
            return False
        LOG.warning(
            "the settings under %s were loaded from the cache file %s, because loading them from the cluster failed: "
            "%s",
            self._prefix_text,
            self._file.path,
            error,
        )
        self._how_to_enter = ""
        return True

    def _save(self, kvs: Mapping[bytes, KeyValue]) -> None:
        if self._file is None:
            return
        # Save every key that could be a setting, not only those that this class uses. A process with another class,
        # such as the next release, may share the file, and would silently use its default for a missing name.
        named = ((key.removeprefix(self._prefix).decode(errors="replace"), pair) for key, pair in kvs.items())
        if (pairs := {name: pair for name, pair in named if name.isidentifier()}) != self._saved:
            self._saved = pairs
            self._file.write(pairs)

    def _update(self, kvs: Mapping[bytes, KeyValue]) -> bool:
        """Build new settings from `kvs`, and return whether they have changed. Invalid ones are logged and ignored."""
        try:
            found = self._read(kvs)
            why_invalid = ""
            self._save(kvs)
        except ValueError as error:
            found = self._current
            why_invalid = str(error)
            if why_invalid != self._why_invalid:
                LOG.warning(
                    "the new settings under %s are invalid, so the previous values remain in use: %s",
                    self._prefix_text,
                    why_invalid,
                )
        self._why_invalid = why_invalid
        is_changed = bool(found != self._current)
        if is_changed:
            self._current = found
        return is_changed

    @property
    def _prefix_text(self) -> str:
        return self._prefix.decode(errors="backslashreplace")

    def _pairs_in(self, kvs: Mapping[bytes, KeyValue]) -> dict[str, KeyValue]:
        return {name: pair for name in self._schema.hints if (pair := kvs.get(self._prefix + name.encode()))}

    def _read(self, kvs: Mapping[bytes, KeyValue]) -> Model:
        hints = self._schema.hints
        return self._schema.build({name: _value(pair, hints[name]) for name, pair in self._pairs_in(kvs).items()})


def _value(pair: KeyValue, hint: Any) -> Any:
    """Decode a setting as JSON, or else as plain text, so that `coord put api/colour green` needs no quotes."""
    try:
        found = pair.json()
    except ValueError:
        return pair.value.decode(errors="backslashreplace")
    # For a `str` setting, keep text that happens to be valid JSON, such as `7`, as text.
    is_text = hint is str or (hint == (str | None) and found is not None)
    return pair.value.decode() if is_text and not isinstance(found, str) else found
