"""A local copy of a prefix, for the blocking client."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator, KeysView
from contextlib import AbstractContextManager
from types import CodeType
from typing import Self

from coord.client.recipes.cache.catch_up import CLOSED
from coord.client.recipes.cache.informer import BlockingInformer
from coord.client.recipes.view import PrefixView
from coord.client.recipes.views.prefix.changes import Unread, ViewChange
from coord.client.sync.driver import BlockingDriver
from coord.client.txn import Key


class BlockingView(PrefixView, AbstractContextManager["BlockingView"]):
    """A read-only mapping from each whole key below a prefix to its value, as bytes; made by `BlockingClient.view`.

        with client.view("flags/") as flags:
            print(flags.get("flags/dark"))
            for key, old, new in flags.changes(): ...

    Entering reads the whole prefix into memory, and raises what a read raises. After that, the view follows the cluster
    by itself, and reading it never waits. During an outage it keeps its last state, and `is_stale` is True. It
    iterates in the order of its keys.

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
        """Enter the view without a block, as at the top of a module.

        It follows the cluster until you call `close`, or the client closes.
        """
        self._require_new()
        self._informer.cache.__enter__()
        self._is_entered = True
        self._refresh()
        self._informer.start()
        return self

    def close(self) -> None:
        """Stop following the cluster, as the end of a `with` block does. The view keeps its last state.

        It does nothing if the view is not open.
        """
        if self._is_entered:
            self._informer.stop()

    def __exit__(self, *_: object) -> None:
        self.close()

    def refresh(self, *, timeout: float | None = None) -> None:
        """Wait until the view includes every write that had finished before this call, by any client.

        Use it to read your own write from the view. `revision` is then at least the cluster's revision at the call,
        even if no key of the view has changed. `timeout` limits the whole call; None means the client's timeout.

        Raises what a read raises, such as `DeadlineExceeded` or `PermissionDenied`, and `ClientClosed` if the view is
        closed. A failed call does not affect the view.
        """
        # Skip this class's `_before_read`, whose wait after a fork would ignore `timeout`.
        super()._before_read()
        self._informer.catch_up(lambda: self._position, timeout)

    def keys(self) -> KeysView[bytes]:
        """Return the keys as they are now, in their order and at one revision."""
        return _Keys(self._copy(), _instruction_of_caller(), self._this_thread)

    def __getitem__(self, key: Key) -> bytes:
        if (copying := vars(self._this_thread).get("copying")) is not None:
            instruction, copy, last_key = copying
            is_copying = instruction == _instruction_of_caller() and key in copy
            if not is_copying or key == last_key:
                vars(self._this_thread).pop("copying", None)
            if is_copying:
                value: bytes = copy[key]
                return value
        return super().__getitem__(key)

    def changes(self, *, timeout: float | None = None) -> Iterator[ViewChange]:
        """Yield every key that exists now as a put, and then each change, with the old and the new value.

        A program that applies them all has the cluster's state. For a slow reader, and after a gap such as a
        compaction, changes are merged by key. So a key that came and went may not appear.

        The iteration raises `ClientClosed` once the view is closed.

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


class _Keys(KeysView[bytes]):
    """The keys of a copy of a view, as `BlockingView.keys` returns them.

    `dict(view)` and `{**view}` call `keys()`, iterate over the result, and look up each key in the view, all within one
    bytecode instruction of the caller. The view may change in between. So an iteration that begins in the instruction
    that called `keys()` lends the copy to `BlockingView.__getitem__`, which drops it at the last key. Any other
    iteration lends nothing, because no lookups may follow, and the thread would then keep the copy alive.
    """

    def __init__(
        self, copy: dict[bytes, bytes], instruction: tuple[CodeType, int] | None, this_thread: threading.local
    ) -> None:
        super().__init__(copy)
        self._copy = copy
        self._instruction = instruction
        self._this_thread = this_thread

    def __iter__(self) -> Iterator[bytes]:
        if self._copy and self._instruction == _instruction_of_caller():
            self._this_thread.copying = self._instruction, self._copy, next(reversed(self._copy))
        return iter(self._copy)

    def __reversed__(self) -> Iterator[bytes]:
        return reversed(self._copy)

    def __repr__(self) -> str:
        return repr(self._copy.keys())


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
            informer.wait(self._unread.__bool__, self._timeout, "the view has not changed", CLOSED)
            with informer.lock:
                if (change := self._unread.take()) is not None:
                    return change
