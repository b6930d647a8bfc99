"""The guardian of `coord lock`: a process that runs the command, and ends it when the lock may be lost.

It is a separate process because `coord lock` can end nothing once it is killed, or stopped for longer than its TTL. The
pipe shows that `coord lock` has gone, and the clock that no renewal was acknowledged in time. The guardian is the
parent of the command, so the id of the process group that it kills cannot have been reused.

It is started as a script, by its path and without site-packages. It imports only built-in modules, so it starts within
milliseconds and stays small.

The control pipe brings lines: `until <deadline>`, `signal <number>`, `lost`. The report pipe takes lines: `began <pid>`
or `failed <errno>`, and then `ended <exit code> <1 if the group was terminated>`.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time

# S24: counted as the lease is, the time while the machine was suspended included.
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_POLL_S = 0.25
"""`select` does not count that time, so the clock is checked this often."""
_POLL_MIN_S = 0.01
"""Far below the margin of a lease, but no busy loop."""
_IGNORED_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP, signal.SIGTTOU)
"""What a terminal, or whoever ends all processes of a user's session, sends to the guardian too."""


class Guardian:
    """Runs one command in its own process group.

    The group gets SIGTERM at `deadline`, or when the control pipe closes, and SIGKILL `grace_s` later.
    """

    def __init__(self, control: int, report: int, deadline: float, grace_s: float) -> None:
        self._control = control
        self._report = report
        self._deadline = deadline
        self._grace_s = grace_s
        self._kill_at: float | None = None
        self._is_orphan = False
        """`coord lock` has gone."""
        self._group = 0
        self._received = b""

    def run(self, command: list[str]) -> None:
        """Run the command to its end."""
        woken = self._catch_signals()
        try:
            self._group = os.posix_spawnp(
                command[0],
                command,
                os.environ,
                file_actions=[(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)],
                setpgroup=0,
                # Python ignores these, and the command would inherit that.
                setsigdef=[signal.SIGPIPE, signal.SIGXFSZ],
            )
        except OSError as error:
            self._send_report(f"failed {error.errno}")
            return
        self._send_report(f"began {self._group}")
        while not self._has_ended():
            self._enforce_deadline()
            waiting = [woken] if self._is_orphan else [woken, self._control]
            ready, _, _ = select.select(waiting, [], [], self._select_timeout_s())
            if woken in ready:
                os.read(woken, 4096)
            if self._control in ready:
                self._read_control(os.read(self._control, 4096))
        self._end_group()

    def _catch_signals(self) -> int:
        """Make signals only wake `select`. Return the wakeup pipe."""
        woken, waking = os.pipe()
        os.set_blocking(waking, False)
        signal.set_wakeup_fd(waking, warn_on_full_buffer=False)
        for number in (*_IGNORED_SIGNALS, signal.SIGCHLD):
            # By a handler, which the command does not inherit; what was ignored before stays so for the command.
            if signal.getsignal(number) is not signal.SIG_IGN or number == signal.SIGCHLD:
                signal.signal(number, lambda *_: None)
        return woken

    def _enforce_deadline(self) -> None:
        now = time.clock_gettime(_CLOCK)
        if self._kill_at is None:
            if now >= self._deadline:
                self._terminate()
        elif now >= self._kill_at:
            self._kill(signal.SIGKILL)

    def _select_timeout_s(self) -> float:
        until = self._deadline if self._kill_at is None else self._kill_at
        return min(max(until - time.clock_gettime(_CLOCK), _POLL_MIN_S), _POLL_S)

    def _read_control(self, data: bytes) -> None:
        if not data:
            self._is_orphan = True
            self._terminate()
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            word, _, text = line.partition(b" ")
            if word == b"until":
                self._deadline = float(text)
            elif word == b"signal":
                self._kill(int(text))
            else:
                self._terminate()

    def _terminate(self) -> None:
        if self._kill_at is None:
            self._kill_at = time.clock_gettime(_CLOCK) + self._grace_s
            self._kill(signal.SIGTERM)
            # A stopped process cannot handle the SIGTERM.
            self._kill(signal.SIGCONT)

    def _kill(self, number: int) -> bool:
        """Send a signal to the group. Return False if the group is empty."""
        try:
            os.killpg(self._group, number)
        except (ProcessLookupError, PermissionError):
            return False
        return True

    def _has_ended(self) -> bool:
        # Not reaped: as long as it is a zombie, its pid, which is the group's id, is not reused.
        return os.waitid(os.P_PID, self._group, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    def _end_group(self) -> None:
        """Terminate the rest of the group before the report: the lock is released only when nobody works under it."""
        was_terminated = self._kill_at is not None
        self._terminate()
        _, status = os.waitpid(self._group, 0)
        while self._is_group_alive():
            self._enforce_deadline()
            time.sleep(_POLL_MIN_S)
        self._send_report(f"ended {os.waitstatus_to_exitcode(status)} {int(was_terminated)}")

    def _is_group_alive(self) -> bool:
        """Return True if a process of the group still runs.

        An orphan that has ended stays in the group as a zombie until its new parent reaps it, and a container's first
        process may never do so. Where the system does not show zombies as such, every process counts.
        """
        if not self._kill(0):
            return False
        states = _states_of(self._group)
        return not states or any(state not in b"ZX" for state in states)

    def _send_report(self, line: str) -> None:
        try:
            os.write(self._report, line.encode() + b"\n")
        except BrokenPipeError:
            return  # `coord lock` has gone, which is why the group ends


def _states_of(group: int) -> list[bytes]:
    """Return the state letter of each process of a group, from Linux's /proc. Empty on other systems."""
    states = []
    for name in os.listdir("/proc") if os.access("/proc/self/stat", os.R_OK) else ():  # noqa: PTH208  # see above
        if name.isdigit():
            try:
                file = os.open(f"/proc/{name}/stat", os.O_RDONLY)
            except OSError:
                continue  # gone meanwhile
            try:
                # Behind the name of the command, which may hold any character.
                state, _, its_group, *_ = os.read(file, 4096).rpartition(b")")[2].split()
            except (OSError, ValueError):
                continue
            finally:
                os.close(file)
            if int(its_group) == group:
                states.append(state)
    return states


def main(arguments: list[str]) -> None:
    """Run with `<control> <report> <deadline> <grace> <command> …`. The first two are file descriptors."""
    control, report = int(arguments[0]), int(arguments[1])
    for number in (control, report):
        os.set_inheritable(number, False)
    Guardian(control, report, float(arguments[2]), float(arguments[3])).run(arguments[4:])


if __name__ == "__main__":
    main(sys.argv[1:])
