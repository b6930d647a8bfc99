"""Server reflection. Programs such as grpcurl use it to find the services, without proto files."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from coord.etcd.encoding.descriptors import File, Method, files_of
from coord.etcd.encoding.schema import MESSAGES
from coord.etcd.services.handler import CallStream
from coord.etcd.services.health import LOCAL
from coord.etcd.services.unary import CALLS
from coord.etcd.status import OK

_NOT_FOUND: Final = 5


def _methods() -> Iterator[Method]:
    # Imported here, because reflection is one of these services.
    from coord.etcd.services.streaming import STREAMS

    for path, call in CALLS.items():
        yield Method(path, call.takes, call.gives)
    for path in LOCAL:
        name = path.rpartition("/")[2]
        if f"{name}Request" not in MESSAGES:
            name = f"Auth{name}"
        yield Method(path, f"{name}Request", f"{name}Response")
    for path, kind in STREAMS.items():
        yield Method(path, kind.takes, kind.gives, kind.takes_many, kind.gives_many)


@cache
def _files() -> dict[str, File]:
    return files_of(_methods())


def _with_needs(file: File) -> dict[str, bytes]:
    """Return a file and all that it imports. A program would ask for these next."""
    found = {file.name: file.data}
    for name in file.dependencies:
        found |= _with_needs(_files()[name])
    return found


def _answer(request: list[Any]) -> list[Any]:
    """Return the four possible parts of the answer: files, extensions, services, error."""
    _, name, symbol, _, extended, services = request
    if services is not None:
        return [None, None, [[[one] for file in _files().values() for one in file.services]], None]
    found = [file for file in _files().values() if file.name == name or symbol in file.symbols]
    if found:
        return [[list(_with_needs(found[0]).values())], None, None, None]
    if extended is not None and any(extended in file.symbols for file in _files().values()):
        return [None, [extended, []], None, None]
    sought = next((one for one in (name, symbol, extended) if one is not None), "this extension")
    return [None, None, None, [_NOT_FOUND, f"{sought} is not served here"]]


class Reflection(CallStream):
    """Answers requests of server reflection."""

    takes, gives = "ServerReflectionRequest", "ServerReflectionResponse"
    takes_many = gives_many = True

    def asked(self, request: list[Any]) -> None:
        """See `CallStream`."""
        answer = self.connection.form.write(self.gives, [request[0], request, *_answer(request)])
        self.connection.send(self.stream, answer)

    def half_closed(self) -> None:
        """See `CallStream`."""
        self.connection.finish(self.stream, OK, "")
