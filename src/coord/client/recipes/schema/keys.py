"""Finds the field that a key sets, and builds settings from keys. `db/host` sets `host` in a nested class `db`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final

from coord.client.recipes.schema.conversion import Kept, Written, build, by_name, why_no_fields
from coord.client.recipes.schema.fields import Field, Path, fields_of, has_fields, validates_itself, without_none

_DEPTH_MAX: Final = 32
"""Deeper keys are ignored. Only a class that contains itself could read them."""


class Schema[Model]:
    """The keys of a settings class, by their names below the prefix. Raises `TypeError` for an unsuitable class."""

    def __init__(self, kind: type[Model]) -> None:
        self._kind = kind
        if not any(_places(kind)):
            raise TypeError(
                f"{kind.__name__} cannot hold settings, because its constructor takes no arguments: make it a "
                "dataclass, or an attrs or pydantic class"
            )
        if why := why_no_fields(kind):
            raise TypeError(
                f"{kind.__name__} cannot hold settings, because of its field {why}: change its type, or give it a "
                "default"
            )
        self._first_parts = {name.partition("/")[0] for name, *_ in _places(kind)}
        """Rules out most other keys quickly. There may be thousands below the prefix."""

    def names_beside(self, name: str) -> list[str]:
        """Return the names that the class reads in the same folder as `name`."""
        folder = "".join(name.rpartition("/")[:2])
        names = _names(self._kind, "", folder) if folder.count("/") <= _DEPTH_MAX else ()
        return [one for one in names if "/" not in one.removeprefix(folder)]

    def reads(self, name: str) -> bool:
        """Return whether the key `name` sets a field."""
        return name.partition("/")[0] in self._first_parts and name in self.names_beside(name)

    def build(self, values: Mapping[str, bytes]) -> Model:
        """Construct the class from the values of keys. Raises `ValueError`, which names the bad one."""
        read = {name: value for name, value in values.items() if self.reads(name)}
        return build(self._kind, _with_keys(self._kind, {}, read))


def _places(kind: type) -> Iterator[tuple[str, Field, Path, Any]]:
    """Yield the name of each key of a class, with its field, the path of its value, and the type of that value."""
    for field in fields_of(kind):
        for path in field.paths:
            # A key can set a whole object that pydantic's `AliasPath` leads through, but no single item of a list.
            for size in range(1, len(list(takewhile(lambda part: isinstance(part, str), path))) + 1):
                yield "/".join(path[:size]), field, path[:size], field.hint if size == len(path) else Any


def _names(kind: type, prefix: str, folder: str) -> Iterator[str]:
    for name, _, _, hint in _places(kind):
        if (full := prefix + name).startswith(folder):
            yield full
        elif folder.startswith(full + "/") and has_fields(section := without_none(hint)):
            with suppress(TypeError):  # a model that pydantic cannot complete has no known fields
                yield from _names(section, full + "/", folder)


def _with_keys(kind: type, base: Mapping[str, Any], values: Mapping[str, bytes]) -> dict[str, Any]:
    """Return the arguments for a class: those in `base`, with what the keys in `values` change."""
    found = dict(base)
    changed: set[Path] = set()
    for name, field, path, hint in sorted(_places(kind), key=lambda place: len(place[2])):
        value: object = Written.of(values[name], hint) if name in values else None
        if has_fields(section := without_none(hint)):
            value = _with_deeper_keys(section, field, name, value or base.get(name), values) or value
        if value is not None:
            # A key wins over the value of the key above it, also if that has another alias of the field.
            for other in field.paths:
                if len(other) == 1 and other not in changed:
                    found.pop(other[0], None)
            _put(found, path, value)
            changed.add(path[:1])
    return found


def _with_deeper_keys(kind: type, field: Field, name: str, own: Any, values: Mapping[str, bytes]) -> dict[str, Any]:
    """Return the arguments for a nested class, or none if no key below `name` sets a field of it."""
    below = {key.removeprefix(name + "/"): value for key, value in values.items() if key.startswith(name + "/")}
    if not below:
        return {}
    own = own.found if isinstance(own, Written) else own
    if own is None:
        own = Kept(None)
        with suppress(Exception):  # a factory may need the other fields
            own = Kept(field.default())
    base = _parts_of(own.value, kind) if isinstance(own, Kept) else by_name(own, kind)
    if base is None:
        raise ValueError(f"{name} has keys below it, so its own value must be a JSON object")
    return _with_keys(kind, base, below)


def _parts_of(default: Any, kind: type) -> dict[str, Any]:
    """Return the fewest arguments that would make `default` again. The fields that no key sets keep these.

    A value that the class makes by itself is left out. Otherwise a URL that it derives from a host would keep the old
    host, and a converter would get its own result.
    """
    if not isinstance(default, kind):
        return {}
    given = [field for field in fields_of(kind) if hasattr(default, field.attribute)]
    if validates_itself(kind):
        given = [field for field in given if field.attribute in getattr(default, "model_fields_set", vars(default))]
    for field in tuple(given):
        others = [one for one in given if one is not field]
        with suppress(Exception):  # the class needs this argument
            if getattr(build(kind, _arguments(default, others)), field.attribute) == getattr(default, field.attribute):
                given = others
    return _arguments(default, given)


def _arguments(default: object, fields: list[Field]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for field in fields:
        _put(found, field.paths[0], Kept(getattr(default, field.attribute)))
    return found


def _put(found: dict[str, Any], path: Path, value: object) -> None:
    for part in path[:-1]:
        inner = found.get(part)
        inner = inner.found if isinstance(inner, Written) else inner
        found[part] = found = dict(inner) if isinstance(inner, dict) else {}
    found[path[-1]] = value
