"""Gives the files that root creates for a node to the node's user. `disk.creating_for_owner` turns this on."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

_OWNERS: Final[list[tuple[int, int]]] = []
"""The user and the group of each open `giving_to` block, innermost last. This is no context variable, because a
recovery with `--dir` goes on to run the node, and the node's threads create files too."""


@contextmanager
def giving_to(user: int, group: int) -> Iterator[None]:
    """Make `give_to_owner` use this owner during the block, in all threads."""
    _OWNERS.append((user, group))
    try:
        yield
    finally:
        _OWNERS.pop()


def new_owner() -> tuple[int, int] | None:
    """Return the user and the group that get each new file, or None outside `giving_to`."""
    return _OWNERS[-1] if _OWNERS else None


def give_to_owner(path: Path) -> None:
    """Within `giving_to`, change the owner of `path`, which was just created. Raises `OSError`."""
    if (owner := new_owner()) is not None:
        status = path.lstat()
        if (status.st_uid, status.st_gid) != owner:
            os.chown(path, *owner, follow_symlinks=False)
