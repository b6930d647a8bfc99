"""Measures the CPU time of a get at the busiest of three members, with spread reads and without.

    python bench/spread_reads.py                          10 connections with 1 000 callers
    python bench/spread_reads.py --conns 1 --clients 1    a lone get

The loads alternate. In one, clients know only the leader, and so cannot spread. In the other, they know all members.
With `--check`, the exit status is 1 if the busiest member then takes more than half the time.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
from pathlib import Path

from cluster import Cluster, running
from load import cpu_s

SHARE_MAX = 0.5


def load(cluster: Cluster, endpoints: str, mode: str, options: argparse.Namespace) -> dict[str, float]:
    """Return the operations a second, and the microseconds of CPU time for each."""
    sizes = [f"--{name}={vars(options)[name]}" for name in ("conns", "clients", "seconds", "keys")]
    command = [sys.executable, str(Path(__file__).with_name("coordload.py")), f"--endpoints={endpoints}", *sizes]
    before_s = {node: cpu_s(node.pid) for node in cluster.nodes}
    report = json.loads(subprocess.run([*command, f"--mode={mode}"], stdout=subprocess.PIPE, check=True).stdout)
    took_s = [cpu_s(node.pid) - before_s[node] for node in cluster.nodes]
    spent_s = {"busiest": max(took_s), "all members": sum(took_s), "client": report["cpu_s"]}
    return {"gets": report["ops_per_s"]} | {who: 1e6 * one / report["operations"] for who, one in spent_s.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--conns", type=int, default=10)
    parser.add_argument("--clients", type=int, default=1000)
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=5.0, help="of each load")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    pairs = []
    print("gets a second, and microseconds of CPU time for each: without spreading, and with it")
    with running(3) as cluster:
        load(cluster, cluster.endpoints, "fill", options)
        for _ in range(options.pairs):
            alone, spread = (load(cluster, to, "get", options) for to in (cluster.leader().endpoint, cluster.endpoints))
            print("; ".join(f"{name} {alone[name]:.0f}, {spread[name]:.0f}" for name in alone), flush=True)
            pairs.append({name: spread[name] / alone[name] for name in alone})
    ratios = {name: statistics.median(pair[name] for pair in pairs) for name in pairs[0]}
    print("median ratios:", "; ".join(f"{name} {ratio:.2f}" for name, ratio in ratios.items()))
    return int(options.check and ratios["busiest"] > SHARE_MAX)


if __name__ == "__main__":
    sys.exit(main())
