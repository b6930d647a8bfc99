"""Compares the rate of one thread that takes and releases a free lock with that of another revision's client.

    python bench/lone_lock.py 8adc7634

Both clients talk to the same three nodes of this checkout, and take turns. The result is the median of the pairs'
ratios. The CPU time is that of the client alone.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import quantiles

from cluster import running
from commands import source_of

LOAD = """
import sys, time
import coord

with coord.connect_sync(sys.argv[1]) as client:
    for seconds in sys.stdin:
        count = 0
        cpu_s = time.process_time()
        began = time.monotonic()
        while (took_s := time.monotonic() - began) < float(seconds):
            with client.lock("lone"):
                count += 1
        print(count / took_s, (time.process_time() - cpu_s) / count, flush=True)
"""


def sample(load: subprocess.Popen[str], seconds: float) -> list[float]:
    """Return the locks per second, and the CPU time of one."""
    assert load.stdin is not None
    assert load.stdout is not None
    print(seconds, file=load.stdin, flush=True)
    return [float(word) for word in load.stdout.readline().split()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("revision")
    parser.add_argument("--pairs", type=int, default=60)
    parser.add_argument("--seconds", type=float, default=0.4, help="of each load")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, running(3) as cluster, ExitStack() as stack:
        loads = []
        for name, revision in (("ours", ""), ("theirs", options.revision)):
            environ = {**os.environ, "PYTHONPATH": str(source_of(revision, Path(directory, name)))}
            command = [sys.executable, "-c", LOAD, cluster.endpoints]
            load = subprocess.Popen(command, env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            loads.append(stack.enter_context(load))
            sample(load, 2)
        pairs = []
        for _ in range(options.pairs):
            pairs.append({load: sample(load, options.seconds) for load in loads})
            loads.reverse()
        ours, theirs = pairs[0]
    for index, title in enumerate(("locks per second", "CPU time of a lock")):
        low, middle, high = quantiles(pair[ours][index] / pair[theirs][index] for pair in pairs)
        print(f"{title}: {middle:.2f} of {options.revision}'s (quartiles {low:.2f} to {high:.2f})")


if __name__ == "__main__":
    main()
