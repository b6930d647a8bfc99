"""Determines the owner of a lock or an election from its keys, for an observer. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from attrs import frozen

from coord.protocol.locks import is_contender
from coord.types import KeyValue, LeaseId

NOT_ENTERED: Final = "an observer cannot be read before it is entered: write `{} client.observe(…) as owners:`"


@frozen
class Owner:
    """The owner of an election or a lock.

    `fence` is its fencing token: a later owner has a higher one. `value` is the last value that it proclaimed.
    """

    key: bytes
    value: bytes
    fence: int
    lease: LeaseId


def owner_among(prefix: bytes, kvs: Iterable[KeyValue]) -> Owner | None:
    """Return the owner among the keys below `prefix`: the oldest contender, or None if there is none (S25)."""
    contenders = (kv for kv in kvs if is_contender(prefix, kv))
    first = min(contenders, key=lambda kv: kv.create_revision, default=None)
    return None if first is None else Owner(first.key, first.value, first.create_revision, first.lease)
