"""Runs a program, and makes each of its syncs take longer. It needs Linux 5.19, and no privileges.

    python bench/harness/slow_disk.py MILLISECONDS PROGRAM [ARGUMENT…]

A seccomp filter reports each sync to a child process, which lets it go on after the delay (`seccomp_unotify(2)`).
Syncs of several threads wait side by side. Other system calls are not stopped. The program keeps this process's id.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress

SYSTEM_CALLS = {
    "x86_64": {"seccomp": 317, "fsync": 74, "fdatasync": 75, "msync": 26, "pwritev2": 328},
    "aarch64": {"seccomp": 277, "fsync": 82, "fdatasync": 83, "msync": 227, "pwritev2": 287},
}
PIDFD_OPEN = 434
RWF_DSYNC = 2
RWF_SYNC = 4
"""A Python that was built for an old C library lacks these, as that of conda-forge does."""
PR_SET_TIMERSLACK = 29
PR_SET_NO_NEW_PRIVS = 38
SET_MODE_FILTER = 1
SPEC_ALLOW = 4
NEW_LISTENER = 8
WAIT_KILLABLE_RECV = 32
LOAD = 0x20
JUMP_IF_EQUAL = 0x15
JUMP_IF_SET = 0x45
RETURN = 0x06
NUMBER_OFFSET = 0
SIXTH_ARGUMENT_OFFSET = 56
RET_ALLOW = 0x7FFF0000
RET_USER_NOTIF = 0x7FC00000
NOTIF_RECV = 0xC0502100
NOTIF_SEND = 0xC0182101
NOTIFICATION_BYTES = 80
FLAG_CONTINUE = 1

libc = ctypes.CDLL(None, use_errno=True)


def report_syncs() -> int:
    """Install the filter in this process, and return the descriptor that reports the syncs."""
    calls = SYSTEM_CALLS[os.uname().machine]
    # Each row has the operation, how many rows it skips if true and if false, and the operand.
    rows = [
        (LOAD, 0, 0, NUMBER_OFFSET),
        (JUMP_IF_EQUAL, 5, 0, calls["fsync"]),
        (JUMP_IF_EQUAL, 4, 0, calls["fdatasync"]),
        (JUMP_IF_EQUAL, 3, 0, calls["msync"]),
        (JUMP_IF_EQUAL, 0, 3, calls["pwritev2"]),
        (LOAD, 0, 0, SIXTH_ARGUMENT_OFFSET),
        (JUMP_IF_SET, 0, 1, RWF_DSYNC | RWF_SYNC),
        (RETURN, 0, 0, RET_USER_NOTIF),
        (RETURN, 0, 0, RET_ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *row) for row in rows))
    program = struct.pack("HP", len(rows), ctypes.addressof(code))
    libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    # Without the first flag some kernels slow the whole program down. Without the last, a signal repeats the delay.
    flags = SPEC_ALLOW | NEW_LISTENER | WAIT_KILLABLE_RECV
    listener: int = libc.syscall(calls["seccomp"], SET_MODE_FILTER, flags, program)
    if listener < 0:
        sys.exit(f"cannot delay syncs: {os.strerror(ctypes.get_errno())}; use Linux 5.19 or later, and allow seccomp")
    return listener


def delay_syncs(listener: int, delay_s: float, program: int) -> None:
    """Let each sync go on after the delay, until the process with the descriptor `program` has ended."""
    libc.prctl(PR_SET_TIMERSLACK, 1, 0, 0, 0)
    waiting: deque[tuple[float, bytes]] = deque()
    while True:
        wait_s = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
        readable = select.select([listener, program], [], [], wait_s)[0]
        if program in readable:
            return
        # The kernel forgets a sync whose thread was interrupted or killed.
        with suppress(FileNotFoundError):
            if readable:
                due = time.monotonic() + delay_s
                waiting.append((due, fcntl.ioctl(listener, NOTIF_RECV, bytes(NOTIFICATION_BYTES))))
            else:
                fcntl.ioctl(listener, NOTIF_SEND, struct.pack("8sqiI", waiting.popleft()[1], 0, 0, FLAG_CONTINUE))


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    delay_s = float(sys.argv[1]) / 1000
    command = sys.argv[2:]
    listener = report_syncs()
    program = libc.syscall(PIDFD_OPEN, os.getpid(), 0)
    if os.fork():
        os.execvp(command[0], command)
    delay_syncs(listener, delay_s, program)


if __name__ == "__main__":
    main()
