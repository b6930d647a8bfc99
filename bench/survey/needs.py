"""The programs and libraries that rows and peers need, and how to install them."""

from __future__ import annotations

import importlib.util
import shutil
import sys
from collections.abc import Callable

from harness import sides
from harness.context import Redis, ZooKeeper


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
