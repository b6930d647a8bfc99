"""Encodes and decodes the value of the key that registers a service instance. Both clients and nodes use this.

The value is a JSON object, such as `{"address": "10.0.0.5:80", "metadata": {"zone": "a"}}`. People can read it with
`coord get --prefix api/`, and programs in other languages can write it. This module does no I/O.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

ADDRESS_CHARACTERS_MAX: Final = 1024
DOCUMENT_BYTES_MAX: Final = 64 * 1024
"""The largest JSON value of a service instance. It is limited because every client of a service holds the values of all
its instances in memory."""


def encode_document(address: str, metadata: Mapping[str, Any] | None) -> bytes:
    """Encode a service instance's address and metadata as the JSON value of its key.

    Raises `TypeError` or `ValueError` if the address or the metadata is invalid.
    """
    _check_address(address)
    document: dict[str, Any] = {"address": address}
    if metadata:
        document["metadata"] = dict(metadata)
        for name in metadata:
            if not isinstance(name, str):
                raise TypeError(f"metadata keys must be str, not {type(name).__name__}: {name!r}")
    try:
        text = json.dumps(document, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
        encoded = text.encode()
    except TypeError as error:
        raise TypeError(f"metadata must be serializable as JSON: {error}") from None
    except ValueError as error:
        raise ValueError(f"metadata must be serializable as JSON: {error}") from None
    if len(encoded) > DOCUMENT_BYTES_MAX:
        raise ValueError(
            f"the address and metadata together are {len(encoded)} bytes long, but at most {DOCUMENT_BYTES_MAX} are "
            "allowed"
        )
    return encoded


def _check_address(address: str) -> None:
    if not isinstance(address, str):
        raise TypeError(f"an address must be str, not {type(address).__name__}")
    if not address or len(address) > ADDRESS_CHARACTERS_MAX:
        raise ValueError(f"an address must be 1 to {ADDRESS_CHARACTERS_MAX} characters long")
    if " " in address or not address.isprintable():
        raise ValueError(f"{address!r} is not an address: it has spaces or control characters")


def decode_document(value: bytes) -> tuple[str, dict[str, Any]] | None:
    """Return the address and the metadata in the value of an instance's key, or None if the value is invalid.

    Any program can write the key directly, so the checks that apply when registering are repeated here.
    """
    if len(value) > DOCUMENT_BYTES_MAX:
        return None
    try:
        document = json.loads(value)
        address = document["address"]
        metadata = document.get("metadata") or {}
        _check_address(address)
    except ValueError, TypeError, KeyError, RecursionError:
        return None
    return (address, metadata) if isinstance(metadata, dict) else None
