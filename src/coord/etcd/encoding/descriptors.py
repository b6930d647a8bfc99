"""Builds protobuf file descriptors from `schema`, for gRPC server reflection."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from attrs import define, field, frozen

from coord.etcd.encoding.protobuf import write
from coord.etcd.encoding.schema import ENUMS, MESSAGES, ONEOFS, PACKAGES, Field

_TYPES: Final = {"int64": 3, "uint64": 4, "int32": 5, "bool": 8, "string": 9, "bytes": 12, "uint32": 13}
_MESSAGE = 11
_ENUM = 14
_OPTIONAL = 1
_REPEATED = 3
_FILE_NAMES: Final = {
    "mvccpb": "kv.proto",
    "etcdserverpb": "rpc.proto",
    "authpb": "auth.proto",
    "leasepb": "lease.proto",
    "v3lockpb": "v3lock.proto",
    "v3electionpb": "v3election.proto",
    "grpc.health.v1": "grpc/health/v1/health.proto",
    "grpc.reflection.v1": "grpc/reflection/v1/reflection.proto",
    "grpc.reflection.v1alpha": "grpc/reflection/v1alpha/reflection.proto",
}
"""The conventional name of the .proto file for each protobuf package."""
_ALIASES: Final = {"grpc.reflection.v1alpha": "grpc.reflection.v1"}
"""Maps a protobuf package to another package whose message definitions it reuses."""


@frozen
class Method:
    """A method of a service."""

    path: str
    request_type: str
    response_type: str
    is_client_streaming: bool = False
    is_server_streaming: bool = False


@frozen
class File:
    """A .proto file as reflection serves it: the encoded descriptor, and the full names of its services and symbols."""

    name: str
    data: bytes
    dependencies: tuple[str, ...]
    services: tuple[str, ...]
    symbols: frozenset[str]


def files_of(methods: Iterable[Method]) -> dict[str, File]:
    """Build the .proto files that declare `methods`, and the files that those import. Return them by file name."""
    services: dict[str, dict[str, list[Method]]] = {"mvccpb": {}, "authpb": {}}
    for method in methods:
        package, _, service = method.path.split("/")[1].rpartition(".")
        services.setdefault(package, {}).setdefault(service, []).append(method)
    files = [_Builder(package).build(inside) for package, inside in services.items()]
    return {file.name: file for file in files}


def _owners() -> Iterator[tuple[str, str]]:
    for enum in ENUMS:
        users = {name for name, fields in MESSAGES.items() if any(one.type == enum for one in fields)}
        if len(users) == 1:
            yield enum, users.pop()


_OWNERS: Final[Mapping[str, str]] = dict(_owners())
"""Maps each enum that only one message uses to that message, inside which the enum is declared."""
_PACKAGE_OF: Final = {name: package for package, messages in PACKAGES.items() for name in messages}


@define
class _Builder:
    """Builds the file descriptor of one protobuf package."""

    package: str
    _imports: set[str] = field(factory=set)
    _symbols: set[str] = field(factory=set)

    def build(self, services: Mapping[str, list[Method]]) -> File:
        messages = PACKAGES[_ALIASES.get(self.package, self.package)]
        described = [self._message(name, fields) for name, fields in messages.items()]
        used = {one.type for fields in messages.values() for one in fields}
        enums = [self._enum(name, "") for name in ENUMS if name in used and name not in _OWNERS]
        offered = [[service, [self._method(service, one) for one in inside]] for service, inside in services.items()]
        name = _FILE_NAMES[self.package]
        imports = tuple(sorted(self._imports))
        data = write("FileDescriptorProto", [name, self.package, imports, described, enums, offered, "proto3"])
        names = tuple(f"{self.package}.{service}" for service in services)
        return File(name, data, imports, names, frozenset((*self._symbols, *names)))

    def _message(self, name: str, fields: tuple[Field, ...]) -> list[Any]:
        self._add(name)
        enums = [self._enum(enum, f"{name}.") for enum, owner in _OWNERS.items() if owner == name]
        choice = [[ONEOFS[name]]] if name in ONEOFS else []
        return [name, list(map(self._field, fields)), enums, choice]

    def _field(self, one: Field) -> list[Any]:
        label = _REPEATED if one.is_repeated else _OPTIONAL
        kind = _TYPES.get(one.type, 0)
        type_name = ""
        if not kind:
            kind = _MESSAGE if one.type in MESSAGES else _ENUM
            type_name = self._full_name(one.type)
        return [one.name, one.number, label, kind, type_name, 0 if one.is_oneof else None]

    def _enum(self, name: str, scope: str) -> list[Any]:
        self._add(scope + name)
        return [name, [[value, number] for number, value in enumerate(ENUMS[name])]]

    def _method(self, service: str, method: Method) -> list[Any]:
        name = method.path.rpartition("/")[2]
        self._add(f"{service}.{name}")
        types = self._full_name(method.request_type), self._full_name(method.response_type)
        return [name, *types, method.is_client_streaming, method.is_server_streaming]

    def _add(self, name: str) -> None:
        self._symbols.add(f"{self.package}.{name}")

    def _full_name(self, name: str) -> str:
        owner = _OWNERS.get(name)
        package = _PACKAGE_OF.get(owner or name, self.package)
        if package == _ALIASES.get(self.package):
            package = self.package
        if package != self.package:
            self._imports.add(_FILE_NAMES[package])
        return f".{package}.{owner}.{name}" if owner else f".{package}.{name}"
