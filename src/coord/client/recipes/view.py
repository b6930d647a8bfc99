"""The mapping behind the views of both clients, and how it is updated from the cached prefix. It does no I/O."""

from __future__ import annotations

from collections.abc import ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from typing import TypeVar, overload
from weakref import WeakSet

from coord.client.recipes.cache.contents import CacheState, Position
from coord.client.recipes.views.prefix.changes import Unread, ViewChange
from coord.client.txn import Key, key_bytes
from coord.types import KeyValue, Revision

Default = TypeVar("Default")


class PrefixView(Mapping[bytes, bytes]):
    """The last known keys below a prefix, with their values, in the order of the keys.

    In the blocking client, one thread changes the view while others read it without a lock. That is safe because a
    whole revision goes into the dict by a single `update`, and a reader makes a single lookup or a single `copy`.
    """

    def __init__(self, prefix: Key, usage: str) -> None:
        self._prefix = key_bytes(prefix)
        self._usage = usage
        self._is_entered = False
        self._values: dict[bytes, bytes | None] = {}
        """The current value of each key. A deleted key is briefly mapped to None, because a revision must be applied by
        one atomic `dict.update`, which cannot remove keys."""
        self._order: list[bytes] = []
        """The sorted keys of the last copy. The next copy follows them, so that only new keys have to be sorted."""
        self._count = 0
        self._position = Position(0, 0)
        self._revision = Revision(0)
        self._is_live = False
        self._source: dict[bytes, KeyValue] | None = None
        """The cache's dict as of the last update. The cache creates a new dict whenever it reads the prefix again, so
        comparing identities detects a re-read."""
        self._readers: WeakSet[Unread] = WeakSet()

    def __getitem__(self, key: Key) -> bytes:
        if (value := self.get(key)) is None:
            raise KeyError(key)
        return value

    @overload
    def get(self, key: Key, /) -> bytes | None: ...

    @overload
    def get(self, key: Key, /, default: bytes | Default) -> bytes | Default: ...

    def get(self, key: Key, /, default: object = None) -> object:
        """Return the value of `key`, or `default` if it is absent. The key, text or bytes, includes the prefix.

        Raises `ValueError` for a key outside the prefix, because the view cannot know whether that exists.
        """
        self._before_read()
        if not (name := key_bytes(key)).startswith(self._prefix):
            raise ValueError(
                f"the key {name!r} is outside this view of {self._prefix!r}: give the whole key, including the prefix"
            )
        value = self._values.get(name)
        return default if value is None else value

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._copy())

    def __len__(self) -> int:
        self._before_read()
        return self._count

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
        return f"<view of {self._prefix!r}: {self._count} keys at revision {self._revision}>"

    @property
    def revision(self) -> Revision:
        """The revision that the view shows. The view has every change of its keys up to this one."""
        self._before_read()
        return self._revision

    @property
    def is_stale(self) -> bool:
        """True while the cluster cannot be reached, and after the view is closed. It then shows the last known keys.

        A silent node is noticed within 10 s, and one without a leader within an election timeout.
        """
        self._before_read()
        return not self._is_following()

    def _is_following(self) -> bool:
        return self._is_live

    def _require_new(self) -> None:
        if self._is_entered:
            raise ValueError("a view can be entered only once: create a new one with client.view()")

    def _before_read(self) -> None:
        if not self._is_entered:
            raise TypeError(f"this view cannot be read before it is entered: write `{self._usage}`")

    def _copy(self) -> dict[bytes, bytes]:
        self._before_read()
        return self._living()

    def _living(self) -> dict[bytes, bytes]:
        # `_order` is only a hint, and is replaced but never changed. So threads need no lock to share it.
        order = self._order
        rest = self._values.copy()
        living = {key: value for key in order if (value := rest.pop(key, None)) is not None}
        if added := {key: value for key, value in rest.items() if value is not None}:
            living |= added
            living = {key: living[key] for key in sorted(living)}
        if added or len(living) != len(order):
            self._order = list(living)
        return living

    def _new_reader(self) -> Unread:
        reader = Unread(self._living())
        self._readers.add(reader)
        return reader

    def _stop(self) -> None:
        self._is_live = False

    def _follow(self, cache: CacheState, *, is_live: bool) -> bool:
        """Apply the cache's changes since the last call to this view, and return whether the view has moved on."""
        has_changed = False
        position = self._position
        is_read_again = cache.kvs is not self._source
        # Apply events only while the cache is live. A process that was forked in the middle of a revision has only some
        # of that revision's events, and its cache is not live until it has read the prefix again.
        if is_read_again or is_live:
            written = cache.take_written()
            if is_read_again:
                written = [(key, None) for key in sorted(self._values.keys() - cache.kvs.keys())]
                written += [(key, pair.value) for key, pair in cache.kvs.items()]
            has_changed = self._apply(written)
            self._source = cache.kvs
            self._revision = cache.revision
            position = cache.position
        self._is_live = is_live
        has_changed |= position != self._position
        # Set the position last, because a thread in `refresh` returns as soon as it sees it.
        self._position = position
        return has_changed

    def _apply(self, written: Iterable[tuple[bytes, bytes | None]]) -> bool:
        values = self._values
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
        self._count = len(values)
        return bool(newest)
