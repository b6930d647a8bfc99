"""Reads the Python API from the code: signatures, properties, fields and docstrings, as text for its users."""

from __future__ import annotations

import ast
import inspect
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from textwrap import dedent
from types import FunctionType
from typing import Any, Final, NewType, TypeAliasType

WIDTH: Final = 100
_RULE: Final = re.compile(r" \((?:S|law )\d+(?:, S\d+)*\)")
"""A rule of `docs/internals/rules.md`, which says nothing to users."""
OPAQUE: Final = frozenset({"Compare", "Op", "Operation", "Pages"})
"""Types whose fields say nothing to users."""
_NAME: Final = re.compile(r"\b(?:\w+\.)?[A-Z]\w+")
_MODULE: Final = re.compile(r"\b([a-z_]+)\.(?=[A-Z])")
_LIBRARIES: Final = sys.stdlib_module_names | {"trio"}
"""Any other name before a type is one under which coord imports a module of its own, and users do not have it."""


class _Bare(str):
    """Text that `repr` leaves without quotes."""

    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)


def _quoted(code: str) -> str:
    """Return code from `repr` or `ast.unparse` with the quotes that ruff gives it."""
    return code if '"' in code else code.replace("'", '"')


def text_of(thing: Any) -> str:
    """Return the docstring."""
    return _RULE.sub("", inspect.getdoc(thing) or "")


def type_text(annotation: Any) -> str:
    """Return a type as its users know it."""
    text = annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)
    text = re.sub(r"Unpack\[(\w+)\]", r"\1", text).replace('"', "")
    return _MODULE.sub(lambda module: module[0] if module[1] in _LIBRARIES else "", text)


def declaration(name: str, function: Any) -> str:
    """Return the signature of a function or a class, a parameter a line if it is long."""
    signature = inspect.signature(function)
    parts: list[str] = []
    for parameter in signature.parameters.values():
        if parameter.name == "self":
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not any(part.startswith("*") for part in parts):
            parts.append("*")
        default = parameter.default
        if inspect.isfunction(default):
            default = _Bare(default.__name__)
        parts.append(str(parameter.replace(annotation=_Bare(type_text(parameter.annotation)), default=default)))
    begin = f"{'async ' if inspect.iscoroutinefunction(function) else ''}def {name}("
    has_return = signature.return_annotation is not signature.empty and not inspect.isclass(function)
    returned = f" -> {type_text(signature.return_annotation)}" if has_return else ""
    line = f"{begin}{', '.join(parts)}){returned}"
    if len(line) > WIDTH:
        line = begin + "".join(f"\n    {part}," for part in parts) + f"\n){returned}"
    return _quoted(line)


def members(kind: type) -> dict[str, Any]:
    """Return the public methods and properties of a class, with those that it has from classes of coord."""
    found: dict[str, Any] = {}
    for base in reversed(kind.__mro__):
        if base.__module__.startswith("coord."):
            for name, value in vars(base).items():
                if not name.startswith("_") and (isinstance(value, property) or inspect.isfunction(value)):
                    found[name] = _with_context_of(kind, value)
    return found


def _with_context_of(kind: Any, member: Any) -> Any:
    """Return a method that both clients share with the type that it returns in this class."""
    if getattr(member, "__annotations__", {}).get("return") != "Context":
        return member
    copy = FunctionType(member.__code__, kind._lock.__globals__)
    copy.__doc__ = member.__doc__
    copy.__kwdefaults__ = member.__kwdefaults__
    copy.__annotations__ = member.__annotations__ | {"return": kind._lock.__annotations__["return"]}
    return copy


def fields(kind: type) -> Iterator[tuple[str, str]]:
    """Yield each public field of a class or an enum as it is declared, with the docstring below it."""
    if kind.__name__ in OPAQUE:
        return
    definition = ast.parse(dedent(inspect.getsource(kind))).body[0]
    assert isinstance(definition, ast.ClassDef)
    for line, below in zip(definition.body, [*definition.body[1:], None], strict=True):
        if isinstance(line, ast.AnnAssign):
            target: ast.expr = line.target
            line.value = None if isinstance(line.value, ast.Call) else line.value
        elif isinstance(line, ast.Assign) and issubclass(kind, Enum):
            target = line.targets[0]
        else:
            continue
        if isinstance(target, ast.Name) and not target.id.startswith("_"):
            docstring = (
                below.value.value if isinstance(below, ast.Expr) and isinstance(below.value, ast.Constant) else ""
            )
            yield _quoted(ast.unparse(line)), inspect.cleandoc(str(docstring))


def _annotations(thing: Any) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield each type that the declaration of `thing` names, with where its name is known."""
    if inspect.isclass(thing):
        scope = vars(inspect.getmodule(thing))
        yield from ((declared.partition(":")[2].partition(" = ")[0], scope) for declared, _ in fields(thing))
        for member in members(thing).values():
            yield from _annotations(member.fget if isinstance(member, property) else member)
    elif inspect.isfunction(thing):
        yield from ((str(one), inspect.unwrap(thing).__globals__) for one in thing.__annotations__.values())


def _is_ours(name: str, value: Any) -> bool:
    # An alias has the module, and the name, of what it stands for.
    is_other_name = not inspect.isclass(value) and getattr(value, "__name__", "") != name
    return is_other_name or str(value.__module__).startswith("coord.")


def named_types(roots: Iterable[Any]) -> dict[str, Any]:
    """Return the types of coord that `roots` name, and those that these name in turn."""
    found: dict[str, Any] = {}
    left = list(roots)
    while left:
        for annotation, scope in _annotations(left.pop()):
            for word in _NAME.findall(annotation):
                home, _, name = word.rpartition(".")
                value = getattr(scope.get(home), name, None) if home else scope.get(name)
                if value is not None and name not in found and _is_ours(name, value):
                    found[name] = value
                    left.append(value)
    return found


def is_alias(value: Any) -> bool:
    """Return whether a type is another name of others."""
    return isinstance(value, NewType) or not inspect.isclass(value)


def alias_text(value: Any) -> str:
    """Return what an alias stands for."""
    if isinstance(value, TypeAliasType):
        value = value.__value__
    return value.__supertype__.__name__ if isinstance(value, NewType) else re.sub(r"\b(?:\w+\.)+", "", repr(value))
