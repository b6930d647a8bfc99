"""Computes how many partitions each worker of a group gets, even if their lists of names differ. It does no I/O.

The result depends only on the set of workers and the lists that they have stored (S50), not on who owns what. So all
workers compute the same result, and it stays the same while partitions are being moved.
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
    """A group of partitions that are all listed by the same workers, and how many of them each such worker gets."""

    keys: Sequence[bytes]
    counts: Mapping[int, int]


def digest_of(key: bytes) -> bytes:
    """Return the short hash that represents a partition in a worker's stored list.

    The longest allowed list of full names would not fit into one request.
    """
    return blake2b(key, digest_size=_DIGEST_BYTES).digest()


def shares_of(keys: Sequence[bytes], lists: Mapping[int, bytes]) -> list[Share]:
    """Divide the partitions among the workers, and return the shares that contain any of this worker's `keys`.

    `lists` maps each worker, oldest first, to the digests of the names that it lists. Names that few workers list are
    divided first, so that the more widely listed names can even out the totals.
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
    """Return the unowned partitions of `share` that `worker` should take.

    All workers split the unowned partitions in the same way, so they rarely compete for one.
    """
    free = (key for key in share.keys if key not in owners)
    owned = Counter(map(owners.get, share.keys))
    return {one: list(islice(free, max(count - owned[one], 0))) for one, count in share.counts.items()}[worker]


def _divide(names: int, totals: Mapping[int, int]) -> dict[int, int]:
    """Hand out `names` partitions one by one to the worker with the lowest total, and return each worker's count.

    Ties go to the oldest worker, so that a new worker never increases the share of an existing one.
    """
    counts = dict.fromkeys(totals, 0)
    fewest = [(total, rank, worker) for rank, (worker, total) in enumerate(totals.items())]
    heapify(fewest)
    for _ in range(names):
        total, rank, worker = fewest[0]
        heapreplace(fewest, (total + 1, rank, worker))
        counts[worker] += 1
    return counts
