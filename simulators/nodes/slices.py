"""Makes the slices of long work tiny, so that the small data of a simulation need many, with faults in between."""

from __future__ import annotations

import importlib
import pkgutil
import random
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from unittest.mock import patch

import coord

_OTHERS = ("WATCH_REVISION_RECORDS_MAX", "WATCH_CATCH_UP_REVISIONS")
"""Sizes with the same effect, and another name."""


@contextmanager
def small_slices(randomness: random.Random) -> Iterator[None]:
    """Draw a new size for each slice in coord. It is found by its name: an integer constant with `SLICE` in it."""
    _import_all()
    seed = randomness.getrandbits(64)
    with ExitStack() as patches:
        for module in [module for name, module in sys.modules.items() if name.startswith("coord.")]:
            for name, value in tuple(vars(module).items()):
                if ("SLICE" in name or name in _OTHERS) and type(value) is int:
                    # Modules that share a constant get the same size.
                    size = random.Random(f"{seed} {name}").choice((2, 3, 7, 20))
                    patches.enter_context(patch.object(module, name, size * 32 if name.endswith("BYTES") else size))
        yield


@cache
def _import_all() -> None:
    """A module that was imported during a run would keep a small size forever."""
    for module in pkgutil.walk_packages(coord.__path__, "coord."):
        if module.name.split(".")[1] in ("etcd", "mvcc", "node", "store"):
            importlib.import_module(module.name)
