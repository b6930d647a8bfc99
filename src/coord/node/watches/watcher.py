"""A watch, a group of equal watches, and the filter that decides which events they get."""

from __future__ import annotations

from collections.abc import Collection

from attrs import define, field

from coord.node.ports import Sink


@define(eq=False)
class WatchSet:
    """The watches of a connection, from the first one until all of them end."""

    sink: Sink
    watches: dict[int, Watch] = field(factory=dict)
    is_closed: bool = False
    """True when they get nothing more, though some may still be in the index."""


@define(eq=False)
class Receiver:
    """Gets events: a watch, or several watches of one connection that ask for the same."""

    watch_set: WatchSet
    key: bytes
    range_end: bytes
    no_put: bool = False
    no_delete: bool = False
    prev_kv: bool = False
    progress_notify: bool = False
    fragment: bool = False
    last_sent_at: float = 0.0

    @property
    def sink(self) -> Sink:
        """Where notifications go."""
        return self.watch_set.sink

    @property
    def options(self) -> tuple[WatchSet, bool, bool, bool, bool, bool]:
        """Equal for watches of one connection and one interval that are given the same."""
        return self.watch_set, self.no_put, self.no_delete, self.prev_kv, self.progress_notify, self.fragment


@define(eq=False)
class Watch(Receiver):
    """One watch. It has been given every event below `next_revision`."""

    id: int = 0
    next_revision: int = 0
    is_unsynced: bool = False
    encoded_ids: bytes = b""
    group: WatcherGroup | None = None

    @property
    def watches(self) -> Collection[Watch]:
        """The watch itself."""
        return (self,)

    @property
    def is_open(self) -> bool:
        """False when it has ended."""
        return not self.watch_set.is_closed and self.watch_set.watches.get(self.id) is self


@define(eq=False)
class WatcherGroup(Receiver):
    """Several watches that ask for the same. An event costs the same for them as for one."""

    watches: dict[Watch, None] = field(factory=dict)
    _encoded_ids: bytes = b""

    @classmethod
    def of(cls, watch: Watch, other: Watch) -> WatcherGroup:
        """Return the audience of two watches that ask for the same."""
        group = cls(watch.watch_set, watch.key, watch.range_end, *watch.options[1:], last_sent_at=watch.last_sent_at)
        group.join(watch)
        group.join(other)
        return group

    @property
    def is_open(self) -> bool:
        """False when all of its watches have ended."""
        return not self.watch_set.is_closed and bool(self.watches)

    def join(self, watch: Watch) -> None:
        """Add a watch."""
        self.watches[watch] = None
        self._encoded_ids = b""
        watch.group = self
        # Equal values are kept once, which saves a quarter of a watch's memory.
        watch.key, watch.range_end, watch.last_sent_at = self.key, self.range_end, self.last_sent_at

    def leave(self, watch: Watch) -> None:
        """Remove a watch."""
        del self.watches[watch]
        self._encoded_ids = b""
        watch.group = None

    @property
    def encoded_ids(self) -> bytes:
        """The ids of its watches, one after the other."""
        if not self._encoded_ids:
            self._encoded_ids = b"".join([watch.encoded_ids for watch in self.watches])
        return self._encoded_ids
