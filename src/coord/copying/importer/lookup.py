"""Reads many given keys from a cluster: by ranges where the keys lie close together, and otherwise one by one."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from typing import Final, cast

from coord.client.op import get
from coord.client.responses import RangeResponse
from coord.client.sync import for_commands
from coord.client.sync.client import BlockingClient
from coord.command_base.progress import Phase
from coord.errors import DeadlineExceeded, PermissionDenied, ResourceExhausted
from coord.types import KeyValue

_GETS_AT_ONCE: Final = 32
"""How many keys to read in one transaction. With the default limits, this many of the largest values fit in one
response. If the response is too large or times out, the keys are read one at a time."""
_PAGE_KEYS: Final = 2000
_USEFUL_KEYS_MIN: Final = 250
"""A page is worth reading if it settles this many of the wanted keys: a get costs about eight times as much as a key of
a range."""
_GETS_AFTER_WASTE: Final = 4000
"""How many keys are read by gets after a page that was mostly of other keys, before the next page is tried."""


def read_keys(client: BlockingClient, keys: Iterable[bytes], phase: Phase) -> Iterator[KeyValue]:
    """Yield the key-values of those `keys` that exist, and count all in `phase`. They are not read at one revision."""
    wanted = set(keys)
    ordered = sorted(wanted)
    done = 0
    while len(ordered) - done >= _USEFUL_KEYS_MIN:
        try:
            page = for_commands.first_page(client, ordered[done], ordered[-1] + b"\0", _PAGE_KEYS)
        except PermissionDenied, ResourceExhausted, DeadlineExceeded:
            break  # the user may not read the keys in between, or their values are too large
        yield from (pair for pair in page.kvs if pair.key in wanted)
        reached = bisect_right(ordered, page.kvs[-1].key) if page.more else len(ordered)
        phase.done += reached - done
        if reached - done < _USEFUL_KEYS_MIN:
            yield from _by_gets(client, ordered[reached : reached + _GETS_AFTER_WASTE], phase)
            reached += _GETS_AFTER_WASTE
        done = reached
    yield from _by_gets(client, ordered[done:], phase)


def _by_gets(client: BlockingClient, keys: list[bytes], phase: Phase) -> Iterator[KeyValue]:
    for start in range(0, len(keys), _GETS_AT_ONCE):
        some = keys[start : start + _GETS_AT_ONCE]
        try:
            found = _get(client, some)
        except ResourceExhausted, DeadlineExceeded:
            found = [pair for key in some for pair in _get(client, [key])]
        phase.done += len(some)
        yield from found


def _get(client: BlockingClient, keys: list[bytes]) -> list[KeyValue]:
    responses = client.txn(then=[get(key) for key in keys]).responses
    return [pair for response in responses for pair in cast("RangeResponse", response).kvs]
