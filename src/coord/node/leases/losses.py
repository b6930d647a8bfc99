"""Builds the log fields that list the locks and services that a holder lost through an expiry, revoke or delete."""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Any

from attrs import define, field

from coord.mvcc.leases.owners import OwnedName
from coord.mvcc.locks.holders import INSTANCES
from coord.observe.event_spec import KEY_BYTES_SHOWN, LIST_ITEMS_SHOWN
from coord.observe.lock_names import title_of


@define
class Losses:
    """The locks, places in lock queues and service instances that were lost with the keys of one lease."""

    held: list[str] = field(factory=list)
    awaited: list[str] = field(factory=list)
    services: list[bytes] = field(factory=list)
    names: list[str] = field(factory=list)
    unexamined: int = 0
    _added: list[tuple[OwnedName, bool]] = field(factory=list)

    def add(self, owned: OwnedName, *, is_held: bool = True) -> None:
        """Add a lock, or an instance of a service."""
        self._added.append((owned, is_held))
        name = _shown(owned.name)
        if owned.is_service:
            self.services.append(owned.name)
            self.names.append(f"service {name}")
        elif is_held:
            self.held.append(name)
            self.names.append(title_of(name, is_election=owned.note.is_election))
        else:
            self.awaited.append(name)

    def split(self) -> Iterator[Losses]:
        """Split the losses into one or more parts, each small enough that a log line does not truncate its lists."""
        for begin in range(0, max(len(self._added), 1), LIST_ITEMS_SHOWN):
            part = Losses(unexamined=0 if begin else self.unexamined)
            for owned, is_held in self._added[begin : begin + LIST_ITEMS_SHOWN]:
                part.add(owned, is_held=is_held)
            yield part

    def fields(self, living: Container[bytes]) -> dict[str, Any]:
        """Return the losses as log fields. `living` has the key prefixes that still have contenders or instances."""
        return {
            "names": self.names,
            "locks": self.held,
            "awaited": self.awaited,
            "services": list(map(_shown, self.services)) or None,
            "emptied": [_shown(one) for one in self.services if one + INSTANCES not in living] or None,
            "unexamined": self.unexamined or None,
        }


def _shown(name: bytes) -> str:
    return name[:KEY_BYTES_SHOWN].decode("utf-8", "backslashreplace")
