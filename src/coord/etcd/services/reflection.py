"""Server reflection. Programs such as grpcurl use it to find the services, without proto files."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, ClassVar

from coord.etcd.encoding.descriptors import File
from coord.etcd.services.handler import StreamHandler
from coord.etcd.status import NOT_FOUND, OK


def _with_imports(file: File, files: Mapping[str, File]) -> dict[str, bytes]:
    """Return the descriptors of `file` and of all that it imports, by name, which saves the client further requests."""
    found = {file.name: file.data}
    for name in file.dependencies:
        found |= _with_imports(files[name], files)
    return found


def _answer(request: list[Any], files: Mapping[str, File]) -> list[Any]:
    """Answer a reflection request.

    Return the four `oneof` fields (files, extensions, services, error), one of them set.
    """
    _, name, symbol, _, extended, services = request
    if services is not None:
        return [None, None, [[[one] for file in files.values() for one in file.services]], None]
    found = [file for file in files.values() if file.name == name or symbol in file.symbols]
    if found:
        return [[list(_with_imports(found[0], files).values())], None, None, None]
    if extended is not None and any(extended in file.symbols for file in files.values()):
        return [None, [extended, []], None, None]
    sought = next((one for one in (name, symbol, extended) if one is not None), "this extension")
    return [None, None, None, [NOT_FOUND, f"{sought} is not known to this server's gRPC reflection service"]]


class Reflection(StreamHandler):
    """Serves gRPC server reflection.

    A subclass supplies `files`, the descriptors of all services including this one.
    """

    files: ClassVar[Callable[[], Mapping[str, File]]]

    request_type = "ServerReflectionRequest"
    response_type = "ServerReflectionResponse"
    is_client_streaming = is_server_streaming = True

    def on_request(self, request: list[Any]) -> None:
        answer = self.connection.encoding.write(
            self.response_type, [request[0], request, *_answer(request, type(self).files())]
        )
        self.connection.send(self.stream, answer)

    def on_half_close(self) -> None:
        self.connection.finish(self.stream, OK, "")
