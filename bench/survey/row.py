"""A row, its samples, and the programs that rows and peers need."""

from __future__ import annotations

import asyncio
import importlib.util
import shutil
import sys
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from attrs import field, frozen

from harness import sides
from harness.context import Redis, ZooKeeper

if TYPE_CHECKING:
    from survey.stage import Stage

COORD = "coord"
EARLIER = "earlier"
"""The two sides that are no peers."""

Work = Callable[["Stage", int], Coroutine[Any, Any, None] | None]


@frozen
class Sample:
    """What one line of a row has cost one side, at one size."""

    row: str
    line: str
    size: int
    side: str
    client_s: float
    server_s: float
    requests: float
    sent_mb: float
    wall_s: float

    @property
    def cpu_s(self) -> float:
        return self.client_s + self.server_s


@frozen
class Row:
    """A function that times some lines on coord, and functions that time lines of the same names on peers."""

    work: Work
    sizes: tuple[int, int]
    needs: tuple[str, ...]
    peers: dict[str, Work] = field(factory=dict)

    @property
    def name(self) -> str:
        return self.work.__name__.replace("_", "-")

    @property
    def about(self) -> str:
        return " ".join((self.work.__doc__ or "").split())

    def peer(self, name: str) -> Callable[[Work], Work]:
        """Return a decorator that adds the work of a peer."""
        return lambda work: self.peers.setdefault(name, work)

    def run(self, side: str, stage: Stage, size: int) -> None:
        if coroutine := self.peers.get(side, self.work)(stage, size):
            asyncio.run(coroutine)


def row(small: int, large: int, *, needs: tuple[str, ...] = ()) -> Callable[[Work], Row]:
    """Return a decorator that makes a row of a function. Its docstring says what the size n counts."""
    return lambda work: Row(work, (small, large), needs)


def _program(name: str, advice: str) -> str:
    return "" if shutil.which(name) else advice


def _library(name: str) -> str:
    return "" if importlib.util.find_spec(name) else f"{sys.executable} -m pip install {name}"


_CHECKS: dict[str, Callable[[], list[str]]] = {
    "curl": lambda: [_program("curl", "apt-get install curl")],
    "etcd": lambda: [_program("etcd", "apt-get install etcd-server"), missing("etcdctl"), _library("aetcd")],
    "etcdctl": lambda: [_program("etcdctl", "apt-get install etcd-client")],
    "go": lambda: [sides.missing()],
    "redis": lambda: [Redis.missing(), _library("redis")],
    "weed": lambda: [_program("weed", "SeaweedFS's weed on the PATH (conda-forge's seaweedfs)"), _library("obstore")],
    "zookeeper": lambda: [ZooKeeper.missing()],
}


def missing(*needs: str) -> str:
    """Return how to install those of these programs and peers that are missing, or an empty string."""
    return "; ".join(advice for need in needs for advice in _CHECKS[need]() if advice)
