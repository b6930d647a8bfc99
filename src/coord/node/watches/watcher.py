"""A watch, a group of equal watches, and the filter that decides which events they get."""

from __future__ import annotations

from collections.abc import Collection

from attrs import define, field

from coord.node.ports import Sink


@define(eq=False)
class Life:
    """The watches of a connection, from the first one until all of them end."""

    sink: Sink
    watches: dict[int, Watch] = field(factory=dict)
    is_over: bool = False
    """True when they get nothing more, though some may still be in the index."""


@define(eq=False)
class Receiver:
    """Gets events: a watch, or several watches of one connection that ask for the same."""

    life: Life
    key: bytes
    range_end: bytes
    no_put: bool = False
    no_delete: bool = False
    prev_kv: bool = False
    progress_notify: bool = False
    fragment: bool = False
    spoke_at: float = 0.0

    @property
    def sink(self) -> Sink:
        """Where notifications go."""
        return self.life.sink

    @property
    def wish(self) -> tuple[Life, bool, bool, bool, bool, bool]:
        """Equal for watches of one connection and one interval that are given the same."""
        return self.life, self.no_put, self.no_delete, self.prev_kv, self.progress_notify, self.fragment


@define(eq=False)
class Watch(Receiver):
    """One watch. It has been given every event below `next_revision`."""

    id: int = 0
    next_revision: int = 0
    is_late: bool = False
    encoded_ids: bytes = b""
    audience: Audience | None = None

    @property
    def watches(self) -> Collection[Watch]:
        """The watch itself."""
        return (self,)

    @property
    def is_open(self) -> bool:
        """False when it has ended."""
        return not self.life.is_over and self.life.watches.get(self.id) is self


@define(eq=False)
class Audience(Receiver):
    """Several watches that ask for the same. An event costs the same for them as for one."""

    watches: dict[Watch, None] = field(factory=dict)
    _encoded_ids: bytes = b""

    @classmethod
    def of(cls, watch: Watch, other: Watch) -> Audience:
        """Return the audience of two watches that ask for the same."""
        audience = cls(watch.life, watch.key, watch.range_end, *watch.wish[1:], spoke_at=watch.spoke_at)
        audience.join(watch)
        audience.join(other)
        return audience

    @property
    def is_open(self) -> bool:
        """False when all of its watches have ended."""
        return not self.life.is_over and bool(self.watches)

    def join(self, watch: Watch) -> None:
        """Add a watch."""
        self.watches[watch] = None
        self._encoded_ids = b""
        watch.audience = self
        # Equal values are kept once, which saves a quarter of a watch's memory.
        watch.key, watch.range_end, watch.spoke_at = self.key, self.range_end, self.spoke_at

    def leave(self, watch: Watch) -> None:
        """Remove a watch."""
        del self.watches[watch]
        self._encoded_ids = b""
        watch.audience = None

    @property
    def encoded_ids(self) -> bytes:
        """The ids of its watches, one after the other."""
        if not self._encoded_ids:
            self._encoded_ids = b"".join([watch.encoded_ids for watch in self.watches])
        return self._encoded_ids
