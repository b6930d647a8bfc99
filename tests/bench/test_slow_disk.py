"""The slow disk of the benchmarks delays each kind of sync, and the table shows how long syncs took."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest

from tests.bench.programs import run
from tests.bench.test_loads import result

SYNCS = """
import json, mmap, os, sys, timeit
from coord.disk import RealFile
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
calls = {
    "log": lambda: RealFile(sys.argv[1], file).write_synced(0, [b"x"]),
    "fsync": lambda: os.fsync(file),
    "fdatasync": lambda: os.fdatasync(file),
    "msync": lambda: mmap.mmap(file, 1).flush(),
}
print(json.dumps({name: timeit.timeit(call, number=1) for name, call in calls.items()}))
"""


@pytest.mark.nightly
@pytest.mark.slow
def test_each_kind_of_sync_is_delayed(tmp_path: Path) -> None:
    took_s = json.loads(run("harness/slow_disk.py", "100", sys.executable, "-c", SYNCS, str(tmp_path / "file")).stdout)
    assert [name for name, seconds in took_s.items() if seconds >= 0.1] == ["log", "fsync", "fdatasync", "msync"]


def test_a_plain_write_is_not_delayed(tmp_path: Path) -> None:
    write = "import os, sys; os.pwritev(os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT), [b'x'], 0)"
    run("harness/slow_disk.py", "3600000", sys.executable, "-c", write, str(tmp_path / "file"))
    assert (tmp_path / "file").read_bytes() == b"x"


def test_the_sync_time_is_the_mean_since_the_load_began(
    module: Callable[[str], ModuleType], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Process 2 was killed meanwhile, and process 3 has replaced it."""
    sides = module("harness.sides")
    monkeypatch.setattr(sides.ClusterSide, "syncs", lambda _: {1: (13, 1.003), 3: (1, 0.005)})
    side = sides.ClusterSide("coord", "", [], [], [])
    assert side.sync_ms_since({1: (10, 1.0), 2: (500, 9.0)}) == pytest.approx(2.0)
    assert side.sync_ms_since(side.syncs()) is None


def test_the_sync_time_of_each_side_is_printed_and_kept(module: Callable[[str], ModuleType]) -> None:
    side_by_side = module("side_by_side")
    row = result(side_by_side, "put-slow-disk", [200.0], [100.0])
    row.theirs[0].sync_ms = 2.25
    row.ours[0].sync_ms = 2.5
    assert [line.split()[-1] for line in side_by_side.cost_lines(row)] == ["2.25", "2.50"]
    assert [row.summary()[name]["sync_ms"]["median"] for name in ("etcd", "coord")] == [2.25, 2.5]
