"""The key index, which maps each key to the positions `(revision, sub)` of its records.

The state of a key is packed into bytes, which the garbage collector does not track. With a million keys in tuples or
lists, a full collection would stop the event loop for 0.1 s. The index is sharded into many small dicts, because
resizing one dict of a million keys takes 70 ms.

A key's most recent older positions are stored in the same bytes, in front of its state. In a large index, CPU cache
misses are most of the cost of a put, so everything that a put needs is in one place.

A packed state ends with the size of the key and its value, or 0 for a delete. So quotas need not read records (S53),
and neither does a listing that has to send its size first.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from itertools import chain, filterfalse
from operator import getitem
from struct import Struct, unpack
from typing import Final

from attrs import frozen

from coord.mvcc.backend import Position
from coord.mvcc.index.list_cache import ListCache
from coord.mvcc.index.sorted_keys import BLOCK_KEYS_MAX, SortedKeys
from coord.mvcc.records import encode_record

SHARDS: Final = 64
_MASK: Final = SHARDS - 1
_TWO_BLOCKS_KEYS: Final = 2 * BLOCK_KEYS_MAX

State = tuple[int, int, int, int, int]
"""`(mod revision, sub-revision, create revision, version, lease)` of a key's newest record. Version 0 means that the
key is deleted."""
MOD, SUB, CREATE, VERSION, LEASE = range(5)
"""The indexes of the fields in a `State` tuple. A named tuple would add a call to each lookup."""

Found = tuple[bytes, Position, int, int]
"""`(key, position, create revision, version)` of a record. The last two are 0 for an older version of a key, because
the index has them only for the newest."""

_STATE: Final = Struct(">QIQQQ4x")
"""The layout of a packed `State`, with the trailing size skipped. It is big-endian, so that the bytes sort by position.
The top bit of `sub` marks a delete."""
_SIZED: Final = Struct(">QIQQQI")
"""The layout of a packed `State`, including the last field, which is the size of the key and its value."""
_STATE_BYTES: Final = _STATE.size
POSITION: Final = Struct(">QI")
"""The layout of a packed `(revision, sub)`, as kept for the older versions of a key. A packed state begins with the
same fields."""
_POSITION_BYTES: Final = POSITION.size
_REST: Final = Struct(">QQQ4x")
"""The layout of a packed state after its position: `(create, version, lease)`."""
_REST_BYTES: Final = _REST.size
_PAST: Final = slice(None, -_STATE_BYTES)
_NEWEST: Final = slice(-_STATE_BYTES, None)
_POSITIONS: Final = slice(None, -_REST_BYTES)
_FULL_BYTES: Final = _STATE_BYTES + 8 * _POSITION_BYTES
"""The size at which a key's packed entry is full: its state, preceded by 8 older positions. Further positions go to
`_history`."""
DELETED: Final = 1 << 31
"""The bit of a packed `sub` that marks a delete."""
_MODS: Final = [Struct(">" + "Q4x" * count) for count in range(33)]
"""`_MODS[n]` unpacks the revisions of `n` packed positions in one call, which is much faster than one call each."""
_MOD: Final = slice(-40, -32)
_CREATE: Final = slice(-28, -20)
_VERSION: Final = slice(-20, -12)
_SIZE: Final = slice(-4, None)
_NO_VERSION: Final = bytes(8)
_OFFSETS: Final = {"mod": 0, "create": 12, "version": 20, "lease": 28}
"""The byte offset of each 8-byte field within a packed state."""


@frozen
class KeyStates:
    """Live keys with their packed index states, which is all that a keys-only range returns.

    It stands in for a list of records with empty values. Those records are encoded only when it is iterated.
    """

    keys: list[bytes]
    states: bytes

    def __len__(self) -> int:
        return len(self.keys)

    def __iter__(self) -> Iterator[bytes]:
        for key, (mod, _, create, version, lease) in zip(self.keys, _STATE.iter_unpack(self.states), strict=True):
            yield encode_record(key, create, mod, version, lease, b"")

    def __getitem__(self, part: slice) -> KeyStates:
        begin, end, _ = part.indices(len(self.keys))
        if end - begin == len(self.keys):
            return self
        return KeyStates(self.keys[begin:end], self.states[begin * _STATE_BYTES : end * _STATE_BYTES])

    def __add__(self, later: KeyStates) -> KeyStates:
        return KeyStates(self.keys + later.keys, self.states + later.states)

    @cached_property
    def key_sizes(self) -> list[int]:
        """The length of each key."""
        return list(map(len, self.keys))

    def with_states(self, states: Mapping[int, bytes]) -> KeyStates:
        """Return a copy with some packed states replaced. `states` maps an index in `keys` to the new state."""
        joined = bytearray(self.states)
        for place, state in states.items():
            joined[place * _STATE_BYTES : (place + 1) * _STATE_BYTES] = state
        return KeyStates(self.keys, bytes(joined))

    def positions(self) -> Sequence[bytes]:
        """Return the positions of the records, packed as `POSITION`."""
        return unpack(f"{_POSITION_BYTES}s{_REST_BYTES}x" * len(self.keys), self.states)

    def sizes(self) -> Sequence[int]:
        """Return for each key the size in bytes of the key plus its value."""
        return unpack(">" + f"{_STATE_BYTES - 4}xI" * len(self.keys), self.states)

    def columns(self, name: str) -> list[bytes]:
        """Return the 8-byte field `name` of all keys, transposed into eight byte strings.

        String `n` holds byte `n` of every key's field, where byte 0 is the least significant.
        """
        return [self.states[_OFFSETS[name] + place :: _STATE_BYTES] for place in reversed(range(8))]


class KeyIndex:
    """The positions of all records that are not compacted away, by key."""

    __slots__ = (
        "_cache",
        "_history",
        "_keys_changed_at",
        "_states",
        "dead",
        "keys",
        "listings",
        "past_counts",
        "restores",
    )

    def __init__(self) -> None:
        self._states: list[dict[bytes, bytes]] = [{} for _ in range(SHARDS)]
        """For each key, one byte string: the `(revision, sub)` positions of its last few older versions, followed by
        the packed `State` of its newest version. The dicts are shards, chosen by the key's hash."""
        self._history: list[dict[bytes, bytearray]] = [{} for _ in range(SHARDS)]
        """For keys with many versions, the oldest packed positions, which did not fit into `_states`. It is sharded in
        the same way."""
        self.keys = SortedKeys(markers=SortedKeys())
        """The live keys, in order. Deleted keys are kept apart, because locks and queues leave many of them until the
        next compaction, and they would slow down scans."""
        self.dead = SortedKeys()
        """The deleted keys whose history is not compacted yet, for reads at older revisions."""
        self._cache = ListCache(_STATE_BYTES)
        self._keys_changed_at = 0
        """No key was created or deleted after this revision."""
        self.restores = 0
        """Counts the calls of `restore`, so that a read in several steps can detect that a write was rolled back
        meanwhile."""
        self.past_counts: dict[tuple[int, bytes | None], tuple[bytes, int]] = {}
        """A cache for `reads/counts.py`. It maps `(revision, end)` to `(start, count)`, the number of keys in `[start,
        end)` at that revision."""
        self.listings: dict[tuple[bytes, bytes | None, int, int], list[tuple[int, bytes]]] = {}
        """A cache for `revisions/newest_writes.py`. It maps `(start, end, after, until)` of a listing's next page to
        the keys that are left to read."""

    def __len__(self) -> int:
        return sum(map(len, self._states))

    def latest(self, key: bytes) -> State | None:
        """Return the state of a key, deleted or not, or None if it is unknown."""
        packed = self._states[hash(key) & _MASK].get(key)
        return None if packed is None else unpack_state(packed)

    def state(self, key: bytes) -> State | None:
        """Return the state of a live key, or None."""
        packed = self._states[hash(key) & _MASK].get(key)
        if packed is None:
            return None
        state: State = _STATE.unpack_from(packed, -_STATE_BYTES)
        return state if state[VERSION] else None

    def current(self, key: bytes) -> Position | None:
        """Return the position of a live key's newest record, or None."""
        state = self.state(key)
        return None if state is None else (state[MOD], state[SUB])

    def size(self, key: bytes) -> int:
        """Return the size in bytes of a key plus its value, or 0 if the key is absent."""
        return size_of(self._states[hash(key) & _MASK].get(key))

    def total_size(self, keys: Sequence[bytes]) -> int:
        """Return the total size in bytes of `keys` and their values. The keys must be in the index."""
        shards = self._states
        return sum(sizes_of(map(getitem, [shards[one & _MASK] for one in map(hash, keys)], keys)))

    def put(
        self, key: bytes, mod: int, sub: int = 0, lease: int = 0, size: int = 0
    ) -> tuple[int, int, int, bytes | None]:
        """Record a put of `key` at `(mod, sub)`. The key's previous position is kept as history.

        Returns `(create, version, old_lease, packed)`: the key's create revision and new version, the lease that it had
        before, and its previous state for `unpack_state`. If this raises, the key has not changed.
        """
        if self._cache.starts:
            self._cache.drop(key)
        states = self._states[hash(key) & _MASK]
        old = states.get(key)
        if old is None:
            self.keys.add(key, mod)
            states[key] = _SIZED.pack(mod, sub, mod, 1, lease, size)
            self._keys_changed_at = mod
            return mod, 1, 0, None
        create, version, old_lease = _REST.unpack_from(old, -_REST_BYTES)
        if not version:
            self.dead.remove(key)
            self.keys.add(key, mod)
            self._keys_changed_at = create = mod
        version += 1
        if len(old) < _FULL_BYTES:
            states[key] = old[_POSITIONS] + _SIZED.pack(mod, sub, create, version, lease, size)
        else:
            self._push_state(hash(key) & _MASK, key, _SIZED.pack(mod, sub, create, version, lease, size))
        return create, version, old_lease, old

    def delete(self, key: bytes, mod: int, sub: int = 0) -> tuple[int, bytes] | None:
        """Mark a key as deleted at `(mod, sub)`. Return its old lease and packed state, or None if it is absent."""
        shard = hash(key) & _MASK
        old = self._states[shard].get(key)
        if old is None or old[_VERSION] == _NO_VERSION:
            return None
        if self._cache.starts:
            self._cache.drop(key)
        self.keys.remove(key)
        self.dead.add(key, mod)
        self._keys_changed_at = mod
        self._push_state(shard, key, _STATE.pack(mod, sub | DELETED, 0, 0, 0))
        return _REST.unpack_from(old, -_REST_BYTES)[2], old

    def _push_state(self, shard: int, key: bytes, packed: bytes) -> None:
        """Make `packed` the newest state of `key`, and keep the position of its previous state as history."""
        states = self._states[shard]
        old = states.get(key)
        if old is None:
            states[key] = packed
        elif len(old) < _FULL_BYTES:
            states[key] = old[_POSITIONS] + packed
        else:
            past = self._history[shard].setdefault(key, bytearray())
            past += old[_POSITIONS]
            states[key] = packed

    def restore(self, key: bytes, old: State | None, size: int = 0) -> None:
        """Undo the last `put` or `delete` of this key."""
        self.restores += 1
        self._cache.drop(key)
        shard = hash(key) & _MASK
        if old is None:
            del self._states[shard][key]
            self.keys.remove(key)
            return
        packed = self._states[shard][key]
        if (not old[VERSION]) != (packed[_VERSION] == _NO_VERSION):
            before, after = (self.dead, self.keys) if old[VERSION] else (self.keys, self.dead)
            before.remove(key)
            after.add(key, self._keys_changed_at)
            if old[VERSION]:
                self.keys.backdate(key, old[CREATE])
        past = packed[_PAST]
        if past:
            past = past[:-_POSITION_BYTES]
        else:
            # The key's bytes in `_states` hold no older position. They were full when the change that is being undone
            # was made, so all positions were moved to `_history`. Remove the last one from there.
            older = self._history[shard][key]
            del older[-_POSITION_BYTES:]
            if not older:
                del self._history[shard][key]
        self._states[shard][key] = past + pack_state(old, size)

    def load(self, records: Iterable[tuple[bytes, State, int]]) -> None:
        """Add `(key, state, size)` of records in revision order, when the node starts.

        Call `finish_load` afterwards, because the keys are not sorted yet.
        """
        for key, state, size in records:
            self._push_state(hash(key) & _MASK, key, pack_state(state, size))

    def finish_load(self, newest: int) -> None:
        """Sort the keys after the last `load`. This takes a third of the time of adding them one by one.

        `newest` is the store's current revision.
        """
        self.keys, self.dead = self._ordered(are_dead=False), self._ordered(are_dead=True)
        self._keys_changed_at = newest

    def _ordered(self, *, are_dead: bool) -> SortedKeys:
        states = chain.from_iterable(shard.items() for shard in self._states)
        keys = sorted(key for key, state in states if (state[_VERSION] == _NO_VERSION) is are_dead)
        return SortedKeys.of(keys, partial(self._bounds, _MOD if are_dead else _CREATE), with_markers=not are_dead)

    def _bounds(self, part: slice, keys: Iterable[bytes]) -> tuple[int, int]:
        """Return the minimum and maximum, over `keys`, of the field that `part` selects from their packed states."""
        shards = self._states
        numbers = [shards[hash(key) & _MASK][key][part] for key in keys]
        return int.from_bytes(min(numbers), "big"), int.from_bytes(max(numbers), "big")

    def has_same_keys(self, revision: int) -> bool:
        """Return True if no key was created or deleted after `revision`, so the set of keys is still the same."""
        return revision >= self._keys_changed_at

    def may_have_other_keys(self, start: bytes, end: bytes | None, revision: int) -> bool:
        """Return True if a key in `[start, end)` may have been created or deleted after `revision`.

        False is certain. `revision` must not be compacted.
        """
        for among in (self.keys, self.dead):
            # `slice` returns the keys of all blocks (groups of adjacent keys) that gained a key after `revision`. The
            # blocks at the two ends of the range may have gained one outside the range, so keys are checked one by one.
            # If there are more keys than two blocks can hold, a block inside the range has changed.
            keys = among.slice(start, end, _TWO_BLOCKS_KEYS + 1, revision)
            if len(keys) > _TWO_BLOCKS_KEYS or any(self.is_written_after(key, revision) for key in keys):
                return True
        return False

    def is_written_after(self, key: bytes, revision: int) -> bool:
        """Return whether a key was put or deleted after a revision that is not compacted."""
        state = self.latest(key)
        return state is not None and state[MOD] > revision

    def slice(self, start: bytes, end: bytes | None, count: int, revision: int) -> list[bytes]:
        """Return up to `count` keys of `[start, end)` in order, including those deleted after `revision`.

        The result may also contain keys that did not exist at `revision`.
        """
        live = self.keys.slice(start, end, count)
        if self.has_same_keys(revision):
            return live
        # Add the keys that were deleted after `revision`, because they may have existed at that revision.
        dead = self.dead.slice(start, live[-1] if len(live) == count else end, count, revision)
        return sorted([*live, *dead])[:count] if dead else live

    def list_at(
        self, start: bytes, end: bytes | None, count: int, revision: int
    ) -> tuple[KeyStates, list[int], bytes | None]:
        """List the keys from `start` on that existed at `revision`, as `(states, changed, stop)`.

        `states` has the keys' newest states, and `changed` the indexes of those that are newer than `revision`. The
        result covers `[start, stop)`. `stop` is below `end` if more than `count` keys would have to be examined.
        """
        keys: list[bytes] = []
        parts: list[bytes] = []
        changed: list[int] = []
        while True:
            some, states, stop = self._cache.get(start, end, count, revision)
            work = 0
            if some is None:
                some, stop, work = self._living(start, stop, count, revision)
                found, newer = self.states_at(some, revision)
                states = found.states
                changed += [len(keys) + place for place in newer]
                if not newer and self.has_same_keys(revision):
                    self._cache.add(start, stop, some, states, revision)
            keys += some
            parts.append(states)
            count -= max(len(some), work)
            if count <= 0 or stop is None or stop == end:
                return KeyStates(keys, b"".join(parts)), changed, stop
            start = stop

    def _living(
        self, start: bytes, end: bytes | None, count: int, revision: int
    ) -> tuple[list[bytes], bytes | None, int]:
        """Return `(keys, stop, work)`, with the up to `count` keys of `[start, stop)` that existed at `revision`.

        `work` is the number of keys that had to be checked because they may have been created or deleted since.
        """
        keys = self.keys.slice(start, end, count)
        stop = keys[-1] + b"\0" if len(keys) == count else end
        if self.has_same_keys(revision):
            return keys, stop, 0
        created, near, stop = self.near_changes(start, stop, revision, count)
        if stop is not None:
            del keys[bisect_left(keys, stop) :]
        if near:
            keys = sorted([*filterfalse(set(created).__contains__, keys), *self.keys_at(near, revision)])
        return keys[:count], keys[count] if len(keys) > count else stop, len(near)

    def stored_keys(self, start: bytes, end: bytes | None, count: int) -> list[bytes]:
        """Return up to `count` keys of `[start, end)` in order, with the deleted ones that still have records."""
        return self.slice(start, end, count, -1)

    def count_stored(self, start: bytes, end: bytes | None) -> int:
        """Return how many keys `[start, end)` has, with the deleted ones that still have records."""
        return self.keys.count(start, end) + self.dead.count(start, end)

    def written_around(self, keys: Iterable[bytes], after: int, until: int) -> list[tuple[int, bytes]]:
        """Return `(mod revision, key)` for those of `keys` that have a record above `after`, and one up to `until`.

        All keys must be in the index.
        """
        states = self._states
        history = self._history
        unpack = POSITION.unpack_from
        later = POSITION.pack(until + 1, 0)
        return [
            (mod, key)
            for key in keys
            if ((packed := states[shard := hash(key) & _MASK][key]) < later or key in history[shard])
            and (mod := unpack(packed, -_STATE_BYTES)[0]) > after
        ]

    def positions_kept(self, key: bytes, compacted: int, revision: int) -> bytes:
        """Return a key's packed positions up to `revision`, oldest first, without those compacted by `compacted`."""
        shard = hash(key) & _MASK
        packed = self._states[shard].get(key, b"")
        if key in self._history[shard]:
            packed = bytes(self._history[shard][key]) + packed
        held = max(len(packed) - _REST_BYTES, 0) // _POSITION_BYTES
        end = _count_at(packed, held, revision)
        return packed[_count_unreachable(packed, held, compacted) * _POSITION_BYTES : end * _POSITION_BYTES]

    def count_part(self, start: bytes, end: bytes | None, revision: int, keys_max: int) -> tuple[int, bytes | None]:
        """Return `(count, stop)`, where `count` is the number of keys in `[start, stop)` at `revision`.

        Only keys that may have been created or deleted after `revision` are examined. Normally `stop` is `end`. If
        there are more than `keys_max` such keys, counting stops early, and `stop` is below `end`.
        """
        created, near, stop = self.near_changes(start, end, revision, keys_max)
        return self.keys.count(start, stop) - len(created) + len(self.keys_at(near, revision)), stop

    def near_changes(
        self, start: bytes, end: bytes | None, revision: int, keys_max: int
    ) -> tuple[list[bytes], list[bytes], bytes | None]:
        """Return the keys in `[start, stop)` that may have been created or deleted after `revision`.

        The result is `(live ones, all of them, stop)`. Changes are tracked per block of keys, so unchanged neighbors
        are included. `stop` is below `end` if there are more than `keys_max`.
        """
        created = self.keys.slice(start, end, keys_max, revision)
        near = sorted(created + self.dead.slice(start, end, keys_max, revision))[:keys_max]
        if len(near) == keys_max:
            end = near[-1] + b"\0"
            del created[bisect_left(created, end) :]
        return created, near, end

    def create_revision(self, key: bytes) -> int:
        """Return the create revision of a live key."""
        create: int = _REST.unpack_from(self._states[hash(key) & _MASK][key], -_REST_BYTES)[0]
        return create

    def forget(self, keys: Iterable[bytes]) -> None:
        """Remove keys from the sorted set of deleted keys, after `prune` has dropped all their history."""
        for key in keys:
            self.dead.remove(key)

    def found_at(self, keys: Iterable[bytes], revision: int) -> list[Found]:
        """Return `(key, position, create revision, version)` for those of `keys` that exist at `revision`."""
        states = self._states
        unpack = _STATE.unpack_from
        found: list[Found] = []
        for key in keys:
            packed = states[hash(key) & _MASK].get(key)
            if packed is None:
                continue
            mod, sub, create, version, _ = unpack(packed, -_STATE_BYTES)
            if mod <= revision:
                if version:
                    found.append((key, (mod, sub), create, version))
            elif (position := self.position_at(key, revision)) is not None:
                found.append((key, position, 0, 0))
        return found

    def positions_at(self, keys: Iterable[bytes], revision: int) -> list[Position]:
        """Return the record positions of those `keys` that exist at `revision`.

        This is a cheaper form of `found_at`, for ranges in key order that have no revision filter.
        """
        states = self._states
        unpack = POSITION.unpack_from
        positions: list[Position] = []
        for key in keys:
            packed = states[hash(key) & _MASK].get(key)
            if packed is None:
                continue
            mod, sub = position = unpack(packed, -_STATE_BYTES)
            if mod > revision:
                older = self.position_at(key, revision)
                if older is not None:
                    positions.append(older)
            elif sub < DELETED:
                positions.append(position)
        return positions

    def keys_at(self, keys: Iterable[bytes], revision: int) -> list[bytes]:
        """Return those of `keys` that exist at `revision`."""
        states = self._states
        later = POSITION.pack(revision + 1, 0)
        living: list[bytes] = []
        for key in keys:
            packed = states[hash(key) & _MASK].get(key)
            if packed is None:
                continue
            is_unchanged = packed[-_STATE_BYTES:] < later
            if packed[_VERSION] != _NO_VERSION if is_unchanged else self.position_at(key, revision):
                living.append(key)
        return living

    def states_at(self, keys: list[bytes], revision: int) -> tuple[KeyStates, list[int]]:
        """Return `keys` with their newest states, and the indexes of the keys that changed after `revision`.

        All keys must be in the index.
        """
        shards = self._states
        # Two tight loops are faster than one with a longer body, because the CPU can overlap their cache misses.
        states = list(map(getitem, [shards[one & _MASK] for one in map(hash, keys)], keys))
        if len(joined := b"".join(states)) > len(states) * _STATE_BYTES:
            states = [state[_NEWEST] for state in states]
            joined = b"".join(states)
        found = KeyStates(keys, joined)
        later = POSITION.pack(revision + 1, 0)
        if max(states, default=b"") < later:
            return found, []
        return found, [place for place, state in enumerate(states) if state >= later]

    def position_at(self, key: bytes, revision: int) -> Position | None:
        """Return the position of the key's newest record at `revision`, or None if the key does not exist then."""
        position, deleted = self.newest_at(key, revision)
        return None if deleted else position

    def newest_at(self, key: bytes, revision: int) -> tuple[Position | None, bool]:
        """Return the key's newest position at or below `revision`, and whether it is a delete."""
        shard = hash(key) & _MASK
        packed = self._states[shard].get(key)
        if packed is None:
            return None, False
        mod, sub, _, version, _ = unpack_state(packed)
        if mod <= revision:
            return (mod, sub), not version
        past: bytes | bytearray = packed[_PAST]
        if not past or POSITION.unpack_from(past)[0] > revision:
            past = self._history[shard].get(key, b"")
        count = _count_at(past, len(past) // _POSITION_BYTES, revision)
        if not count:
            return None, False
        mod, sub = POSITION.unpack_from(past, (count - 1) * _POSITION_BYTES)
        return (mod, sub & ~DELETED), sub >= DELETED

    @property
    def keys_changed_at(self) -> int:
        """No key was created or deleted after this revision."""
        return self._keys_changed_at

    def deletes_after(self, key: bytes, revisions: Sequence[int]) -> Iterator[int]:
        """Yield the revision of the key's first delete after each of the sorted `revisions`, without duplicates."""
        shard = hash(key) & _MASK
        packed = self._states[shard].get(key)
        if packed is None or POSITION.unpack_from(packed, -_STATE_BYTES)[0] <= revisions[0]:
            return
        past = bytes(self._history[shard].get(key, b"")) + packed[_POSITIONS]
        held = len(past) // _POSITION_BYTES
        asked = 0
        while asked < len(revisions):
            for place in range(_count_at(past, held, revisions[asked]), held):
                mod, sub = POSITION.unpack_from(past, place * _POSITION_BYTES)
                if sub >= DELETED:
                    break
            else:
                return
            yield mod
            asked = bisect_left(revisions, mod, asked + 1)

    def keys_with_history(self) -> Iterator[list[bytes]]:
        """Yield, shard by shard, the keys that may have positions to prune."""
        for states, history in zip(self._states, self._history, strict=True):
            yield [
                key
                for key, state in states.items()
                if len(state) > _STATE_BYTES or state[_VERSION] == _NO_VERSION or key in history
            ]

    def prune(self, keys: Iterable[bytes], revision: int) -> tuple[bytearray, list[bytes]]:
        """Remove the history of `keys` that a compaction at `revision` makes unreachable.

        Returns the removed positions, packed as `POSITION`, and the keys that are now gone entirely, which the caller
        passes to `forget`. The newest position at or below `revision` is kept, unless it is a delete from before
        `revision`. So a watch from the compacted revision still sees a delete made at that revision.
        """
        dead = bytearray()
        gone = list[bytes]()
        all_states = self._states
        all_history = self._history
        for key in keys:
            shard = hash(key) & _MASK
            states = all_states[shard]
            history = all_history[shard]
            packed = states.get(key)
            if packed is None:
                continue
            if key in history:
                packed = bytes(history.pop(key)) + packed
            held = (len(packed) - _REST_BYTES) // _POSITION_BYTES
            count = _count_unreachable(packed, held, revision)
            kept_from = count * _POSITION_BYTES
            dead += packed[:kept_from]
            if count == held:
                gone.append(key)
                del states[key]
                continue
            more = len(packed) - kept_from - _FULL_BYTES
            if more > 0:
                history[key] = bytearray(packed[kept_from : kept_from + more])
                kept_from += more
            states[key] = packed[kept_from:]
        return dead, gone


def unpack_state(packed: bytes) -> State:
    """Unpack a key's newest `State` from the bytes that the index keeps for it."""
    mod, sub, create, version, lease = _STATE.unpack_from(packed, -_STATE_BYTES)
    return mod, sub & ~DELETED, create, version, lease


def pack_state(state: State, size: int = 0) -> bytes:
    """Pack a `State`, and the size of the key and its value, into the bytes that the index keeps."""
    mod, sub, create, version, lease = state
    return _SIZED.pack(mod, sub, create, version, lease, size) if version else _STATE.pack(mod, sub | DELETED, 0, 0, 0)


def size_of(packed: bytes | None) -> int:
    """Return the size of the key plus its value that a packed state records, or 0 if the key is absent."""
    return 0 if packed is None else int.from_bytes(packed[_SIZE])


def sizes_of(states: Iterable[bytes | None]) -> Iterator[int]:
    """Return `size_of` for each packed state, without the cost of a Python function call per item."""
    return map(int.from_bytes, [b"" if packed is None else packed[_SIZE] for packed in states])


def _count_unreachable(packed: bytes, held: int, revision: int) -> int:
    """Return how many of the first `held` packed positions a compaction at `revision` removes."""
    count = _count_at(packed, held, revision)
    if count:
        mod, sub = POSITION.unpack_from(packed, (count - 1) * _POSITION_BYTES)
        if sub < DELETED or mod == revision:
            count -= 1
    return count


def _count_at(packed: bytes | bytearray, held: int, revision: int) -> int:
    """Return how many of the first `held` packed positions are at or below `revision`."""
    if held < len(_MODS):
        return bisect_right(_MODS[held].unpack_from(packed), revision)
    return bisect_right(
        range(held), revision, key=lambda place: int(POSITION.unpack_from(packed, place * _POSITION_BYTES)[0])
    )
