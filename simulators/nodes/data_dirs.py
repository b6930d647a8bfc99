"""Moves a data directory between a simulated machine and a real one.

`snapshot restore` and `recover` work offline, on files and LMDB. So they run unchanged, in a temporary directory.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from unittest.mock import patch

from coord.disk import RealDisk
from coord.store.data_directory import LOCK_NAME, LOG_NAME, STORE_NAME, read_data_directory
from coord.store.engine import Engine
from coord.store.lmdb.engine import open_engine
from coord.store.snapshot.file import copy_pairs
from coord.testing.sim.disk import SimDisk
from coord.testing.sim.node import SimHost, SimSettings
from coord.wal.recovery import read_log, recover

_IDENTITY: Final = Path("/data/member")
_WAL: Final = Path("/data/wal")


@contextmanager
def temp_directory() -> Iterator[Path]:
    """Yield an empty real directory. Logs get segments as small as simulated ones meanwhile."""
    small = {"segment_bytes": SimSettings().segment_bytes}
    with TemporaryDirectory(prefix="coord-sim-") as name, patch.dict(recover.__kwdefaults__ or {}, small):
        yield Path(name)


def copy_files(disk: SimDisk, source: Path, target: Path) -> None:
    """Copy the files of a simulated directory, if there is one, into a real directory."""
    target.mkdir(parents=True, exist_ok=True)
    for name in disk.list(source) if disk.exists(source) else ():
        with closing(disk.open(source / name)) as file:
            (target / name).write_bytes(file.read(0, file.size()))


def export_data_dir(host: SimHost, path: Path) -> None:
    """Write the data directory of a machine without a process to `path`."""
    copy_files(host.disk, _IDENTITY, path)
    copy_files(host.disk, _WAL, path / LOG_NAME)
    identity, _ = read_data_directory(host.disk, _IDENTITY)
    store = host.medium.open(read_log(host.disk, _WAL, identity.member).marker)
    with closing(open_engine(RealDisk(), path / STORE_NAME, reserve_bytes=0)) as engine:
        _copy_store(store.engine, engine)


def import_data_dir(path: Path, host: SimHost) -> None:
    """Give a machine without a process a new disk with the data directory at `path`."""
    host.wipe()
    for source, target in ((path, _IDENTITY), (path / LOG_NAME, _WAL)):
        host.disk.make_directory(target)
        for real in sorted(source.iterdir()):
            if real.is_file() and real.name != LOCK_NAME:
                with closing(host.disk.create(target / real.name)) as file:
                    file.write_synced(0, [real.read_bytes()])
        host.disk.sync_directory(target)
    with closing(open_engine(RealDisk(), path / STORE_NAME, reserve_bytes=0)) as engine:
        _copy_store(engine, host.medium.open().engine)


def _copy_store(source: Engine, target: Engine) -> None:
    with source.view() as view, closing(target.stage()) as stage:
        copy_pairs(view, stage)
        stage.finish(*view.applied)
    target.switch()
