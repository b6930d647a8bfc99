"""Measures the time and the memory of `coord explain` for a large log: `make bench NAME=explain ARGS=LINES`."""

from __future__ import annotations

import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import orjson

from coord.explain.event import show_time

_EVENTS = (
    {"event": "wal.sync.slow", "ms": 150.0, "bytes": 4096, "entries": 3},
    {"event": "client.change.made", "user": "app", "operation": "put", "keys": ["jobs/1"], "outcome": "done"},
    {"event": "lease.batch.expired", "leases": 1},
    {"event": "loop.turn.stalled", "task": "applier", "ms": 120.0},
)
"""The rules read half of these. Real logs have far fewer warnings."""


def main() -> None:
    """Write the log of three nodes, and let the command read it."""
    count = int(sys.argv[1]) if len(sys.argv) > 1 else 1_000_000
    with tempfile.TemporaryDirectory() as directory:
        with Path(directory, "log").open("wb") as log:
            for number in range(count):
                line = {"ts": show_time(1_800_000_000 + number / 10), "level": "warn", **_EVENTS[number % 4]}
                line |= {"node": f"n{number % 3 + 1}", "cluster": "abc", "term": 2, "role": "follower"}
                log.write(orjson.dumps(line | {"seq": number // 3 + 1}) + b"\n")
        began = time.monotonic()
        subprocess.run([sys.executable, "-m", "coord", "explain", directory], check=True, stdout=subprocess.DEVNULL)
        wall_s = time.monotonic() - began
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    print(f"{count} lines: {wall_s:.1f} s, {used.ru_utime + used.ru_stime:.1f} s of CPU, {used.ru_maxrss // 1024} MiB")


if __name__ == "__main__":
    main()
