"""The requests for quotas on prefixes, and their responses."""

from __future__ import annotations

from typing import Any

from attrs import frozen

from coord.client.requests import Request
from coord.client.responses import Header
from coord.client.txn import Key, integer, key_bytes
from coord.protocol.ops import Method, Op


@frozen
class Quota:
    """The quota of a prefix: the current number and size of its keys, and their limits. None means no limit.

    `size_bytes` counts keys and values. While `is_counting` is True, the quota is new and the existing keys are still
    being counted, so the usage is too low.
    """

    prefix: bytes
    size_bytes: int
    keys: int
    bytes_max: int | None
    keys_max: int | None
    is_counting: bool


@frozen
class QuotaListResponse:
    """The quotas, in the order of their prefixes."""

    header: Header
    quotas: list[Quota]

    def __bool__(self) -> bool:
        return bool(self.quotas)


def quota_set(prefix: Key, bytes_max: int | None, keys_max: int | None) -> Request[None]:
    """Replace the limits of a prefix. Raises `TypeError` or `ValueError`."""
    if bytes_max is None and keys_max is None:
        raise ValueError("a quota needs bytes_max, keys_max or both; to remove a quota, call quota_remove()")
    if any(limit is not None and integer(limit) < 1 for limit in (bytes_max, keys_max)):
        raise ValueError("bytes_max and keys_max must be at least 1, or None for no limit")
    return _change(prefix, bytes_max or 0, keys_max or 0)


def quota_remove(prefix: Key) -> Request[None]:
    """Remove the quota of a prefix."""
    return _change(prefix, 0, 0)


def _change(prefix: Key, bytes_max: int, keys_max: int) -> Request[None]:
    return Request(
        Op.QUOTA_SET, [key_bytes(prefix), int(bytes_max), int(keys_max)], lambda _header, _wire: None, is_write=True
    )


def quota_list(serializable: bool) -> Request[QuotaListResponse]:
    """Ask for the quotas that the user may see."""

    def parse(header: Header, wire: Any) -> QuotaListResponse:
        quotas = [
            Quota(prefix, size_bytes, keys, bytes_max or None, keys_max or None, is_counting)
            for prefix, size_bytes, keys, bytes_max, keys_max, is_counting, *_ in wire
        ]
        return QuotaListResponse(header, quotas)

    return Request(Method.QUOTA_LIST, [bool(serializable)], parse)
