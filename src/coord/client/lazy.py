"""Loads a module when one of its names is first used, so that a command pays only for the calls that it makes."""

from __future__ import annotations

from importlib import import_module
from types import ModuleType
from typing import Any, Final

from coord.transport.websocket import library

_ALL: Final[list[LazyModule]] = []
_is_eager = False


class LazyModule:
    """A proxy that imports a module when one of its attributes is first accessed.

    `importlib.util.LazyLoader` does the same, but is not thread-safe in Python 3.11.
    """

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
    """Import all lazy modules now. This is done before a program connects; only coord's own commands stay lazy.

    A later import could fail: the program may have run out of file descriptors, fork in the middle of the import, or be
    shutting down. A write could then be applied while its call fails, because the response class cannot be loaded.
    """
    global _is_eager  # noqa: PLW0603
    _is_eager = True
    library.load()
    for module in _ALL:
        module._load()
