"""A local copy of a prefix, for the blocking client."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator, KeysView
from contextlib import AbstractContextManager
from types import CodeType
from typing import Self

from coord.client.recipes.views.cache.sync import BlockingInformer
from coord.client.recipes.views.prefix.changes import Unread, ViewChange
from coord.client.recipes.views.prefix.state import PrefixView
from coord.client.sync.driver import BlockingDriver
from coord.client.txn import Key


class BlockingView(PrefixView, AbstractContextManager["BlockingView"]):
    """A read-only mapping from each whole key below a prefix to its value, as bytes; made by `BlockingClient.view`.

        with client.view("flags/") as flags:
            print(flags.get("flags/dark"))
            for key, old, new in flags.changes(): ...

    Entering reads the whole prefix into memory, and raises what a read raises. After that, the view follows the cluster
    by itself, and reading it never waits. During an outage it keeps its last state, and `is_stale` is True.

    Any number of threads may use the view, but it can be entered only once. In a forked process, the first read waits
    up to 2 s for the view to catch up.
    """

    def __init__(self, driver: BlockingDriver, prefix: Key, timeout: float | None) -> None:
        super().__init__(prefix, "with client.view(…) as view:")
        name = f"coord view {self._prefix.decode(errors='backslashreplace')}"
        self._informer = BlockingInformer(driver, self._prefix, timeout, name, self._refresh, self._stop)
        self._this_thread = threading.local()

    def __enter__(self) -> Self:
        return self.open()

    def open(self) -> Self:
        """Enter the view without a block, as at the top of a module. It follows the cluster until the client closes."""
        self._require_new()
        self._informer.cache.__enter__()
        self._is_entered = True
        self._refresh()
        self._informer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._informer.stop()

    def keys(self) -> KeysView[bytes]:
        """Return the keys as they are now, at one revision."""
        # `dict(view)` and `{**view}` call `keys()` and then look up each key, all within one bytecode instruction of
        # the caller. The view may change in between. So remember this snapshot, and let `__getitem__` use it for
        # lookups that come from that same instruction.
        copy = self._copy()
        self._this_thread.copying = _instruction_of_caller(), copy
        return copy.keys()

    def __getitem__(self, key: Key) -> bytes:
        if (copying := vars(self._this_thread).get("copying")) is not None:
            instruction, copy = copying
            if instruction == _instruction_of_caller() and key in copy:
                value: bytes = copy[key]
                return value
            del self._this_thread.copying
        return super().__getitem__(key)

    def changes(self, *, timeout: float | None = None) -> Iterator[ViewChange]:
        """Yield every key that exists now as a put, and then each change, with the old and the new value.

        A program that applies them all has the cluster's state. For a slow reader, and after a gap such as a
        compaction, changes are merged by key. So a key that came and went may not appear.

        The iteration raises `ClientClosed` when the view has been left.

        It raises `TimeoutError` if no change comes for `timeout` seconds, and can go on after that. None waits forever.
        """
        self._before_read()
        with self._informer.lock:
            return _Changes(self._informer, self._new_reader(), timeout)

    def _before_read(self) -> None:
        super()._before_read()
        self._informer.resume()

    def _is_following(self) -> bool:
        # Check the cache too, because after a fork `_is_live` still has the value from the parent's last update.
        return self._is_live and self._informer.cache.is_live

    def _refresh(self) -> bool:
        return self._follow(self._informer.cache.state, is_live=self._informer.cache.is_live)


def _instruction_of_caller() -> tuple[CodeType, int] | None:
    frame = sys._getframe(1).f_back
    return None if frame is None else (frame.f_code, frame.f_lasti)


class _Changes(Iterator[ViewChange]):
    """The iterator that `BlockingView.changes` returns.

    It is a class and not a generator, so that the iteration can continue after a `TimeoutError`.
    """

    def __init__(self, informer: BlockingInformer, unread: Unread, timeout: float | None) -> None:
        self._informer = informer
        self._unread = unread
        self._timeout = timeout

    def __next__(self) -> ViewChange:
        informer = self._informer
        while True:
            informer.start()
            informer.wait(self._unread.__bool__, self._timeout, "the view has not changed", "the view was closed")
            with informer.lock:
                if (change := self._unread.take()) is not None:
                    return change
