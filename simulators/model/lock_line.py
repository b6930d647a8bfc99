"""What a node answers to a `lock-wait`, in the simplest way, for the fake nodes that stand in for real ones."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from coord.protocol.locks import LockState, LockWait, contender_key, prefix_of, rivals_of


def lock_state(select: Callable[[bytes, bytes], list[list[Any]]], wait: LockWait) -> LockState:
    """Return a contender's place in its line. `select` returns the pairs of an interval, as on the wire."""
    own = prefix_of(wait.key)
    rivals = rivals_of(own, wait.kind)
    line = [
        (key, created)
        for prefix in {own, *rivals}
        for key, created, _, _, lease, *_ in select(prefix, prefix[:-1] + b"0")
        if lease and key == contender_key(prefix, lease)
    ]
    if (wait.key, wait.create_revision) not in line:
        return LockState.ABSENT
    if sum(created < wait.create_revision and prefix_of(key) in rivals for key, created in line) < wait.permits:
        return LockState.OWNED
    return LockState.BEHIND if wait.tries_once else LockState.QUEUED
