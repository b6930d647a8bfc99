"""Scales slices and thresholds down to the small data of a simulation, and lets slices take virtual time."""

from __future__ import annotations

import importlib
import pkgutil
import random
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache, partial, wraps
from types import ModuleType
from unittest.mock import patch

import trio

import coord
from coord.limits import KIB
from coord.node.core.loop import Loop, Step, Turn
from coord.raft.options import RaftOptions

_OTHERS = ("WATCH_REVISION_RECORDS_MAX", "WATCH_CATCH_UP_REVISIONS")
"""Sizes with the same effect, and another name."""
THRESHOLDS = {
    "APPEND_BYTES_MAX": (KIB, 8 * KIB),
    "COMPACTION_FLUSH_RECORDS": (5, 50),
    "FLUSH_BYTES": (2 * KIB, 8 * KIB),
    "FLUSH_DUE_BYTES": (KIB, 8 * KIB),
    "INFLIGHT_MESSAGES_MAX": (8, 16),
    "LEASES_CHECKPOINTED_PER_ENTRY": (1, 3),
    "LEASES_EXPIRED_PER_ENTRY": (1, 3),
    "LEASES_PER_TICK": (10, 50),
    "OVERLAY_BYTES_MAX": (32 * KIB, 128 * KIB),
    "SNAPSHOT_CHUNK_BYTES": (2 * KIB, 64 * KIB),
    "STORE_SYNC_ENTRIES_MAX": (10, 100),
    "WATCH_INBOX_REVISIONS_MAX": (2, 8),
}
"""Constants of `coord.limits` that no run would reach, with the values to draw from."""
_PASSES_AWAKE_MAX = 10_000
_TURN_TIMES = ("TURN_BUDGET_S", "COMPACTION_TURN_S")


@contextmanager
def small_slices(randomness: random.Random) -> Iterator[None]:
    """Draw a new size for each slice in coord. It is found by its name: an integer constant with `SLICE` in it."""
    seed = randomness.getrandbits(64)
    with ExitStack() as patches:
        for module in _modules():
            for name, value in tuple(vars(module).items()):
                if ("SLICE" in name or name in _OTHERS) and type(value) is int:
                    # Modules that share a constant get the same size.
                    size = random.Random(f"{seed} {name}").choice((2, 3, 7, 20))
                    patches.enter_context(patch.object(module, name, size * 32 if name.endswith("BYTES") else size))
        yield


@contextmanager
def small_thresholds(randomness: random.Random) -> Iterator[None]:
    """Draw a value for each of `THRESHOLDS`."""
    seed = randomness.getrandbits(64)
    drawn = {name: random.Random(f"{seed} {name}").choice(values) for name, values in THRESHOLDS.items()}
    # Raft's defaults were bound when it was imported.
    raft = partial(
        RaftOptions, inflight_messages=drawn["INFLIGHT_MESSAGES_MAX"], append_bytes_max=drawn["APPEND_BYTES_MAX"]
    )
    with _constants(drawn), patch("coord.node.compose.RaftOptions", raft):
        yield


@contextmanager
def timed_slices(slice_s: float) -> Iterator[None]:
    """Let each turn of a node end after one slice, which takes `slice_s` of virtual time."""
    with _constants(dict.fromkeys(_TURN_TIMES, 0.0)), patch("coord.node.compose.Loop", partial(_TimedLoop, slice_s)):
        yield


class _TimedLoop(Loop):
    """Sleeps after each pass in which a turn has stopped early. Messages and ticks arrive meanwhile."""

    def __init__(self, slice_s: float, clock: Callable[[], float], on_stall: Callable[[str, float], None]) -> None:
        super().__init__(clock, on_stall)
        self._slice_s = slice_s
        self._has_more = False
        self._slept_at_pass = 0

    def wake_for_requests(self) -> None:
        # Virtual time would stand still. A real node would take a whole CPU.
        assert self.passes - self._slept_at_pass < _PASSES_AWAKE_MAX, "a turn wakes the loop for ever"
        super().wake_for_requests()

    async def run(self, steps: Sequence[Step], is_steady: Callable[[], bool]) -> None:
        await super().run([(inbox, self._observed(turn)) for inbox, turn in steps], is_steady)

    def _observed(self, turn: Turn) -> Turn:
        @wraps(turn)
        def observed() -> bool:
            if has_more := turn():
                self._has_more = True
            return has_more

        return observed

    def run_pass(self) -> None:
        self._has_more = False
        super().run_pass()
        if self._has_more:
            self._is_dirty = False

    async def _sleep(self) -> None:
        self._slept_at_pass = self.passes
        if self._has_more:
            await trio.sleep(self._slice_s)
        else:
            await super()._sleep()


@contextmanager
def _constants(values: Mapping[str, float]) -> Iterator[None]:
    with ExitStack() as patches:
        for name, value in values.items():
            users = [module for module in _modules() if name in vars(module)]
            assert users, f"coord has no {name} any more"
            for module in users:
                patches.enter_context(patch.object(module, name, value))
        yield


def _modules() -> list[ModuleType]:
    _import_all()
    return [module for name, module in sys.modules.items() if name.startswith("coord.")]


@cache
def _import_all() -> None:
    """A module that was imported during a run would keep a small size forever."""
    for module in pkgutil.walk_packages(coord.__path__, "coord."):
        if module.name.split(".")[1] in ("etcd", "mvcc", "node", "store"):
            importlib.import_module(module.name)
