"""A test that hangs is killed, its stack is printed, and none of its processes keeps running."""

from __future__ import annotations

import signal
import time
from pathlib import Path

import pytest

from tests import watchdog

pytestmark = pytest.mark.slow

HANGING = """
import subprocess, time
import pytest

def start_child():
    # One that stays, and one whose parent has gone.
    subprocess.run("sleep 1000 & echo $! >>children", shell=True)
    child = subprocess.Popen(["sleep", "1000"])
    with open("children", "a") as children:
        children.write(f"{child.pid}\\n")
    return child

@pytest.mark.limit(2)
def test_that_waits():
    start_child().wait()

@pytest.mark.limit(2)
def test_that_holds_the_interpreter():
    start_child()
    (1 << 400_000_000) % 7 ** 50_000_000

def test_that_comes_after():
    pass
"""


def copy_watchdog_files(pytester: pytest.Pytester) -> None:
    for name in ("conftest.py", "watchdog.py"):
        pytester.path.joinpath(name).write_bytes(Path(__file__).with_name(name).read_bytes())


def is_running(process: str) -> bool:
    try:
        return watchdog.status_of(int(process))[0] != "Z"
    except OSError:
        return False


def wait_for_their_end(pytester: pytest.Pytester) -> list[str]:
    """Wait until no process that the tests started is running. Return their IDs."""
    children = pytester.path.joinpath("children").read_text().split()
    give_up = time.monotonic() + 30
    while any(map(is_running, children)):
        assert time.monotonic() < give_up
        time.sleep(0.05)
    return children


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("workers", "ended"), [("1", ["waits", "holds_the_interpreter"]), ("0", ["waits"])], ids=["workers", "alone"]
)
def test_a_test_that_hangs_is_killed_with_its_children_and_its_stack_is_printed(
    pytester: pytest.Pytester, workers: str, ended: list[str]
) -> None:
    copy_watchdog_files(pytester)
    pytester.makeini("[pytest]\nmarkers = limit(seconds)")
    pytester.makepyfile(HANGING)

    result = pytester.runpytest_subprocess("-n", workers)

    assert result.ret != 0
    text = result.stderr.str()
    for name in ended:
        assert f"::test_that_{name} reached its limit of 2 s" in text
        assert f"in test_that_{name}\n" in text
    if workers != "0":
        # The killed worker was replaced, so the run continues and reports every test.
        result.assert_outcomes(passed=1, failed=2)
    assert len(wait_for_their_end(pytester)) == 2 * len(ended)


def test_a_run_that_is_cut_off_leaves_nothing_running(pytester: pytest.Pytester) -> None:
    copy_watchdog_files(pytester)
    pytester.makepyfile("""
import os, signal, subprocess

def test_that_dies():
    child = subprocess.Popen(["sleep", "1000"])
    with open("children", "w") as children:
        children.write(str(child.pid))
    os.kill(os.getpid(), signal.SIGKILL)
""")
    assert pytester.runpytest_subprocess("-n0").ret == -signal.SIGKILL
    assert len(wait_for_their_end(pytester)) == 1


def test_an_orphan_is_found_although_its_program_is_still_being_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def show(process: int, *, memory_bytes: int, start_of_code: int, environment: str = "") -> None:
        directory = tmp_path / str(process)
        directory.mkdir(exist_ok=True)
        (directory / "stat").write_text(f"{process} (a) b) R 1{' 0' * 18} {memory_bytes} 0 0 {start_of_code} 0")
        (directory / "environ").write_text(environment)

    def finish_loading(seconds: float) -> None:
        waits.append(seconds)
        show(30, memory_bytes=4096, start_of_code=8192, environment=f"A=b\0{watchdog.ANCESTOR_VARIABLE}=7\0")

    waits = []
    show(10, memory_bytes=0, start_of_code=0)  # a thread of the kernel
    show(20, memory_bytes=4096, start_of_code=8192)  # a program without an environment
    show(30, memory_bytes=4096, start_of_code=0)
    monkeypatch.setattr(watchdog, "PROC", tmp_path)
    monkeypatch.setattr(watchdog.time, "sleep", finish_loading)

    assert list(watchdog.orphans_of(7)) == [30]
    assert len(waits) == 1
