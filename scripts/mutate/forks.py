"""Runs collected tests in forks of pytest. A mutant exists only in the memory of one fork, never in a file."""

from __future__ import annotations

import faulthandler
import gc
import importlib
import os
import pickle
import signal
import tempfile
import time
import traceback
import warnings
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

import pytest
from attrs import define, field
from coverage import Coverage

from scripts.mutate.changes import module_name
from scripts.mutate.mutants import Mutant

HANG_S = 3.0
HANG_FACTOR = 10
"""A test hangs if it takes this many seconds, plus this many times its usual time."""


class UnmutatedError(Exception):
    """A test fails without a mutant, so its failures prove nothing."""


@define(eq=False)
class Forks:
    """A plugin of pytest that knows how long each test takes, and which lines of `paths` it runs."""

    items: dict[str, pytest.Item]
    paths: list[Path]
    seconds: dict[str, float] = field(factory=dict)
    tests_by_line: dict[Path, dict[int, list[str]]] = field(factory=dict)
    _functions: dict[str, list[FunctionType]] = field(factory=lambda: defaultdict(list))
    _pass_alone: set[str] = field(factory=set)
    _failure: str = ""
    _setup_s: dict[str, float] = field(factory=lambda: defaultdict(float))
    """The longest setup in each file. Any of its tests may be the first, and then starts their shared fixtures."""

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Note a failure, and the time of a setup."""
        if report.when == "setup":
            self._setup_s[report.fspath] = max(self._setup_s[report.fspath], report.duration)
        if report.failed:
            self._failure = report.longreprtext or "failed"

    def measure(self, deadline: float) -> None:
        """Run the tests without a mutant, until `deadline` at most. Raises `UnmutatedError`."""
        for path in self.paths:
            importlib.import_module(module_name(path))
        # The tests' `conftest.py` freezes what it has imported, and `get_objects` omits frozen objects.
        gc.unfreeze()
        for found in gc.get_objects():
            if type(found) is FunctionType:
                self._functions[found.__code__.co_filename].append(found)
        # Otherwise a collection in a fork copies all memory.
        gc.freeze()

        def work(tell: Callable[[object], None]) -> None:
            coverage = Coverage(data_file=None, config_file=False, include=[str(path) for path in self.paths])
            coverage.set_option("run:core", "ctrace")
            coverage.set_option("run:disable_warnings", ["no-data-collected"])
            coverage.start()
            for test, following in pairwise([*self.items, ""]):
                tell((test, "It ended its process."))
                coverage.switch_context(test)
                began = time.monotonic()
                if not self._passes(test, following):
                    return tell((test, self._failure))
                self.seconds[test] = time.monotonic() - began
                if time.monotonic() > deadline:
                    break
            coverage.stop()
            lines = {path: coverage.get_data().contexts_by_lineno(str(path.resolve())) for path in self.paths}
            return tell((self.seconds, (lines, dict(self._setup_s))))

        first, second = _last_word_of(work)
        if isinstance(first, str):
            raise UnmutatedError(f"{first} fails without a mutant:\n{second}")
        self.seconds = first
        (self.tests_by_line, setups_s) = second
        self._setup_s.update(setups_s)

    def tests_of(self, mutant: Mutant) -> set[str]:
        """Return the tests that run a mutant's lines."""
        by_line = self.tests_by_line[mutant.path]
        # A line with only a constant may have no instruction.
        tests = {test for line in mutant.lines for test in by_line.get(line, ())}
        return (tests or set(by_line.get(mutant.statement_line, ()))) & self.seconds.keys()

    def killer(self, mutant: Mutant, tests: list[str], deadline: float) -> tuple[str, int]:
        """Return the first test that fails or hangs, if any, and how many passed. Raises `UnmutatedError`."""
        try:
            new_code = self._new_code(mutant)
        except SyntaxError:
            # The mutant may have deleted the variable that a `nonlocal` names. Every test would fail to import that.
            return tests[0], 0
        failed, passed = self._run(tests, new_code, deadline)
        # The test may need another one before it, or the machine may be too busy for it.
        if failed and failed not in self._pass_alone:
            if self._run([failed], [], float("inf"))[0]:
                raise UnmutatedError(f"{failed} fails or hangs without a mutant, when it runs alone")
            self._pass_alone.add(failed)
        return failed, passed

    def _new_code(self, mutant: Mutant) -> list[tuple[FunctionType, CodeType]]:
        """Return the code for the functions that exist already. It has the code of those that they make."""
        filename = str(mutant.path.resolve())
        old, new = (
            _by_place(compile(text, filename, "exec", dont_inherit=True)) for text in (mutant.text, mutant.mutated)
        )
        changed = {
            before: after
            for place, codes in old.items()
            for before, after in zip(codes, new.get(place, ()), strict=False)
            if before.co_firstlineno <= mutant.lines[0] and before.co_freevars == after.co_freevars
        }
        return [(each, changed[each.__code__]) for each in self._functions[filename] if each.__code__ in changed]

    def _run(self, tests: list[str], codes: list[tuple[FunctionType, CodeType]], deadline: float) -> tuple[str, int]:
        def work(tell: Callable[[object], None]) -> None:
            # Python warns if a mutant has lost a generator's only `yield`, and the tests make each warning an error.
            with warnings.catch_warnings(action="ignore"):
                for function, code in codes:
                    function.__code__ = code
            for passed, (test, following) in enumerate(pairwise([*tests, ""])):
                tell((test, passed))
                usual_s = max(self.seconds[test], self._setup_s[test.partition("::")[0]])
                # This timer needs no interpreter, and ends the fork also if its parent was killed.
                faulthandler.dump_traceback_later(HANG_S + HANG_FACTOR * usual_s, exit=True, file=2)
                if not self._passes(test, following):
                    return
                tell(("", passed + 1))
                if time.monotonic() > deadline:
                    return

        failed, passed = _last_word_of(work)
        return failed, passed

    @pytest.hookimpl(trylast=True)
    def pytest_exception_interact(self) -> None:
        """Start the timer again, which pytest has just stopped. The teardown of a failed test may hang too."""
        faulthandler.dump_traceback_later(HANG_S, exit=True, file=2)

    def _passes(self, test: str, following: str) -> bool:
        item = self.items[test]
        item.config.hook.pytest_runtest_protocol(item=item, nextitem=self.items.get(following))
        return not self._failure


def _by_place(module: CodeType) -> dict[tuple[str, int], list[CodeType]]:
    def walk(code: CodeType) -> Iterator[CodeType]:
        yield code
        for inner in code.co_consts:
            if isinstance(inner, CodeType):
                yield from walk(inner)

    places = defaultdict(list)
    for code in walk(module):
        places[code.co_qualname, code.co_firstlineno].append(code)
    return places


def _last_word_of(work: Callable[[Callable[[object], None]], None]) -> Any:
    """Run `work` in a silent fork, and return the last thing that it told, however it ended."""
    with tempfile.TemporaryFile(buffering=0) as file:

        def tell(word: object) -> None:
            os.pwrite(file.fileno(), pickle.dumps(word), 0)

        if not (child := os.fork()):
            try:
                os.setsid()
                for descriptor in range(3):
                    os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
                work(tell)
            except Exception:
                tell(RuntimeError(traceback.format_exc()))
            finally:
                os._exit(0)
        try:
            os.waitpid(child, 0)
        finally:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(child, signal.SIGKILL)
        if isinstance(word := pickle.loads(file.read()), RuntimeError):
            raise word
        return word
