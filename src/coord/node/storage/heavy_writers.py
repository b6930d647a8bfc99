"""Finds the group of users (the "team") whose writes are filling the store.

It samples the newest records in the store, so that writes need not be counted as they happen. The oldest records would
blame the wrong users: a team that has just started writing in a loop pushes out the history of those who wrote before
it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final

from attrs import frozen

from coord.mvcc.auth.store import AuthStore
from coord.mvcc.backend import Backend
from coord.mvcc.revisions.history import slices
from coord.mvcc.slicing import SliceBudget, Steps
from coord.node.watches.revision_scan import key_of
from coord.protocol.intervals import Interval, interval
from coord.types import PermissionType

_SAMPLES: Final = 1_024
_KEY_BYTES: Final = 1_024
_RECORDS_MAX: Final = 250_000
_SLICE_RECORDS: Final = 500
_SLICE_REVISIONS: Final = 64
_USERS_MAX: Final = 4
_SHARE_MIN: Final = 0.25


@frozen
class Team:
    """Users who have write permission for the same key range. `share` is that range's fraction of the sampled bytes."""

    users: tuple[str, ...]
    share: float


def newest_keys(backend: Backend, first: int, last: int, size_bytes: int) -> Steps[list[bytes]]:
    """Return a sorted sample of the keys in the newest `size_bytes` of records between two revisions.

    Keys are sampled by size, so each item of the list represents the same number of bytes.
    """
    keys: list[bytes] = []
    stride_bytes = max(size_bytes // _SAMPLES, 1)
    seen_bytes = records = 0
    for newest in range(last, first - 1, -_SLICE_REVISIONS):
        for found in slices(backend, max(newest - _SLICE_REVISIONS + 1, first), newest, _SLICE_RECORDS):
            for _, _, record in found:
                count, seen_bytes = divmod(seen_bytes + len(record), stride_bytes)
                if count:
                    keys += [key_of(record)[:_KEY_BYTES]] * count
            records += len(found)
            yield
        if len(keys) >= _SAMPLES or records >= _RECORDS_MAX:
            break
    return sorted(keys)


def team_of(auth: AuthStore, keys: list[bytes]) -> Steps[Team | None]:
    """Return the team that may write the largest share of the sorted sample `keys`, or None if that is small.

    Each key is attributed to the narrowest permission that covers it. Otherwise a user who may write everywhere would
    be blamed for everything.
    """
    writers = yield from _writers(auth, keys)
    left = list(keys)
    counts = Counter[tuple[str, ...]]()
    budget = SliceBudget()
    for keys_range in sorted(writers, key=lambda one: len(keys[_among(keys, one)])):
        place = _among(left, keys_range)
        counts[tuple(sorted(writers[keys_range]))] += len(left[place])
        del left[place]
        if budget.should_yield(1):
            yield
    for users, count in counts.most_common(1):
        if count >= _SHARE_MIN * len(keys):
            return Team(users[:_USERS_MAX], count / len(keys))
    return None


def _writers(auth: AuthStore, keys: list[bytes]) -> Steps[dict[Interval, set[str]]]:
    """Return, for each writable key range that contains some of `keys`, the users who have that permission.

    The ranges are ordered by descending start key, so that a nested range comes before the one around it.
    """
    writers: dict[Interval, set[str]] = defaultdict(set)
    budget = SliceBudget()
    for role, permissions in list(auth.roles.items()) if auth.is_enabled else ():
        users = _some_users(auth.holders(role))
        for (key, range_end), kind in list(permissions.items()) if users else ():
            if kind != PermissionType.READ and keys[_among(keys, keys_range := interval(key, range_end))]:
                writers[keys_range].update(users)
            if budget.should_yield(2):
                yield
    return {one: writers[one] for one in sorted(writers, key=lambda one: one[0], reverse=True)}


def _some_users(holders: Iterable[str]) -> list[str]:
    return sorted(name for name in holders if name != "root")[:_USERS_MAX]


def _among(keys: list[bytes], keys_range: Interval) -> slice:
    start, end = keys_range
    return slice(bisect_left(keys, start), None if end is None else bisect_left(keys, end))
