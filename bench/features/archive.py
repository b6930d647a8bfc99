"""Measures what `--archive-dir` costs, and how fast a restore replays the archive.

    python bench/run.py archive
    python bench/run.py archive --pairs 1 --seconds 2       a quick trial

Two clusters of three run all the time, one of them with an archive. The load alternates between them: A B A B. The
median of the pairs' ratios counts. Then a backup from before the load is restored to the end of the archive.
"""

from __future__ import annotations

import argparse
import json
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any

from coord.limits import ARCHIVE_INTERVAL_S, MIB
from harness.cluster import Cluster, running

LOAD = str(Path(__file__).parents[1] / "run.py"), "coordload"


def load(cluster: Cluster, options: argparse.Namespace) -> dict[str, Any]:
    """Put for some seconds. Return the report, with the CPU time of the nodes."""
    before = cluster.metrics()["process_cpu_seconds_total"]
    flags = [f"--conns={options.conns}", f"--clients={options.clients}", f"--seconds={options.seconds}"]
    command = [sys.executable, *LOAD, f"--endpoints={cluster.endpoints}", "--mode=put", *flags]
    report: dict[str, Any] = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
    spent_s = cluster.metrics()["process_cpu_seconds_total"] - before
    return report | {"node_us": spent_s / report["operations"] * 1e6}


def coord(*words: str) -> None:
    subprocess.run([sys.executable, "-m", "coord", *words], check=True, stdout=subprocess.DEVNULL)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=10.0, help="of each load")
    parser.add_argument("--conns", type=int, default=10)
    parser.add_argument("--clients", type=int, default=1_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="coord-archive-") as directory:
        archive, backup, data = (Path(directory, name) for name in ("archive", "backup", "data"))
        writes = 0
        ratios = []
        costs = []
        with running(3) as plain, running(3, f"--archive-dir={archive}") as archived:
            coord("snapshot", "save", str(backup), f"--endpoints={archived.endpoints}")
            for _ in range(options.pairs):
                without = load(plain, options)
                with_archive = load(archived, options)
                writes += with_archive["operations"]
                ratios.append(with_archive["ops_per_s"] / without["ops_per_s"])
                costs.append(with_archive["node_us"] / without["node_us"])
                print(f"{without['ops_per_s']:9.0f} puts/s without, {with_archive['ops_per_s']:9.0f} with an archive")
            time.sleep(3 * ARCHIVE_INTERVAL_S)
        size = sum(file.stat().st_size for file in archive.iterdir()) / 3
        print(f"rate × {median(ratios):.2f}, CPU time of the nodes × {median(costs):.2f}")
        print(f"{size / writes:.0f} bytes a put in each member's files")
        began = time.perf_counter()
        coord("snapshot", "restore", str(backup), f"--data-dir={data}", f"--archive={archive}")
        took_s = time.perf_counter() - began
        peak = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024 / MIB
        print(f"{writes} puts replayed in {took_s:.1f} s: {writes / took_s:.0f}/s. Largest process: {peak:.0f} MiB")


if __name__ == "__main__":
    main()
