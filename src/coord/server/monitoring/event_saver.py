"""The thread that saves a node's log events. A disk that hangs holds up only this thread."""

from __future__ import annotations

import threading
import time
from math import inf
from typing import Final

from coord.disk import Disk
from coord.observe.event_file import ALIVE_S, EventFile
from coord.observe.log import Log
from coord.store.data_directory import EVENTS_NAME, DataDirectory

_LAST_LINES_S: Final = 0.2
"""The last lines tell why the process ends, and take microseconds. A disk that needs longer loses them."""
_SINCE_BOOT: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


class EventSaver:
    """Saves new lines at once, and the time of last life each second."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._file: EventFile | None = None
        self._thread: threading.Thread | None = None
        self._has_lines = threading.Event()
        self._is_stopping = threading.Event()
        self._busy_since = inf

    def start(self, disk: Disk, directory: DataDirectory) -> None:
        """Begin to save in a directory that this process has locked. Raises `RuntimeError` for lack of threads."""
        path = directory.path / EVENTS_NAME
        boot = directory.identity.boot
        if self._file is not None:
            self._file.boot = boot  # S49: a node whose cluster has stopped begins again in the same process
            return
        self._file = file = EventFile(
            disk, path, boot, self._log, time.monotonic, lambda: time.clock_gettime(_SINCE_BOOT)
        )

        def add(event: str, seq: int, line: bytes) -> None:
            file.add(event, seq, line)
            if not self._has_lines.is_set():
                self._has_lines.set()

        self._log.recent.follow(add)
        thread = threading.Thread(target=self._run, args=(file,), name="coord-events", daemon=True)
        thread.start()
        self._thread = thread

    def stop(self) -> None:
        """Let the thread write the last lines, unless it waits for the disk."""
        self._is_stopping.set()
        self._has_lines.set()
        if self._thread is not None:
            self._thread.join(max(_LAST_LINES_S - max(time.monotonic() - self._busy_since, 0), 0))

    def _run(self, file: EventFile) -> None:
        while True:
            self._has_lines.clear()
            is_last = self._is_stopping.is_set()
            self._busy_since = time.monotonic()
            pause_s = file.save()
            self._busy_since = inf
            if is_last:
                file.close()
                return
            # The pause comes only after lines, so that an idle node wakes once a second.
            if self._has_lines.wait(ALIVE_S):
                self._is_stopping.wait(pause_s)
