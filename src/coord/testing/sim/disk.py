"""An in-memory disk that loses unsynced data in the worst ways that a real disk allows.

Each file has two images: the one that readers see, and the durable one. For each block of 512 bytes, the disk keeps all
versions written since the last sync. After a power failure, each block has any one of those versions or the durable
one, and the file has any size that it has had since that sync. Any subset of the creations, renames and removals since
the last directory sync survives. So writes can be torn, lost and reordered, and file names and data are independent.
But a block is never half written, and `write_synced` makes durable what it wrote.

A failed sync makes some of its blocks durable, and forgets that the others are dirty. Depending on the kernel, readers
then still see the new bytes, which never reach the disk, or they see the old ones again.

The seed decides everything, so a run can be repeated. Calls return at once; a simulated worker adds their duration.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from enum import Enum
from pathlib import Path
from typing import Final

from attrs import Factory, define, field

from coord.errors import DataDirError, DiskError, DiskFullError

BLOCK: Final = 512

type Choose = Callable[[int], int]
"""A function that picks which of n possible states survives a power failure. Given n, it returns 0 for the last synced
state, up to n−1 for the newest state."""


class SyncFailure(Enum):
    """What readers see of dirty pages after their sync has failed."""

    KEEPS_CLEAN = "the new bytes, marked clean"
    DROPS = "the old bytes"


@define(eq=False)
class _Inode:
    """The contents of a file: `image` is what readers see, and `durable` is what survives a power failure for sure.

    `pending` has the versions of each dirty block since the last sync, oldest first.
    """

    image: bytearray = Factory(bytearray)
    durable: bytearray = Factory(bytearray)
    pending: dict[int, list[bytes]] = field(factory=dict)
    sizes: list[int] = field(factory=list)
    """Sizes since the last sync of this file, oldest first."""

    def block(self, number: int) -> bytes:
        return bytes(self.image[number * BLOCK : (number + 1) * BLOCK]).ljust(BLOCK, b"\0")

    def write(self, offset: int, data: bytes) -> range:
        """Change the image for readers, and return the changed blocks."""
        if not data:
            return range(0)
        end = offset + len(data)
        if end > len(self.image):
            self.resize(end)
        self.image[offset:end] = data
        blocks = range(offset // BLOCK, -(-end // BLOCK))
        for number in blocks:
            self.pending.setdefault(number, []).append(self.block(number))
        return blocks

    def resize(self, size: int) -> None:
        self.image[size:] = bytes(max(size - len(self.image), 0))
        for number in [number for number in self.pending if number * BLOCK >= size]:
            del self.pending[number]
        self.sizes.append(size)

    def make_durable(self, blocks: Sequence[int] | range) -> None:
        """Make blocks and the size durable."""
        if self.sizes:
            self._set_durable_size(self.sizes[-1])
            self.sizes.clear()
        for number in blocks:
            versions = self.pending.pop(number, None)
            if versions is not None:
                self._set_durable_block(number, versions[-1])

    def _set_durable_size(self, size: int) -> None:
        self.durable[size:] = bytes(max(size - len(self.durable), 0))

    def _set_durable_block(self, number: int, content: bytes) -> None:
        start = number * BLOCK
        free = len(self.durable) - start
        if free > 0:
            self.durable[start : start + BLOCK] = content[:free]

    def lose_power(self, choose: Choose) -> _Inode:
        """Return what a power failure leaves of this file."""
        left = _Inode(durable=bytearray(self.durable))
        if self.sizes and (chosen := choose(len(self.sizes) + 1)):
            left._set_durable_size(self.sizes[chosen - 1])
        for number in sorted(self.pending):
            versions = self.pending[number]
            if chosen := choose(len(versions) + 1):
                left._set_durable_block(number, versions[chosen - 1])
        left.image = bytearray(left.durable)
        return left

    def fail_sync(self, blocks: Sequence[int] | range, style: SyncFailure, choose: Choose) -> None:
        """Simulate a failed sync: make a random subset of `blocks` durable, and forget that the rest are dirty."""
        self.make_durable([number for number in blocks if choose(2)])
        for number in blocks:
            if self.pending.pop(number, None) is not None and style is SyncFailure.DROPS:
                old = bytes(self.durable[number * BLOCK : (number + 1) * BLOCK])
                self.image[number * BLOCK : number * BLOCK + len(old)] = old


@define(eq=False)
class _Directory:
    names: dict[str, _Inode] = field(factory=dict)
    durable: dict[str, _Inode] = field(factory=dict)
    changes: list[tuple[str | None, str | None, _Inode]] = field(factory=list)
    """`(old name, new name, file)` for each change since the last directory sync."""

    def change(self, old_name: str | None, new_name: str | None, inode: _Inode) -> None:
        _apply(self.names, old_name, new_name, inode)
        self.changes.append((old_name, new_name, inode))

    def lose_power(self, choose: Choose) -> dict[str, _Inode]:
        names = dict(self.durable)
        for old_name, new_name, inode in self.changes:
            if choose(2):
                _apply(names, old_name, new_name, inode)
        return names


def _apply(names: dict[str, _Inode], old_name: str | None, new_name: str | None, inode: _Inode) -> None:
    if old_name is not None and names.get(old_name) is inode:
        del names[old_name]
    if new_name is not None:
        names[new_name] = inode


@define(eq=False)
class SimFile:
    """A `coord.disk.File` of a `SimDisk`."""

    path: Path
    _disk: SimDisk
    _inode: _Inode
    _generation: int

    def read(self, offset: int, length: int) -> bytes:
        self._check_open()
        return bytes(self._inode.image[offset : offset + length])

    def write(self, offset: int, buffers: Sequence[bytes]) -> None:
        self._check_open()
        self._disk._write(self, self._inode, offset, b"".join(buffers))

    def write_synced(self, offset: int, buffers: Sequence[bytes]) -> None:
        self._check_open()
        blocks = self._disk._write(self, self._inode, offset, b"".join(buffers))
        self._disk._sync(f"write and sync {self.path}", self._inode, blocks)

    def sync(self) -> None:
        self._check_open()
        self._disk._record(f"sync {self.path.name}")
        self._disk._sync(f"sync {self.path}", self._inode, sorted(self._inode.pending))

    def size(self) -> int:
        self._check_open()
        return len(self._inode.image)

    def truncate(self, size: int) -> None:
        self._check_open()
        self._inode.resize(size)
        self._disk._record(f"truncate {self.path.name} to {size}")

    def links(self) -> int:
        directory = self._disk._directories[self.path.parent]
        return sum(inode is self._inode for inode in directory.names.values())

    def is_open_elsewhere(self) -> bool:
        return False

    def close(self) -> None:
        self._generation = -1

    def _check_open(self) -> None:
        assert self._generation == self._disk.generation, f"{self.path} was opened by a process that has ended"


@define(eq=False)
class SimLock:
    """A `coord.disk.Lock` of a `SimDisk`."""

    _locks: set[Path]
    _path: Path

    def release(self) -> None:
        self._locks.discard(self._path)


class SimDisk:
    """A `coord.disk.Disk` in memory.

    Faults are injected through attributes, which can be set at any time:

    - `fail_sync_at`: set it to n to make the n-th sync from now fail, counting syncs of both files and directories.
    - `sync_failure`: what readers see after that sync has failed.
    - `capacity_bytes`: the limit for the sum of all file sizes.
    - `write_budget_bytes`: how many more bytes can be written before the disk is full.

    At each change, a description is appended to `operations` and passed to `observer`. The change is then visible but
    not yet durable, so the observer can call `image` to see what a power failure at that point would leave.
    """

    def __init__(self, seed: int = 0) -> None:
        self.operations: list[str] = []
        self.observer: Callable[[str], None] | None = None
        self.fail_sync_at: int | None = None
        self.sync_failure = SyncFailure.KEEPS_CLEAN
        self.capacity_bytes: int | None = None
        self.write_budget_bytes: int | None = None
        self.generation = 0
        """Counts the restarts of the process that uses this disk. Files that were opened before a restart can no longer
        be used."""
        self._random = random.Random(seed)
        self._directories: dict[Path, _Directory] = {}
        self._locks: set[Path] = set()

    # The `Disk` operations, which the simulated process calls.

    def create(self, path: Path) -> SimFile:
        directory = self._parent("create", path)
        if path.name in directory.names:
            raise DiskError(f"create {path}: File exists")
        inode = _Inode()
        directory.change(None, path.name, inode)
        self._record(f"create {path.name}")
        return SimFile(path, self, inode, self.generation)

    def open(self, path: Path) -> SimFile:
        return SimFile(path, self, self._inode("open", path), self.generation)

    def exists(self, path: Path) -> bool:
        directory = self._directories.get(path.parent)
        return path in self._directories or (directory is not None and path.name in directory.names)

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file. The simulated disk supports this only within one directory."""
        inode = self._inode("rename", source)
        assert source.parent == target.parent, "the simulated disk renames within one directory"
        self._parent("rename", source).change(source.name, target.name, inode)
        self._record(f"rename {source.name} to {target.name}")

    def remove(self, path: Path) -> None:
        inode = self._inode("remove", path)
        self._parent("remove", path).change(path.name, None, inode)
        self._record(f"remove {path.name}")

    def make_directory(self, path: Path) -> None:
        """Create a directory. Unlike a file, it is durable at once, without a sync."""
        self._directories.setdefault(path, _Directory())

    def sync_directory(self, path: Path) -> None:
        self._record(f"sync directory {path.name}")
        directory = self._directories.get(path)
        if directory is None:
            return
        if self._is_sync_failing():
            raise DiskError(f"sync directory {path}: Input/output error")
        directory.durable = dict(directory.names)
        directory.changes.clear()

    def list(self, path: Path) -> list[str]:
        return sorted(self._directories[path].names)

    def free_bytes(self, path: Path) -> int:
        """Return the free space, or one terabyte if `capacity_bytes` is not set."""
        return 2**40 if self.capacity_bytes is None else max(self.capacity_bytes - self._used_bytes(), 0)

    def lock(self, path: Path, command: str = "") -> SimLock:
        if path in self._locks:
            raise DataDirError(f"{path.parent} is in use: stop its process, or choose another data directory")
        self._locks.add(path)
        return SimLock(self._locks, path)

    # Fault injection and inspection, which tests call.

    def fill(self, free_bytes: int) -> None:
        """Leave only `free_bytes` of free space, as if another program had taken the rest."""
        self.capacity_bytes = self._used_bytes() + free_bytes

    def restart(self) -> None:
        """End the process like kill -9: files are closed and locks are released, but all written data stays."""
        self.generation += 1
        self._locks.clear()

    def crash(self, choose: Choose | None = None) -> None:
        """End the process and lose power. `choose` picks which unsynced changes survive; by default that is random."""
        self.restart()
        self._directories = self._after_power_failure(choose or self._random.randrange)

    def image(self, choose: Choose | None = None) -> SimDisk:
        """Return a new disk with what a power failure at this moment would leave. This disk is not changed."""
        disk = SimDisk(self._random.getrandbits(64))
        disk._directories = self._after_power_failure(choose or self._random.randrange)
        return disk

    def durable_files(self, path: Path) -> dict[str, bytes]:
        """Return the files of a directory as of their last syncs, as a dict from name to contents, sorted by name."""
        files = self._directories[path].durable if path in self._directories else {}
        return {name: bytes(files[name].durable) for name in sorted(files)}

    def corrupt(self, path: Path, offset: int, data: bytes) -> None:
        """Overwrite stored bytes in place, to simulate silent corruption of the disk."""
        inode = self._inode("corrupt", path)
        inode.image[offset : offset + len(data)] = data
        inode.durable[offset : offset + len(data)] = data

    def durable_bytes(self, path: Path) -> bytes:
        """Return the bytes of a file that no power failure can take away."""
        return bytes(self._inode("look at", path).durable)

    def _after_power_failure(self, choose: Choose) -> dict[Path, _Directory]:
        left: dict[int, _Inode] = {}
        directories: dict[Path, _Directory] = {}
        for path, directory in self._directories.items():
            names: dict[str, _Inode] = {}
            for name, inode in directory.lose_power(choose).items():
                if id(inode) not in left:
                    left[id(inode)] = inode.lose_power(choose)
                names[name] = left[id(inode)]
            directories[path] = _Directory(names, dict(names))
        return directories

    def _parent(self, operation: str, path: Path) -> _Directory:
        try:
            return self._directories[path.parent]
        except KeyError:
            raise DiskError(f"{operation} {path}: No such file or directory") from None

    def _inode(self, operation: str, path: Path) -> _Inode:
        try:
            return self._parent(operation, path).names[path.name]
        except KeyError:
            raise DiskError(f"{operation} {path}: No such file or directory") from None

    def _record(self, operation: str) -> None:
        self.operations.append(operation)
        if self.observer is not None:
            self.observer(operation)

    def _used_bytes(self) -> int:
        inodes = {id(inode): inode for at in self._directories.values() for inode in at.names.values()}
        return sum(len(inode.image) for inode in inodes.values())

    def _write(self, file: SimFile, inode: _Inode, offset: int, data: bytes) -> range:
        fits = len(data)
        if self.capacity_bytes is not None:
            free = self.capacity_bytes - self._used_bytes()
            fits = min(fits, max(len(inode.image) - offset + free, 0))
        if self.write_budget_bytes is not None:
            fits = min(fits, self.write_budget_bytes)
            self.write_budget_bytes -= fits
        blocks = inode.write(offset, data[:fits])
        self._record(f"write {file.path.name} at {offset}, {fits} of {len(data)} bytes")
        if fits < len(data):
            raise DiskFullError(f"write {file.path}: No space left on device")
        return blocks

    def _sync(self, operation: str, inode: _Inode, blocks: Sequence[int] | range) -> None:
        if self._is_sync_failing():
            inode.fail_sync(blocks, self.sync_failure, self._random.randrange)
            raise DiskError(f"{operation}: Input/output error")
        inode.make_durable(blocks)

    def _is_sync_failing(self) -> bool:
        if self.fail_sync_at is None:
            return False
        self.fail_sync_at -= 1
        if self.fail_sync_at > 0:
            return False
        self.fail_sync_at = None
        return True
