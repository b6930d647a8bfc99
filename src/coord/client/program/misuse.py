"""Errors for programs that use an object in the wrong way; each names the right way."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn


def refuse_another_run() -> NoReturn:
    """Raise `RuntimeError` because the client belongs to another run of an event loop."""
    raise RuntimeError(
        "this client belongs to another trio.run or asyncio.run: connect in each one, or have this one called "
        "there (trio.from_thread.run, asyncio.run_coroutine_threadsafe)"
    )


def true_with_warning(remedy: str) -> bool:
    """Return True, for the `__bool__` of an object that a program may take for a "no"."""
    warnings.warn(f"this object is always true: {remedy}, or test `is not None`", RuntimeWarning, stacklevel=3)
    return True


class EnteredAsync:
    """Refuses a plain `with`, `await` and a plain `for`, and names the right way."""

    usage: ClassVar[str]

    def __enter__(self) -> NoReturn:
        self._refuse("a plain `with`")

    def __exit__(self, *_: object) -> None:
        """Python looks this method up before it enters."""

    def __await__(self) -> NoReturn:
        self._refuse("`await`")

    def __iter__(self) -> NoReturn:
        self._refuse("a plain `for`")

    def __aiter__(self) -> Any:
        self._refuse("`async for`")

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            raise AttributeError(f"{name!r} cannot be used before the block is entered: write `{self.usage}`")

    def _refuse(self, way: str) -> NoReturn:
        raise TypeError(f"this cannot be used with {way}: write `{self.usage}`")
