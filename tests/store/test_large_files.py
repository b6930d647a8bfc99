"""A store is copied in small synced chunks, and the copy ends at once when nobody needs it any more."""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

import pytest

from coord.disk import RealDisk, RealFile
from coord.errors import DiskError, DiskFullError
from coord.limits import MIB
from coord.store.large_files import copy_gradually, free_gradually
from tests.store.test_repack import raising

DATA = os.urandom(MIB) * 3 + b"the end"


def write_all(target: int) -> None:
    left = memoryview(DATA)
    while left:
        left = left[os.write(target, left) :]


def freeing() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "coord-free"]


def wait_for_freeing() -> None:
    for thread in freeing():
        thread.join()


def endless(target: int) -> None:
    while True:
        os.write(target, bytes(MIB))


@pytest.fixture
def file(tmp_path: Path) -> RealFile:
    return RealDisk().create(tmp_path / "copy")


def test_each_chunk_is_synced_before_the_next(file: RealFile, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = []

    def write_synced(offset: int, buffers: Sequence[bytes]) -> None:
        sizes.append(sum(map(len, buffers)))
        file.write(offset, buffers)

    monkeypatch.setattr(file, "write_synced", write_synced)
    copy_gradually(write_all, file, lambda: True)
    assert file.path.read_bytes() == DATA
    assert sizes == [MIB, MIB, MIB, len(b"the end")]


@pytest.mark.parametrize("copy", [endless, write_all])
def test_an_abandoned_copy_stops(file: RealFile, copy: Callable[[int], None]) -> None:
    before = threading.active_count()
    with pytest.raises(DiskFullError, match="take the snapshot again"):
        copy_gradually(copy, file, iter([True, False]).__next__)
    assert threading.active_count() == before


def test_errors_of_reader_and_writer_are_raised(file: RealFile, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(target: int) -> None:
        os.write(target, b"some")
        raise ValueError("the store is damaged")

    with pytest.raises(ValueError, match="damaged"):
        copy_gradually(broken, file, lambda: True)

    def full(offset: int, buffers: Sequence[bytes]) -> None:
        raise DiskFullError("full")

    monkeypatch.setattr(file, "write_synced", full)
    with pytest.raises(DiskFullError, match="full"):
        copy_gradually(endless, file, lambda: True)


def test_a_large_file_is_freed_chunk_by_chunk(file: RealFile, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = []
    file.truncate(100 * MIB)
    file.path.unlink()
    monkeypatch.setattr(file, "sync", lambda: sizes.append(file.size() // MIB))
    free_gradually(file)
    assert sizes == ([92, 84, 76, 68, 60, 52, 44, 36, 28, 20, 12, 4] if sys.platform == "linux" else [])
    with pytest.raises(DiskError):
        file.size()


def test_a_file_is_freed_only_after_its_reader_has_ended(file: RealFile, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.store.large_files._READERS_POLL_S", 0.001)
    sizes = []
    file.truncate(20 * MIB)
    monkeypatch.setattr(file, "sync", lambda: sizes.append(file.size() // MIB))
    with file.path.open("rb") as reader:
        file.path.unlink()
        free_gradually(file)
        assert len(reader.read()) == 20 * MIB
        assert all(thread.daemon for thread in freeing()), "a node that ends does not wait for the reader"
    wait_for_freeing()
    assert sizes == ([12, 4] if sys.platform == "linux" else [])


@pytest.mark.parametrize("obstacle", ["slow reader", "no leases", "no thread"])
def test_a_file_that_may_have_a_reader_is_closed_whole(file, monkeypatch, obstacle: str) -> None:
    if obstacle == "slow reader":
        monkeypatch.setattr("coord.store.large_files._READERS_WAIT_S", 0)
    elif obstacle == "no leases":
        monkeypatch.setattr("fcntl.fcntl", raising(OSError(errno.EINVAL, "Invalid argument")))
    else:
        monkeypatch.setattr(threading.Thread, "start", raising(RuntimeError("can't start new thread")))
    file.truncate(20 * MIB)
    with file.path.open("rb") as reader:
        file.path.unlink()
        free_gradually(file)
        wait_for_freeing()
        assert len(reader.read()) == 20 * MIB
    with pytest.raises(DiskError):
        file.size()


def test_a_file_that_has_another_name_stays_whole(file: RealFile) -> None:
    file.truncate(20 * MIB)
    free_gradually(file)
    assert file.path.stat().st_size == 20 * MIB


def test_the_question_for_readers_harms_neither_a_new_reader_nor_the_node(file: RealFile, monkeypatch) -> None:
    def open_without_waiting() -> None:
        os.close(os.open(file.path, os.O_RDONLY | os.O_NONBLOCK))

    def interrupted(*arguments: int) -> None:
        real(*arguments)
        with suppress(BlockingIOError):
            open_without_waiting()

    real = fcntl.fcntl
    signals = []
    monkeypatch.setattr(fcntl, "fcntl", interrupted)
    handler = signal.signal(signal.SIGIO, lambda number, _: signals.append(number))
    try:
        assert not file.is_open_elsewhere()
    finally:
        signal.signal(signal.SIGIO, handler)
    assert signals == [], "it would end the node"
    open_without_waiting()
