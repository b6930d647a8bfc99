"""The thread that saves a node's log events to its data directory. A hung disk blocks only this thread."""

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
"""How long an exiting process waits for its last log lines to be saved. They say why it exits, and normally take
microseconds to write. On a disk that needs longer, they are lost."""
_SINCE_BOOT: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


class EventSaver:
    """Saves new log lines to disk promptly, and an "I am still alive" timestamp every second, on a thread."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._file: EventFile | None = None
        self._thread: threading.Thread | None = None
        self._has_lines = threading.Event()
        self._is_stopping = threading.Event()
        self._busy_since = inf

    def start(self, disk: Disk, directory: DataDirectory) -> None:
        """Start saving to the data directory, which this process must have locked.

        Raises `RuntimeError` if no thread can be started.
        """
        path = directory.path / EVENTS_NAME
        boot = directory.identity.boot
        if self._file is not None:
            # The saver is already running, so only update the number of the node's current start. This happens when a
            # node whose cluster was replaced by another restarts within the same process (S49).
            self._file.boot = boot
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
        """Stop the thread, and wait briefly for it to write the last lines, unless it is stuck on the disk."""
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
            # Apply the rate-limiting pause only when there are new lines, so that an idle node wakes up just once a
            # second.
            if self._has_lines.wait(ALIVE_S):
                self._is_stopping.wait(pause_s)
