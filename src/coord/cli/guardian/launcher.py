"""Runs a command under a lock: starts the guardian process, and forwards lease deadlines and signals to it."""

from __future__ import annotations

import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import IO, Final, Self

from attrs import frozen

from coord.cli.guardian import process
from coord.client.recipes.lease.deadline import LeaseDeadline, safety_margin_s
from coord.client.recipes.lock.lock import BlockingOwnership
from coord.command_base.errors import CommandError
from coord.system.signal_wakeup import WAKE_SIGNAL
from coord.text.quoting import quote

_KILL_SHARE: Final = 0.8
"""The fraction of the lease's safety margin that the command gets between SIGTERM and SIGKILL. The rest is left for
SIGKILL to take effect. The command also gets the whole margin that its session has asked for."""
_POLLS_PER_TTL: Final = 12
"""How many times per TTL the lease's deadline is checked, so that each renewal is passed on to the guardian process."""
_POLL_S: Final = 0.05
_SI_KERNEL: Final = 0x80
_TYPED: Final = (signal.SIGINT, signal.SIGQUIT)
_FORWARDED: Final = (*process.STOP_SIGNALS, signal.SIGUSR1, signal.SIGUSR2)


@frozen
class CommandExit:
    """How a command ended. `exit_code` is negative for a signal.

    `was_terminated` is True if the guardian gave the lock up for lost, and so terminated the command or the processes
    that it had left behind.
    """

    exit_code: int
    was_terminated: bool
    stop_signal: int = 0
    """The last stop signal that was forwarded to the command's processes, or that was sent to the whole service, or 0.
    Many programs exit with 0 at such a signal, although their work is only half done."""
    is_cut_short: bool = False
    """True if processes that the command left behind did not get to end by themselves. `stop_signal` is then the signal
    that ended them."""

    @property
    def status(self) -> int:
        """The exit status, as a shell reports it."""
        return self.exit_code if self.exit_code >= 0 else 128 - self.exit_code


class CannotRun(CommandError):
    """The command could not be started."""


class GuardianFailed(CannotRun):
    """The guardian could not be started, or ended before it started the command. The command has certainly not run."""

    def __init__(self, command: Sequence[str], why: str, stop_signal: int = 0) -> None:
        super().__init__(
            f"{quote(command[0])} was not run, because the coord process that supervises it could not start: {why}",
            hint="if coord or Python was upgraded or removed while this command was running, start this command again; "
            "otherwise check the limits on processes, memory and open files",
        )
        self.stop_signal = stop_signal
        """The stop signal that ended the guardian before it had set up its handlers, or 0."""


def cannot_run(command: Sequence[str], error_number: int = 0) -> CannotRun:
    """Return the error for a command that cannot be started, worded as etcdctl words it."""
    why = os.strerror(error_number).lower() if error_number else "executable file not found in $PATH"
    return CannotRun(f"exec: {quote(command[0])}: {why}")


def check_executable(command: Sequence[str]) -> None:
    """Raise `CommandError` if there is no such command, before anything waits for the lock."""
    # `shutil.which` would load four libraries for compression, which takes 3 % of `coord lock NAME true`.
    paths = (os.path.join(folder, command[0]) for folder in ([""] if os.sep in command[0] else os.get_exec_path()))  # noqa: PTH118
    if any(os.access(path, os.X_OK) and not os.path.isdir(path) for path in paths):  # noqa: PTH112
        return
    if os.sep not in command[0]:
        raise cannot_run(command)
    try:
        Path(command[0]).stat()
    except OSError as error:
        raise cannot_run(command, error.errno or 0) from error
    raise CommandError(f"exec: {quote(command[0])}: permission denied")


class GuardedCommand:
    """A command that runs while a lock is held. Leaving this context manager ends the command.

    A separate guardian process terminates the command when the lock is lost, or at the lease's local deadline (S24),
    even if this process is stopped or dead. If `lock` is None, there is no deadline, and the guardian only terminates
    the command if this process ends.

    `stdin` is as for `subprocess.Popen`. The last bytes of the command's stderr are written to the file descriptor
    `tail`. With `awaits_leftovers`, processes that outlive a command that exits with 0 may take as long as they need.

    Creating it, entering it and `wait` raise `GuardianFailed` if the guardian does not get as far as the command.
    """

    def __init__(
        self,
        command: Sequence[str],
        environ: Mapping[str, str],
        lock: BlockingOwnership | None,
        lease_deadline: LeaseDeadline,
        stdin: IO[bytes] | int | None,
        tail: int = -1,
        *,
        awaits_leftovers: bool,
    ) -> None:
        self._tail = tail
        self._awaits_leftovers = awaits_leftovers
        self._command = command
        self._environ = environ
        self._stdin = stdin
        self._lock = lock
        self._lease_deadline = lease_deadline
        self._sent_deadline = math.inf if lock is None else lease_deadline.expires_at
        with self._starting():
            self._guardians_end, self._control = os.pipe()
        self._may_have_run = False
        self._group = 0
        self._others: set[int] | None = None
        self._stop_signal = 0
        self._is_waiting = False
        self._is_cut_short = False
        self._ended: CommandExit | None = None
        self._is_over = False
        self._send_lock = threading.RLock()  # reentrant: a signal handler may send during another send

    def __enter__(self) -> Self:
        with self._starting(), ExitStack() as guardians_ends, ExitStack() as undo:
            guardians_ends.callback(os.close, self._guardians_end)
            undo.callback(self._finish)
            self._report, report = os.pipe()
            guardians_ends.callback(os.close, report)
            undo.callback(os.close, self._report)
            words = self._guardians_words(report)
            # The guardian starts last, so that the command cannot be running if another step fails.
            if self._lock is not None:
                threading.Thread(target=self._send_deadlines, args=(self._lock,), daemon=True).start()
            self._guardian = self._start(words, (self._guardians_end, report))
            undo.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._send("lost")
        with suppress(CommandError):
            self.wait()
        if self._guardian.returncode is None:
            self._reap_guardian()
        self._finish()
        os.close(self._report)

    def wait(self, on_failure: Callable[[], object] = lambda: None) -> CommandExit:
        """Wait for the command, and any processes it leaves behind, to end. Raises `CommandError` if it could not run.

        `on_failure` is called as soon as the command itself has failed, unless the lock was lost first.
        """
        if self._ended is not None:
            return self._ended
        with os.fdopen(self._report, "rb", buffering=0, closefd=False) as report:
            for line in report:
                self._may_have_run = True
                word, *texts = line.split()
                if word == b"starting":
                    # A Ctrl-C does not reach a command that has yet to start, so it must not be forwarded as typed.
                    continue
                numbers = list(map(int, texts))
                if word == b"failed":
                    raise cannot_run(self._command, numbers[0])
                if word == b"ended":
                    exit_code, is_lost, fatal_signal = numbers
                    is_cut_short = self._is_cut_short or bool(fatal_signal)
                    self._ended = CommandExit(exit_code, bool(is_lost), self._stop_signal or fatal_signal, is_cut_short)
                    return self._ended
                if word == b"began":
                    self._group = numbers[0]
                elif word == b"signalled":
                    self._note_stop(numbers[0])
                elif word == b"waiting":
                    self._is_waiting = True
                elif word == b"exited" and numbers[0]:
                    on_failure()
                self._forward_typed_signals()
        if not self._may_have_run:
            raise self._early_end()
        # The report pipe closed without a final report, so the guardian was killed. The command must not keep running
        # unguarded.
        self._kill_orphans()
        raise CommandError(f"killed {quote(self._command[0])}, because the coord process that supervised it has died")

    @contextmanager
    def forwarding_signals(self, before_sigterm: Callable[[], float] | None = None) -> Iterator[None]:
        """Forward signals to the command during the `with` block. Ignored signals stay ignored.

        Start the command inside the block. A signal that arrives before the start then waits in the guardian's pipe
        instead of interrupting the start.

        The first SIGTERM calls `before_sigterm`, and is only forwarded after the number of seconds that it returns, or
        once the command has ended. Further SIGTERMs are dropped during that wait.
        """

        def forward(number: int, _: object) -> None:
            nonlocal before_sigterm
            if number == signal.SIGTERM and before_sigterm is not None:
                signal.signal(number, lambda *_: None)
                wait_s = before_sigterm()
                # `self._guardian` is not set yet if the signal arrived before the command was started.
                with suppress(AttributeError, subprocess.TimeoutExpired):
                    self._guardian.wait(wait_s)
                before_sigterm = None
                signal.signal(number, forward)
            self._forward("signal", number)

        before = {number: signal.getsignal(number) for number in _FORWARDED}
        passed = [number for number, handler in before.items() if handler is not signal.SIG_IGN]
        for number in passed:
            signal.signal(number, forward)
        try:
            yield
        finally:
            for number in passed:
                signal.signal(number, before[number])

    @contextmanager
    def _starting(self) -> Iterator[None]:
        """Raise `GuardianFailed` if the system refuses a pipe, a thread (`RuntimeError`), a process or the interpreter.

        A shortage may pass, but nothing is retried here: the lock is held meanwhile, and another host may do better.
        """
        try:
            yield
        except (OSError, RuntimeError) as error:
            raise GuardianFailed(self._command, str(error)) from error

    def _guardians_words(self, report: int) -> list[str]:
        grace_s = safety_margin_s(self._lease_deadline.ttl_s) * _KILL_SHARE + self._lease_deadline.margin_s
        arguments = [self._guardians_end, report, self._tail, self._sent_deadline, grace_s, int(self._awaits_leftovers)]
        return [sys.executable, "-I", "-S", process.__file__, *map(str, arguments), *self._command]

    def _early_end(self) -> GuardianFailed:
        """Return the error for a guardian that has closed its report pipe without writing a line."""
        code = self._guardian.wait()
        # A status of 0 says nothing: `wait` also returns it if this process ignores SIGCHLD, as `coord lock` does.
        how = f"was killed by signal {-code}" if code < 0 else f"exited with status {code}" if code else "ended at once"
        return GuardianFailed(self._command, f"{process.__file__} {how}", -code if -code in process.STOP_SIGNALS else 0)

    def _finish(self) -> None:
        process.set_subreaper(is_on=False)
        with self._send_lock:
            self._is_over = True
            os.close(self._control)

    def _start(self, words: list[str], pipes: Sequence[int]) -> subprocess.Popen[bytes]:
        # Become a subreaper, so that this process inherits the command's processes if the guardian is killed. Remember
        # the descendants that already exist, so that they are not killed along with those orphans.
        self._others = {one.pid for one in process.descendants()} if process.set_subreaper(is_on=True) else None
        for number in pipes:
            os.set_inheritable(number, True)
        return subprocess.Popen(
            words,
            env=self._environ,
            stdin=self._stdin,
            # The command inherits the file descriptors that this process was given, as `diff <(a) <(b)` needs.
            close_fds=False,
            # The guardian gets its own process group, so that neither signals to the command's group nor Ctrl-C reach
            # it.
            process_group=0,
        )

    def _reap_guardian(self) -> None:
        self._guardian.wait()

    def _forward_typed_signals(self) -> None:
        """Forward SIGINT and SIGQUIT to the command, noting whether they came from the terminal.

        This runs until the guardian, the process that supervises the command, writes its next status line.

        A command in this process group gets Ctrl-C directly from the terminal and must not get it twice, whereas `kill
        -INT` has to be forwarded. A Python signal handler cannot see the sender, so this uses `sigwaitinfo`: Linux
        delivers a signal to the main thread if that thread is waiting for it. The wait has no timeout, because a Ctrl-C
        between two waits would go to the handler.
        """
        if sys.platform != "linux":
            return
        if (terminal := process.open_terminal()) is None:
            return
        os.close(terminal)
        main = threading.get_ident()

        def wake_at_report() -> None:
            process.ready([self._report], None)
            signal.pthread_kill(main, WAKE_SIGNAL)

        waker = threading.Thread(target=wake_at_report, daemon=True)
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [WAKE_SIGNAL])
        try:
            waker.start()
            while not process.ready([self._report], 0):
                found = signal.sigwaitinfo((*_TYPED, WAKE_SIGNAL))
                if found.si_signo != WAKE_SIGNAL:
                    self._forward("typed" if found.si_code == _SI_KERNEL else "signal", found.si_signo)
            waker.join()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _forward(self, word: str, number: int) -> None:
        if number in process.STOP_SIGNALS:
            self._note_stop(number)
        self._send(f"{word} {number}")

    def _note_stop(self, number: int) -> None:
        self._stop_signal = number
        self._is_cut_short |= self._is_waiting

    def _kill_orphans(self) -> None:
        self._guardian.wait()
        if self._group:
            process.kill(-self._group, signal.SIGKILL)
        while self._others is not None:
            orphans = process.without(process.descendants(), self._others)
            if not [one for one in orphans if process.kill(one.pid, signal.SIGKILL) and one.state != b"Z"]:
                return
            time.sleep(_POLL_S)

    def _send_deadlines(self, lock: BlockingOwnership) -> None:
        """Send the lease's new deadline to the guardian after each renewal, until the lock is lost or released."""
        while not lock.lost.wait(self._lease_deadline.ttl_s / _POLLS_PER_TTL):
            if self._lease_deadline.expires_at != self._sent_deadline:
                self._sent_deadline = self._lease_deadline.expires_at
                self._send(f"until {self._sent_deadline}")
        self._send("lost")

    def _send(self, line: str) -> None:
        with self._send_lock, suppress(BrokenPipeError):
            if not self._is_over:
                os.write(self._control, line.encode() + b"\n")


class BackgroundCommand(GuardedCommand):
    """A guarded command that runs in parallel with others, each started by its own thread.

    It has no terminal, so Ctrl-C reaches only this process. If its guardian is killed, only the command's process group
    is killed, because other orphaned processes could belong to another command.
    """

    def _start(self, words: list[str], pipes: Sequence[int]) -> subprocess.Popen[bytes]:
        files = [number for number in (*pipes, self._tail) if number >= 0]
        return subprocess.Popen(words, env=self._environ, stdin=self._stdin, pass_fds=files, start_new_session=True)

    def _reap_guardian(self) -> None:
        # Reap the guardian in the background. It keeps running for as long as a daemon started by the command may write
        # to stderr.
        threading.Thread(target=self._guardian.wait, daemon=True).start()

    def _forward_typed_signals(self) -> None:
        pass
