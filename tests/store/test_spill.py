"""An entry that writes more than fits into memory goes to disk in parts, and stays all or nothing (S6, S39)."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from coord.disk import RealDisk
from coord.errors import DiskFullError
from coord.limits import KIB, MIB
from coord.mvcc.machine import StateMachine, read_entry
from coord.mvcc.slicing import run
from coord.store.layout import RECORDS
from coord.store.lmdb.engine import LmdbEngine
from coord.store.port import REVISION_MAX
from coord.store.store import FlushJob, Store, open_store
from simulators.stores.memory_backend import MemoryBackend
from tests.mvcc.drawn_logs import entry_of
from tests.mvcc.rig import GRANT, PUT, TXN, frame

KEYS = [b"k%03d" % number for number in range(128)]
FILL = entry_of(frame(*[[0, PUT, None, [key, key * 32 * KIB]] for key in KEYS]))
COPIES = [[PUT, [key, b"", 0, False, True]] for key in KEYS]
"""They copy 16 MiB."""
ENTRIES = {
    "puts": entry_of(frame([0, GRANT, None, [60, 9]], *[[0, PUT, None, put] for _, put in COPIES])),
    "a transaction": entry_of(frame([0, GRANT, None, [60, 9]], [0, TXN, None, [[], COPIES, []]])),
}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.store.overlay.SPILL_BYTES", 2 * MIB)
    monkeypatch.setattr("coord.store.store.VALUE_CACHE_BYTES", 0)
    for module in ("overlay", "store"):
        monkeypatch.setattr(f"coord.store.{module}.FLUSH_BYTES", 256 * KIB)


def opened(directory: Path) -> tuple[Store, StateMachine]:
    store = open_store(RealDisk(), directory, reserve_bytes=0)
    machine = StateMachine(store)
    run(machine.load())
    if not machine.applied_index:
        machine.apply(1, 1, FILL)
        flush(store, machine)
    return store, machine


def flush(store: Store, machine: StateMachine) -> None:
    machine.flush_rows()
    store.seal(machine.applied_index, 1)
    commit(store, store.flush_job(machine.applied_index))


def commit(store: Store, job: FlushJob | None) -> None:
    assert job is not None
    job.run()
    store.flushed(job)


def spills(store: Store, machine: StateMachine, entry: bytes) -> Iterator[Any]:
    """Apply the second entry, and yield its result after each spill."""
    applied, steps = machine.begin(2, 1, read_entry(2, entry), is_awaited=True)
    for _ in steps:
        if store.must_spill:
            commit(store, store.spill_job())
            yield applied
    machine.finish(2, 1)


@pytest.mark.parametrize("entry", ENTRIES.values(), ids=ENTRIES)
def test_memory_and_transactions_stay_small(entry: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store, machine = opened(tmp_path)
    sizes, honest = [], LmdbEngine.commit

    def measured(engine: LmdbEngine, segments: Any) -> None:
        sizes.append(sum(segment.size_bytes for segment in segments))
        honest(engine, segments)

    monkeypatch.setattr(LmdbEngine, "commit", measured)
    with closing(store):
        tracemalloc.start()
        try:
            *_, applied = spills(store, machine, entry)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert peak_bytes < 6 * MIB
        assert max(sizes) < MIB
        events = [(revision, list(events)) for revision, events in applied.events]
        assert events == list(machine.history(len(KEYS) + 2, machine.revision))


@pytest.mark.parametrize("entry", ENTRIES.values(), ids=ENTRIES)
def test_neither_a_snapshot_nor_a_restart_finds_half_an_entry(entry: bytes, tmp_path: Path) -> None:
    store, machine = opened(tmp_path)
    with closing(store):
        steps = spills(store, machine, entry)
        next(steps), next(steps)
        with store.engine.view() as view, pytest.raises(DiskFullError, match="half written"):
            next(view.pairs(RECORDS))
    store, machine = opened(tmp_path)
    with closing(store):
        assert (store.applied_index, list(machine.leases())) == (1, [])
        assert len(list(store.scan(0, REVISION_MAX))) == len(KEYS)
        assert list(spills(store, machine, entry))
        flush(store, machine)
    store, machine = opened(tmp_path)
    reference = StateMachine(MemoryBackend())
    for index, data in enumerate((FILL, entry), 1):
        reference.apply(index, 1, data)
    with closing(store), store.engine.view() as view:
        assert (view.applied, list(machine.leases())) == ((2, 1), [(9, 60)])
        assert len(list(view.pairs(RECORDS))) == 2 * len(KEYS)
        assert list(store.scan(0, REVISION_MAX)) == list(reference.backend.scan(0, REVISION_MAX))
