"""Divides names among workers whose lists may differ. Pure.

The shares depend only on the workers and their stored lists (S50). So all workers agree on them, and they do not change
while names move.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from hashlib import blake2b
from heapq import heapify, heapreplace
from itertools import islice
from typing import Final

from attrs import frozen

_DIGEST_BYTES: Final = 8


@frozen
class Share:
    """The keys of names that the same workers list, and how many of them each of these workers gets."""

    keys: Sequence[bytes]
    counts: Mapping[int, int]


def digest_of(key: bytes) -> bytes:
    """Return what stands for a name in a stored list. The longest list of whole names would not fit a request."""
    return blake2b(key, digest_size=_DIGEST_BYTES).digest()


def shares_of(keys: Sequence[bytes], lists: Mapping[int, bytes]) -> list[Share]:
    """Return the shares that `keys` belong to. `lists` has the digests of each worker's names, the oldest worker first.

    Names that few workers list are divided first, so that the others can even out the totals.
    """
    distinct = list(dict.fromkeys(lists.values()))
    listed_in: defaultdict[bytes, tuple[int, ...]] = defaultdict(tuple)
    for number, digests in enumerate(distinct):
        for at in range(0, len(digests), _DIGEST_BYTES):
            listed_in[digests[at : at + _DIGEST_BYTES]] += (number,)
    sizes = Counter(listed_in.values())
    own = defaultdict(list)
    for key in keys:
        own[listed_in[digest_of(key)]].append(key)
    number_of = {worker: distinct.index(digests) for worker, digests in lists.items()}
    workers = {numbers: [one for one in lists if number_of[one] in numbers] for numbers in sizes}
    totals = dict.fromkeys(lists, 0)
    shares = []
    for numbers in sorted(sizes, key=lambda numbers: (len(workers[numbers]), numbers)):
        counts = _divide(sizes[numbers], {worker: totals[worker] for worker in workers[numbers]})
        totals |= {worker: totals[worker] + count for worker, count in counts.items()}
        if numbers in own:
            shares.append(Share(own[numbers], counts))
    return shares


def names_to_take(worker: int, share: Share, owners: Mapping[bytes, int]) -> list[bytes]:
    """Return a worker's part of the free names. All workers divide them alike, so they rarely compete."""
    free = (key for key in share.keys if key not in owners)
    owned = Counter(map(owners.get, share.keys))
    return {one: list(islice(free, max(count - owned[one], 0))) for one, count in share.counts.items()}[worker]


def _divide(names: int, totals: Mapping[int, int]) -> dict[int, int]:
    """Give each name to the worker with the fewest. The oldest come first, as in 0.4, so a join raises no share."""
    counts = dict.fromkeys(totals, 0)
    fewest = [(total, rank, worker) for rank, (worker, total) in enumerate(totals.items())]
    heapify(fewest)
    for _ in range(names):
        total, rank, worker = fewest[0]
        heapreplace(fewest, (total + 1, rank, worker))
        counts[worker] += 1
    return counts
