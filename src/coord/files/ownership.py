"""Gives the files that root creates for a node to the node's user. `disk.creating_for_owner` turns this on."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = 0


class Owner(NamedTuple):
    """Who gets root's new files. If `is_required`, the system's refusal to hand one over is an error."""

    user: int
    group: int
    is_required: bool = False


_OWNERS: Final[list[Owner]] = []
"""The owner of each open `giving_to` block, innermost last. This is no context variable, because a recovery with
`--dir` goes on to run the node, and the node's threads create files too."""
_WARNED: Final[set[int]] = set()
"""The users for whom this process has reported a refusal."""


def node_owner(directory: Path, store: Path) -> Owner:
    """Return the node's user: the owner of `directory` or, if that is root, of `store`. Raises `OSError`.

    The top of a volume often belongs to root, although the node has another user. The store's directory then decides,
    because its owner has the data already. A link does not count, because anybody who may write to the volume could
    add one, and would then be given the data.
    """
    status = directory.stat()
    if status.st_uid == ROOT:
        with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
            if stat.S_ISDIR((found := store.lstat()).st_mode):
                status = found
    return Owner(status.st_uid, status.st_gid)


@contextmanager
def giving_to(owner: Owner) -> Iterator[None]:
    """Make `give_to_owner` use `owner` during the block, in all threads.

    The user and the group of an enclosing block stay, so that `--dir` also decides for the data directory.
    """
    _OWNERS.append(_OWNERS[-1]._replace(is_required=owner.is_required) if _OWNERS else owner)
    try:
        yield
    finally:
        _OWNERS.pop()


def new_owner() -> Owner | None:
    """Return who gets root's new files. Return None outside `giving_to`, and if the node's user is root."""
    return _OWNERS[-1] if _OWNERS and _OWNERS[-1].user != ROOT else None


def give_to_owner(path: Path) -> None:
    """Within `giving_to`, hand over `path`, which was just created, if it belongs to root. Raises `OSError`."""
    # On a mount that squashes root, a new file belongs to another user, and root may not change that.
    if (owner := new_owner()) is not None and path.lstat().st_uid == ROOT:
        hand_over(path, owner)


def hand_over(path: Path, owner: Owner) -> None:
    """Give `path` to `owner`, without following a link. Raises `OSError`.

    If the system refuses, and the owner is not required, only warn, and only the first time.
    """
    status = path.lstat()
    # The other name of a file with two hard links may be outside the node's directory, and none of its user's business.
    if status.st_uid == owner.user or (status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode)):
        return
    try:
        os.chown(path, owner.user, owner.group, follow_symlinks=False)
    except OSError as error:
        reason = f"cannot be given to the node's user {owner.user}: {error.strerror}"
        if owner.is_required:
            advice = "run the command as that user, or where root may change owners"
            raise OSError(error.errno, f"{reason}; {advice}", str(path)) from error
        if owner.user not in _WARNED:
            _WARNED.add(owner.user)
            advice = "New files may stay root's. Before that user runs the node, hand them over with 'chown -R'."
            print(f"Warning: {str(path)!r} {reason}. {advice}", file=sys.stderr, flush=True)
