"""The standard process metrics, as every Prometheus client library exports them."""

from __future__ import annotations

import os
import resource
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.text.prometheus import single_value

_PROC: Final = Path("/proc/self")
_START_FIELD: Final = 19
_VIRTUAL_FIELD: Final = 20
_RESIDENT_FIELD: Final = 21
"""The index of the resident memory size among the fields of /proc/self/stat that follow the command name.
`_START_FIELD` and `_VIRTUAL_FIELD` are the indexes of the start time and the virtual memory size."""

PROCESS_FIGURES: Final = {
    "process_cpu_seconds_total": ("counter", "CPU time that the node has used."),
    "process_max_fds": ("gauge", "Maximum number of open file descriptors for the node."),
    "process_open_fds": ("gauge", "Open file descriptors."),
    "process_resident_memory_bytes": ("gauge", "Resident memory, including memory-mapped parts of the store's file."),
    "process_virtual_memory_bytes": ("gauge", "Virtual memory size of the process."),
    "process_start_time_seconds": ("gauge", "Start time of the process, in Unix time."),
}
"""The Prometheus type and help text of each process metric."""


def render_process() -> str:
    """Return the process metrics (CPU time, memory, file descriptors) in Prometheus' text format.

    The figures that come from `/proc` exist only on Linux, and are omitted if no file descriptor is free to read them.
    """
    used = resource.getrusage(resource.RUSAGE_SELF)
    figures: dict[str, float] = {
        "process_cpu_seconds_total": used.ru_utime + used.ru_stime,
        "process_max_fds": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
    }
    with suppress(OSError):
        # The command name is in parentheses and may contain any character, so the fields are parsed from after the last
        # closing parenthesis.
        stat = _PROC.joinpath("stat").read_text().rpartition(")")[2].split()
        since_boot_s = time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
        age_s = since_boot_s - int(stat[_START_FIELD]) / os.sysconf("SC_CLK_TCK")
        figures |= {
            "process_start_time_seconds": round(time.time() - age_s, 2),
            "process_virtual_memory_bytes": int(stat[_VIRTUAL_FIELD]),
            "process_resident_memory_bytes": int(stat[_RESIDENT_FIELD]) * resource.getpagesize(),
            "process_open_fds": len(list(_PROC.joinpath("fd").iterdir())),
        }
    return "".join(single_value(name, *PROCESS_FIGURES[name], value) for name, value in figures.items())
