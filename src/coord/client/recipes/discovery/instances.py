"""The instances of a service: their keys and values in the store. Pure.

An instance is the key `service/instance/` + the id of its lease in lower-case hex, and disappears with the lease. The
part `instance/` keeps it apart from contenders: a leader of the election `db` may also be an instance of `db`.

The value is a JSON object, `{"address": "10.0.0.5:80", "metadata": {"zone": "a"}}`. People can read it with `coord get
--prefix api/`, and programs in other languages can write it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, Final

from attrs import field, frozen

from coord.client.txn import Key, key_bytes
from coord.types import KeyValue, LeaseId, Revision

SERVICE_BYTES_MAX: Final = 1024
ADDRESS_CHARACTERS_MAX: Final = 1024
DOCUMENT_BYTES_MAX: Final = 64 * 1024
"""Every client of a service holds the documents of all its instances."""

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
    """The create revision of its key."""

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
        rule = f"a name has 1 to {SERVICE_BYTES_MAX} bytes, and no / at its ends"
        raise ValueError(f"{service!r} cannot name a service: {rule}")
    return name + b"/instance/"


def instance_key(service: Key, lease: int) -> bytes:
    """Return the key of the instance with this lease."""
    return b"%s%x" % (service_prefix(service), lease)


def encode_document(address: str, metadata: Mapping[str, Any] | None) -> bytes:
    """Return the value of an instance's key.

    Raises `TypeError` or `ValueError` if the address or the metadata is invalid.
    """
    _check_address(address)
    document: dict[str, Any] = {"address": address}
    if metadata:
        document["metadata"] = dict(metadata)
        for name in metadata:
            if not isinstance(name, str):
                raise TypeError(f"keys of metadata are str, not {type(name).__name__}: {name!r}")
    try:
        text = json.dumps(document, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
        encoded = text.encode()
    except TypeError as error:
        raise TypeError(f"metadata must fit into JSON: {error}") from None
    except ValueError as error:
        raise ValueError(f"metadata must fit into JSON: {error}") from None
    if len(encoded) > DOCUMENT_BYTES_MAX:
        raise ValueError(f"address and metadata take {len(encoded)} bytes, {DOCUMENT_BYTES_MAX} are allowed")
    return encoded


def _check_address(address: str) -> None:
    if not isinstance(address, str):
        raise TypeError(f"an address is str, not {type(address).__name__}")
    if not address or len(address) > ADDRESS_CHARACTERS_MAX:
        raise ValueError(f"an address has 1 to {ADDRESS_CHARACTERS_MAX} characters")
    if any(character.isspace() or not character.isprintable() for character in address):
        raise ValueError(f"{address!r} is not an address: it has spaces or control characters")


def decode_instance(prefix: bytes, kv: KeyValue) -> Instance | None:
    """Return the instance in a pair; None if the pair is not an instance.

    Anybody can write keys below the prefix, so the same rules apply here as at a registration.
    """
    if not kv.lease or kv.key != b"%s%x" % (prefix, kv.lease) or len(kv.value) > DOCUMENT_BYTES_MAX:
        return None
    try:
        document = json.loads(kv.value)
        address = document["address"]
        metadata = document.get("metadata") or {}
        _check_address(address)
    except (ValueError, TypeError, KeyError, RecursionError, AttributeError):
        return None
    if not isinstance(metadata, dict):
        return None
    return _instance(address, metadata, kv.key, kv.lease, kv.create_revision)
