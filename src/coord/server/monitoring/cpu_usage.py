"""Measures how much of its CPU time a node uses. It can have one CPU, or less if its cgroup has a quota."""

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
"""A quota is given out ten times a second, so a short period would see only bursts."""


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
        # A container may have its own cgroup at the top of the mount, whatever the path says.
        own = Path(path.lstrip("/"))
        for group in (own, *own.parents):
            # Without a quota, version 2 says "max" and version 1 says -1.
            with suppress(OSError, ValueError):
                words = " ".join((root / mount / group / name).read_text() for name in files).split()
                quota_us, period_us = map(int, words)
                if quota_us > 0 and period_us > 0:
                    yield quota_us / period_us


@define
class CpuUsage:
    """Time that the node waits for a CPU does not count. Then its host is full, and other members may be the reason."""

    clock: Callable[[], float] = time.monotonic
    cpu_clock: Callable[[], float] = time.process_time
    quotas: Callable[[], Iterator[float]] = quotas
    _last: tuple[float, float] | None = None
    _share: float = 0.0

    def measure(self) -> float:
        """Return the share since an earlier call, at least a second ago. It is about 1 if the node is saturated."""
        now = self.clock()
        cpu_s = self.cpu_clock()
        if self._last is None:
            self._last = now, cpu_s
        elif (passed_s := now - self._last[0]) >= _PERIOD_S:
            # The quota is read each time, because it can change while the node runs.
            self._share = (cpu_s - self._last[1]) / passed_s / min([1.0, *self.quotas()])
            self._last = now, cpu_s
        return self._share
