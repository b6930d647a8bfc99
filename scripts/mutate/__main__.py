"""Plants bugs in the lines that are new since a revision, and runs their tests. See docs/internals/mutation.md."""

from __future__ import annotations

import argparse
import random
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict, deque
from itertools import chain, zip_longest
from pathlib import Path

import pytest
from attrs import define, field

from scripts.mutate.changes import new_lines, related_tests
from scripts.mutate.forks import Forks, UnmutatedError
from scripts.mutate.harmless import FOLDER, read_harmless
from scripts.mutate.mutants import Mutant, mutants_of

TURN_S = 6.0
"""A mutant that has passed its tests for so long waits behind the other mutants of its file."""


@define(eq=False)
class Trial:
    """A mutant, and what the tests have said about it."""

    name: str
    mutant: Mutant
    tests_left: set[str] = field(factory=set)
    passed: int = 0
    is_killed: bool = False


@define(eq=False)
class Run:
    """A plugin of pytest that tries mutants instead of running the tests once."""

    trials: list[Trial]
    related: dict[Path, list[Path]]
    deadline: float
    is_measured: bool = False
    error: str = ""

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Measure the tests for half of the time at most, and give the rest to the mutants."""
        if session.testsfailed:
            return True
        # pytest keeps the order of the files, which is that of their closeness.
        items = sorted(session.items, key=lambda item: item.get_closest_marker("slow") is not None)
        forks = Forks({item.nodeid: item for item in items}, sorted({trial.mutant.path for trial in self.trials}))
        session.config.pluginmanager.register(forks)
        try:
            forks.measure((time.monotonic() + self.deadline) / 2)
            self.is_measured = True
            print(f"\n{len(forks.seconds)} tests pass without a mutant.", flush=True)
            if left_out := len(items) - len(forks.seconds):
                print(f"{left_out} more are left out for lack of time: raise MINUTES, or name TESTS.", flush=True)
            # Nobody reads the tracebacks of killed mutants.
            session.config.option.tbstyle = "no"
            self._try_all(forks)
        except UnmutatedError as error:
            self.error = str(error)
        return True

    def _try_all(self, forks: Forks) -> None:
        queues: dict[Path, deque[Trial]] = defaultdict(deque)
        # A run that ends early has then tried all parts of a file.
        for trial in random.Random(0).sample(self.trials, len(self.trials)):
            trial.tests_left = forks.tests_of(trial.mutant)
            if trial.tests_left:
                queues[trial.mutant.path].append(trial)
        spent_s = dict.fromkeys(queues, 0.0)
        killers: dict[tuple[Path, str], set[str]] = defaultdict(set)
        while spent_s and (began := time.monotonic()) < self.deadline:
            path = min(spent_s, key=spent_s.__getitem__)
            trial = queues[path].popleft()
            proven = killers[path, trial.mutant.function]
            tests = sorted(trial.tests_left, key=lambda test: (test not in proven, self._cost(forks, path, test)))
            killer, passed = forks.killer(trial.mutant, tests, min(self.deadline, began + TURN_S))
            if killer:
                trial.is_killed = True
                proven.add(killer)
            elif passed == len(tests) or began + TURN_S < self.deadline:
                trial.passed += passed
                trial.tests_left = set(tests[passed:])
                if trial.tests_left:
                    queues[path].append(trial)
            spent_s[path] += time.monotonic() - began
            if not queues[path]:
                del spent_s[path]

    def _cost(self, forks: Forks, source: Path, test: str) -> float:
        """Prefer fast tests, and those of close files. Many others run a line without checking what it does."""
        closest = self.related.get(source, [])
        file = Path(test.partition("::")[0])
        return forks.seconds[test] * (1 + (closest.index(file) if file in closest else len(closest)))


def report(trials: list[Trial], harmless: int) -> bool:
    """Print what was found. Return True if mutants were tried, and the tests found them all."""
    counts: dict[Path, Counter[str]] = defaultdict(Counter)
    not_run: dict[str, set[int]] = defaultdict(set)
    for trial in trials:
        mutant = trial.mutant
        if trial.is_killed:
            outcome = "killed"
        elif trial.passed:
            outcome = "survived"
            total = trial.passed + len(trial.tests_left)
            print(f"\n{mutant.path}:{mutant.lines[0]}: survived {trial.passed} of {total} tests\n{trial.name}")
        elif trial.tests_left:
            outcome = "not tried"
        else:
            outcome = "run by no test"
            not_run[f"{mutant.path} {mutant.function}"].add(mutant.lines[0])
        counts[mutant.path][outcome] += 1
    print()
    for function, lines in not_run.items():
        print(f"{function}: no test runs line {', '.join(map(str, sorted(lines)))}")
    whole = sum(counts.values(), Counter[str]())
    for title, count in [*counts.items(), (f"{len(trials) + harmless} mutants, {harmless} harmless", whole)]:
        outcomes = ("killed", "survived", "run by no test", "not tried")
        print(f"{title}: {', '.join(f'{count[outcome]} {outcome}' for outcome in outcomes)}")
    if whole["survived"] or not_run:
        print(f"Give each a test, or copy its name and diff to a file in {FOLDER}/, with a line 'Reason: ...'.")
        return False
    return whole["killed"] > 0 or not trials


def choose(lines: dict[Path, set[int]]) -> tuple[list[Trial], int]:
    """Return the mutants of these lines that are not harmless, and the number of the others."""
    harmless = read_harmless()
    trials = []
    count = 0
    for path, numbers in sorted(lines.items()):
        mutants = mutants_of(path)
        known = mutants.keys() | {name.partition("\n")[0] for name in mutants}
        for name in sorted(harmless - known):
            if name.startswith(f"{path} "):
                print(f"This mutant is gone. Remove it from {FOLDER}/:\n{name}\n")
        for name, mutant in mutants.items():
            if numbers.isdisjoint(mutant.lines):
                continue
            if harmless & {name, name.partition("\n")[0]}:
                count += 1
            else:
                trials.append(Trial(name, mutant))
    return trials, count


def main() -> int:
    """Return 0 if the tests found all mutants that were tried, 1 if not, and 2 if they cannot tell."""
    parser = argparse.ArgumentParser(prog="python -m scripts.mutate", description=__doc__)
    parser.add_argument("base", help="a revision of git")
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--paths", nargs="*", type=Path, default=[], help="only these files or folders of src/")
    parser.add_argument("--tests", nargs="*", type=Path, default=[], help="these tests instead of the related ones")
    options = parser.parse_args()
    deadline = time.monotonic() + 60 * options.minutes
    for path in [*options.paths, *options.tests]:
        if not path.exists():
            parser.error(f"{path} does not exist: give its path from the root of the checkout")
    try:
        lines = new_lines(options.base)
        roots = [path.resolve() for path in options.paths or [Path("src")]]
        trials, harmless = choose({p: lines[p] for p in lines if any(map(p.resolve().is_relative_to, roots))})
    except (subprocess.CalledProcessError, ValueError) as error:
        parser.error(str(error))
    related = related_tests(sorted({trial.mutant.path for trial in trials}), options.base)
    # The closest file of each source comes first, then the second closest of each, and so on.
    files = options.tests or list(dict.fromkeys(filter(None, chain(*zip_longest(*related.values())))))
    if not trials or not files:
        return 0 if report(trials, harmless) else 1
    print(f"{len(trials)} mutants. Tests: {' '.join(map(str, files))}", flush=True)
    run = Run(trials, related, deadline)
    with tempfile.TemporaryDirectory(prefix="mutate") as temporary:
        flags = ["-qq", "-s", "--tb=short", "-p", "no:cacheprovider", f"--basetemp={temporary}/tests"]
        # pytest would otherwise rewrite the asserts in coord's source, because coord has a plugin. Such a function no
        # longer equals its compiled source, so it would not get its mutants, and they would all seem to survive.
        flags.append("--assert=plain")
        status = pytest.main([*flags, "-m", "not sim and not conformance and not torture", *map(str, files)], [run])
    is_good = run.is_measured and report(trials, harmless)
    if run.error or not run.is_measured or status not in {pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED}:
        print(run.error or "pytest ended early.", file=sys.stderr)
        return 2
    return 0 if is_good else 1


if __name__ == "__main__":
    sys.exit(main())
