"""Loads a module when one of its names is first used, so that a short program pays only for the calls that it makes."""

from __future__ import annotations

from importlib import import_module
from typing import Any


class LazyModule:
    """Stands for a module. `importlib.util.LazyLoader` does the same, but is not safe for threads in Python 3.11."""

    def __init__(self, name: str) -> None:
        self.__name__ = name

    def __getattr__(self, name: str) -> Any:
        return getattr(import_module(self.__name__), name)
