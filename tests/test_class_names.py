"""The public classes have exactly the names without an underscore that `class_names.txt` lists.

A program may use any such name, whether the manual has it or not. So none may go, and each new one is a decision.
"""

from __future__ import annotations

import ast
import inspect
from collections import defaultdict
from functools import cache
from pathlib import Path

import pytest

import coord
from coord import errors, testing
from docs.make.api import named_types


@cache
def assigned_in(module):
    """Return what each class of a module assigns to `self`."""
    return {
        kind.name: {
            node.attr
            for node in ast.walk(kind)
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self"
        }
        for kind in ast.parse(inspect.getsource(module)).body
        if isinstance(kind, ast.ClassDef)
    }


def names_of(kind):
    for base in kind.__mro__:
        if base.__module__.startswith("coord."):
            yield from (*vars(base), *inspect.get_annotations(base))
            yield from assigned_in(inspect.getmodule(base))[base.__name__]


def offered():
    """Return the names of `coord.errors`, of the exported classes, and of the classes in their signatures."""
    of_errors = {name: one for name, one in vars(errors).items() if getattr(one, "__module__", "") == errors.__name__}
    public = {name: getattr(coord, name) for name in coord.__all__}
    public |= named_types(public.values()) | of_errors
    public |= {f"testing.{name}": getattr(testing, name) for name in testing.__all__}
    found = {name: names_of(one) for name, one in public.items() if inspect.isclass(one)} | {"errors": of_errors}
    return {(owner, name) for owner, names in found.items() for name in names if not name.startswith("_")}


def recorded():
    lines = Path(__file__).with_name("class_names.txt").read_text(encoding="utf-8").splitlines()
    rows = [line.split() for line in lines if line and not line.startswith("#")]
    return {(owner, name) for owner, *names in rows for name in names}


def as_lines(pairs):
    rows = defaultdict(list)
    for owner, name in sorted(pairs):
        rows[owner].append(name)
    return "\n".join(" ".join((owner, *names)) for owner, names in rows.items())


@pytest.mark.slow
def test_no_name_is_gone():
    gone = as_lines(recorded() - offered())
    assert not gone, f"programs may use these names, so bring them back:\n{gone}"


@pytest.mark.slow
def test_each_new_name_is_declared():
    new = as_lines(offered() - recorded())
    assert not new, f"give these names an underscore, or add them to the end of class_names.txt:\n{new}"
