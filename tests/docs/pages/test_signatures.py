"""An editor can complete calls of coord: no public signature leaves a type open, but for values that are JSON."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from importlib.resources import files
from pathlib import Path
from typing import Any

import pytest

import coord
from docs.make.api import fields, members, named_types

OF_JSON = {"Incident.facts", "Instance.metadata", "InstanceStatus.metadata", "KeyValue.json", "to_json"}
"""Besides arguments that are called `metadata`."""


def public() -> Iterator[tuple[str, Any]]:
    """Yield each public function, method and property, and each declaration of a field."""
    roots = [getattr(coord, name) for name in coord.__all__]
    functions = [one for one in vars(coord.op).values() if getattr(one, "__module__", "") == coord.op.__name__]
    for one in {id(one): one for one in (*roots, *functions, *named_types(roots).values())}.values():
        if inspect.isfunction(one):
            yield one.__name__, one
        elif inspect.isclass(one):
            yield from ((f"{one.__name__}.{field.partition(':')[0]}", field) for field, _ in fields(one))
            yield from ((f"{one.__name__}.{name}", member) for name, member in members(one).items())


def open_types(thing: Any) -> list[str]:
    """Return the parameters, or `return`, whose type has an `Any`."""
    function = thing.fget if isinstance(thing, property) else thing
    hints = {"field": function} if isinstance(function, str) else function.__annotations__
    return [name for name, hint in hints.items() if re.search(r"\bAny\b", str(hint)) and name != "metadata"]


@pytest.mark.slow
def test_only_json_values_are_typed_any() -> None:
    everything = dict(public())
    assert len(everything) > 200
    found = {name: wrong for name, thing in everything.items() if (wrong := open_types(thing))}
    assert found.keys() == OF_JSON, found


def test_the_reference_names_no_module_that_users_cannot_import() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/python.md").read_text(encoding="utf-8")
    modules = set(re.findall(r"(?:: |-> |\[|\| )([a-z_]+)\.[A-Z]\w+", page))
    assert modules <= {"coord", "ssl", "threading", "trio"}


def test_the_package_is_marked_as_typed() -> None:
    assert files("coord").joinpath("py.typed").is_file()
