"""Errors for programs that misuse the client's objects. Each message explains the correct use."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn


def refuse_another_run() -> NoReturn:
    """Raise `RuntimeError` because the client belongs to another run of an event loop."""
    raise RuntimeError(
        "this client was created in another event loop (another trio.run or asyncio.run): connect separately in each "
        "loop, or run the call in the client's loop with trio.from_thread.run or asyncio.run_coroutine_threadsafe"
    )


def require_exactly_once(exactly_once: bool) -> None:
    """Raise `ValueError` if the client was made with `exactly_once=False`, which is unsafe for sessions and locks."""
    if not exactly_once:
        raise ValueError(
            "a session needs a client with exactly_once=True, because otherwise a delayed write could undo a lock"
        )


def refuse_truth(remedy: str) -> bool:
    """Raise `TypeError`. This is for the `__bool__` of an object that looks like an answer, but has asked nothing."""
    raise TypeError(f"this object cannot be used as a condition: {remedy}, or test `is not None`")


def if_forgotten(one: object, call: Callable[..., object], *arguments: object) -> weakref.finalize[..., Any]:
    """Arrange for `call` to run when the object `one` is garbage-collected, but not at the program's exit.

    Detach the returned finalizer to cancel this.
    """
    finalizer = weakref.finalize(one, call, *arguments)
    finalizer.atexit = False
    return finalizer


class Unpicklable:
    """Base class that refuses to be pickled, with a helpful error.

    Objects that need their client, such as sessions and watches, refer to an instance of it, so pickling them gives
    that error.
    """

    __slots__ = ()

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "this object belongs to its client's process, and cannot be pickled: pass the endpoints, or a client from "
            "connect_sync(), to the other process, and create the object in that process"
        )


class EnteredAsync:
    """Base class for objects that need `async with`. Any other use raises an error that shows the correct one."""

    usage: ClassVar[str]

    def __enter__(self) -> NoReturn:
        self._refuse("a plain `with`")

    def __exit__(self, *_: object) -> None:
        """Do nothing.

        This must exist, because `with` looks it up before calling `__enter__`, which raises our error.
        """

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
        raise TypeError(f"this object cannot be used with {way}: write `{self.usage}`")
