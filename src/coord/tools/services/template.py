"""The templates of `coord render`: Jinja2 in a sandbox, with `key`, `keys` and `service`."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random
from traceback import walk_tb
from typing import Any, Final

from attrs import frozen
from jinja2 import StrictUndefined, TemplateSyntaxError
from jinja2.sandbox import SandboxedEnvironment

from coord.client.recipes.discovery.state import ServiceView
from coord.errors import CoordError
from coord.limits import MIB
from coord.tools.errors import CommandError
from coord.tools.services.addresses import split_address
from coord.tools.services.status import Status
from coord.types import KeyValue

Read = Callable[[bytes, bool], Sequence[KeyValue]]
"""Takes a key, and whether it is a prefix."""

TEMPLATE_BYTES_MAX: Final = MIB
OUTPUT_BYTES_MAX: Final = 64 * MIB
_PLAIN_ADDRESS: Final = re.compile(r"[\w.:/\[\]@%+=?~-]+")
"""A line break is not the only danger: `;`, `}`, `#` and quotes also end a statement in some formats."""
_REQUIRED: Final = object()


@frozen
class Upstream:
    """An instance, as a template sees it."""

    address: str
    host: str
    port: int
    metadata: dict[str, Any]

    def __str__(self) -> str:
        return self.address


class Template:
    """A template file. Raises `OSError`, or `CommandError` if it is not valid."""

    def __init__(self, path: Path, report: Callable[[str], None]) -> None:
        self._path = path
        self._addresses = Status(report, "no instance is left out any more")
        with path.open("rb") as file:
            source = file.read(TEMPLATE_BYTES_MAX + 1)
        if len(source) > TEMPLATE_BYTES_MAX:
            raise CommandError(f"{path}: a template has at most {TEMPLATE_BYTES_MAX // MIB} MiB")
        sandbox = SandboxedEnvironment(undefined=StrictUndefined, keep_trailing_newline=True)
        try:
            self._template = sandbox.from_string(source.decode())
        except TemplateSyntaxError as error:
            raise CommandError(f"{path}:{error.lineno}: {error.message}") from error
        except (ValueError, RecursionError, SyntaxError) as error:
            raise CommandError(f"{path} is no valid template: {error}") from error

    def render(self, read: Read) -> bytes:
        """Return the content of the file. Raises `CommandError`, and the errors of the cluster."""
        output, left_out = bytearray(), list[str]()
        key, keys, service = partial(_key, read), partial(_keys, read), partial(_service, read, left_out)
        try:
            # The sandbox would let a template reach the public attributes of a `partial`.
            for text in self._template.generate(
                key=lambda name, default=_REQUIRED: key(name, default),
                keys=lambda prefix: keys(prefix),
                service=lambda name: service(name),
            ):
                output += _encode(text)
                if len(output) > OUTPUT_BYTES_MAX:
                    raise ValueError(f"the output exceeds {OUTPUT_BYTES_MAX // MIB} MiB")
        except CoordError:
            raise
        except Exception as error:
            lines = [line for frame, line in walk_tb(error.__traceback__) if frame.f_code.co_filename == "<template>"]
            place = f"{self._path}:{lines[-1]}" if lines else self._path
            raise CommandError(f"{place}: {str(error) or type(error).__name__}") from error
        self._addresses.set(f"instances with unsafe addresses are left out: {left_out}" if left_out else "")
        return bytes(output)


def _key(read: Read, name: str, default: object) -> object:
    if not name:
        raise ValueError("key() needs the name of a key")
    if found := read(_encode(name), False):
        return _decode(found[0].value)
    if default is _REQUIRED:
        raise LookupError(f"the key {name!r} does not exist: put it, or give key() a default")
    return default


def _keys(read: Read, prefix: str) -> dict[str, str]:
    start = _encode(prefix)
    return {_decode(kv.key[len(start) :]): _decode(kv.value) for kv in read(start, True)}


def _service(read: Read, left_out: list[str], name: str) -> list[Upstream]:
    view = ServiceView(str(name), Random(), time.monotonic)
    view._update({kv.key: kv for kv in read(view._prefix, True)})
    found = []
    for one in view:
        if _PLAIN_ADDRESS.fullmatch(one.address):
            found.append(Upstream(one.address, *split_address(one.address), _on_one_line(dict(one.metadata))))
        elif one.address not in left_out:
            left_out.append(one.address)
    return found


def _on_one_line(value: Any) -> Any:
    """Return metadata with spaces for its control characters. Whoever may register writes it."""
    if isinstance(value, dict):
        return {_on_one_line(name): _on_one_line(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(_on_one_line, value))
    return "".join(one if one.isprintable() else " " for one in value) if isinstance(value, str) else value


def _encode(text: object) -> bytes:
    return str(text).encode(errors="surrogateescape")


def _decode(data: bytes) -> str:
    return data.decode(errors="surrogateescape")
