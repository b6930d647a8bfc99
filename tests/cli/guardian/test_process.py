"""The guardian process of `coord lock`, by itself. The tests write to its pipe what `coord lock` would write."""

from __future__ import annotations

import ast
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import TracebackType

import pytest

from coord.cli.guardian import process as guardian
from coord.client.clock import boot_time

WAIT_S = 60.0
STUBBORN = "trap '' TERM; echo ready; while :; do sleep 0.02; done"
POLITE = "trap 'echo ended; exit 3' TERM; echo ready; while :; do sleep 0.02; done"


class RunningGuardian:
    """A guardian with its command; a context manager that leaves no process behind."""

    def __init__(
        self,
        *command: str,
        deadline_s: float = 60.0,
        grace_s: float = 0.3,
        under: Sequence[str] = (),
        awaits: bool = True,
    ) -> None:
        control, self.control = os.pipe()
        self.report, report = os.pipe()
        arguments = [control, report, -1, boot_time() + deadline_s, grace_s, int(awaits)]
        words = [*under, sys.executable, "-I", "-S", guardian.__file__, *map(str, arguments), *command]
        self.process = subprocess.Popen(
            words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, pass_fds=(control, report), start_new_session=True
        )
        os.close(control)
        os.close(report)
        self.received = b""
        self.group = 0

    def __enter__(self) -> RunningGuardian:
        self.group = self.line("began")[0]
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.process.kill()
        self.process.wait()
        if kind is not None and self.group and is_there(self.group):
            os.killpg(self.group, signal.SIGKILL)
        assert self.process.stdout is not None
        self.process.stdout.close()
        for number in (self.control, self.report):
            if number >= 0:
                os.close(number)

    def send(self, line: str) -> None:
        os.write(self.control, line.encode() + b"\n")

    def hang_up(self) -> None:
        os.close(self.control)
        self.control = -1

    def line(self, word: str) -> list[int]:
        """Return the numbers in the next line of the guardian's report."""
        while b"\n" not in self.received:
            assert select.select([self.report], [], [], WAIT_S)[0], "no report"
            data = os.read(self.report, 4096)
            assert data, "the guardian has gone"
            self.received += data
        line, _, self.received = self.received.partition(b"\n")
        first_word, *numbers = line.decode().split()
        if first_word != word and first_word in ("starting", "exited", "waiting", "signalled"):
            return self.line(word)
        assert first_word == word
        return [int(number) for number in numbers]

    def ended(self) -> tuple[int, bool]:
        code, was_terminated, _ = self.line("ended")
        assert self.process.wait(WAIT_S) == 0
        return code, bool(was_terminated)

    def said(self, text: str) -> None:
        """Wait until the command prints this line."""
        assert self.process.stdout is not None
        assert self.process.stdout.readline().decode().strip() == text


def is_there(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True


def test_it_reports_how_the_command_ended() -> None:
    for script, code in (("exit 0", 0), ("exit 7", 7), ("kill -9 $$", -9)):
        with RunningGuardian("sh", "-c", script) as running:
            assert running.ended() == (code, False)


def test_it_reports_a_command_that_cannot_be_run() -> None:
    running = RunningGuardian("/nonexistent/command")
    assert running.line("starting") == []
    assert running.line("failed") == [2]
    assert running.process.wait(WAIT_S) == 0
    running.__exit__(None, None, None)


@pytest.mark.slow
def test_the_command_is_terminated_at_the_deadline() -> None:
    began = boot_time()
    with RunningGuardian("sh", "-c", POLITE, deadline_s=0.8, grace_s=30) as running:
        running.said("ready")
        running.said("ended")
        assert running.ended() == (3, True)
        assert 0.8 <= boot_time() - began < 0.8 + 2


@pytest.mark.slow
def test_a_command_that_ignores_sigterm_is_killed_after_the_grace_period() -> None:
    began = boot_time()
    with RunningGuardian("sh", "-c", STUBBORN, deadline_s=0.8, grace_s=0.4) as running:
        running.said("ready")
        assert running.ended() == (-signal.SIGKILL, True)
        assert 1.2 <= boot_time() - began < 1.2 + 2


@pytest.mark.slow
def test_a_renewal_moves_the_deadline() -> None:
    with RunningGuardian("sh", "-c", POLITE, deadline_s=0.5) as running:
        running.said("ready")
        # A pipe may deliver a line in pieces.
        os.write(running.control, b"unt")
        os.write(running.control, f"il {boot_time() + 60}\nsig".encode())
        time.sleep(0.7)
        assert is_there(running.group)
        os.write(running.control, b"nal 15\n")
        running.said("ended")
        assert running.ended() == (3, False)


@pytest.mark.parametrize("how", ["lost", "gone"])
def test_the_command_is_terminated_when_the_lock_is_lost_or_the_pipe_is_closed(how: str) -> None:
    with RunningGuardian("sh", "-c", STUBBORN, grace_s=0.2) as running:
        running.said("ready")
        if how == "lost":
            running.send("lost")
        else:
            running.hang_up()
        assert running.ended() == (-signal.SIGKILL, True)


def test_a_stopped_command_is_terminated_too() -> None:
    with RunningGuardian("sh", "-c", POLITE, grace_s=30) as running:
        running.said("ready")
        os.killpg(running.group, signal.SIGSTOP)
        running.hang_up()
        running.said("ended")
        assert running.ended() == (3, True)


@pytest.mark.slow
def test_the_whole_group_is_gone_before_the_end_is_reported() -> None:
    with RunningGuardian("sh", "-c", f'sh -c "{STUBBORN}" & exit 5', grace_s=0.2) as running:
        assert running.line("ended") == [5, 0, 0]
        assert not is_there(running.group)


def test_the_signals_of_a_terminal_do_not_end_the_guardian() -> None:
    with RunningGuardian("sh", "-c", POLITE) as running:
        running.said("ready")
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP):
            running.process.send_signal(number)
        assert os.getpgid(running.process.pid) != running.group
        running.send("signal 15")
        assert running.ended() == (3, False)


def test_the_command_begins_as_a_shell_would_run_it() -> None:
    """It gets an empty standard input, no other open files, and default handling of the signals that Python ignores."""
    script = (
        "import os, sys\n"
        "assert os.getpgrp() == os.getpid()\n"
        "assert sys.stdin.read() == ''\n"
        "for number in range(3, 64):\n"
        "    try: os.fstat(number)\n"
        "    except OSError: continue\n"
        "    raise AssertionError(number)\n"
    )
    with RunningGuardian(sys.executable, "-c", script) as running:
        assert running.ended() == (0, False)
    with RunningGuardian("sh", "-c", "kill -PIPE $$; exit 9") as running:
        assert running.ended() == (-signal.SIGPIPE, False)


def imports(path: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(Path(path).read_text(encoding="utf-8"))):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield str(node.module)


def test_it_imports_nothing_that_takes_time() -> None:
    quick = {"__future__", "_thread", "ctypes", "errno", "os", "select", "signal", "stat", "sys", "time"}
    assert set(imports(guardian.__file__)) - quick == {"subprocess"}
    assert "subprocess" not in vars(guardian), "only a server that takes systemd's socket needs it"


NEVER_WAITS = """
import ctypes, os, subprocess, sys
assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0  # PR_SET_CHILD_SUBREAPER: orphans come to this process
sys.exit(subprocess.run(sys.argv[1:], close_fds=False).returncode)
"""


def test_an_unreaped_orphan_is_not_waited_for() -> None:
    """In a container, the first process may be a program that never reaps orphans."""
    script = "(exec sleep 0.1) & exit 6"
    with RunningGuardian("sh", "-c", script, grace_s=30, under=[sys.executable, "-c", NEVER_WAITS]) as running:
        assert running.ended() == (6, False)


@pytest.mark.parametrize(
    "script",
    ["timeout 60 {}; true", "setsid {}; true", "(setsid {} &); sleep 60", "trap 'exit 0' TERM; setsid {} & wait"],
)
def test_a_lost_lock_ends_descendants_in_any_group_and_names_them(script: str, capfd) -> None:
    worker = """sh -c 'trap "" TERM; echo $$; exec sleep 60'"""
    with RunningGuardian("sh", "-c", script.format(worker), grace_s=0.05) as running:
        pid = int(running.process.stdout.readline())
        running.send("lost")
        assert running.ended()[1]
        assert not guardian.kill(pid, 0)
    assert f"[{pid}]" in capfd.readouterr().err


@pytest.mark.slow
def test_a_filter_finishes_after_the_other_leftovers_are_terminated(capfd) -> None:
    with RunningGuardian(
        "bash", "-c", "exec > >(sort | (read x; sleep 0.3; echo $x)); sleep 600 & echo all", awaits=False
    ) as running:
        running.said("all")
        assert running.ended() == (0, False)
    assert capfd.readouterr().err.startswith("Warning: coord has terminated these processes: sleep[")


def test_a_command_that_ends_by_itself_may_leave_a_daemon(capfd) -> None:
    with RunningGuardian("sh", "-c", "setsid sleep 600 & echo $!") as running:
        pid = int(running.process.stdout.readline())
        assert running.ended() == (0, False)
        assert guardian.kill(pid, signal.SIGKILL)
    assert "these processes are still running" in capfd.readouterr().err


HIDES_PROCESSES = """
import io, os, runpy, sys

def open_own(path, *arguments, **options):
    if not path.endswith("/children"):
        raise PermissionError
    pids = []
    for name in filter(str.isdigit, os.listdir("/proc")):
        try:
            with open(f"/proc/{name}/stat", "rb") as file:
                pids += [name] * (int(file.read().rpartition(b")")[2].split()[1]) == os.getpid())
        except (OSError, IndexError):
            pass
    return io.BytesIO(" ".join(pids).encode())

sys.argv = sys.argv[4:]
runpy.run_path(sys.argv[0], {"open": open_own}, "__main__")
"""


def test_a_daemon_that_proc_hides_is_not_waited_for_but_a_hidden_leftover_is(tmp_path: Path, capfd) -> None:
    """The guardian sees /proc as with the mount option `hidepid`, which only root could set."""
    script = f"setsid sleep {2 * WAIT_S} & echo $!; (sleep 0.3; touch {tmp_path}/uploaded) &"
    with RunningGuardian("sh", "-c", script, under=[sys.executable, "-c", HIDES_PROCESSES]) as running:
        pid = int(running.process.stdout.readline())
        try:
            assert running.ended() == (0, False)
            assert (tmp_path / "uploaded").exists()
        finally:
            assert guardian.kill(pid, signal.SIGKILL)
    assert f"these processes are still running: ?[{pid}]" in capfd.readouterr().err


def test_a_lock_that_is_lost_during_the_wait_ends_the_leftovers() -> None:
    with RunningGuardian("sh", "-c", "sleep 600 &") as running:
        running.line("waiting")
        running.send("lost")
        assert running.ended() == (0, True)
        assert not is_there(running.group)


@pytest.mark.slow
def test_after_a_long_wait_an_ignored_interrupt_ends_the_leftovers_with_the_usual_warning_time(capfd) -> None:
    with RunningGuardian("sh", "-c", f'sh -c "{POLITE}" &', grace_s=0.5) as running:
        running.said("ready")
        time.sleep(4)
        assert is_there(running.group)
        assert "coord is still waiting for sh[" in capfd.readouterr().err
        running.send("signal 2")
        running.said("ended")
        assert running.line("ended") == [0, 0, signal.SIGTERM]
