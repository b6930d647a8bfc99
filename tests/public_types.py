"""Finds the types of coord that a program can get from the public API, or pass to it.

The reference has a walk of its own, in `docs/make/api.py`, which skips what the manual does not show. This one also
follows special methods, inherited fields, attributes, bounds of type variables, and imports for type checkers.
"""

from __future__ import annotations

import ast
import inspect
import sys
import typing
from functools import cache
from importlib import import_module

FOR_TESTS = {"connect": {"random", "dial", "clock"}, "connect_sync": {"random", "clock"}}
PLUMBING = {
    "Pages.cursor",
    "Pages.fetch",
}
"""Members that only coord's own modules use, and that the reference omits, although they have no underscore."""


@cache
def syntax(module):
    return ast.parse(inspect.getsource(sys.modules[module]))


@cache
def scope(module):
    """Return the names that a type checker sees in a module."""
    names = dict(vars(sys.modules[module]))
    for node in ast.walk(syntax(module)):
        if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            imports = [line for line in node.body if isinstance(line, ast.Import | ast.ImportFrom)]
            exec(compile(ast.Module(imports, []), module, "exec"), names)
        elif isinstance(node, ast.TypeVar | ast.ParamSpec):
            names.setdefault(node.name, getattr(typing, type(node).__name__)(node.name))
    return names


def is_ours(thing):
    return str(getattr(thing, "__module__", "")).startswith("coord.")


def is_public(kind, name):
    return (not name.startswith("_") or name.endswith("__")) and f"{kind.__name__}.{name}" not in PLUMBING


def attributes(kind):
    """Yield the name and the annotation of each attribute that the methods of a class assign."""
    (definition,) = (one for one in syntax(kind.__module__).body if getattr(one, "name", "") == kind.__name__)
    for method in definition.body:
        if isinstance(method, ast.FunctionDef | ast.AsyncFunctionDef):
            parameters = {one.arg: one.annotation for one in ast.walk(method.args) if isinstance(one, ast.arg)}
            for node in ast.walk(method):
                if isinstance(node, ast.AnnAssign):
                    target, annotation = node.target, node.annotation
                elif isinstance(node, ast.Assign):
                    target = node.targets[0]
                    source = node.value.func if isinstance(node.value, ast.Call) else node.value
                    name = ast.unparse(source)
                    annotation = parameters.get(name) or (source if name in scope(kind.__module__) else None)
                else:
                    continue
                owner, _, name = ast.unparse(target).partition(".")
                if owner == "self" and name.isidentifier() and annotation:
                    yield name, ast.unparse(annotation)


def declared(thing):
    """Yield a place, an annotation and its module for each type that the declaration of a function or class has."""
    if isinstance(thing, property):
        thing = thing.fget
    thing = getattr(thing, "__func__", None) or getattr(thing, "func", thing)
    if inspect.isclass(thing):
        for generic in vars(thing).get("__orig_bases__", ()):
            yield thing.__name__, list(typing.get_args(generic)), thing.__module__
        for base in filter(is_ours, thing.__mro__):
            for name, annotation in (*inspect.get_annotations(base).items(), *attributes(base)):
                if is_public(thing, name):
                    yield f"{thing.__name__}.{name}", annotation, base.__module__
            for name, member in vars(base).items():
                if is_public(thing, name) and name not in {"__init__", "__new__"} and not inspect.isclass(member):
                    yield from declared(member)
    elif inspect.isfunction(thing) and is_ours(thing):
        for variant in (*typing.get_overloads(thing), thing):
            function = inspect.unwrap(variant)
            for name, annotation in function.__annotations__.items():
                if name not in FOR_TESTS.get(function.__qualname__.removesuffix(".__init__"), ()):
                    yield function.__qualname__, annotation, function.__module__


def types_in(annotation, module):
    """Yield the classes and the `NewType`s of coord that an annotation has, at any depth."""
    annotation = getattr(annotation, "__forward_arg__", annotation)
    if isinstance(annotation, str):
        yield from types_in(eval(annotation, scope(module)), module)
    elif isinstance(annotation, list):
        for one in annotation:
            yield from types_in(one, module)
    elif isinstance(annotation, typing.TypeVar):
        yield from types_in([annotation.__bound__, *annotation.__constraints__], annotation.__module__)
    elif origin := typing.get_origin(annotation):
        if origin is not typing.Literal:
            yield from types_in([origin, *typing.get_args(annotation)], module)
    elif isinstance(annotation, type | typing.NewType) and is_ours(annotation):
        yield annotation


def reachable(roots):
    """Return each type that `roots` lead to, with the first place that has it."""
    left = list(roots)
    # A program calls these constructors itself. All other objects are made by the client.
    left += [import_module("coord").connect.__init__, import_module("coord").Tls.__init__]
    found = {}
    while left:
        for place, annotation, module in declared(left.pop(0)):
            for kind in types_in(annotation, module):
                if kind not in found:
                    found[kind] = place
                    left.append(kind)
    return found
