"""Keeps a template from printing metadata that could add a statement to a configuration file.

Any client that can register an instance sets its metadata. Text with a dangerous character is therefore marked, by the
type `Unsafe`. A template can compare and search such text like any other. Operators and string methods pass the mark
on, a filter removes it, and printing marked text fails.
"""

from __future__ import annotations

import re
from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from typing import Any, Final

import attrs
from jinja2 import nodes, pass_eval_context
from jinja2.runtime import markup_join, str_join
from jinja2.visitor import NodeTransformer

_DANGEROUS: Final = re.compile("""[;{}#"']""")
_PICKING: Final = frozenset({"default", "d", "first", "last", "min", "max", "random", "attr"})
"""The filters that only choose among values. They quote nothing, so their result keeps its mark."""


class Unsafe(str):
    """Text from an instance's metadata that has a character which can end a statement or a string."""

    __slots__ = ()

    def __getitem__(self, index: Any) -> Any:
        return marked(super().__getitem__(index))

    def __iter__(self) -> Iterator[str]:
        return map(marked, super().__iter__())


def marked(value: Any) -> Any:
    """Return `value` with each dangerous text in it as `Unsafe`."""
    if isinstance(value, dict):
        return {marked(name): marked(item) for name, item in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(marked, value))
    return Unsafe(value) if type(value) is str and _DANGEROUS.search(value) else value


def derived(result: Any, *sources: object) -> Any:
    """Return `result`, which is marked if it is text that was made from marked text."""
    is_direct = any(isinstance(source, Unsafe) for source in sources)
    # A format may take only harmless parts of a dictionary or an instance, so look for the others in the result.
    is_inside = isinstance(result, str) and any(one in result or repr(one) in result for one in _unsafe_in(sources))
    return marked(result) if is_direct or is_inside else result


def _unsafe_in(value: Any) -> Iterator[Unsafe]:
    if isinstance(value, Unsafe):
        yield value
    elif isinstance(value, dict):
        yield from _unsafe_in(value.items())
    elif _is_instance(value):
        yield from _unsafe_in(value.metadata)
    elif isinstance(value, list | tuple | KeysView | ValuesView | ItemsView):
        for item in value:
            yield from _unsafe_in(item)


def _is_instance(value: object) -> bool:
    """Return True for an instance of a service. By itself it prints only its address, but in a list everything."""
    return attrs.has(type(value))


def _printed(value: object) -> object:
    if not _is_instance(value) and (text := next(_unsafe_in(value), "")):
        raise ValueError(
            f"the metadata {text[:80]!r} of an instance has a quote or one of ;{{}}#, and is printed without a filter: "
            "add one that quotes it for your format, such as '| tojson', or '| safe' if you trust all who can register"
        )
    return value


def _filtered(value: object) -> object:
    return str(value) if isinstance(value, Unsafe) else value


@pass_eval_context
def _joined(context: nodes.EvalContext, parts: list[object]) -> object:
    text = (markup_join if context.autoescape else str_join)(parts)
    return derived(text, *(part for part in parts if not _is_instance(part)))


FILTERS: Final = {"coord printed": _printed, "coord filtered": _filtered, "coord joined": _joined}
"""The filters that `Checks` adds to a template. The space in their names keeps a template from writing them itself."""


class Checks(NodeTransformer):
    """Rewrites a template so that `~` passes the mark on, filters remove it, and everything printed is checked."""

    def get_visitor(self, node: nodes.Node) -> Any:  # noqa: D102
        return self._visit

    def _visit(self, node: nodes.Node) -> nodes.Node:
        if isinstance(node, nodes.FilterBlock | nodes.AssignBlock) and node.filter is not None:
            return node  # all that this block prints goes through its filter
        self.generic_visit(node)
        if isinstance(node, nodes.Output):
            node.nodes = [
                one if isinstance(one, nodes.TemplateData) else _through("coord printed", one) for one in node.nodes
            ]
        elif isinstance(node, nodes.Concat):
            return _through("coord joined", nodes.List(node.nodes, lineno=node.lineno))
        elif isinstance(node, nodes.Filter) and node.name not in _PICKING:
            return _through("coord filtered", node)
        return node


def _through(name: str, node: nodes.Expr) -> nodes.Expr:
    return nodes.Filter(node, name, [], [], None, None, lineno=node.lineno)
