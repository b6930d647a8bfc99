"""Reads single keys of a queue from the leader's state, and decides which keys are items. Pure."""

from __future__ import annotations

from attrs import define, field

from coord.limits import DEAL_VALUE_BYTES_MAX
from coord.mvcc.index.key_index import CREATE, LEASE, MOD, VERSION
from coord.mvcc.machine import StateMachine
from coord.mvcc.records import VALUE, decode_record
from coord.protocol.queues.layout import SET_ASIDE, is_id, is_old_id, key_to_show, markers_of, takes_old_ids


@define(eq=False)
class Items:
    """The keys of one queue. Make a new object when one of its `markers` has changed."""

    machine: StateMachine
    prefix: bytes
    markers: list[bytes] = field(init=False)
    has_marker: bool = field(init=False)
    foreign: bytes = field(default=b"", init=False)
    """The last key that `has_id` has turned down for its old id."""
    _takes_old_ids: bool = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.markers = markers_of(self.prefix)
        values = [self.value(key) for key in self.markers if self.machine.index.state(key)]
        self.has_marker = bool(values)
        self._takes_old_ids = takes_old_ids(self.prefix, values)

    def has_id(self, key: bytes) -> bool:
        """Return whether a live key consists of the prefix and an id that this queue takes for an item's."""
        item_id = key[len(self.prefix) :]
        if self._takes_old_ids or not is_old_id(item_id):
            return is_id(item_id)
        # Release 2.0 may have put the item back. `client/work_keys/old_ids.py` must decide as this does.
        index = self.machine.index
        aside = index.latest(self.prefix + SET_ASIDE + item_id)
        state = index.state(key)
        if aside and state and not aside[VERSION] and aside[MOD] == state[CREATE]:
            return True
        if state and not state[LEASE]:
            self.foreign = key
        return False

    def shown(self, first_id: bytes) -> bytes:
        """Return the id under which an item was put, followed by its name, or nothing if it has no name."""
        return self.value(key_to_show(self.prefix, first_id))

    def value(self, key: bytes) -> bytes:
        """Return the value of a small key, such as a record. One that is far too large counts as damaged."""
        index = self.machine.index
        if (position := index.current(key)) is None or index.size(key) > len(key) + DEAL_VALUE_BYTES_MAX:
            return b""
        # `StateMachine.get` would not yet show the entry of which the tables are being told.
        return decode_record(self.machine.backend.read(*position))[VALUE]
