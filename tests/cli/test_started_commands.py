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
    endpoints: str, values: list[bytes], script: str, flags: str = "", *, is_interactive: bool = False
) -> Iterator[subprocess.Popen[str]]:
    """Run a watch with a shell script for each of the values. The script's output goes to the watch's stderr."""
    with coord.connect_sync(endpoints, timeout=60) as client:
        since = client.status().header.revision + 1
        for value in values:
            client.put("k", value)
    line = f"""watch k --rev={since} {flags} -- sh -c 'eval "$SCRIPT" >&2'"""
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


def test_a_value_that_fits_into_no_variable_ends_the_watch(coord_endpoints: str) -> None:
    most = 32 * os.sysconf("SC_PAGE_SIZE") - len('COORD_WATCH_VALUE=""\0')
    with watching(coord_endpoints, [b"x" * most, b"x" * (most + 1), b""], "echo ${#COORD_WATCH_VALUE}") as watch:
        first, last = watch.stderr.read().splitlines()
        assert (watch.wait(30), first) == (1, str(most + 2))
    assert "COORD_WATCH_VALUE of revision" in last
    assert "pass --no-value" in last


@pytest.mark.parametrize("is_interactive", [False, True])
def test_a_command_that_needs_no_value_runs_for_any(coord_endpoints: str, is_interactive: bool) -> None:
    values, script = [bytes(200_000), b"x"], "echo ${COORD_WATCH_VALUE-unset}"
    with watching(coord_endpoints, values, script, "--no-value", is_interactive=is_interactive) as watch:
        assert [watch.stderr.readline() for _ in values] == ["unset\n"] * 2


@pytest.mark.nightly_but(2)
@pytest.mark.parametrize("line", ["register web 127.0.0.1:80", "lock a"])
@pytest.mark.parametrize("pid", ["$$", "1"])
def test_a_server_gets_the_socket_and_the_watchdog_that_systemd_gave_to_coord(
    line: str, pid: str, coord_endpoints: str
) -> None:
    unit = f'exec 3<&0; LISTEN_PID={pid} LISTEN_PIDFDID=7 WATCHDOG_PID={pid} exec "$@"'
    server = 'read -r text <&3; echo $text $$ $LISTEN_PID $WATCHDOG_PID ${LISTEN_PIDFDID-none} "$1"'
    words = ["sh", "-c", unit, "unit", *COORD, *line.split(), "--", "sh", "-c", server, "server", "$(a); b"]
    environ = clean_environ(COORD_ENDPOINTS=coord_endpoints)
    text, own, rest = subprocess.check_output(words, input="socket\n", env=environ, text=True).split(" ", 2)
    assert (text, rest) == ("socket", f"{own} {own} none $(a); b\n" if pid == "$$" else "1 1 7 $(a); b\n")


def test_a_server_under_systemd_gets_variables_that_a_shell_would_drop(coord_endpoints: str) -> None:
    unit = 'WATCHDOG_PID=$$ exec env log.level=debug "$@"'
    words = ["sh", "-c", unit, "unit", *COORD, "lock", "a", "--", "printenv", "log.level", "ABSENT"]
    done = subprocess.run(words, env=clean_environ(COORD_ENDPOINTS=coord_endpoints), capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (1, b"debug\n")


def test_a_command_may_inherit_over_1024_files(coord_endpoints: str) -> None:
    caller = """
import os, resource, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
for number in range(3, 1100):
    os.dup2(0, number)
os.execv(sys.executable, sys.argv[1:])
"""
    words = [sys.executable, "-c", caller, *COORD, "lock", "a", "--", "sh", "-c", "sleep 0.3; echo ended"]
    assert subprocess.check_output(words, input=b"", env=clean_environ(COORD_ENDPOINTS=coord_endpoints)) == b"ended\n"
