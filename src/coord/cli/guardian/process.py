"""The guardian of `coord lock`: a process that runs the command, and terminates it when the lock may be lost.

It is a separate process because `coord lock` cannot terminate anything once it has been killed, or stopped for longer
than its TTL. The guardian detects the first case when its control pipe closes, and the second when the lease's deadline
passes without a renewal. On Linux the guardian is a subreaper, so every process that the command starts remains its
descendant. On other systems it only knows the command's process group.

It is started as a script, by its path and without site-packages. It imports only a few standard modules, so it starts
within milliseconds and stays small.

It reads these lines from the control pipe: `until <deadline>`, `signal <number>`, `typed <number>` for a signal from
the terminal, and `lost`. It writes these lines to the report pipe:

- `starting`, just before it starts the command. If the pipe closes without this line, the command has certainly not
  run. A missing `began` does not prove that, because the guardian may be killed while the command already runs.
- `began <pid>`, or `failed <errno>` and nothing else.
- `signalled <number>` if it gets a stop signal itself, as when all processes of a service are signalled.
- `exited <exit code>` if the command exits before the lock is lost. Processes that it left behind may still run.
- `waiting` if those processes may now take as long as they need.
- `ended <exit code> <1 if lost> <number>`. The number is that of a signal with which the guardian has ended such a
  process after an exit with 0. Otherwise it is 0.
"""

# ruff: noqa: PTH115, PTH116, PTH123, PTH208, SIM105  # pathlib and contextlib take time to load

from __future__ import annotations

import _thread
import errno
import os
import select
import signal
import stat
import sys
import time

# S24: use the same clock as the lease's deadline, which keeps counting while the machine is suspended.
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_POLL_S = 0.25
"""The longest time between checks of the clock. A `poll` timeout does not count time during which the machine is
suspended, so one long wait could miss the deadline."""
_POLL_MIN_S = 0.01
"""The shortest wait. It is far below a lease's safety margin, but long enough to avoid a busy loop."""
_QUIET_S = 1.0
"""Warn about waiting for the command's leftover processes only after this long. Most of them are pipeline filters,
which exit almost at once."""
_LINGER_S = 3.0
"""How long the command's leftover processes may keep running before they are terminated, unless they are awaited."""
_FILTER_S = 600.0
"""How long leftover processes that read from a pipe (filters such as `gzip`) may keep running, unless they are awaited.
They normally exit by themselves once the pipe's writers are gone."""
_UNKILLABLE_S = 5.0
"""Give up on a process that survives SIGKILL for this long. It belongs to another user, or is stuck in the kernel."""
FENCE_VARIABLE = "COORD_DEFAULT_FENCE"
"""Tells the command's writes which lock fences them. If it begins with a space, the guardian puts its session and the
time in front. Otherwise it belongs to a lock further out."""
TAIL_BYTES = 4096
_PIPE_BYTES_MAX = 1 << 20
"""One read of this size empties a pipe."""
_NAMED_MAX = 20
_NEVER = float("inf")
_PR_SET_CHILD_SUBREAPER = 36
_ENDING_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT)
STOP_SIGNALS = (*_ENDING_SIGNALS, signal.SIGHUP)
"""The signals after which an exit with 0 does not prove that the work is done. SIGHUP is not among `_ENDING_SIGNALS`,
because it makes many programs reload their settings and go on."""
_IGNORED_SIGNALS = (*STOP_SIGNALS, signal.SIGTSTP, signal.SIGTTOU, signal.SIGUSR1, signal.SIGUSR2)
"""The signals that must not end the guardian. It gets them from the terminal, or when all processes of a session or a
service are signalled."""


class Process:
    """A process, as Linux's /proc shows it. Raises `OSError` or `ValueError` if it has gone."""

    def __init__(self, pid: int) -> None:
        with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            # The process name is in parentheses, and may itself contain spaces and parentheses.
            name, _, rest = file.read(4096).partition(b"(")[2].rpartition(b")")
        self.pid = pid
        self.label = f"{repr(name)[2:-1]}[{pid}]"
        state, *numbers = rest.split()[:4]
        self.state: bytes = state
        self.parent, self.group, self.session = map(int, numbers)


class HiddenChild(Process):
    """A child that /proc does not show. Raises `OSError` if it has gone.

    With the mount option `hidepid`, /proc hides the processes of other users, and those that forbid debugging, such as
    `ssh-agent`. Without its session, such a daemon would be waited for forever.
    """

    def __init__(self, pid: int) -> None:
        if sys.platform != "linux":
            raise ProcessLookupError(pid)
        self.pid = pid
        self.label = f"?[{pid}]"
        self.state = b"Z" if os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) else b"?"
        self.parent, self.group, self.session = os.getpid(), os.getpgid(pid), os.getsid(pid)


def set_subreaper(is_on: bool) -> bool:
    """Become the parent of orphaned descendants, or stop that. Return whether `descendants` works on this system."""
    try:
        import ctypes

        arguments = map(ctypes.c_ulong, (is_on, 0, 0, 0))
        # If /proc belongs to another PID namespace, its pids would refer to the wrong processes.
        is_ours = os.readlink("/proc/self") == str(os.getpid())
        return is_ours and not ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *arguments)
    except ImportError, OSError, AttributeError:
        return False


def descendants() -> list[Process]:
    """Return all descendants of the current process, with parents before their children."""
    children: dict[int, list[Process]] = {}
    own = _child_pids()
    for name in filter(str.isdigit, os.listdir("/proc")):
        try:
            one = Process(int(name))
        except OSError, ValueError:
            continue
        children.setdefault(one.parent, []).append(one)
    found = children.pop(os.getpid(), [])
    for pid in own - {one.pid for one in found}:
        try:
            found.append(HiddenChild(pid))
        except OSError:
            continue
    for one in found:
        found.extend(children.pop(one.pid, ()))
    return found


def _child_pids() -> set[int]:
    """Return the pids of the current process's children, or none if the kernel was built without that list."""
    try:
        with open(f"/proc/self/task/{os.getpid()}/children", "rb") as file:
            return set(map(int, file.read().split()))
    except OSError:
        return set()


def without(processes: list[Process], pids: set[int]) -> list[Process]:
    """Return the processes that neither have one of `pids`, nor descend from one."""
    below = set(pids)
    for one in processes:
        if one.parent in below:
            below.add(one.pid)
    return [one for one in processes if one.pid not in below]


def ready(fds: list[int], timeout_s: float | None, events: int = select.POLLIN) -> list[int]:
    """Wait until some of `fds` are ready, and return those. `select.select` would refuse a descriptor above 1023."""
    poll = select.poll()
    for fd in fds:
        poll.register(fd, events)
    return [fd for fd, _ in poll.poll(None if timeout_s is None else timeout_s * 1000)]


def kill(pid: int, number: int) -> bool:
    """Send a signal to a process, or to a process group if `pid` is negative. Return whether it was delivered."""
    try:
        os.kill(pid, number)
    except ProcessLookupError, PermissionError:
        return False
    return True


def restore_locale() -> None:
    """Give `LC_CTYPE` in `os.environ` the state that it had when this process was started.

    Without a locale, Python sets that variable for itself (PEP 538). A command that inherited it would work in UTF-8,
    and `grep`, for example, would drop lines that are not valid in it. Only /proc still has the original environment.
    """
    try:
        with open("/proc/self/environ", "rb") as file:
            given = [one for one in file.read().split(b"\0") if one.startswith(b"LC_CTYPE=")]
    except OSError:
        return
    if given:
        os.environb[b"LC_CTYPE"] = given[0].partition(b"=")[2]
    else:
        os.environb.pop(b"LC_CTYPE", None)


def open_terminal() -> int | None:
    """Open the controlling terminal, if there is one."""
    try:
        return os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
    except OSError:
        return None


class ErrorRelay:
    """Copies the command's stderr to this process's stderr, and saves its last bytes in the file `tail`.

    The guardian does this because the command must still be able to write after the coord worker that started it is
    killed. It uses a thread, so that a stalled reader of stderr cannot keep the guardian from terminating the command.
    """

    def __init__(self, tail: int) -> None:
        os.set_inheritable(tail, False)
        self._tail = tail
        self._source, self.sink = os.pipe()
        self._keeps_until = _NEVER
        self._keeping = _thread.allocate_lock()
        self._passing = _thread.allocate_lock()

    def start(self) -> None:
        """Start the copying thread. Close `sink` once the command has been spawned with it as its stderr."""
        self._keeping.acquire()
        self._passing.acquire()
        _thread.start_new_thread(self._run, ())

    def note_exit(self) -> None:
        """Record that the command has exited, so that its stderr is only saved in the file `tail` for a moment longer.

        That moment catches output that is still passing through a pipeline, such as `tee`. Anything later comes from
        processes that the command left behind.
        """
        self._keeps_until = time.clock_gettime(_CLOCK) + _POLL_S

    def wait_for_tail(self) -> None:
        """Block until the command's own stderr output has been saved in `tail` and forwarded."""
        self._keeping.acquire()

    def wait_for_writers(self) -> None:
        """Keep forwarding the command's stderr until every process that inherited that pipe has closed it.

        If this process exited earlier, a daemon started by the command would die of SIGPIPE at its next write to
        stderr.
        """
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reap children automatically while waiting
        os.closerange(0, 2)
        self._passing.acquire()

    def _run(self) -> None:
        try:
            self._keep_tail()
        finally:
            self._keeping.release()
        while data := os.read(self._source, _PIPE_BYTES_MAX):
            _write_all(2, data)
        self._passing.release()

    def _keep_tail(self) -> None:
        tail = b""
        is_last = False
        while not is_last:
            # Saving the command's stderr stops at `_keeps_until`, shortly after the command has exited. If forwarding
            # was slow, its final output may still be in the pipe at that time, so read once more afterwards.
            is_last = time.clock_gettime(_CLOCK) >= self._keeps_until
            if ready([self._source], 0 if is_last else _POLL_S):
                if not (data := os.read(self._source, _PIPE_BYTES_MAX)):
                    return
                tail = (tail + data)[-TAIL_BYTES:]
                try:
                    os.pwrite(self._tail, tail, 0)
                except OSError:
                    # Saving the end of the command's stderr is best effort: a full disk must not make the command fail.
                    pass
                _write_all(2, data)


class Job:
    """A command, together with all processes that it starts. Call `spawn` first.

    In a terminal, the command joins the process group of `coord lock`, so that prompts, pagers and job control work as
    they would without a lock. Without a terminal, or on systems where descendants cannot be listed, it gets its own
    process group.
    """

    def __init__(self, relay: ErrorRelay | None) -> None:
        self.relay = relay
        self.pid = 0
        self._is_subreaper = set_subreaper(is_on=True)
        self._terminal = open_terminal()
        self._callers_group = os.getpgid(os.getppid())
        self._is_stopped = False
        self._terminated: dict[str, None] = {}
        self.exit_code: int | None = None
        self.fatal_signals: set[int] = set()
        """The signals of which processes have died that the command left behind."""
        self.spares_daemons = True
        """Whether to leave alone descendants that have started their own session. A command that exits by itself may
        have been run precisely to start a daemon."""

    def spawn(self, command: list[str]) -> None:
        """Start the command. Raises `OSError` if it cannot be run."""
        group = self._callers_group if self._is_subreaper and self._terminal is not None else 0
        try:
            self.pid = _spawn(command, group, self.relay)
        except OSError as error:
            if error.errno != errno.ENOEXEC:
                raise
            # Run a script without a #! line through the shell, as shells, cron and flock do.
            self.pid = _spawn(["/bin/sh", "-c", 'exec "$0" "$@"', *command], group, self.relay)
        # The guardian uses the terminal from a background process group, and must not be stopped for that.
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        if self.relay is not None:
            os.close(self.relay.sink)

    @property
    def has_terminated(self) -> bool:
        """True if the guardian has terminated any process of the job."""
        return bool(self._terminated)

    def poll(self) -> bool:
        """Reap the children that have exited. Return whether any process is left to wait for."""
        try:
            while (found := os.waitpid(-1, os.WNOHANG | os.WUNTRACED))[0]:
                if found[0] == self.pid and self.exit_code is None:
                    self._is_stopped = os.WIFSTOPPED(found[1])
                    if not self._is_stopped:
                        self.exit_code = os.waitstatus_to_exitcode(found[1])
                        self.spares_daemons &= self.exit_code >= 0
                elif os.WIFSIGNALED(found[1]):
                    self.fatal_signals.add(os.WTERMSIG(found[1]))
        except ChildProcessError:
            return not self._is_subreaper and kill(-self.pid, 0)
        if self.exit_code is None:
            return True
        # The command has exited, but `waitpid` has shown that some child still exists. If the list of descendants is
        # empty nevertheless, it has missed that child, so keep waiting.
        everyone = self._everyone()
        return not everyone or bool(self._workers(everyone))

    def forward(self, number: int, is_typed: bool) -> None:
        """Forward a signal to the command's processes.

        If `is_typed`, the signal came from the terminal, which has already sent it to the process group of `coord
        lock`. Processes in that group are then skipped.
        """
        shared = [] if is_typed else [one.pid for one in self._everyone() if one.group == self._callers_group]
        for pid in (-self.pid, *shared):
            _kill_and_continue(pid, number)

    def terminate(self, number: int) -> None:
        """Send the signal `number` (SIGTERM or SIGKILL) to the command and its descendants, except spared daemons."""
        workers = self._workers(self._everyone())
        # Signal the command's whole process group first, because that also reaches children that were forked after
        # `workers`, the list of processes to terminate, was made.
        if _kill_and_continue(-self.pid, number) and not self._is_subreaper:
            self._terminated[f"process group {self.pid}"] = None
        for one in workers:
            if one.group == self.pid or _kill_and_continue(one.pid, number):
                self._note(one)

    def terminate_all_but_filters(self, number: int) -> bool:
        """Signal the leftover processes other than filters, if any filter is running, and return whether one is.

        A filter is a process whose stdin is a pipe, and which should exit by itself at EOF. The other processes may be
        keeping that pipe open.
        """
        everyone = self._everyone()
        workers = self._workers(everyone)
        endless = {_pipe_of(one.pid, fd) for one in set(everyone) - set(workers) for fd in (1, 2)}
        endless |= {"", _pipe_of(os.getpid(), 0)}
        filters = {one.pid for one in workers if _pipe_of(one.pid, 0) not in endless}
        for one in without(workers, filters) if filters else ():
            if (number == signal.SIGKILL or one.label not in self._terminated) and _kill_and_continue(one.pid, number):
                self._note(one)
        return bool(filters)

    def offer_terminal(self) -> None:
        """Give the terminal to the command's process group if it was stopped, as happens when it prompts for input."""
        if self._terminal is None or not kill(-self.pid, 0):
            return
        is_stopped = self._is_stopped or any(one.group == self.pid and one.state == b"T" for one in self._everyone())
        if is_stopped and self._move_terminal((self._callers_group, self.pid), self.pid):
            self._is_stopped = False
            kill(-self.pid, signal.SIGCONT)

    def warn_of_wait(self) -> None:
        """Print a warning that lists the processes that keep the lock held although the command has exited."""
        left = [one.label for one in self._workers(self._everyone()) if one.state != b"Z"]
        _warn(
            "the command has exited, but coord is still waiting for",
            left if self._is_subreaper else ["its process group"],
        )

    def close(self) -> None:
        """Return the terminal to `coord lock`, and warn about processes that were terminated or are still running."""
        self._move_terminal((self.pid,), self._callers_group)
        if self.relay is not None:
            self.relay.wait_for_tail()
        left = [one.label for one in self._everyone() if one.state != b"Z"]
        _warn("coord has terminated these processes:", [label for label in self._terminated if label not in left])
        _warn("the command has exited, but these processes are still running:", left)

    def _everyone(self) -> list[Process]:
        return descendants() if self._is_subreaper else []

    def _workers(self, everyone: list[Process]) -> list[Process]:
        session = os.getsid(0)
        return without(everyone, {one.pid for one in everyone if self.spares_daemons and one.session != session})

    def _note(self, one: Process) -> None:
        if one.state != b"Z":
            self._terminated[one.label] = None

    def _move_terminal(self, owners: tuple[int, ...], group: int) -> bool:
        try:
            if self._terminal is None or os.tcgetpgrp(self._terminal) not in owners:
                return False
            os.tcsetpgrp(self._terminal, group)
        except OSError:
            return False  # The terminal was closed, or the process group that should get it no longer exists.
        return True


class Guardian:
    """Supervises one job.

    The job gets SIGTERM at `deadline`, or when the control pipe closes or says `lost`, and SIGKILL after `grace_s`.

    With `awaits_leftovers`, processes that outlive a command that exits with 0 are part of its work, and may take as
    long as they need. Otherwise, and once a signal has asked the job to end, they get only `_LINGER_S`.
    """

    def __init__(
        self, job: Job, control: int, report: int, woken: int, deadline: float, grace_s: float, awaits_leftovers: bool
    ) -> None:
        self._job = job
        self._control = control
        self._report = report
        self._woken = woken
        self._pipes = [woken, control]
        self._deadline = deadline
        self._grace_s = grace_s
        self._awaits_leftovers = awaits_leftovers
        self._kill_at = _NEVER
        self._ended_at = _NEVER
        self._lingers_since = _NEVER
        self._received = b""
        self._may_warn = job.relay is not None
        """Whether to warn that processes left behind by the command keep the lock held. Awaited processes always get
        this warning, and others only under a coord worker, whose commands write their stderr through `job.relay`."""
        self._is_waiting = False
        self._forwarded_in_wait: set[int] = set()
        self._is_lost = False

    def run(self) -> None:
        """Supervise the job until its processes have ended, because only then may the lock be released.

        This does not wait for daemons that are spared, nor indefinitely for a process that survives SIGKILL.
        """
        while self._job.poll():
            now = time.clock_gettime(_CLOCK)
            if now >= self._deadline:
                self._lose()
            if self._job.exit_code is not None:
                self._follow_leftovers(now)
            if now >= self._kill_at:
                self._job.terminate(signal.SIGKILL)
                if now >= max(self._kill_at, self._ended_at) + _UNKILLABLE_S:
                    return
            elif self._kill_at == _NEVER and now >= self._lingers_since + _LINGER_S:
                self._end_leftovers(now - self._lingers_since)
            self._job.offer_terminal()
            self._wait()
        if self._ended_at == _NEVER:
            self._note_exit(time.clock_gettime(_CLOCK))

    def report_end(self) -> None:
        """Write the last line of the report."""
        # A service's processes are signalled one by one, so the guardian's signal may come after the command's exit.
        if ready([self._woken], 0):
            self._read_signals(os.read(self._woken, _PIPE_BYTES_MAX))
        fatal = self._forwarded_in_wait & self._job.fatal_signals
        # Terminating the leftovers of a command that has failed interrupts no work.
        number = signal.SIGTERM if self._job.has_terminated and not self._job.exit_code else min(fatal, default=0)
        _write(self._report, f"ended {self._job.exit_code} {int(self._is_lost)} {int(number)}")

    def _follow_leftovers(self, now: float) -> None:
        if self._ended_at == _NEVER:
            self._note_exit(now)
        if self._job.exit_code or not self._awaits_leftovers:
            self._lingers_since = min(self._lingers_since, now)
        elif not (self._is_waiting or self._is_lost):
            self._is_waiting = self._may_warn = True
            _write(self._report, "waiting")
        if now >= self._ended_at + _QUIET_S and self._may_warn and not self._is_lost:
            self._may_warn = False
            # Print the warning from a thread, so that a blocked stderr cannot delay terminating the leftover processes.
            _thread.start_new_thread(self._job.warn_of_wait, ())

    def _note_exit(self, now: float) -> None:
        self._ended_at = now
        if self._job.relay is not None:
            self._job.relay.note_exit()
        if not self._is_lost:
            _write(self._report, f"exited {self._job.exit_code}")

    def _wait(self) -> None:
        until = self._deadline if self._kill_at == _NEVER else self._kill_at
        timeout_s = min(max(until - time.clock_gettime(_CLOCK), _POLL_MIN_S), _POLL_S)
        for pipe in ready(self._pipes, timeout_s):
            data = os.read(pipe, 4096)
            if pipe == self._control:
                self._read_control(data)
            else:
                self._read_signals(data)

    def _end_leftovers(self, age_s: float) -> None:
        number = signal.SIGTERM if age_s < _LINGER_S + self._grace_s + _POLL_S else signal.SIGKILL
        if age_s >= _FILTER_S or not self._job.terminate_all_but_filters(number):
            self._terminate()

    def _read_control(self, data: bytes) -> None:
        if not data:
            self._pipes.remove(self._control)
            self._lose()
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            word, _, text = line.partition(b" ")
            if word == b"until":
                self._deadline = float(text)
            elif word == b"lost":
                self._lose()
            else:
                self._forward(int(text), is_typed=word == b"typed")

    def _read_signals(self, numbers: bytes) -> None:
        for number in numbers:
            if number in STOP_SIGNALS:
                self._awaits_leftovers &= number not in _ENDING_SIGNALS
                _write(self._report, f"signalled {number}")

    def _forward(self, number: int, is_typed: bool) -> None:
        if number in _ENDING_SIGNALS:
            # A shell starts its background jobs with SIGINT ignored, so without a limit Ctrl-C would not end the wait.
            self._job.spares_daemons = self._awaits_leftovers = False
        if self._is_waiting:
            self._forwarded_in_wait.add(number)
        self._job.forward(number, is_typed)

    def _lose(self) -> None:
        self._is_lost, self._job.spares_daemons = True, False
        self._terminate()

    def _terminate(self) -> None:
        if self._kill_at == _NEVER:
            self._kill_at = time.clock_gettime(_CLOCK) + self._grace_s
            self._job.terminate(signal.SIGTERM)


def _spawn_in_place_of_coord(command: list[str], group: int, relay: ErrorRelay | None, names: list[str]) -> int:
    """Start a command with its own pid in the variables `names`, so that it takes systemd's socket and watchdog.

    The pid is known only after a fork. A shell could set it too, but would drop variables such as `log.level`.
    """
    import subprocess  # imported lazily, because it takes time to load

    def set_pids() -> None:
        os.environ.update(dict.fromkeys(names, str(os.getpid())))

    if "LISTEN_PID" in names:
        os.environ.pop("LISTEN_PIDFDID", None)  # this names coord's process too, and is optional
    stderr = None if relay is None else relay.sink
    # The only other thread is the relay's, which holds no lock that `set_pids` needs.
    child = subprocess.Popen(command, stderr=stderr, close_fds=False, process_group=group, preexec_fn=set_pids)  # noqa: PLW1509
    child.returncode = 0  # or `subprocess` would reap the command, whose status `Job.poll` needs
    return child.pid


def _spawn(command: list[str], group: int, relay: ErrorRelay | None) -> int:
    if names := [name for name in ("LISTEN_PID", "WATCHDOG_PID") if os.environ.get(name) == str(os.getppid())]:
        return _spawn_in_place_of_coord(command, group, relay, names)
    # Python ignores these two signals, and the command would inherit that.
    defaults = [signal.SIGPIPE, signal.SIGXFSZ]
    actions = [] if relay is None else [(os.POSIX_SPAWN_DUP2, relay.sink, 2)]
    return os.posix_spawnp(command[0], command, os.environ, file_actions=actions, setpgroup=group, setsigdef=defaults)


def _kill_and_continue(pid: int, number: int) -> bool:
    is_sent = kill(pid, number)
    kill(pid, signal.SIGCONT)  # a stopped process cannot handle a signal
    return is_sent


def _pipe_of(pid: int, fd: int) -> str:
    """Return the identity of the pipe or FIFO that a process has open as `fd`; empty if it is something else."""
    try:
        found = os.stat(f"/proc/{pid}/fd/{fd}")
    except OSError:
        return ""
    return f"{found.st_dev}:{found.st_ino}" if stat.S_ISFIFO(found.st_mode) else ""


def _warn(text: str, labels: list[str]) -> None:
    # The guardian prints warnings itself, because `coord lock` may be dead. The warning is skipped if stderr is not
    # writable, since blocking on a full pipe would keep the lock held.
    if labels and select.select([], [2], [], _POLL_S)[1]:
        more = f" and {len(labels) - _NAMED_MAX} more" if len(labels) > _NAMED_MAX else ""
        _write(2, f"Warning: {text} {', '.join(labels[:_NAMED_MAX])}{more}")


def _write(fd: int, line: str) -> None:
    _write_all(fd, line.encode() + b"\n")


def _write_all(fd: int, data: bytes) -> None:
    while data:
        try:
            data = data[os.write(fd, data) :]
        except BlockingIOError:
            ready([fd], None, select.POLLOUT)
        except OSError:
            return  # Drop the data. Typically, the process that was reading from `fd` has exited.


def _catch_signals() -> int:
    """Install handlers so that signals do nothing but wake up `ready`. Return the read end of the wakeup pipe."""
    woken, waking = os.pipe()
    os.set_blocking(waking, False)
    signal.set_wakeup_fd(waking, warn_on_full_buffer=False)
    for number in (*_IGNORED_SIGNALS, signal.SIGCHLD):
        # Use a no-op handler rather than `SIG_IGN`, which the command would inherit. Signals that were already ignored
        # are left alone, so that they stay ignored for the command.
        if signal.getsignal(number) is not signal.SIG_IGN or number == signal.SIGCHLD:
            signal.signal(number, lambda *_: None)
    return woken


def main(arguments: list[str]) -> None:
    """Run the guardian. `arguments` are `<control> <report> <tail> <deadline> <grace> <awaits> <command> …`.

    The first three are file descriptors: the pipe for instructions from the parent, the pipe for reports to it, and a
    file that receives the last bytes of the command's stderr. If `tail` is -1, nothing is saved, and the command
    inherits this process's stderr. The command gets SIGTERM at `deadline` unless the parent extends it, and SIGKILL
    `grace` seconds later. `awaits` is 1 to wait for the processes that outlive a command that exits with 0.
    """
    control, report, tail = map(int, arguments[:3])
    relay = None if tail < 0 else ErrorRelay(tail)
    for number in (control, report):
        os.set_inheritable(number, False)
    restore_locale()
    if (fence := os.environ.get(FENCE_VARIABLE, "")).startswith(" "):
        os.environ[FENCE_VARIABLE] = f"{os.getsid(0)} {time.clock_gettime(_CLOCK)}{fence}"
    woken = _catch_signals()
    # Get everything that the guardian needs before the command starts. A limit on threads would otherwise end the
    # guardian, and leave the command running.
    job = Job(relay)
    if relay is not None:
        relay.start()
    _write(report, "starting")
    try:
        job.spawn(arguments[6:])
    except OSError as error:
        _write(report, f"failed {error.errno}")
        return
    _write(report, f"began {job.pid}")
    guardian = Guardian(job, control, report, woken, float(arguments[3]), float(arguments[4]), arguments[5] == "1")
    guardian.run()
    job.close()
    guardian.report_end()
    if relay is not None:
        relay.wait_for_writers()


if __name__ == "__main__":
    main(sys.argv[1:])
