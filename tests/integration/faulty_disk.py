"""Runs the command `python -m coord …` that follows a directory. Files there make its disk `slow`, `hung` or `full`.

The file `slow` may hold the seconds that each sync takes longer.
A write that meets such a fault leaves the file `noticed`. LMDB's own writes can be slow or hang, but do not fail.
With `remote`, syncs take no time until the disk is `hung`. Then stderr and questions to the file system hang too.
"""

from __future__ import annotations

import errno
import os
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from coord.cli.main import main
from coord.disk import RealDisk
from coord.server import root_reset
from coord.store.lmdb.engine import LmdbEngine
from coord.transport.tls import context

if __name__ == "__main__":
    directory = Path(sys.argv[1])
    write = os.pwritev
    free_bytes = RealDisk.free_bytes

    def has(fault: str) -> bool:
        is_there = (directory / fault).exists()
        if is_there and threading.current_thread().name != "coord-events":  # it writes each second
            (directory / "noticed").touch()
        return is_there

    def slow_s() -> float:
        try:
            return float((directory / "slow").read_text() or 1.2)
        except FileNotFoundError:
            return 0.0

    def delayed(call: Callable[..., Any]) -> Callable[..., Any]:
        def wait_and_call(*arguments: Any, **named: Any) -> Any:
            if has("slow"):
                time.sleep(slow_s())
            while has("hung"):
                time.sleep(0.1)
            return call(*arguments, **named)

        return wait_and_call

    def write_unless_full(*arguments: Any) -> int:
        if has("full"):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write(*arguments[: 3 if is_remote else None])

    is_remote = (directory / "remote").exists()
    if is_remote:
        os.statvfs = delayed(os.statvfs)
        os.write = delayed(os.write)
        root_reset._read = delayed(root_reset._read)
        context._stamp = delayed(context._stamp)

    os.pwritev = delayed(write_unless_full)
    os.fsync = delayed(os.fsync)
    LmdbEngine.commit = delayed(LmdbEngine.commit)
    RealDisk.free_bytes = lambda disk, path: 0 if has("full") else free_bytes(disk, path)
    sys.exit(main(sys.argv[5:]))
