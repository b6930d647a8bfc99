"""Starting and ending a command under a lock, whichever signal arrives at whatever moment."""

from __future__ import annotations

import errno
import os
import signal
import subprocess
import threading
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from coord.cli.guarded_command import Stopped, run_guarded
from coord.cli.guardian import launcher, process
from coord.cli.signals import interruptible
from coord.client.clock import boot_time
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.command_base.errors import CommandError
from coord.types import LeaseId

TTL_S = 6


def test_a_command_that_starts_during_a_signal_does_not_outlive_the_lock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    started: list[subprocess.Popen[bytes]] = []

    def start(*arguments: Any, **options: Any) -> subprocess.Popen[bytes]:
        started.append(subprocess.Popen(*arguments, **options))
        os.kill(os.getpid(), signal.SIGTERM)
        return started[0]

    monkeypatch.setattr(launcher, "subprocess", SimpleNamespace(Popen=start, DEVNULL=subprocess.DEVNULL))
    deadline = LeaseDeadline(boot_time, LeaseId(7))
    deadline.acknowledged(boot_time(), TTL_S)
    lock: Any = SimpleNamespace(key=b"a/7", fence=9, lost=threading.Event())
    session: Any = SimpleNamespace(_holder=SimpleNamespace(lease_deadline=deadline))
    with interruptible(), pytest.raises(CommandError) as failure:
        run_guarded(["sleep", "30"], session, lock, awaits_leftovers=True)
    lock.lost.set()
    # The signal was passed on to the command, and the lock is released once the command has ended.
    assert failure.value.status == 128 + signal.SIGTERM
    assert started[0].returncode == 0


@pytest.mark.parametrize(("name", "stop_signal"), [("TERM", signal.SIGTERM), ("USR1", 0)])
def test_only_a_signal_to_stop_that_reaches_the_command_counts(name: str, stop_signal: int) -> None:
    script = f"trap 'exit 0' {name}; kill -{name} {os.getpid()}; while :; do sleep 0.05; done"
    with interruptible(), ExitStack() as signals:
        ended = run_guarded(["sh", "-c", script], a_session(), None, awaits_leftovers=True, signals=signals)
        signal.raise_signal(signal.SIGINT)  # it comes too late to interrupt the record of the run
    assert ended.stop_signal == stop_signal


def a_session() -> Any:
    holder = SimpleNamespace(lease_deadline=LeaseDeadline(boot_time, LeaseId(7)))
    holder.lease_deadline.acknowledged(boot_time(), TTL_S)
    return SimpleNamespace(_holder=holder)


def run_with_leftover(script: str, *, awaits: bool = True) -> launcher.CommandExit:
    """Run a command that exits with 0, and leaves behind a process that then runs `script`. `$PPID` is the guardian."""
    leftover = f"while kill -0 $$; do sleep 0.01; done 2>/dev/null; sleep 0.2; {script}"
    with interruptible():
        return run_guarded(["sh", "-c", f"({leftover}) &"], a_session(), None, awaits_leftovers=awaits)


@pytest.mark.parametrize(
    ("script", "number"),
    [
        ("kill -TERM {coord}; exec sleep 600", signal.SIGTERM),
        ("trap 'exit 0' TERM; kill -TERM {coord}; while :; do sleep 0.05; done", signal.SIGTERM),
        ("kill -USR1 {coord}; exec sleep 600", signal.SIGUSR1),
        ("kill -TERM $PPID", signal.SIGTERM),
    ],
    ids=["dies", "cleans up", "dies of another signal", "whole service"],
)
def test_leftovers_that_a_signal_cuts_short_are_no_success(script: str, number: int) -> None:
    with pytest.raises(Stopped) as failure:
        run_with_leftover(script.format(coord=os.getpid()))
    assert failure.value.status == 128 + number


def test_a_signal_that_a_leftover_handles_does_not_cut_it_short() -> None:
    script = f"trap 'exit 0' USR1; kill -USR1 {os.getpid()}; while :; do sleep 0.05; done"
    assert run_with_leftover(script) == launcher.CommandExit(0, False)


def test_leftovers_that_are_not_awaited_do_not_change_the_status() -> None:
    assert run_with_leftover(f"kill -TERM {os.getpid()}; exec sleep 600", awaits=False).status == 0


def test_a_script_may_kill_its_own_helper() -> None:
    with interruptible():
        ended = run_guarded(["sh", "-c", "sleep 600 & kill $!"], a_session(), None, awaits_leftovers=True)
    assert ended == launcher.CommandExit(0, False)


def test_a_signal_to_the_whole_service_counts_before_it_has_reached_this_process() -> None:
    with interruptible():
        ended = run_guarded(["sh", "-c", "kill -TERM $PPID"], a_session(), None, awaits_leftovers=True)
    assert ended == launcher.CommandExit(0, False, signal.SIGTERM)


def open_pipes() -> set[Path]:
    """A start opens only pipes. Other files come and go, because threads of earlier tests may still run."""
    return {file for file in Path("/dev/fd").iterdir() if file.is_fifo()}


def failure_of_start(directory: Path) -> launcher.GuardianFailed:
    """Return the error for a guardian that cannot start, and check that nothing has run or was left open."""
    before = open_pipes()
    with pytest.raises(launcher.GuardianFailed) as failure:
        run_guarded(["touch", str(directory / "ran")], a_session(), None, awaits_leftovers=True)
    assert not (directory / "ran").exists()
    assert open_pipes() <= before
    assert failure.value.text.startswith('"touch" was not run, because the coord process that supervises it could not')
    assert "start this command again" in failure.value.hint
    assert failure.value.status == 1
    return failure.value


@pytest.mark.parametrize(
    ("source", "how", "stop_signal"),
    [
        (None, "exited with status 2", 0),
        ("", "ended at once", 0),
        ("import a_module_that_was_removed", "exited with status 1", 0),
        ("import os; os.kill(os.getpid(), 9)", "was killed by signal 9", 0),
        ("import os; os.kill(os.getpid(), 15)", "was killed by signal 15", signal.SIGTERM),
    ],
    ids=["gone", "empty", "broken", "killed", "stopped"],
)
def test_a_guardian_that_ends_before_the_command_starts_is_named(
    source: str | None, how: str, stop_signal: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = tmp_path / "guardian.py"
    if source is not None:
        script.write_text(source)
    monkeypatch.setattr(process, "__file__", str(script))
    failure = failure_of_start(tmp_path)
    assert failure.text.endswith(f"{script} {how}")
    assert failure.stop_signal == stop_signal


@pytest.mark.parametrize("mode", [None, 0o644, 0o755], ids=["gone", "not executable", "no program"])
def test_an_interpreter_that_cannot_be_run_is_named(
    mode: int | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    python = tmp_path / "python"
    if mode is not None:
        python.touch(mode)
    monkeypatch.setattr("sys.executable", str(python))
    failure = failure_of_start(tmp_path)
    assert str(python) in failure.text
    assert not failure.stop_signal


@pytest.mark.parametrize(
    ("call", "error"),
    [
        ("os.pipe", OSError(errno.EMFILE, "Too many open files")),
        ("subprocess.Popen", OSError(errno.EAGAIN, "Resource temporarily unavailable")),
        ("threading.Thread.start", RuntimeError("can't start new thread")),
    ],
)
def test_a_shortage_keeps_the_command_from_starting(
    call: str, error: Exception, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise error

    lock = SimpleNamespace(key=b"a/7", fence=9, lost=threading.Event())
    lock.lost.set()
    session = a_session()
    with interruptible(), monkeypatch.context() as patch:
        patch.setattr(call, refuse)
        with pytest.raises(launcher.GuardianFailed) as failure:
            run_guarded(["touch", str(tmp_path / "ran")], session, lock, awaits_leftovers=True)
    assert failure.value.text.endswith(str(error))
    assert not (tmp_path / "ran").exists()


def a_guardian_after(change: str, directory: Path) -> str:
    """Return the path of a copy of the guardian that runs the statement `change` before its `main`."""
    start = 'if __name__ == "__main__":'
    (script := directory / "guardian.py").write_text(
        Path(process.__file__).read_text().replace(start, f"{change}\n{start}")
    )
    return str(script)


def test_a_guardian_without_a_thread_for_the_error_output_starts_no_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process, "__file__", a_guardian_after("_thread.start_new_thread = None", tmp_path))
    command = ["touch", str(tmp_path / "ran")]
    deadline = a_session()._holder.lease_deadline
    with (
        (tmp_path / "tail").open("wb") as tail,
        launcher.BackgroundCommand(command, {}, None, deadline, None, tail.fileno(), awaits_leftovers=True) as guarded,
        pytest.raises(launcher.GuardianFailed),
    ):
        guarded.wait()


def test_a_guardian_that_dies_while_it_starts_the_command_may_have_run_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process, "__file__", a_guardian_after("_spawn = lambda *_: os._exit(1)", tmp_path))
    with interruptible(), pytest.raises(CommandError, match="has died") as failure:
        run_guarded(["true"], a_session(), None, awaits_leftovers=True)
    assert not isinstance(failure.value, launcher.CannotRun)


def test_ctrl_c_is_only_left_to_the_terminal_once_the_command_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    groups: list[int] = []
    monkeypatch.setattr(launcher.GuardedCommand, "_forward_typed_signals", lambda self: groups.append(self._group))
    with interruptible():
        run_guarded(["true"], a_session(), None, awaits_leftovers=True)
    assert groups[0] > 0


def test_a_missing_command_is_no_failure_of_the_guardian() -> None:
    with interruptible(), pytest.raises(launcher.CannotRun) as failure:
        run_guarded(["/no/such/command"], a_session(), None, awaits_leftovers=True)
    assert failure.value.text == 'exec: "/no/such/command": no such file or directory'


def test_a_guardian_that_has_not_started_needs_no_thread_to_be_reaped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error of a refused thread would replace `GuardianFailed`, and cost the item an attempt."""
    monkeypatch.setattr(process, "__file__", str(tmp_path / "gone.py"))
    monkeypatch.setattr(launcher, "threading", SimpleNamespace(RLock=threading.RLock))
    deadline = a_session()._holder.lease_deadline
    guarded = launcher.BackgroundCommand(["true"], {}, None, deadline, None, awaits_leftovers=True)
    with pytest.raises(launcher.GuardianFailed), guarded:
        guarded.wait()


def test_the_guardian_gets_the_margins_and_a_failed_start_leaves_no_subreaper(monkeypatch: pytest.MonkeyPatch) -> None:
    arguments: list[str] = []
    settings: list[bool] = []

    def refuse(words: list[str], **_: object) -> None:
        arguments.extend(words[4:])
        raise OSError(errno.ENOMEM, "Cannot allocate memory")

    monkeypatch.setattr(subprocess, "Popen", refuse)
    monkeypatch.setattr(process, "set_subreaper", lambda is_on: settings.append(is_on))
    session: Any = SimpleNamespace(_holder=SimpleNamespace(lease_deadline=SimpleNamespace(ttl_s=10, margin_s=20)))
    with pytest.raises(launcher.GuardianFailed):
        run_guarded(["true"], session, None, awaits_leftovers=True)
    assert float(arguments[4]) == pytest.approx(20.8)
    assert settings == [True, False]
