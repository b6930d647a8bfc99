"""Loads a module when one of its names is first used, so that a command pays only for the calls that it makes."""

from __future__ import annotations

from importlib import import_module
from types import ModuleType
from typing import Any, Final

from coord.transport.websocket import library

_ALL: Final[list[LazyModule]] = []
_is_eager = False


class LazyModule:
    """Stands for a module. `importlib.util.LazyLoader` does the same, but is not safe for threads in Python 3.11."""

    def __init__(self, name: str) -> None:
        self.__name__ = name
        self._module = import_module(name) if _is_eager else None
        _ALL.append(self)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._load(), name)

    def _load(self) -> ModuleType:
        if self._module is None:
            self._module = import_module(self.__name__)
        return self._module


def load_all() -> None:
    """Load now what a command loads late. Do so for a program, before it connects.

    Later, it may have no file descriptor left, fork in the middle of an import, or be ending. A write would then be
    done, and its call would fail for lack of the response's class.
    """
    global _is_eager  # noqa: PLW0603
    _is_eager = True
    library.load()
    for module in _ALL:
        module._load()
