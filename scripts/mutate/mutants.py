"""Makes the mutants of a source file: mutmut's changes of operators, and changes of conditions and statements."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import accumulate
from pathlib import Path

import libcst as cst
from attrs import field, frozen
from libcst import matchers
from libcst.metadata import MetadataWrapper, WhitespaceInclusivePositionProvider
from mutmut.mutation.mutators import mutation_operators

OPERATORS = [(kind, make) for kind, name, make in mutation_operators if name in {"name", "keyword", "operator"}]
"""Its other operators change texts, numbers and arguments. Most such mutants crash at once, or are harmless."""
DELETED = (cst.Expr, cst.Assign, cst.AugAssign, cst.Del, cst.Raise, cst.Return, cst.Break, cst.Continue)
UNWRAPPED = {"abs", "min", "max", "sorted", "reversed"}


@frozen
class Mutant:
    """A source file in which `text[start:end]` is replaced."""

    path: Path
    function: str
    lines: range
    statement_line: int
    text: str = field(repr=False)
    start: int
    end: int
    replacement: str

    @property
    def mutated(self) -> str:
        """The whole file with the bug."""
        return self.text[: self.start] + self.replacement + self.text[self.end :]

    @property
    def diff(self) -> str:
        """The changed lines before and after, each joined into one line."""
        head = self.text[self.text.rfind("\n", 0, self.start) + 1 : self.start]
        tail = self.text[self.end :].partition("\n")[0]
        old, new = (
            " ".join((head + part + tail).split()) for part in (self.text[self.start : self.end], self.replacement)
        )
        return f"- {old}\n+ {new}"


def mutants_of(path: Path) -> dict[str, Mutant]:
    """Return the mutants of all functions in a file, by names that stay the same when lines move."""
    text = path.read_text(encoding="utf-8")
    wrapper = MetadataWrapper(cst.parse_module(text), unsafe_skip_copy=True)
    spans = wrapper.resolve(WhitespaceInclusivePositionProvider)
    offsets = [0, 0, *accumulate(len(line) + 1 for line in text.split("\n"))]
    found = {}
    seen = Counter[str]()
    for node, parent, function, statement in _walk(wrapper.module, None, (), None):
        for new in dict.fromkeys(map(wrapper.module.code_for_node, _replacements(node, parent))):
            # Only here, because some whitespace has no position.
            first = spans[node].start
            last = spans[node].end
            start = offsets[first.line] + first.column
            end = offsets[last.line] + last.column
            lines = range(first.line, last.line + 1)
            mutant = Mutant(path, function, lines, spans[statement].start.line, text, start, end, new)
            seen[name := f"{path} {function}\n{mutant.diff}"] += 1
            found[name if seen[name] == 1 else f"{name} (occurrence {seen[name]})"] = mutant
    return found


def _walk(
    node: cst.CSTNode, parent: cst.CSTNode, names: tuple[str, ...], statement: cst.CSTNode | None
) -> Iterator[tuple[cst.CSTNode, cst.CSTNode, str, cst.CSTNode]]:
    """Yield each node in the body of a function, with its parent, the function's name, and its statement."""
    if isinstance(node, cst.Annotation | cst.Assert | cst.Decorator):
        return
    if isinstance(node, cst.ClassDef | cst.FunctionDef):
        names = (*names, node.name.value)
    if statement is not None:
        if isinstance(node, cst.BaseSmallStatement) or isinstance(parent, cst.BaseCompoundStatement):
            statement = node
        yield node, parent, ".".join(names), statement
    for child in node.children:
        is_body = isinstance(node, cst.FunctionDef | cst.Lambda) and child is node.body
        yield from _walk(child, node, names, child if is_body else statement)


def _replacements(node: cst.CSTNode, parent: cst.CSTNode) -> Iterator[cst.CSTNode]:
    if isinstance(parent, cst.If | cst.IfExp | cst.CompIf) and node is parent.test:
        yield from (cst.Name("True"), cst.Name("False"))
    if isinstance(node, cst.BooleanOperation):
        # A test that finds the loss of each operand also finds a swap of `and` and `or`.
        yield from (_in_place_of(node, operand) for operand in (node.left, node.right))
    elif isinstance(node, cst.UnaryOperation) and isinstance(node.operator, cst.Not):
        yield _in_place_of(node, node.expression)
    elif isinstance(node, cst.Call) and isinstance(node.func, cst.Name) and node.func.value in UNWRAPPED:
        values = [argument.value for argument in node.args if not argument.keyword and not argument.star]
        if len(values) > 1 or node.func.value not in {"min", "max"}:
            yield from (value.with_changes(lpar=[cst.LeftParen()], rpar=[cst.RightParen()]) for value in values)
    else:
        yield from (new for kind, make in OPERATORS if isinstance(node, kind) for new in make(node))
    if isinstance(node, DELETED) and _can_be_deleted(node):
        yield cst.Pass()


def _in_place_of(node: cst.CSTNode, operand: cst.CSTNode) -> cst.CSTNode:
    return operand.with_changes(lpar=[*node.lpar, *operand.lpar], rpar=[*operand.rpar, *node.rpar])


def _can_be_deleted(statement: cst.CSTNode) -> bool:
    is_idle = matchers.Expr(matchers.SimpleString() | matchers.Ellipsis()) | matchers.Return(matchers.Name("None"))
    # Without its only call of `super`, a method has another closure, and its code cannot be replaced.
    return not matchers.matches(statement, is_idle) and not matchers.findall(statement, matchers.Name("super"))
