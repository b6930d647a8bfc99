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

from coord.cli.guarded_command import run_guarded
from coord.cli.signals import interruptible
from coord.client.clock import boot_time
from coord.client.recipes.locks.lease.deadline import LeaseDeadline
from coord.tools.errors import CommandError
from coord.tools.guardian import launcher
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
    session: Any = SimpleNamespace(lease_deadline=deadline)
    with interruptible(), pytest.raises(CommandError) as failure:
        run_guarded(["sleep", "30"], session, lock)
    lock.lost.set()
    # The signal was passed on to the command, and the lock is released once the command has ended.
    assert failure.value.status == 128 + signal.SIGTERM
    assert started[0].returncode == 0


@pytest.mark.parametrize(("name", "stop_signal"), [("TERM", signal.SIGTERM), ("USR1", 0)])
def test_only_a_signal_to_stop_that_reaches_the_command_counts(name: str, stop_signal: int) -> None:
    session: Any = SimpleNamespace(lease_deadline=LeaseDeadline(boot_time, LeaseId(7)))
    session.lease_deadline.acknowledged(boot_time(), TTL_S)
    script = f"trap 'exit 0' {name}; kill -{name} {os.getpid()}; while :; do sleep 0.05; done"
    with interruptible(), ExitStack() as signals:
        ended = run_guarded(["sh", "-c", script], session, None, signals=signals)
        signal.raise_signal(signal.SIGINT)  # it comes too late to interrupt the record of the run
    assert ended.stop_signal == stop_signal


def test_a_signal_during_the_wait_for_a_leftover_ends_that_and_does_not_count() -> None:
    session: Any = SimpleNamespace(lease_deadline=LeaseDeadline(boot_time, LeaseId(7)))
    session.lease_deadline.acknowledged(boot_time(), TTL_S)
    command = ["sh", "-c", "true | sleep 600 &"]
    with interruptible():
        ended = run_guarded(command, session, None, on_exit=lambda _: signal.raise_signal(signal.SIGTERM))
    assert (ended.exit_code, ended.stop_signal) == (0, 0)
