"""Reads the texts that a source file can put into a message."""

import ast
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import coord

SOURCE = Path(coord.__file__).parent


def texts_of(file: Path, *, outside: str = "") -> Iterator[str]:
    """Yield the texts that a file can put into a message, except for the arguments of the function named `outside`.

    A module-level string constant stands as its value, and any other variable part as X.
    """
    tree = ast.parse(file.read_text())
    module = import_module(".".join(file.relative_to(SOURCE.parent).with_suffix("").parts).removesuffix(".__init__"))

    def value_of(node: ast.expr) -> object:
        if isinstance(node, ast.Name):
            return getattr(module, node.id, None)
        return getattr(value_of(node.value), node.attr, None) if isinstance(node, ast.Attribute) else None

    def text_of(part: ast.expr) -> str:
        if isinstance(part, ast.Constant):
            return str(part.value)
        assert isinstance(part, ast.FormattedValue)
        value = value_of(part.value)
        return value if isinstance(value, str) else "X"

    nodes = list(ast.walk(tree))
    docstrings = [node.value for node in nodes if isinstance(node, ast.Expr)]
    parts = [part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values]
    calls = [node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) == outside]
    for node in set(nodes).difference(docstrings, parts, *(call.args for call in calls)):
        if isinstance(node, ast.JoinedStr):
            yield "".join(map(text_of, node.values))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value
