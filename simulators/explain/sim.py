"""Judges `coord explain` on many runs, and prints what it invented and what it missed.

    python -m simulators.explain.sim --seeds 0:100 --runs build/explain   plays only the seeds that are not stored there
    python -m simulators.explain.sim --runs build/explain                 judges all that is stored, also by tests

It fails if an incident is invented, if a question is not answered with the true cause, or if too few faults are named.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from itertools import repeat
from pathlib import Path
from typing import Final

from simulators.explain.judge import Verdict, judge
from simulators.explain.record import SUFFIX, Run
from simulators.explain.runs import play

NAMED_MIN: Final = 0.95


def judge_all(runs: Iterable[tuple[str, Run]]) -> Verdict:
    """Judge runs by their names, and print each finding. The other cluster of a run is the run before it."""
    total = Verdict()
    before = None
    for name, run in runs:
        assert not run.found, f"{name}: {run.found}"
        verdict = judge(run, before)
        before = run
        for text in (*verdict.invented, *verdict.unanswered, *verdict.missed):
            print(f"{name}: {text}", flush=True)
        total.add(verdict)
    return total


def run_of(seed: int, directory: Path | None) -> tuple[str, Run]:
    """Return the name and the run of a seed. The seed is played only if `directory` does not have its run yet."""
    path = directory and directory / f"{seed}{SUFFIX}"
    if path and not path.exists():
        play(seed).save(path)
    return f"seed {seed}", Run.load(path) if path else play(seed)


def played(seeds: Iterable[int], directory: Path | None = None, jobs: int = 1) -> Iterator[tuple[str, Run]]:
    """Yield the run of each seed in order, while `jobs` processes play the next ones."""
    if jobs == 1:
        yield from (run_of(seed, directory) for seed in seeds)
        return
    pool = ProcessPoolExecutor(jobs)
    try:
        yield from pool.map(run_of, seeds, repeat(directory))
    finally:
        pool.shutdown(cancel_futures=True)


def main(arguments: list[str] | None = None) -> int:
    """See the module's docstring. Return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", help="a range of seeds, first:end")
    parser.add_argument("--runs", type=Path, help="a directory of stored runs")
    parser.add_argument("--jobs", type=int, default=1, help="how many processes play the seeds")
    chosen = parser.parse_args(arguments)
    if chosen.seeds:
        total = judge_all(played(range(*map(int, chosen.seeds.split(":"))), chosen.runs, chosen.jobs))
    elif chosen.runs and (paths := sorted(chosen.runs.rglob(f"*{SUFFIX}"))):
        total = judge_all((path.name.removesuffix(SUFFIX), Run.load(path)) for path in paths)
    else:
        parser.error("name --seeds, or --runs with a directory that has runs")
    print(", ".join(f"{kind} {total.named[kind]}/{count}" for kind, count in total.faults.most_common()))
    print(", ".join(f"{kind} {count}" for kind, count in total.asked.most_common()))
    print(total)
    return int(bool(total.invented or total.unanswered) or total.share_named < NAMED_MIN)


if __name__ == "__main__":
    sys.exit(main())
