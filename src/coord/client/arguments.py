"""Checks the arguments of a public call by its annotations, so that the error names the argument.

A wrong type would otherwise fail far from its cause: on a node, in the client's thread, or when a block is entered.
The calls that programs make most, such as `put`, have no wrapper. They check each argument while they encode it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import cache, wraps
from inspect import Parameter, iscoroutinefunction, signature
from os import PathLike
from typing import Any, Final, NamedTuple, cast

from coord.protocol.client_protocol import bad_timeout


class _Type(NamedTuple):
    words: str
    accepts: Callable[[Any], bool]
    item: _Type | None = None


def _of(words: str, *classes: type) -> _Type:
    return _Type(words, lambda value: isinstance(value, classes))


def _having(words: str, attribute: str) -> _Type:
    """Describe a type that is recognized by one of its attributes instead of by `isinstance`.

    That way its class need not be imported, and tests may pass a fake.
    """
    return _Type(words, lambda value: hasattr(value, attribute))


_INTEGER: Final = _Type("an integer", lambda value: isinstance(value, int) and not isinstance(value, bool))
_TYPES: Final = {
    "None": _of("", type(None)),
    "int": _INTEGER,
    "AlarmType": _INTEGER,
    "float": _having("a number of seconds", "__float__"),
    "str": _of("str", str),
    "Policy": _of("str", str),
    "bytes": _of("bytes", bytes),
    "Key": _of("str or bytes", str, bytes),
    "PathLike": _of("a path", PathLike),
    "timedelta": _having("a timedelta", "total_seconds"),
    "type": _Type("a class", callable),
    "Mapping": _having("a dict", "keys"),
    "Random": _having("a random.Random", "random"),
    "Tls": _having("a coord.Tls", "context"),
    "Limit": _having("a coord.Limit", "period"),
    "held.LockRequest": _having("a holder from client.locks()", "key"),
    **dict.fromkeys(("Callable", "checks.CheckFunction", "Clock", "Dial"), _Type("a function", callable)),
    **dict.fromkeys(("Session", "BlockingSession"), _having("a session", "_holder")),
}
"""The check for each type annotation, by name.

Other annotations are not checked. That includes `bool`, because every object has a truth value."""


def wrong_type(name: str, wanted: str, value: object) -> TypeError:
    """Return the `TypeError` for an argument of the wrong type. It omits the value, which may be a secret."""
    return TypeError(f"{name} must be {wanted}, not {'None' if value is None else type(value).__name__}")


@cache
def _types_of(annotation: str) -> list[_Type]:
    """Return the check for each member of a union annotation, or an empty list if any member has none."""
    types = []
    for name, inner in re.findall(r"([\w.]+)(?:\[(.*)\])?", annotation):
        if name in ("Sequence", "Iterable"):
            types.append(_of("a list", Iterable)._replace(item=_TYPES.get(inner)))
        elif name in _TYPES:
            types.append(_TYPES[name])
        else:
            return []
    return types


def _check(parameter: Parameter, value: Any) -> Any:
    """Check an argument against its annotation, and return the value to use, perhaps converted. Raises `TypeError`."""
    types = _types_of(parameter.annotation)
    for one in types:
        if one.accepts(value):
            # Check the items of real collections only. Iterating over an iterator would consume it.
            if one.item is not None and isinstance(value, list | tuple | set | range | str | bytes):
                for item in value:
                    if not one.item.accepts(item):
                        raise wrong_type(f"each item of {parameter.name}", one.item.words, item)
            return value
    if not types:
        return value
    if not parameter.default and (value is None or value is False):
        # Treat None or False as the default if that default is empty, because programs write things like
        # `password=os.environ.get("PASSWORD")`.
        return parameter.default
    if _INTEGER in types and isinstance(value, float) and value.is_integer():
        return int(value)
    if parameter.name == "timeout":
        raise bad_timeout(value)
    raise wrong_type(parameter.name, " or ".join(one.words for one in types if one.words), value)


def checked[Function: Callable[..., Any]](function: Function) -> Function:
    """Make a function raise `TypeError` for an argument that its annotation does not allow."""
    # Inspect the signature at the first call. Inspecting all signatures at import time would slow the start of every
    # command.
    read_parameters = cache(lambda: signature(function).parameters)

    def call(*arguments: Any, **options: Any) -> Any:
        parameters = read_parameters()
        values = list(arguments)
        for index, parameter in zip(range(len(values)), parameters.values(), strict=False):
            if parameter.kind is Parameter.VAR_POSITIONAL:
                values[index:] = [_check(parameter, value) for value in values[index:]]
            elif parameter.name != "self" and parameter.kind is Parameter.POSITIONAL_OR_KEYWORD:
                values[index] = _check(parameter, values[index])
        for name, value in options.items():
            if name in parameters:
                options[name] = _check(parameters[name], value)
        return function(*values, **options)

    async def call_async(*arguments: Any, **options: Any) -> Any:
        return await call(*arguments, **options)

    return cast("Function", wraps(function)(call_async if iscoroutinefunction(function) else call))
