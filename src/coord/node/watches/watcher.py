"""A watch, a group of equal watches, and the filter that decides which events they get."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from attrs import define, field

from coord.mvcc.apply_result import RawEvent
from coord.node.core.ports import Sink
from coord.types import EventType


class WatchFilter(NamedTuple):
    """Which types of event a watch leaves out, like etcd's `FilterFunc`. All delivery goes through `passes`.

    Watches with equal filters share their work. `node/dispatch.py` makes a filter from the request.
    """

    no_put: bool = False
    no_delete: bool = False

    def passes(self, event: RawEvent) -> bool:
        """Return True if the watch gets this event."""
        return not (self.no_put if event[1] == EventType.PUT else self.no_delete)


@define(eq=False)
class WatchSet:
    """All watches of one connection. The set lives until the client disconnects or the node ends all its watches."""

    sink: Sink
    watches: dict[int, Watch] = field(factory=dict)
    user: str = ""
    """The user whose limit on watches these count against. It is the user who created the first of them."""
    is_closed: bool = False
    """True once the connection has closed, or the node has ended all watches at once. Some watches may still be in the
    index of synced watchers, from which they are removed gradually."""


@define(eq=False)
class Receiver:
    """The base class for whatever receives events: a single watch, or a group of identical watches."""

    watch_set: WatchSet
    key: bytes
    range_end: bytes
    filter: WatchFilter | None = None
    """The filter for event types. None means that all events pass, which saves the cost of filtering."""
    prev_kv: bool = False
    progress_notify: bool = False
    fragment: bool = False
    last_sent_at: float = 0.0

    @property
    def sink(self) -> Sink:
        """Where notifications go."""
        return self.watch_set.sink

    @property
    def options(self) -> tuple[WatchSet, WatchFilter | None, bool, bool, bool]:
        """The connection and options of this watch.

        Watches on the same key range can form a group if these are equal.
        """
        return self.watch_set, self.filter, self.prev_kv, self.progress_notify, self.fragment


@define(eq=False)
class Watch(Receiver):
    """One watch. It has been sent every event below `next_revision`."""

    id: int = 0
    next_revision: int = 0
    is_unsynced: bool = False
    encoded_ids: bytes = b""
    group: WatcherGroup | None = None

    @property
    def watches(self) -> Collection[Watch]:
        """A collection of just this watch, so that callers can treat a watch like a `WatcherGroup`."""
        return (self,)

    @property
    def is_open(self) -> bool:
        """False once the watch has been cancelled, or its connection has closed."""
        return not self.watch_set.is_closed and self.watch_set.watches.get(self.id) is self


@define(eq=False)
class WatcherGroup(Receiver):
    """Watches of one connection with the same key range and options. An event is matched once for the whole group."""

    watches: dict[Watch, None] = field(factory=dict)
    _encoded_ids: bytes = b""

    @classmethod
    def of(cls, watch: Watch, other: Watch) -> WatcherGroup:
        """Return the group of two watches with the same interval and options."""
        group = cls(watch.watch_set, watch.key, watch.range_end, *watch.options[1:], last_sent_at=watch.last_sent_at)
        group.join(watch)
        group.join(other)
        return group

    @property
    def is_open(self) -> bool:
        """False once all watches in the group have ended."""
        return not self.watch_set.is_closed and bool(self.watches)

    def join(self, watch: Watch) -> None:
        """Add a watch."""
        self.watches[watch] = None
        self._encoded_ids = b""
        watch.group = self
        # Share the group's objects instead of keeping equal copies, which saves a quarter of a watch's memory.
        watch.key = self.key
        watch.range_end = self.range_end
        watch.last_sent_at = self.last_sent_at

    def leave(self, watch: Watch) -> None:
        """Remove a watch."""
        del self.watches[watch]
        self._encoded_ids = b""
        watch.group = None

    @property
    def encoded_ids(self) -> bytes:
        """The CBOR-encoded ids of the group's watches, concatenated and cached."""
        if not self._encoded_ids:
            self._encoded_ids = b"".join([watch.encoded_ids for watch in self.watches])
        return self._encoded_ids
