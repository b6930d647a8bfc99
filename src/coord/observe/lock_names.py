"""The names that programs give to what they hold, from the names under which recipes store it. Pure."""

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
    """Return the kind and the name, such as "job report" for `report/once/lock`."""
    for pattern, title in _RECIPES:
        if found := pattern.fullmatch(stored):
            return title.format(*found.groups())
    return f"{'election' if is_election else 'lock'} {stored}"


def is_named(stored: str, name: str) -> bool:
    """Return whether a program or one of its errors calls a stored lock by this name."""
    name = name.rstrip("/")
    if name == stored.rstrip("/"):
        return True
    found = next(filter(None, (pattern.fullmatch(stored) for pattern, _ in _RECIPES)), None)
    if found is None:
        return False
    owner, *partition = found.groups()
    # A namespace stands before the name that is asked for, but in the key it stands before the group.
    return name == owner or any(name.endswith(one) and owner.startswith(name.removesuffix(one)) for one in partition)
