"""Simulates root and the owners of files, so that any user can run the tests."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
from attrs import define, field

NODE_USER = 65534
OTHER_USER = 1234


@define
class Owners:
    """The owners of files. A file that was given to nobody belongs to `creator`.

    Files are known by inode, to survive renames. Each is kept open, so that no later file can get the same inode.
    """

    monkeypatch: pytest.MonkeyPatch
    creator: int = 0
    refused_below: Path | None = None
    """The directory in which the system refuses to change an owner."""
    users: dict[int, int] = field(factory=dict)
    descriptors: list[int] = field(factory=list)

    def become_root(self) -> None:
        self.monkeypatch.setattr("coord.files.ownership._WARNED", set())
        self.monkeypatch.setattr(os, "geteuid", lambda: 0)
        self.monkeypatch.setattr(os, "chown", self._chown)
        self.monkeypatch.setattr(Path, "stat", lambda path, **options: self._status_of(path, **options))
        self.monkeypatch.setattr(Path, "lstat", lambda path: self._status_of(path, follow_symlinks=False))

    def give(self, path: Path, user: int = NODE_USER) -> None:
        self.users[os.lstat(path).st_ino] = user
        # Closing a descriptor would release this process's record locks, so none is closed before the test ends.
        self.descriptors.append(os.open(path, os.O_PATH | os.O_NOFOLLOW if hasattr(os, "O_PATH") else os.O_RDONLY))

    def give_all(self, directory: Path, user: int = NODE_USER) -> None:
        for path in (directory, *directory.rglob("*")):
            self.give(path, user)

    def _chown(self, path: Path, user: int, _: int, *, follow_symlinks: bool = True) -> None:
        if self.refused_below is not None and path.absolute().is_relative_to(self.refused_below.absolute()):
            raise PermissionError(errno.EPERM, os.strerror(errno.EPERM), str(path))
        self.give(path.resolve() if follow_symlinks else path, user)

    def _status_of(self, path: Path, **options: bool) -> os.stat_result:
        found = os.stat(path, **options)  # noqa: PTH116  # this replaces Path.stat
        fields = list(found)
        fields[stat.ST_UID] = self.users.get(found.st_ino, self.creator)
        return os.stat_result(fields)


@pytest.fixture
def owners(monkeypatch: pytest.MonkeyPatch) -> Iterator[Owners]:
    made = Owners(monkeypatch)
    yield made
    for descriptor in made.descriptors:
        os.close(descriptor)


def users_in(directory: Path) -> set[int]:
    """Return the owners of everything below `directory`."""
    return {path.lstat().st_uid for path in directory.rglob("*")}
