"""Measures the CPU time of `coord get`, `put` and `lock`, which is mostly their start.

    make bench NAME=commands                      this checkout
    make bench NAME=commands ARGS="main HEAD~5"   and the source of these revisions, with the same libraries

The commands alternate, and talk to one node. The time of `lock` includes its guardian and `true`.
"""

from __future__ import annotations

import argparse
import compileall
import os
import resource
import shutil
import subprocess
import sys
import tempfile
from operator import truediv
from pathlib import Path
from statistics import median

from load import node

ROOT = Path(__file__).parent.parent
COMMANDS = ("get key", "put key value", "lock name true")


def source_of(revision: str, directory: Path) -> Path:
    """Return a compiled copy of the source, as an installation has. Without a revision it is that of the checkout."""
    directory.mkdir()
    if revision:
        archive = subprocess.run(["git", "archive", revision, "src"], cwd=ROOT, stdout=subprocess.PIPE, check=True)
        subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    else:
        shutil.copytree(ROOT / "src", directory / "src")
    compileall.compile_dir(directory, quiet=1)
    return directory / "src"


def cpu_ms(source: Path, command: str, endpoint: str) -> float:
    environ = {**os.environ, "PYTHONPATH": str(source), "COORD_ENDPOINTS": endpoint}
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, "-m", "coord", *command.split()], env=environ, stdout=subprocess.PIPE, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("revisions", nargs="*")
    parser.add_argument("--rounds", type=int, default=15)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory, node() as (endpoint, _):
        sources = [source_of(one, Path(directory, str(at))) for at, one in enumerate(["", *options.revisions])]
        print("median ms of CPU time, and in brackets the checkout's time as a share of that")
        # Each round has all commands, so that a change of the machine's speed affects them alike.
        rounds = [
            {command: [cpu_ms(source, command, endpoint) for source in sources] for command in COMMANDS}
            for _ in range(options.rounds)
        ]
        for command in COMMANDS:
            ours, *others = zip(*(one[command] for one in rounds), strict=True)
            compared = (
                f"{revision} {median(theirs):.0f} ({median(map(truediv, ours, theirs)):.2f})"
                for revision, theirs in zip(options.revisions, others, strict=True)
            )
            print(f"{command:15} checkout {median(ours):.0f}", *compared, sep="; ", flush=True)


if __name__ == "__main__":
    main()
