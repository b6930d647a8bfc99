"""The `Instance` class, and how the instances of a service are stored. This module does no I/O.

An instance is the key `service/instance/` + the id of its lease in lower-case hex, and disappears with the lease. The
`instance/` part keeps these keys apart from those of locks and elections, because the leader of the election `db` may
also be an instance of the service `db`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, Final

from attrs import field, frozen

from coord.client.txn import Key, key_bytes
from coord.protocol.services import decode_document
from coord.types import KeyValue, LeaseId, Revision

SERVICE_BYTES_MAX: Final = 1024
_NO_METADATA: Final[Mapping[str, Any]] = MappingProxyType({})


@frozen
class Instance:
    """An instance of a service: its address and metadata.

    Two instances are equal if these are equal. So an instance that registers again is equal to the old one.
    """

    address: str
    metadata: Mapping[str, Any] = field(default=_NO_METADATA, hash=False)
    key: bytes = field(default=b"", eq=False)
    lease: LeaseId = field(default=LeaseId(0), eq=False)
    revision: Revision = field(default=Revision(0), eq=False)
    """The create revision of the instance's key, which says when it was registered."""

    def __str__(self) -> str:
        return self.address

    def __reduce__(self) -> tuple[Callable[..., Instance], tuple[Any, ...]]:
        """Make instances picklable, although `MappingProxyType` is not."""
        return _instance, (self.address, dict(self.metadata), self.key, self.lease, self.revision)


def _instance(address: str, metadata: dict[str, Any], key: bytes, lease: LeaseId, revision: Revision) -> Instance:
    return Instance(address, MappingProxyType(metadata), key, lease, revision)


def service_prefix(service: Key) -> bytes:
    """Return the prefix of the keys of a service's instances. Raises `ValueError` for an invalid name."""
    name = key_bytes(service)
    if not name or name.startswith(b"/") or name.endswith(b"/") or len(name) > SERVICE_BYTES_MAX:
        rule = f"it must be 1 to {SERVICE_BYTES_MAX} bytes long, and must not begin or end with /"
        raise ValueError(f"{service!r} is not a valid service name: {rule}")
    return name + b"/instance/"


def instance_key(service: Key, lease: int) -> bytes:
    """Return the key of the instance with this lease."""
    return b"%s%x" % (service_prefix(service), lease)


def decode_instance(prefix: bytes, kv: KeyValue) -> Instance | None:
    """Decode the `Instance` that a key-value pair describes, or return None if the pair is not a valid instance."""
    if not kv.lease or kv.key != b"%s%x" % (prefix, kv.lease) or not (document := decode_document(kv.value)):
        return None
    return _instance(*document, kv.key, kv.lease, kv.create_revision)
