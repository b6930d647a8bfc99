"""Synced watchers have been sent every event so far, and get new ones as entries are applied.

Watches of one connection with the same key range and options are merged into a `WatcherGroup` once they have reached
the same revision. So the cost of an event depends on the number of connections, not of watches. Otherwise 100 000
watches on one prefix would block the loop for 0.1 s at each event.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter

from attrs import define, field

from coord.mvcc.apply_result import RawEvent
from coord.mvcc.index.watch_index import WatchIndex
from coord.node.core.ports import Sink
from coord.node.watches.delivery import receivers_of
from coord.node.watches.watcher import Watch, WatcherGroup


@define
class SyncedWatchers:
    """The index of synced watchers, which finds the receivers of an event."""

    _index: WatchIndex[Watch | WatcherGroup] = field(factory=lambda: WatchIndex(attrgetter("options")))
    _joining: dict[Watch, None] = field(factory=dict)
    """New watches that stay out of the index until their start revision, so that they get no earlier events."""
    _next_joins: int = 0
    """No watch in `_joining` starts below this revision, so `admit` can skip its search until then."""

    def add(self, watch: Watch) -> None:
        """Add a watch that wants events from its `next_revision` on."""
        self._next_joins = min(self._next_joins, watch.next_revision) if self._joining else watch.next_revision
        self._joining[watch] = None

    def admit(self, revision: int) -> None:
        """Move the waiting watches that start at or before `revision` into the index, just before it is sent."""
        if not self._joining or revision < self._next_joins:
            return
        ready = [watch for watch in self._joining if watch.next_revision <= revision]
        for watch in ready:
            del self._joining[watch]
            found = self._index.find(watch.key, watch.range_end, watch.options)
            if found is None:
                self._index.add(watch.key, watch.range_end, watch)
            elif isinstance(found, WatcherGroup):
                found.join(watch)
            else:
                self._index.remove(watch.key, watch.range_end, found)
                self._index.add(watch.key, watch.range_end, WatcherGroup.of(found, watch))
        self._next_joins = min([watch.next_revision for watch in self._joining], default=0)

    def remove(self, watch: Watch) -> None:
        """Remove a watch."""
        group = watch.group
        if watch in self._joining:
            del self._joining[watch]
        elif group is None:
            self._index.remove(watch.key, watch.range_end, watch)
        else:
            group.leave(watch)
            if not group.watches:
                self._index.remove(watch.key, watch.range_end, group)

    def wanted(self, changes: Sequence[RawEvent]) -> dict[Sink, dict[Watch | WatcherGroup, list[RawEvent]]] | None:
        """Match a revision's changes to the synced watchers, by connection.

        Return None if the revision is too large.
        """
        return receivers_of(changes, self._index.match)
