"""Loads a module when one of its names is first used, so that a command pays only for the calls that it makes."""

from __future__ import annotations

from importlib import import_module
from typing import Any, Final

from coord.transport.websocket import library

_NAMES: Final[list[str]] = []


class LazyModule:
    """Stands for a module. `importlib.util.LazyLoader` does the same, but is not safe for threads in Python 3.11."""

    def __init__(self, name: str) -> None:
        self.__name__ = name
        _NAMES.append(name)

    def __getattr__(self, name: str) -> Any:
        return getattr(import_module(self.__name__), name)


def load_all() -> None:
    """Load now what a command loads late. Do so for a program, before it connects.

    Later, it may have no file descriptor left, or fork in the middle of an import. A write would then be done, and
    its call would fail for lack of the response's class.
    """
    library.load()
    for name in _NAMES:
        import_module(name)
