"""The page about testing: its service and its tests run unchanged."""

from __future__ import annotations

import time

import pytest

from tests.docs.test_examples import examples

BLOCKS = [code for _, code in examples("python", "docs/testing.md")]
CPU_SECONDS_MAX = 60.0
"""CPU time for all tests of the page, which need a few seconds. Wall-clock time would depend on other processes."""


ON_A_REAL_NODE = ("test_on_asyncio.py", "test_feed.py", "test_outage.py", "test_lost_session.py")
OPTIONS = ("-p", "coord.testing.pytest_plugin", "--strict-markers", "-W", "error")


@pytest.fixture(autouse=True)
def files(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """Write the page's files, and load no plugins but named ones."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    for code in BLOCKS:
        if code.startswith("# "):
            pytester.path.joinpath(code.partition("\n")[0].removeprefix("# ")).write_text(code, encoding="utf-8")
    monkeypatch.syspath_prepend(pytester.path)


@pytest.mark.slow
def test_the_example_tests_pass(pytester: pytest.Pytester) -> None:
    began = time.process_time()
    pytester.runpytest_inprocess(*OPTIONS, *(f"--ignore={name}" for name in ON_A_REAL_NODE)).assert_outcomes(passed=7)
    assert time.process_time() - began < CPU_SECONDS_MAX


@pytest.mark.slow
def test_the_example_tests_with_a_real_node_pass(pytester: pytest.Pytester) -> None:
    scope = "asyncio_default_fixture_loop_scope=function"
    pytester.runpytest_subprocess(*OPTIONS, "-p", "asyncio", "-o", scope, *ON_A_REAL_NODE).assert_outcomes(passed=4)


def test_the_example_program_runs() -> None:
    (program,) = (code for code in BLOCKS if not code.startswith("# "))
    exec(compile(program, "docs/testing.md", "exec"), {})
