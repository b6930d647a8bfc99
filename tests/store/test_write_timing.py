"""A job reports the end of each of its writes, so that a disk that is only slow does not seem to hang."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import lmdb
import pytest

from coord import disk
from coord.disk import RealDisk, RealFile
from coord.limits import MIB
from coord.store import large_files
from coord.store.store import Store
from tests.store.test_repack import make_sparse, steps

ENDED = "ended"


@pytest.fixture
def events(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """What this thread does: `ENDED` for each report, and what a test adds."""
    noted: list[str] = []
    monkeypatch.setattr(disk._WATCHER, "on_end", lambda: noted.append(ENDED))
    return noted


def timed_as_one(events: list[str]) -> list[tuple[str, str]]:
    return [pair for pair in pairwise(events) if ENDED not in pair]


@pytest.fixture
def watched_store(events: list[str], open_lmdb: Callable[..., Store], monkeypatch: pytest.MonkeyPatch) -> Store:
    """A store that adds LMDB's commits and syncs to `events`."""
    real_open = lmdb.open

    class Env:
        def __init__(self, *arguments: Any, **options: Any) -> None:
            self.real = real_open(*arguments, **options)

        def __getattr__(self, name: str) -> Any:
            return getattr(self.real, name)

        def begin(self, *arguments: Any, **options: Any) -> Any:
            txn = self.real.begin(*arguments, **options)
            return self.committing(txn) if options.get("write") else txn

        @contextmanager
        def committing(self, txn: Any) -> Iterator[Any]:
            with txn:
                yield txn
            events.append("commit")

        def sync(self, force: bool) -> None:
            self.real.sync(force)
            events.append("sync")

    monkeypatch.setattr(lmdb, "open", Env)
    return open_lmdb()


def test_a_new_directory_and_a_removal_are_writes(events: list[str], tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    RealDisk().make_directory(tmp_path / "directory")
    assert events == [ENDED]
    RealDisk().remove(tmp_path / "file")
    assert events == [ENDED, ENDED]


def test_an_install_times_each_commit_apart_from_its_sync(watched_store: Store, events: list[str]) -> None:
    with closing(watched_store.engine.stage()) as stage:
        events.clear()
        stage.put("leases", [b"key"], [b"value"])
        stage.finish(1, 1)
    assert [one for one in events if one != ENDED] == ["commit", "sync"] * 2
    assert timed_as_one(events) == []


def test_a_repack_times_its_last_commit_apart_from_its_sync(watched_store: Store, events: list[str]) -> None:
    make_sparse(watched_store)
    events.clear()
    assert any(list(steps(watched_store, 0)))
    assert ("commit", "sync") in pairwise(one for one in events if one != ENDED)
    assert ("commit", "sync") not in timed_as_one(events)


@pytest.mark.parametrize("job", ["copy", "free"])
def test_the_pause_after_a_chunk_is_not_timed_with_the_next_one(
    job: str, events: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def copy(target: int) -> None:
        with open(target, "wb", closefd=False) as pipe:
            pipe.write(bytes(2 * MIB))

    def watch(name: str) -> None:
        real = getattr(RealFile, name)
        monkeypatch.setattr(RealFile, name, lambda *arguments: (events.append("write"), real(*arguments))[1])

    clock = SimpleNamespace(monotonic=time.monotonic, sleep=lambda _: events.append("pause"))
    monkeypatch.setattr(large_files, "time", clock)
    monkeypatch.setattr(RealFile, "is_open_elsewhere", lambda _: False)
    with closing(RealDisk().create(tmp_path / "file")) as file:
        if job == "copy":
            watch("write_synced")
            large_files.copy_gradually(copy, file, lambda: True)
        else:
            file.truncate(24 * MIB)
            file.path.unlink()
            watch("truncate")
            large_files.free_gradually(file)
    assert [one for one in events if one != ENDED] == ["write", "pause"] * 2
    assert timed_as_one(events) == []
