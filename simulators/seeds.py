"""The command line of a simulator: plays one seed or many, and reports the results.

python -m simulators.nodes.sim --seed 7 --trace
python -m simulators.nodes.sim --seeds 0:100
"""

from __future__ import annotations

import argparse
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from typing import Protocol

type Show = Callable[[str], None]


class Report(Protocol):
    """The result of a seed. Its text is one line."""

    @property
    def found(self) -> list[str]:
        """The errors."""

    @property
    def happened(self) -> Counter[str]:
        """How often each event happened. This shows whether a run was worth anything."""


def play(
    arguments: list[str] | None,
    run: Callable[[int, Show | None], Report],
    must_happen: Collection[str],
    coverage_seeds: int,
    others: Mapping[str, Callable[[int, Show | None], Report]] | None = None,
) -> int:
    """Play the seeds in `arguments`, and return how many failed.

    With at least `coverage_seeds` seeds, each required event that never happened counts as a failure too. `others` are
    further modes of playing a seed. Each has an option with its name.
    """
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, help="play one seed")
    parser.add_argument("--seeds", default="0:20", help="play a range of seeds, first:end")
    parser.add_argument("--trace", action="store_true", help="show every event, one a line")
    parser.add_argument("--seconds", type=float, default=float("inf"), help="begin no seed after this much real time")
    for name, other in (others or {}).items():
        parser.add_argument(f"--{name}", dest="run", action="store_const", const=other, default=run)
    chosen = parser.parse_args(arguments)
    run = getattr(chosen, "run", run)
    first, end = map(int, chosen.seeds.split(":"))
    seeds = range(first, end) if chosen.seed is None else range(chosen.seed, chosen.seed + 1)
    failed = played = 0
    happened: Counter[str] = Counter()
    began = time.monotonic()
    for seed in seeds:
        if time.monotonic() - began > chosen.seconds:
            break
        played += 1
        failed += not _show(seed, run, print if chosen.trace else None, happened)
    if played <= 1:
        return failed
    print(f"{played} seeds, {failed} failed; {', '.join(f'{name}: {happened[name]}' for name in sorted(happened))}")
    never = [name for name in must_happen if not happened[name]]
    if never and played >= coverage_seeds:
        print(f"never happened: {', '.join(never)}")
        return failed + len(never)
    return failed


def _show(seed: int, run: Callable[[int, Show | None], Report], show: Show | None, happened: Counter[str]) -> bool:
    try:
        report = run(seed, show)
    except Exception as error:
        print(f"seed {seed}: FAILED, {error!r}")
        if show is not None:
            raise
        return False
    print(report)
    happened.update(report.happened)
    for what in report.found[:5]:
        print(f"  {what}")
    return not report.found
