"""Changes the leader of three nodes under load, and counts the snapshots that this costs, beside another revision.

    python bench/run.py leader_changes 1c5117a6

A follower keeps only the tail of the log in memory. If it becomes the leader, and another member lacks more than that
tail, that member needs a snapshot. In each round, a new cluster's leader is moved three times, and then killed.
"""

from __future__ import annotations

import argparse
import subprocess
import tempfile
import time
from collections import Counter
from pathlib import Path

import coord
from commands import source_of
from harness import sides
from harness.sides import ClusterSide
from side_by_side import running

CALLERS_BY_VALUE_BYTES = {1_000_000: 10, 10_000: 300, 256: 1000}
MOVES = 3
PAUSE_S = 1.0


def change_leaders(side: ClusterSide) -> None:
    for _ in range(MOVES):
        time.sleep(PAUSE_S)
        with coord.connect_sync(side.leader().endpoint, timeout=30) as client:
            client.move_leader()
    time.sleep(PAUSE_S)
    side.leader().kill()
    side.leader()
    time.sleep(PAUSE_S)


def count_snapshots(side: ClusterSide, value_bytes: int) -> int:
    for member in side.members:
        member.flags = tuple(flag for flag in member.flags if not flag.startswith("--log-level"))
    with running(side):
        command = [*side.load, "--mode=failover", f"--endpoints={side.endpoints()}", "--conns=3", "--seconds=600"]
        command += f"--clients={CALLERS_BY_VALUE_BYTES[value_bytes]}", f"--value-bytes={value_bytes}"
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as load:
            try:
                assert load.stdout is not None
                if load.stdout.readline().strip() != "ready":
                    raise RuntimeError(f"{side.name}: the load ended before it was under way")
                change_leaders(side)
            finally:
                load.kill()
    return sum(member.log_path.read_text().count('"event":"raft.peer.snapshot"') for member in side.members)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("revision")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as sources:
        source_by_name = {
            "checkout": source_of("", Path(sources, "checkout")),
            options.revision: source_of(options.revision, Path(sources, "earlier")),
        }
        for value_bytes in CALLERS_BY_VALUE_BYTES:
            counts = Counter[str]()
            for name, source in [*source_by_name.items()] * options.rounds:
                with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory:
                    side = sides.earlier_side(Path(directory), name, source)
                    counts[name] += count_snapshots(side, value_bytes)
            found = ", ".join(f"{name} {count}" for name, count in counts.items())
            print(f"snapshots with values of {value_bytes} bytes: {found}", flush=True)


if __name__ == "__main__":
    main()
