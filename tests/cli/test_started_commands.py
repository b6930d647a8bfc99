"""The environment of the commands that coord starts, and the life of those of `coord watch`."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import coord
from coord.cli.guardian.process import kill
from tests.cli.commands.locks.test_queue_work import is_running
from tests.cli.runners import SOURCE, clean_environ

pytestmark = [pytest.mark.slow, pytest.mark.limit(120)]
COORD = [sys.executable, "-m", "coord"]


@pytest.mark.skipif(sys.platform != "linux", reason="only /proc has the original environment")
@pytest.mark.parametrize(
    ("line", "locale"), [("lock a", {}), ("lock a", {"LC_CTYPE": "C"}), ("render template file --once", {})]
)
def test_a_command_gets_the_environment_that_coord_was_given(
    line: str, locale: dict[str, str], coord_endpoints: str, tmp_path: Path
) -> None:
    (tmp_path / "template").touch()
    given = {"PATH": os.defpath, "PYTHONPATH": str(SOURCE), **locale}
    words = [*COORD, *line.split(), f"--endpoints={coord_endpoints}", "--", "env"]
    done = subprocess.run(words, env=given, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert dict(one.split("=", 1) for one in done.stdout.splitlines() if not one.startswith("COORD_")) == given


@contextmanager
def watching(
    endpoints: str, values: list[bytes], script: str, *, is_interactive: bool = False
) -> Iterator[subprocess.Popen[str]]:
    """Run a watch with a shell script for each of the values. The script's output goes to the watch's stderr."""
    with coord.connect_sync(endpoints, timeout=60) as client:
        since = client.status().header.revision + 1
        for value in values:
            client.put("k", value)
    line = f"""watch k --rev={since} -- sh -c 'eval "$SCRIPT" >&2'"""
    words = ["watch", "-i"] if is_interactive else shlex.split(line)
    environ = clean_environ(COORD_ENDPOINTS=endpoints, SCRIPT=script, COORD_WATCH_VALUE="of an outer watch")
    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    with subprocess.Popen([*COORD, *words], env=environ, text=True, **streams) as watch:
        try:
            if is_interactive:
                print(line, file=watch.stdin, flush=True)
            yield watch
        finally:
            watch.kill()


@pytest.mark.parametrize(
    ("number", "is_interactive"), [(signal.SIGTERM, False), (signal.SIGHUP, False), (signal.SIGTERM, True)]
)
def test_a_watch_ends_only_after_its_command(number: int, is_interactive: bool, coord_endpoints: str) -> None:
    script = "trap 'sleep 0.3; exit' TERM; sleep 60 & echo $$; wait"
    with watching(coord_endpoints, [b"1", b"2"], script, is_interactive=is_interactive) as watch:
        pid = int(watch.stderr.readline())
        watch.send_signal(number)
        assert watch.wait(30) == -number
        assert not is_running(pid)
        assert watch.stderr.read() == "", "no failure is reported, and no further command starts"


@pytest.mark.skipif(sys.platform != "linux", reason="only /proc shows a command's children")
def test_a_child_that_ignores_sigterm_is_killed(coord_endpoints: str) -> None:
    with watching(coord_endpoints, [b"1"], "(trap '' TERM; echo began; exec sleep 600) & wait") as watch:
        assert watch.stderr.readline() == "began\n"
        watch.terminate()
        assert watch.communicate(timeout=30)[1] == "", "the pipe closes only when the child has ended"


def test_no_process_is_started_between_the_watch_and_its_command(coord_endpoints: str) -> None:
    with watching(coord_endpoints, [b"1"], "echo $PPID; exit 3") as watch:
        assert int(watch.stderr.readline()) == watch.pid
        assert "(exit status 3)" in watch.stderr.readline()
        assert watch.wait(30) == 1


def test_what_a_command_leaves_behind_runs_on_and_holds_nothing_up(coord_endpoints: str) -> None:
    with watching(coord_endpoints, [b"1", b"2"], "sleep 30 & echo $!") as watch:
        pids = [int(watch.stderr.readline()) for _ in range(2)]
        watch.terminate()
        watch.wait(30)
    assert kill(pids[0], signal.SIGKILL)
    kill(pids[1], signal.SIGKILL)


def test_a_value_that_fits_into_no_variable_is_left_out(coord_endpoints: str) -> None:
    most = 32 * os.sysconf("SC_PAGE_SIZE") - len('COORD_WATCH_VALUE=""\0')
    values = [b"x" * most, b"x" * (most + 1), bytes(most // 3), b""]
    with watching(coord_endpoints, values, "echo ${COORD_WATCH_VALUE+${#COORD_WATCH_VALUE}}") as watch:
        said = [watch.stderr.readline().strip().partition(" for revision")[0] for _ in range(6)]
    warning = "Warning: the command runs without COORD_WATCH_VALUE"
    assert said == [str(most + 2), warning, "", warning, "", "2"]
