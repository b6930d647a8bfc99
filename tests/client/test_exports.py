"""`coord` loads its public names lazily. Type checkers see only those that `__all__` lists."""

from __future__ import annotations

import ast
import inspect
from importlib import import_module

import coord


def test_type_checkers_and_programs_get_the_same_names() -> None:
    imports = [node for node in ast.walk(ast.parse(inspect.getsource(coord))) if isinstance(node, ast.ImportFrom)]
    exported = {alias.name: node.module for node in imports for alias in node.names}
    assert sorted(exported) == sorted([*coord.__all__, "api_types", "errors", "__version__"])
    for name, module in exported.items():
        assert getattr(coord, name) is getattr(import_module(module), name)
