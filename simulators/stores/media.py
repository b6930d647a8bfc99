"""The storage of a store under test: simulated, or LMDB in a directory. Both can fail in the same ways."""

from __future__ import annotations

import random
import shutil
from pathlib import Path

from attrs import define, field

from coord.disk import RealDisk
from coord.limits import MIB
from coord.store.store import Store, open_store
from coord.testing.sim.backend import SimBackend
from coord.testing.sim.disk import SimDisk

MAP_BYTES = 512 * MIB
"""For the store of a test."""


@define
class SimMedium:
    """The simulated backend."""

    seed: int = 0
    backend: SimBackend = field(init=False)

    def __attrs_post_init__(self) -> None:
        disk = SimDisk(self.seed)
        disk.make_directory(Path("/data"))
        self.backend = SimBackend(disk, Path("/data/store"), self.seed)

    def open(self, marker: tuple[int, int] | None = None) -> Store:
        """See `Medium`."""
        return self.backend.open(marker)

    def synced(self) -> None:
        """See `Medium`."""

    def lose_power(self) -> None:
        """See `Medium`."""
        self.backend.crash()

    def kill(self) -> None:
        """See `Medium`."""
        self.backend.crash(undone=0)


@define
class LmdbMedium:
    """LMDB in a directory.

    A power failure restores the files of the last sync, or leaves those of the last commit.
    """

    directory: Path
    seed: int = 0
    randomness: random.Random = field(init=False)
    store: Store | None = None

    def __attrs_post_init__(self) -> None:
        self.randomness = random.Random(self.seed)

    def open(self, marker: tuple[int, int] | None = None) -> Store:
        """See `Medium`."""
        self.close()
        self.store = open_store(RealDisk(), self.directory / "store", marker, map_bytes=MAP_BYTES, reserve_bytes=0)
        self.synced()
        return self.store

    def close(self) -> None:
        """Close the open store."""
        if self.store is not None:
            self.store.close()
            self.store = None

    def synced(self) -> None:
        """See `Medium`."""
        shutil.copy(self.directory / "store" / "data.mdb", self.directory / "synced.mdb")

    def lose_power(self) -> None:
        """See `Medium`."""
        self.close()
        if self.randomness.random() < 0.6:
            shutil.copy(self.directory / "synced.mdb", self.directory / "store" / "data.mdb")

    def kill(self) -> None:
        """See `Medium`."""
        self.close()
