"""What the loads of the benches share: their options, their keys, and their report."""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterable
from typing import Any

from attrs import define, field


@define(eq=False)
class Cycles:
    """What was done, and how long each operation took, in seconds."""

    took_s: list[float] = field(factory=list)
    began: float = field(factory=time.perf_counter)
    spent_s: float = field(factory=time.process_time)
    """The CPU time until now, for starting and connecting. It is not counted."""
    elapsed_s: float = 0.0
    errors: int = 0
    gap_s: float = 0.0
    """The longest time between two acknowledged writes."""
    operations: int = 0
    """The number of operations, if `took_s` does not have each."""

    def start(self) -> None:
        """Count from now on."""
        self.began = time.perf_counter()
        self.spent_s = time.process_time()

    def done(self, took_s: float) -> None:
        self.took_s.append(took_s)
        self.elapsed_s = time.perf_counter() - self.began

    def report(self) -> dict[str, Any]:
        cpu_s = time.process_time() - self.spent_s
        ordered = sorted(self.took_s) or [0.0]
        done = self.operations or len(self.took_s)
        return {
            "operations": done,
            "seconds": self.elapsed_s,
            "ops_per_s": done / self.elapsed_s if self.elapsed_s else 0.0,
            "p50_ms": ordered[len(ordered) // 2] * 1e3,
            "p99_ms": ordered[len(ordered) * 99 // 100] * 1e3,
            "max_ms": ordered[-1] * 1e3,
            "errors": self.errors,
            "cpu_s": cpu_s,
            "gap_ms": self.gap_s * 1e3,
        }


def key(number: int) -> bytes:
    return b"%08d" % number


def arguments(description: str | None, modes: Iterable[str]) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--endpoints", default="127.0.0.1:7379", help="host:port,…; connections are spread over them")
    parser.add_argument("--mode", choices=list(modes), default="put")
    parser.add_argument("--conns", type=int, default=1, help="connections")
    parser.add_argument("--clients", type=int, default=1, help="callers, contenders or watchers")
    parser.add_argument("--seconds", type=float, default=5.0, help="how long to run")
    parser.add_argument("--warm-up", type=float, default=0.0, help="seconds before those, which do not count")
    parser.add_argument("--total", type=int, default=5_000, help="puts of watch")
    parser.add_argument("--keys", type=int, default=100_000, help="size of the key space")
    parser.add_argument("--value-bytes", type=int, default=256, help="size of a value")
    return parser
