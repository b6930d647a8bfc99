"""A local copy of all keys below a prefix, as a read-only mapping: `client.view`.

`PrefixCopy` has the keys and does no I/O. An informer updates it, and the views of both clients read it.
"""

from __future__ import annotations

import sys
import threading
from collections import OrderedDict, deque
from collections.abc import AsyncIterator, ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import CodeType
from typing import TYPE_CHECKING, Final, NamedTuple, Self, overload
from weakref import WeakSet

from coord.client.driver import Driver
from coord.client.recipes.cache.contents import CachedRange, Position
from coord.client.recipes.cache.informer import BlockingInformer, Informer
from coord.client.recipes.cache.range_cache import CLOSED, not_caught_up
from coord.client.txn import Key, key_bytes
from coord.errors import ClientClosed
from coord.limits import MIB
from coord.loops.loop import Nursery
from coord.types import KeyValue, Revision

if TYPE_CHECKING:
    from coord.client.sync.driver import BlockingDriver


_QUEUED_MAX: Final = 10_000
_QUEUED_BYTES_MAX: Final = 16 * MIB


class ViewChange(NamedTuple):
    """A key with its old and its new value. `old` is None for a key that was created, and `new` for a deleted one."""

    key: bytes
    old: bytes | None
    new: bytes | None


class Unread:
    """The changes of a view that one reader has not consumed yet.

    Every change is queued, up to a limit on count and size. Beyond that, changes are merged into one per key, until the
    reader has caught up.
    """

    def __init__(self, existing: dict[bytes, bytes]) -> None:
        self._existing = deque(sorted(existing.items()))
        self._queue: deque[ViewChange] = deque()
        self._queued_bytes = 0
        self._merged: OrderedDict[bytes, ViewChange] = OrderedDict()
        """The changes that overflowed the queue, merged into one per key. All are newer than those in `_queue`."""

    def __bool__(self) -> bool:
        return bool(self._existing or self._queue or self._merged)

    def add(self, change: ViewChange) -> None:
        """Append the newest change, or merge it by key if the queue has overflowed."""
        if not self._merged and len(self._queue) < _QUEUED_MAX and self._queued_bytes < _QUEUED_BYTES_MAX:
            self._queue.append(change)
            self._queued_bytes += _size_of(change)
            return
        old = self._merged.get(change.key, change).old
        if old == change.new:
            del self._merged[change.key]
        else:
            self._merged[change.key] = change._replace(old=old)

    def take(self) -> ViewChange | None:
        """Remove and return the oldest change, if there is one."""
        if self._existing:
            key, value = self._existing.popleft()
            return ViewChange(key, None, value)
        if self._queue:
            self._queued_bytes -= _size_of(self._queue[0])
            return self._queue.popleft()
        return self._merged.popitem(last=False)[1] if self._merged else None


def _size_of(change: ViewChange) -> int:
    return len(change.key) + len(change.old or b"") + len(change.new or b"")


class PrefixCopy:
    """The last known keys below a prefix, with their values, in the order of the keys.

    In the blocking client, one thread changes the copy while others read it without a lock. That is safe because a
    whole revision goes into the dict by a single `update`, and a reader makes a single lookup or a single `copy`.
    """

    def __init__(self, prefix: Key) -> None:
        self.prefix = key_bytes(prefix)
        self.values: dict[bytes, bytes | None] = {}
        """The current value of each key. A deleted key is briefly mapped to None, because a revision must be applied by
        one atomic `dict.update`, which cannot remove keys."""
        self._order: list[bytes] = []
        """The sorted keys of the last copy. The next copy follows them, so that only new keys have to be sorted."""
        self.count = 0
        self.position = Position(0, 0)
        self.revision = Revision(0)
        self.is_live = False
        self._source: dict[bytes, KeyValue] | None = None
        """The cache's dict as of the last update. The cache creates a new dict whenever it reads the prefix again, so
        comparing identities detects a re-read."""
        self._readers: WeakSet[Unread] = WeakSet()

    def living(self) -> dict[bytes, bytes]:
        """Return the keys and their values as a new dict, in the order of the keys and at one revision."""
        # `_order` is only a hint, and is replaced but never changed. So threads need no lock to share it.
        order = self._order
        rest = self.values.copy()
        living = {key: value for key in order if (value := rest.pop(key, None)) is not None}
        if added := {key: value for key, value in rest.items() if value is not None}:
            living |= added
            living = {key: living[key] for key in sorted(living)}
        if added or len(living) != len(order):
            self._order = list(living)
        return living

    def new_reader(self) -> Unread:
        """Return a buffer that has the keys as they are now, and receives each later change."""
        reader = Unread(self.living())
        self._readers.add(reader)
        return reader

    def stop(self) -> None:
        """Note that no more updates will come."""
        self.is_live = False

    def follow(self, cached: CachedRange) -> bool:
        """Apply the cache's changes since the last call to this copy, and return whether the copy has moved on."""
        cache = cached.state
        is_live = cached.is_live
        has_changed = False
        position = self.position
        is_read_again = cache.kvs is not self._source
        # Apply events only while the cache is live. A process that was forked in the middle of a revision has only some
        # of that revision's events, and its cache is not live until it has read the prefix again.
        if is_read_again or is_live:
            written = cache.take_written()
            if is_read_again:
                written = [(key, None) for key in sorted(self.values.keys() - cache.kvs.keys())]
                written += [(key, pair.value) for key, pair in cache.kvs.items()]
            has_changed = self._apply(written)
            self._source = cache.kvs
            self.revision = cache.revision
            position = cache.position
        self.is_live = is_live
        has_changed |= position != self.position
        # Set the position last, because a thread in `refresh` returns as soon as it sees it.
        self.position = position
        return has_changed

    def _apply(self, written: Iterable[tuple[bytes, bytes | None]]) -> bool:
        values = self.values
        readers = list(self._readers)
        newest: dict[bytes, bytes | None] = {}
        for key, new in written:
            if (old := newest[key] if key in newest else values.get(key)) != new:
                newest[key] = new
                for reader in readers:
                    reader.add(ViewChange(key, old, new))
        values.update(newest)
        for key, value in newest.items():
            if value is None:
                del values[key]
        self.count = len(values)
        return bool(newest)


class PrefixView(Mapping[bytes, bytes]):
    """What the views of both clients offer alike."""

    def __init__(self, prefix: Key, usage: str) -> None:
        self._local = PrefixCopy(prefix)
        self._usage = usage
        self._is_entered = False

    def __getitem__(self, key: Key) -> bytes:
        if (value := self.get(key)) is None:
            raise KeyError(key)
        return value

    @overload
    def get(self, key: Key, /) -> bytes | None: ...

    @overload
    def get[Default](self, key: Key, /, default: bytes | Default) -> bytes | Default: ...

    def get(self, key: Key, /, default: object = None) -> object:
        """Return the value of `key`, or `default` if it is absent. The key, text or bytes, includes the prefix.

        Raises `ValueError` for a key outside the prefix, because the view cannot know whether that exists.
        """
        self._before_read()
        if not (name := key_bytes(key)).startswith(self._local.prefix):
            raise ValueError(
                f"the key {name!r} is outside this view of {self._local.prefix!r}: give the whole key, including "
                "the prefix"
            )
        value = self._local.values.get(name)
        return default if value is None else value

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._copy())

    def __len__(self) -> int:
        self._before_read()
        return self._local.count

    def keys(self) -> KeysView[bytes]:
        """Return the keys as they are now, in their order and at one revision."""
        return self._copy().keys()

    def values(self) -> ValuesView[bytes]:
        """Return the values as they are now, in the order of their keys and at one revision."""
        return self._copy().values()

    def items(self) -> ItemsView[bytes, bytes]:
        """Return the keys and their values as they are now, in the order of the keys and at one revision."""
        return self._copy().items()

    def __repr__(self) -> str:
        return f"<view of {self._local.prefix!r}: {self._local.count} keys at revision {self._local.revision}>"

    @property
    def revision(self) -> Revision:
        """The revision that the view shows. The view has every change of its keys up to this one."""
        self._before_read()
        return self._local.revision

    @property
    def is_stale(self) -> bool:
        """True while the cluster cannot be reached, and after the view is closed. It then shows the last known keys.

        A silent node is noticed within 10 s, and one without a leader within an election timeout.
        """
        self._before_read()
        return not self._is_following()

    def _is_following(self) -> bool:
        return self._local.is_live

    def _require_new(self) -> None:
        if self._is_entered:
            raise ValueError("a view can be entered only once: create a new one with client.view()")

    def _before_read(self) -> None:
        if not self._is_entered:
            raise TypeError(f"this view cannot be read before it is entered: write `{self._usage}`")

    def _copy(self) -> dict[bytes, bytes]:
        self._before_read()
        return self._local.living()


class View(PrefixView, AbstractAsyncContextManager["View"]):
    """A read-only mapping from each whole key below a prefix to its value, as bytes; made by `Client.view`.

        async with client.view("flags/") as flags:
            print(flags.get("flags/dark"))
            async for key, old, new in flags.changes(): ...

    Entering reads the whole prefix into memory, and raises what a read raises. After that, the view follows the cluster
    by itself, and reading it never waits. During an outage it keeps its last state, and `is_stale` is True. It
    iterates in the order of its keys.

    Any number of tasks may use the view, but it can be entered only once.
    """

    def __init__(self, driver: Driver, nursery: Nursery, prefix: Key, timeout: float | None) -> None:
        super().__init__(prefix, "async with client.view(…) as view:")
        self._driver = driver
        self._informer = Informer(driver, nursery, self._local.prefix, timeout, self._local.follow, self._local.stop)

    async def __aenter__(self) -> Self:
        self._require_new()
        try:
            await self._informer.cache.__aenter__()
        except BaseException:
            await self._informer.cache.__aexit__()
            raise
        self._is_entered = True
        self._local.follow(self._informer.cache)
        self._informer.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._driver.require_own_run()
        await self._informer.stop()

    async def refresh(self, *, timeout: float | None = None) -> None:
        """Wait until the view includes every write that had finished before this call, by any client.

        Use it to read your own write from the view. `revision` is then at least the cluster's revision at the call,
        even if no key of the view has changed. `timeout` limits the whole call; None means the client's timeout.

        Raises what a read raises, such as `DeadlineExceeded` or `PermissionDenied`, and `ClientClosed` if the view is
        closed. A failed call does not affect the view.
        """
        self._before_read()
        driver = self._driver
        informer = self._informer
        driver.require_own_run()
        seconds = driver.seconds(timeout)
        if informer.is_stopped:
            raise ClientClosed(CLOSED)
        deadline = driver.now() + seconds
        needed = await informer.cache.catch_up.wait(seconds, deadline)
        # The cache is current now. The view can still be behind it, while the cache is creating its next watch.
        with driver.loop.scope(deadline=deadline):
            await informer.wait(lambda: self._local.position >= needed, CLOSED)
        if self._local.position < needed:
            raise not_caught_up(seconds)

    def changes(self) -> AsyncIterator[ViewChange]:
        """Yield every key that exists now as a put, and then each change, with the old and the new value.

        A program that applies them all has the cluster's state. For a slow reader, and after a gap such as a
        compaction, changes are merged by key. So a key that came and went may not appear.

        The iteration raises `ClientClosed` once the view is closed.
        """
        self._before_read()
        return _Changes(self, self._local.new_reader())


class _Changes(AsyncIterator[ViewChange]):
    """The iterator that `View.changes` returns.

    It is a class and not an async generator, so that a cancelled wait neither loses a change nor ends the iteration.
    """

    def __init__(self, view: View, unread: Unread) -> None:
        self._view = view
        self._unread = unread

    async def __anext__(self) -> ViewChange:
        self._view._driver.require_own_run()
        while True:
            await self._view._informer.wait(self._unread.__bool__, CLOSED)
            if (change := self._unread.take()) is not None:
                return change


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
        name = f"coord view {self._local.prefix.decode(errors='backslashreplace')}"
        self._informer = BlockingInformer(
            driver, self._local.prefix, timeout, name, self._local.follow, self._local.stop
        )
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
        self._local.follow(self._informer.cache)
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
        self._informer.catch_up(lambda: self._local.position, timeout)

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
            return _BlockingChanges(self._informer, self._local.new_reader(), timeout)

    def _before_read(self) -> None:
        super()._before_read()
        self._informer.resume()

    def _is_following(self) -> bool:
        # Check the cache too, because after a fork the copy's `is_live` is still that of the parent's last update.
        return self._local.is_live and self._informer.cache.is_live


def _instruction_of_caller() -> tuple[CodeType, int] | None:
    """Return where the program has called a method of the view. `_Keys` says why that matters."""
    frame = sys._getframe(1).f_back
    return None if frame is None else (frame.f_code, frame.f_lasti)


class _Keys(KeysView[bytes]):
    """The keys of a copy of a view, as `BlockingView.keys` returns them.

    The manual promises that `dict(view)` sees one revision, while a lookup sees the newest. But `dict(view)` and
    `{**view}` call `keys()`, iterate over the result, and then look up each key, and the updating thread may delete one
    in between. Python has no hook by which a mapping could copy itself, and tells the lookups of a copy from the
    program's own in only one way: they all happen within one bytecode instruction of the caller.

    So an iteration that begins in the instruction that called `keys()` lends the copy to `BlockingView.__getitem__`,
    which drops it at the last key. Any other iteration lends nothing, because no lookups may follow, and the thread
    would then keep the copy alive.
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


class _BlockingChanges(Iterator[ViewChange]):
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
