"""The templates of `coord render`: Jinja2 in a sandbox, with `key`, `keys` and `service`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from traceback import walk_tb
from typing import Any, Final

import jinja2
import trio
from attrs import asdict, field, frozen
from jinja2 import StrictUndefined, TemplateSyntaxError, nodes
from jinja2.runtime import Context
from jinja2.sandbox import SandboxedEnvironment
from jinja2.visitor import NodeTransformer

from coord.cli.commands.services.addresses import split_address
from coord.cli.commands.services.render.unsafe_metadata import FILTERS, Checks, Unsafe, derived, marked
from coord.cli.daemon_status import Status
from coord.client.recipes.cache.contents import CacheState
from coord.client.recipes.discovery import InstanceList
from coord.command_base.errors import CommandError, file_errors
from coord.errors import CoordError
from coord.files.text_file import encoding_of
from coord.limits import MIB
from coord.types import KeyValue

type Read = Callable[[bytes, bool], Sequence[KeyValue]]
"""A callback that reads from the cluster. Its arguments are a key, and whether to treat that key as a prefix."""

TEMPLATE_BYTES_MAX: Final = MIB
OUTPUT_BYTES_MAX: Final = 64 * MIB
_PLAIN_ADDRESS: Final = re.compile(r"[\w.:/\[\]@%+=?~-]+")
"""Matches instance addresses that are safe to put into a configuration file. Besides line breaks, `;`, `}`, `#` and
quotes can end a statement in some formats, and so allow injection."""
_REQUIRED: Final = sentinel("_REQUIRED")
_DEFINED_TESTS: Final = ("defined", "undefined")


@frozen(order=True)
class Upstream:
    """An instance, as a template sees it. Instances are ordered by their addresses."""

    address: str
    host: str
    port: int
    metadata: dict[str, Any] = field(hash=False, order=False)

    def __str__(self) -> str:
        return self.address


class _MissingKey(StrictUndefined):
    """The result of `key()` for a key that does not exist and has no default.

    It fails the rendering even if it is never printed, because a template may read a key just to require that it
    exists.
    """

    _is_expected = False
    """True once the template has handled the missing key with the `default` filter or an `is defined` test."""


class _TextOrMethod(str):
    """A dictionary value whose key is also the name of a dict method, such as "items". Calling it calls that method."""

    _method: Any


class _UnsafeOrMethod(_TextOrMethod, Unsafe):
    """A `_TextOrMethod` whose text is unsafe metadata."""


class _UndefinedOrMethod(StrictUndefined):
    """An undefined value for a missing dictionary key that is also the name of a dict method.

    Calling it calls that method.
    """

    _method: Any


class _Sandbox(SandboxedEnvironment):
    """A Jinja2 sandbox in which dictionary keys take precedence over dict methods with the same name.

    `a["items"]` is the value of the key "items". It only acts as the method when it is called, even through a variable.
    Operators and string methods pass on the mark of unsafe metadata.
    """

    intercepted_binops = frozenset("+*%")

    def getitem(self, obj: Any, argument: Any) -> Any:
        if not (isinstance(obj, dict) and isinstance(argument, str) and hasattr(obj, argument)):
            return super().getitem(obj, argument)
        if not isinstance(obj.get(argument, ""), str):
            return obj[argument]
        text = _UnsafeOrMethod if isinstance(obj.get(argument), Unsafe) else _TextOrMethod
        both = text(obj[argument]) if argument in obj else _UndefinedOrMethod(obj=obj, name=argument)
        both._method = self.getattr(obj, argument)
        return both

    def call(self, context: Context, called: Any, /, *arguments: Any, **named: Any) -> Any:
        if isinstance(called, _TextOrMethod | _UndefinedOrMethod):
            called = called._method
        # The sandbox replaces `str.format` by a wrapper.
        subject = getattr(getattr(called, "__wrapped__", called), "__self__", None)
        if not isinstance(subject, str):
            return super().call(context, called, *arguments, **named)
        # `join` would use up an iterator, such as that of `map`, before it could be searched for marks.
        arguments = tuple(list(one) if isinstance(one, Iterator) else one for one in arguments)
        return derived(super().call(context, called, *arguments, **named), subject, *arguments, named)

    def call_binop(self, context: Context, operator: str, left: Any, right: Any) -> Any:
        result = super().call_binop(context, operator, left, right)
        return derived(result, left, right) if isinstance(result, str) else result


class _AttributesAsItems(NodeTransformer):
    """Rewrites `a.b` in a template to `a["b"]`, so that dictionary keys win over dict methods.

    `a.b()` and `a.b is defined` are left alone. Templates use the latter, as in `a.items is defined`, to detect a
    dictionary.
    """

    def get_visitor(self, node: nodes.Node) -> Any:
        is_method = isinstance(node, nodes.Call) or (isinstance(node, nodes.Test) and node.name in _DEFINED_TESTS)
        return self._method if is_method else self._other

    def _method(self, node: nodes.Call | nodes.Test) -> nodes.Node:
        subject = node.node
        self.generic_visit(node)
        if isinstance(subject, nodes.Getattr):
            node.node = subject
        return node

    def _other(self, node: nodes.Node) -> nodes.Node:
        self.generic_visit(node)
        if isinstance(node, nodes.Getattr):
            return nodes.Getitem(node.node, nodes.Const(node.attr), node.ctx, lineno=node.lineno)
        return node


class Template:
    """A template file. Raises `OSError`, or `CommandError` if it is not valid."""

    def __init__(self, path: Path, report: Callable[[str], None]) -> None:
        self._path = path
        self._report = report
        self._addresses = Status(report, "service instances are no longer omitted: none has an unsafe address now")
        self._template = _load(path)
        self.reloaded = trio.Event()
        """Set when the template file has been reloaded, and then replaced with a fresh event."""

    def reload(self) -> None:
        """Read the file again. If that fails, the last template stays."""
        try:
            with file_errors():
                self._template = _load(self._path)
        except CommandError as error:
            self._report(f"Warning: cannot reload the template, so the previous version is still used: {error.text}")
        else:
            self._report(f"reloaded the template {self._path}")
            self.reloaded.set()
            self.reloaded = trio.Event()

    def render(self, read: Read) -> bytes:
        """Render the template with keys fetched through `read`, and return the content for the output file.

        Raises `CommandError`, and any error from a request to the cluster.
        """
        output = bytearray()
        left_out = list[str]()
        missing = dict[str, _MissingKey]()
        key = partial(_key, read, missing)
        keys = partial(_keys, read)
        service = partial(_service, read, left_out)
        try:
            # Wrap the functions in lambdas, because the sandbox would let a template reach a `partial`'s public
            # attributes.
            for text in self._template.generate(
                key=lambda name, default=_REQUIRED: key(name, default),
                keys=lambda prefix: keys(prefix),
                service=lambda name: service(name),
            ):
                output += _encode(text)
                if len(output) > OUTPUT_BYTES_MAX:
                    raise ValueError(f"the output exceeds {OUTPUT_BYTES_MAX // MIB} MiB")
            for one in missing.values():
                if not one._is_expected:
                    one._fail_with_undefined_error()
        except CoordError:
            raise
        except Exception as error:
            lines = [line for frame, line in walk_tb(error.__traceback__) if frame.f_code.co_filename == "<template>"]
            place = f"{self._path}:{lines[-1]}" if lines else self._path
            raise CommandError(f"{place}: {str(error) or type(error).__name__}") from error
        omitted = "omitting service instances whose addresses have characters that are unsafe in a configuration file"
        self._addresses.set(f"{omitted}: {left_out}" if left_out else "")
        return bytes(output)


def _load(path: Path) -> jinja2.Template:
    with path.open("rb") as file:
        source = file.read(TEMPLATE_BYTES_MAX + 1)
    if len(source) > TEMPLATE_BYTES_MAX:
        raise CommandError(f"{path}: a template must be at most {TEMPLATE_BYTES_MAX // MIB} MiB in size")
    try:
        text = source.decode(encoding_of(source))
    except ValueError as error:
        raise CommandError(f"{path} is not a valid template: {error}") from error
    # Jinja2 normalizes all line endings to one style, so choose the style that most of the template's lines have.
    is_crlf = 2 * text.count("\r\n") > text.count("\n")
    sandbox = _Sandbox(
        undefined=StrictUndefined, keep_trailing_newline=True, newline_sequence="\r\n" if is_crlf else "\n"
    )
    sandbox.policies["json.dumps_kwargs"] = {"sort_keys": True, "default": _for_json}
    sandbox.filters.update({name: _expecting(sandbox.filters[name]) for name in ("default", "d")})
    sandbox.filters.update(FILTERS)
    sandbox.tests.update({name: _expecting(sandbox.tests[name]) for name in _DEFINED_TESTS})
    try:
        tree = Checks().visit(_AttributesAsItems().visit(sandbox.parse(text)))
        return sandbox.from_string(tree.set_environment(sandbox))
    except TemplateSyntaxError as error:
        raise CommandError(f"{path}:{error.lineno}: {error.message}") from error
    except (ValueError, RecursionError, SyntaxError) as error:
        raise CommandError(f"{path} is not a valid template: {error}") from error


def _expecting(function: Any) -> Any:
    def expect(*arguments: object, **named: object) -> object:
        # A key that does not exist fails the rendering, unless the template passes it to `default` or `is defined`.
        # Exempt all arguments, because the default value may be a missing key too. That one still fails if it is
        # actually used.
        for value in (*arguments, *named.values()):
            if isinstance(value, _MissingKey):
                value._is_expected = True
        return function(*arguments, **named)

    return expect


def _for_json(value: Any) -> object:
    """Convert an `Upstream`, or an iterator from a filter such as `map`, for `tojson`. Undefined values raise."""
    return asdict(value) if isinstance(value, Upstream) else list(value)


def _key(read: Read, missing: dict[str, _MissingKey], name: str, default: object) -> object:
    if not name:
        raise ValueError("key() needs the name of a key")
    if found := read(_encode(name), False):
        return _decode(found[0].value)
    if default is _REQUIRED:
        hint = f"the key {name!r} does not exist: put it, or give key() a default"
        return missing.setdefault(name, _MissingKey(hint))
    return default


def _keys(read: Read, prefix: str) -> dict[str, str]:
    start = _encode(prefix)
    return {_decode(kv.key[len(start) :]): _decode(kv.value) for kv in read(start, True)}


def _service(read: Read, left_out: list[str], name: str) -> list[Upstream]:
    view = InstanceList(str(name))
    view.update(CacheState({kv.key: kv for kv in read(view.prefix, True)}))
    found = []
    for one in view.instances:
        if _PLAIN_ADDRESS.fullmatch(one.address):
            metadata = marked(_on_one_line(dict(one.metadata)))
            found.append(Upstream(one.address, *split_address(one.address), metadata))
        elif one.address not in left_out:
            left_out.append(one.address)
    return found


def _on_one_line(value: Any) -> Any:
    """Replace control characters in instance metadata with spaces, since any client that can register may set it."""
    if isinstance(value, dict):
        return {_on_one_line(name): _on_one_line(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(_on_one_line, value))
    return "".join(one if one.isprintable() else " " for one in value) if isinstance(value, str) else value


def _encode(text: object) -> bytes:
    return str(text).encode(errors="surrogateescape")


def _decode(data: bytes) -> str:
    return data.decode(errors="surrogateescape")
