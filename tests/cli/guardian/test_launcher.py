"""Starting and ending a command under a lock, whichever signal arrives at whatever moment."""

from __future__ import annotations

import os
import signal
import subprocess
import threading
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any

import pytest

from coord.cli.guarded_command import Stopped, run_guarded
from coord.cli.guardian import launcher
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
