"""Translates the stored name of a lock back to the name that the program used for its job, queue or group. Pure."""

from __future__ import annotations

import re
from typing import Final

_RECIPES: Final = (
    (re.compile(r"(.+)/once/lock", re.DOTALL), "job {0}"),
    (re.compile(r"(.+)/partitions/worker", re.DOTALL), "membership of the group {0}"),
    (re.compile(r"(.+?)/partitions/owner/(.+)", re.DOTALL), "partition {1} of the group {0}"),
    (re.compile(r"(.+)/held/owner", re.DOTALL), "item of the queue {0}"),
)


def title_of(stored: str, *, is_election: bool = False) -> str:
    """Return a readable title for a stored lock name, such as "job report" for `report/once/lock`."""
    for pattern, title in _RECIPES:
        if found := pattern.fullmatch(stored):
            return title.format(*found.groups())
    return f"{'election' if is_election else 'lock'} {stored}"


def is_named(stored: str, name: str) -> bool:
    """Return whether `name` refers to the lock that is stored as `stored`.

    `name` can be the stored name itself, or the name of the job, queue, group or partition that uses the lock. With
    `/read` or `/write` at its end, it names one side of a read-write lock.
    """
    name = name.rstrip("/")
    if name in (stored.rstrip("/"), f"{stored}/read", f"{stored}/write"):
        return True
    found = next(filter(None, (pattern.fullmatch(stored) for pattern, _ in _RECIPES)), None)
    if found is None:
        return False
    owner, *partition = found.groups()
    # With a client namespace, a partition is asked for as `<namespace><partition>`, but its key has the namespace in
    # front of the group name. So match the two parts of `name` separately.
    return name == owner or any(name.endswith(one) and owner.startswith(name.removesuffix(one)) for one in partition)
