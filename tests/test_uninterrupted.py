"""No check in the tests is skipped because the `pytest.raises` around it accepts an earlier error."""

from __future__ import annotations

import ast
from collections.abc import Iterator

import pytest

from scripts.needs import ROOT
from tests.uninterrupted import uninterrupted


def skippable_checks(node: ast.AST, may_be_skipped: bool = False) -> Iterator[int]:
    """Yield the line of each `assert` and `pytest.raises` that has a `pytest.raises` around it, but no guard."""
    if isinstance(node, ast.Assert) and may_be_skipped:
        yield node.lineno
    elif isinstance(node, ast.With | ast.AsyncWith):
        for call in (item.context_expr for item in node.items if isinstance(item.context_expr, ast.Call)):
            name = ast.unparse(call.func)
            if name == "uninterrupted":
                may_be_skipped = False
            elif name in {"pytest.raises", "pytest.RaisesGroup"}:
                if may_be_skipped:
                    yield node.lineno
                may_be_skipped = True
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.expr):
            yield from skippable_checks(child, may_be_skipped)


@pytest.mark.slow
def test_checks_inside_pytest_raises_are_guarded() -> None:
    wrong = [
        f"{path.relative_to(ROOT)}:{line}: move this check out of `pytest.raises`, or put it in `uninterrupted()`"
        for path in sorted(ROOT.glob("tests/**/*.py"))
        if "pytest.raises" in (text := path.read_text(encoding="utf-8")).lower()
        for line in skippable_checks(ast.parse(text))
    ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    ("code", "lines"),
    [
        ("with pytest.raises(E):\n  async with lock:\n    assert x", [3]),
        ("with pytest.raises(E):\n  with pytest.raises(E):\n    f()", [2]),
        ("with uninterrupted(), pytest.raises(E):\n  assert x", [2]),
        ("with pytest.raises(E), lock, uninterrupted():\n  assert x", []),
        ("with pytest.raises(E):\n  f()\nassert x", []),
    ],
)
def test_skippable_checks_are_found(code: str, lines: list[int]) -> None:
    assert list(skippable_checks(ast.parse(code))) == lines


@pytest.mark.parametrize("error", [KeyError, GeneratorExit])
def test_an_interruption_fails_the_test(error: type[BaseException]) -> None:
    with pytest.raises(AssertionError, match=error.__name__), uninterrupted():
        raise error
