"""Measures what fraction of its available CPU time a node uses.

A node can use one CPU, or less if its cgroup has a quota.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from attrs import define

_PERIOD_S: Final = 1.0
"""The minimum period over which CPU usage is measured. A cgroup's quota is refilled ten times a second, so a shorter
period would see only bursts."""


def quotas(root: Path = Path("/")) -> Iterator[float]:
    """Yield the quotas of this process's cgroup and of those above it, in CPUs."""
    try:
        text = os.fsdecode((root / "proc/self/cgroup").read_bytes())
    except OSError:
        return
    for controllers, path in re.findall(r"^\d+:([^:\n]*):(.*)$", text, re.MULTILINE):
        if not controllers:
            mount = "sys/fs/cgroup"
            files = ["cpu.max"]
        elif "cpu" in controllers.split(","):
            mount = "sys/fs/cgroup/cpu"
            files = ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
        else:
            continue
        # Check all ancestors up to the root. Inside a container, the process's own cgroup may be mounted at the root,
        # whatever path `/proc` reports.
        own = Path(path.lstrip("/"))
        for group in (own, *own.parents):
            # Without a quota, cgroup v2 has "max", which raises `ValueError` here, and cgroup v1 has -1.
            with suppress(OSError, ValueError):
                words = " ".join((root / mount / group / name).read_text() for name in files).split()
                quota_us, period_us = map(int, words)
                if quota_us > 0 and period_us > 0:
                    yield quota_us / period_us


@define
class CpuUsage:
    """Measures the CPU time that the process uses, as a fraction of what it is allowed to use.

    Time spent waiting for a CPU does not count. That would mean that the host is overloaded, possibly by other members,
    and not that this node is.
    """

    clock: Callable[[], float] = time.monotonic
    cpu_clock: Callable[[], float] = time.process_time
    quotas: Callable[[], Iterator[float]] = quotas
    _last: tuple[float, float] | None = None
    _share: float = 0.0

    def measure(self) -> float:
        """Return the fraction of its available CPU time that the node used in the last measured period.

        The value is updated at most once a second, and is about 1 if the node is saturated.
        """
        now = self.clock()
        cpu_s = self.cpu_clock()
        if self._last is None:
            self._last = now, cpu_s
        elif (passed_s := now - self._last[0]) >= _PERIOD_S:
            # The quota is read each time, because it can change while the node runs.
            self._share = (cpu_s - self._last[1]) / passed_s / min([1.0, *self.quotas()])
            self._last = now, cpu_s
        return self._share
