"""Shared by all tests: a fixed environment, a time limit for each test, its stage, and the option `--shuffle`."""

from __future__ import annotations

import gc
import os
import random
import re
import signal
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio
from hypothesis import HealthCheck, settings

from coord.testing.deterministic import seeded_scheduler

pytest_plugins = ("coord.testing.pytest_plugin", "pytester")
# These need a browser. `make ui` runs them by naming their folder.
collect_ignore = ["ui"]

LIMIT_S = 600.0
"""Ten times the longest test on an idle machine, because the machine may be busy."""
LONG_RUNS = ("sim", "torture", "conformance", "dns")
LIMITS_S = {"test-simulated": 1800.0, **dict.fromkeys(LONG_RUNS, 7200.0)}
"""The stages with another limit. At its low priority, a simulated test may get only a small share of a processor."""
COLLECTING_LIMIT_S = 600.0
ENDING_LIMIT_S = 60.0
YOUNG_OBJECTS = 5000
"""Python collects garbage after so many new objects. A test of the command line needs this to be below 10 000."""

SLOW_STAGES = ("test-slow", "test-processes", "test-simulated")
OF_CI = ("test", *SLOW_STAGES)
STAGES = (*OF_CI, "test-nightly", *LONG_RUNS)
"""The targets of the Makefile that share out the tests."""
OF_PROCESSES = (
    "tests/integration/",
    "tests/docs/test_walkthrough.py",
    *(f"tests/docs/operations/test_{name}.py" for name in ("members", "runbooks", "teams")),
)
"""These run clusters of processes, and mostly wait. Beside a simulator of equal priority they would lack CPU."""
LONG_FILES = ("tests/docs/", "tests/integration/upgrades/test_upgrade.py")
"""Among the tests of processes, these have a few tests that take minutes."""
ALL_MARKED = re.compile(rf"^pytestmark = .*mark\.(slow|nightly|{'|'.join(LONG_RUNS)})\b", re.MULTILINE)
SIMULATED = ("tests/mvcc/", "tests/node/", "tests/raft/", "tests/simulation/")
"""CI runs their slow tests at a low priority, beside other stages. None of them may need real time or a port."""


def reset_environment() -> None:
    """Give tests, and the programs that they start, the same environment everywhere."""
    for name in tuple(os.environ):
        if name.startswith(("COORD_", "_COORD_", "ETCD", "NOTIFY_SOCKET", "WATCHDOG_", "INVOCATION_ID", "JOURNAL_")):
            del os.environ[name]
    os.environ["no_proxy"] = os.environ["NO_PROXY"] = "*"
    # `coord snapshot` lowers its priority. Run in this process, it would starve all later tests and their nodes.
    os.nice = lambda increment: 0
    # Child processes inherit ignored signals: SIGINT and SIGQUIT from a shell's background jobs, SIGHUP from `nohup`.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        # The test run itself must survive when its terminal closes. Children do not inherit a handler.
        signal.signal(signal.SIGHUP, lambda *_: None)


reset_environment()


# No test has a deadline. In a new checkout, Hypothesis takes seconds for its first text.
settings.register_profile("coord", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("coord")


class Watchdog:
    """Tells the watchdog what this process is doing, and how long that may take."""

    def __init__(self) -> None:
        program = [sys.executable, "-I", "-S", str(Path(__file__).with_name("watchdog.py")), str(os.getpid())]
        # In its own session, the watchdog survives a signal to this process's group.
        self._process = subprocess.Popen(program, stdin=subprocess.PIPE, start_new_session=True)
        os.environ["STARTED_BY_TESTS_OF"] = str(os.getpid())

    def begin(self, name: str, limit_s: float) -> None:
        assert self._process.stdin is not None
        line = f"{limit_s} {name}".encode(errors="replace").replace(b"\n", b" ")
        os.write(self._process.stdin.fileno(), line + b"\n")

    @contextmanager
    def limited(self, name: str, limit_s: float) -> Iterator[None]:
        self.begin(name, limit_s)
        try:
            yield
        finally:
            self.begin("", 0)


WATCHDOG = pytest.StashKey[Watchdog]()
Report = pytest.TestReport | pytest.CollectReport


def stage_of(item: pytest.Item) -> str:
    """Return the one stage that runs a test. Without a marker that says otherwise, it is a stage of CI."""
    markers = {marker.name for marker in item.iter_markers()}
    for name in LONG_RUNS:
        if name in markers:
            return name
    if "nightly" in markers:
        return "test-nightly"
    if "slow" in markers:
        return stage_of_slow_tests(item.nodeid.partition("::")[0])
    return "test"


def stage_of_slow_tests(file: str) -> str:
    """Return the stage that runs the slow tests of a file, whose path begins at the root of the checkout."""
    if file.startswith(OF_PROCESSES):
        return "test-processes"
    return "test-simulated" if file.startswith(SIMULATED) else "test-slow"


def may_have_tests_of(stage: str, file: str, text: str) -> bool:
    """Return False if the text of a file shows that the file has no test of a stage."""
    if stage == "test":
        return not ALL_MARKED.search(text)
    return stage not in SLOW_STAGES or ("slow" in text and stage_of_slow_tests(file) == stage)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare a stage of CI the import of files that have no test for it. Each worker imports all the others."""
    stage = config.getoption("--stage")
    if not stage or not collection_path.match("test_*.py"):
        return None
    file = collection_path.relative_to(config.rootpath).as_posix()
    # False would overrule pytest's own reasons to ignore a file.
    return None if may_have_tests_of(stage, file, collection_path.read_text(encoding="utf-8")) else True


def leave_cases_to_the_night(items: list[pytest.Item]) -> None:
    """Mark the cases of each test with `nightly_but(n)` as nightly, except for n that are spread evenly."""
    cases = defaultdict(list)
    for item in items:
        if (marker := item.get_closest_marker("nightly_but")) and stage_of(item) in OF_CI:
            cases[item.nodeid.partition("[")[0], *marker.args].append(item)
    for (_, kept), of_test in cases.items():
        in_ci = {round(number * (len(of_test) - 1) / max(kept - 1, 1)) for number in range(kept)}
        for place in set(range(len(of_test))) - in_ci:
            of_test[place].add_marker("nightly")


def refuse_hidden_tests(items: list[pytest.Item]) -> None:
    """Fail if no stage would run one of these tests, because its file takes the marker from elsewhere."""
    for file, path, stage in {(item.nodeid.partition("::")[0], item.path, stage_of(item)) for item in items}:
        if not may_have_tests_of(stage, file, path.read_text(encoding="utf-8")):
            raise pytest.UsageError(f"{file} has a test of the stage {stage}: name the marker in that file")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if stage := config.getoption("--stage"):
        leave_cases_to_the_night(items)
        refuse_hidden_tests(items)
        config.hook.pytest_deselected(items=[item for item in items if stage_of(item) != stage])
        items[:] = [item for item in items if stage_of(item) == stage]
    if stage == "test-processes":
        # One worker runs a whole file. If a long file began last, the other workers would be idle until its end.
        counts = Counter(item.path for item in items)
        items.sort(key=lambda item: (not item.nodeid.startswith(LONG_FILES), -counts[item.path]))


def refuse_skip(report: Report) -> Report:
    """Turn a skip, or an expected failure, into a failure if the release check runs."""
    if report.skipped and os.environ.get("SKIPS_FAIL"):
        reason = vars(report).pop("wasxfail") if hasattr(report, "wasxfail") else report.longrepr[2]
        report.outcome = "failed"
        report.longrepr = f"the release check allows no skip: {reason}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, Report, Report]:
    return refuse_skip((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, Report, Report]:
    return refuse_skip((yield))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--stage", choices=STAGES, help="run only the tests of this target of the Makefile")
    parser.addoption(
        "--shuffle",
        type=int,
        metavar="SEED",
        help="let Trio run the tasks of each pass in any order, drawn from SEED and the test's name: "
        "a test that depends on the order fails within a few seeds, and the seed repeats it",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.stash[WATCHDOG] = Watchdog()
    if config.getoption("--stage") == "test-processes":
        config.option.loadscopereorder = False  # or xdist would sort the files again, only by their numbers of tests


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    # The modules and their tests are millions of objects that live to the end. Without the freeze, each full
    # collection of garbage would scan them for a second, and would stall a test that depends on real time.
    gc.disable()
    try:
        with session.config.stash[WATCHDOG].limited("the collection of tests", COLLECTING_LIMIT_S):
            return (yield)
    finally:
        gc.collect()  # garbage that is frozen would never warn of a file that an import has left open
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS)
        gc.enable()


def pytest_unconfigure(config: pytest.Config) -> None:
    # A worker waits here for the other workers, so only the main process has a limit.
    if not hasattr(config, "workerinput"):
        config.stash[WATCHDOG].begin("the end of pytest", ENDING_LIMIT_S)


def pytest_enter_pdb(config: pytest.Config) -> None:
    config.stash[WATCHDOG].begin("", 0)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    marker = item.get_closest_marker("limit")
    usual_s = LIMITS_S.get(stage_of(item), LIMIT_S)
    with item.config.stash[WATCHDOG].limited(item.nodeid, usual_s if marker is None else marker.args[0]):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    seed = item.config.getoption("--shuffle")
    if seed is None:
        # Trio tosses a coin to run the tasks of a pass forwards or backwards. Without a seed, a test in virtual time
        # could pass here and fail in CI.
        trio._core._run._r.seed(item.nodeid)
        return (yield)
    with seeded_scheduler(random.Random(f"{seed} {item.nodeid}").getrandbits(64)):
        return (yield)
