"""The replicated table of leases: their TTLs, their keys and their checkpoints.

This module has no clock. Only the leader's lessor tracks deadlines, and it expires a lease by proposing a log entry
(S22). Checkpoints also arrive as log entries. A checkpoint is the remaining time of a lease that missed a renewal
(S23).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Any, Final, NamedTuple

from coord.limits import LOCK_NOTES_BYTES_PER_LEASE
from coord.mvcc.slicing import SliceBudget, Steps
from coord.protocol.locks import prefix_of
from coord.types import Holder

LeaseVersion = tuple[int, int]
"""`(log index of the grant, number of key attachments since)`. It changes whenever a lease gains a key, so it can
validate cached permission checks."""
NEVER: Final[LeaseVersion] = (0, 0)
_RUN_KEYS: Final = 4_096
_NOTE_BYTES: Final = 24


class LockNote(NamedTuple):
    """Metadata about one key in a lock's queue, stored in the row of the key's lease (see `mvcc/locks/holders.py`).

    `fence` is the key's create revision, which ties the note to one life of that key.
    """

    fence: int
    permits: int = 0
    """How many clients may hold the lock at once, or 0 if the client did not say."""
    since_ms: int = 0
    is_held: bool = False
    """True if `since_ms` is the time at which this key acquired its lock, and False if it is when the key began to
    wait."""
    is_election: bool = False


LiveNotes = dict[int, tuple[dict[bytes, LockNote], int]]
"""A cache that saves `LeaseTable.note` from scanning a lease's notes for deleted keys on every call. It maps a lease id
to a pair: the `LockNote` of each of the lease's lock keys that still exists, and those notes' total size in bytes."""


class LeaseTable:
    """All leases. The keys attached to a lease are not stored with it, but rebuilt from the records at startup."""

    __slots__ = (
        "_attachments",
        "_granted",
        "_keys",
        "_notes",
        "_remaining",
        "_ttl",
        "by_user",
        "granted_to",
        "holders",
        "large",
        "named",
        "saved",
        "sessions",
        "spilled",
    )

    def __init__(self) -> None:
        self._granted: dict[int, int] = {}
        self._ttl: dict[int, int] = {}
        self._remaining: dict[int, int] = {}
        self._keys: dict[int, dict[bytes, None]] = {}
        self._attachments: dict[int, int] = {}
        """For each lease, how many times any key has been attached to it. Detaching a key does not lower the count."""
        self.large: set[int] = set()
        """Leases that have, or once had, too many keys to check permissions without yielding. The set can differ
        between members."""
        self.holders: dict[int, Holder] = {}
        self.granted_to: dict[int, int] = {}
        """Maps each lease to the id of the client that requested it. It is used only for log events, and is not stored
        in rows or snapshots."""
        self.by_user: dict[str, dict[int, None]] = {}
        """For each user name, the set of leases granted to that user. The user may have been deleted since."""
        self.sessions: dict[int, str] = {}
        """Maps each lease that is a session of coord's own client, and was granted to a user, to that user's name."""
        self._notes: dict[int, dict[bytes, LockNote]] = {}
        self.spilled: dict[bytes, LockNote] = {}
        """By lock key, the metadata (such as the kind of lock) that did not fit into the stored row of the key's lease.
        It has only keys that exist. `mvcc/locks/spilled_kinds.py` writes it to the backend."""
        self.named: dict[bytes, dict[bytes, None]] = {}
        """The keys of the form `<prefix>/<lease id>` that are attached to that lease, grouped by prefix. This finds all
        locks without scanning the key space."""
        self.saved: set[bytes] = set()
        """The key prefixes of the locks for which a compaction found nothing left to save. Before a compaction discards
        history, it saves since when each lock has been held or awaited. It skips these locks, which is only an
        optimization."""

    def __len__(self) -> int:
        return len(self._ttl)

    def __contains__(self, lease: int) -> bool:
        return lease in self._ttl

    def __iter__(self) -> Iterator[int]:
        return iter(sorted(self._ttl))

    def grant(self, lease: int, ttl_s: int, index: int) -> None:
        """Add a new lease. `index` is that of the entry that grants it."""
        self._ttl[lease] = ttl_s
        self._granted[lease] = index

    def set_holder(self, lease: int, holder: Holder, *, is_session: bool) -> None:
        """Record which client requested a new lease, and whether the lease is a session."""
        self.holders[lease] = holder
        if holder.user:
            self.by_user.setdefault(holder.user, {})[lease] = None
            if is_session:
                self.sessions[lease] = holder.user

    def existed_at(self, lease: int, index: int) -> bool:
        """Return True if this lease existed at `index`. An earlier lease with the same id does not count."""
        granted = self._granted.get(lease)
        return granted is not None and granted <= index

    def granted_index(self, lease: int) -> int:
        """Return the index of the log entry that granted a lease, which must exist."""
        return self._granted[lease]

    def ttl_s(self, lease: int) -> int | None:
        """Return the granted TTL, or None if there is no such lease."""
        return self._ttl.get(lease)

    def row(self, lease: int) -> list[Any]:
        """Return the stored form of a lease.

        The items are its TTL, the log index that granted it, its checkpointed remaining time, the client that holds it,
        and the metadata of its lock keys. The row of a client's session has an extra last item, True.
        """
        row: list[Any] = [self._ttl[lease], self._granted[lease], self.remaining_ms(lease)]
        holder = self.holders.get(lease)
        notes = self._notes.get(lease, {})
        if holder is not None or notes:
            row += holder and holder._to_wire(), [[key, *note] for key, note in notes.items()]
            return [*row, True] if lease in self.sessions else row
        return row if row[2] else row[:2]

    def load(self, lease: int, row: Sequence[Any]) -> None:
        """Load a stored lease."""
        ttl_s, index, *rest = row
        self.grant(lease, ttl_s, index)
        if rest:
            self.checkpoint(lease, rest[0])
        if len(rest) > 2:
            if holder := Holder.from_wire(rest[1]):
                self.set_holder(lease, holder, is_session=len(rest) > 3)
            if rest[2]:
                self._notes[lease] = {key: LockNote(*note) for key, *note in rest[2]}

    def note_of(self, lease: int, key: bytes, fence: int) -> LockNote:
        """Return the stored metadata of the lock key `key` whose create revision is `fence`.

        If there is none, return a `LockNote` with default values.
        """
        note = self._notes.get(lease, {}).get(key)
        # A lock key's metadata is stored in its lease's row, or in `spilled` if that row was full. If both have
        # metadata for this key and create revision, that in the lease's row is newer and wins.
        if key in self.spilled and (note is None or note.fence != fence):
            note = self.spilled[key]
        return note if note is not None and note.fence == fence else LockNote(fence)

    def notes_of(self, lease: int) -> dict[bytes, LockNote]:
        """Return the metadata that is stored with `lease` for each of its lock keys. It may include deleted keys."""
        return self._notes.get(lease, {})

    def note(self, lease: int, key: bytes, note: LockNote, live: LiveNotes) -> bool:
        """Store `note`, the metadata of the lock key `key`, in its lease's row, and drop that of deleted keys.

        Return False, and change nothing, if the row has no room for it. `live` is a cache that calls may share as long
        as no key changes, so that only the first call for a lease scans all its metadata.
        """
        if lease in live:
            notes, size_bytes = live[lease]
        elif lease in self._notes:
            notes = {other: old for other, old in self._notes[lease].items() if other in self._keys[lease]}
            size_bytes = sum(map(len, notes)) + _NOTE_BYTES * len(notes)
            live[lease] = notes, size_bytes
        else:
            notes = {}
            size_bytes = 0
        if key not in notes:
            size_bytes += len(key) + _NOTE_BYTES
        if size_bytes > LOCK_NOTES_BYTES_PER_LEASE:
            return False
        notes[key] = note
        if self.saved:
            self.saved.discard(prefix_of(key))
        self._notes[lease] = notes
        live[lease] = (notes, size_bytes)
        return True

    def notes(self) -> list[dict[bytes, LockNote]]:
        """Return the metadata of lock keys, as one dict by key for each lease. It may include deleted keys."""
        return list(self._notes.values())

    def forget_holders(self) -> list[int]:
        """Forget which client holds each lease, and the metadata of its lock keys, for a downgrade.

        Return the leases whose stored rows must be rewritten.
        """
        leases = sorted(self.holders.keys() | self._notes.keys())
        self.holders = {}
        self._notes = {}
        self.saved = set()
        self.by_user = {}
        return leases

    def forget_sessions(self) -> list[int]:
        """Turn all sessions into plain leases, for a downgrade. Return their ids."""
        leases = sorted(self.sessions)
        self.sessions = {}
        return leases

    def prefixes_named_after(self, lease: int) -> list[bytes]:
        """Return each prefix for which the lease has the key `<prefix><lease id in hex>`, as a lock's key is named."""
        own = b"%x" % lease
        keys = self._keys.get(lease, {})
        if len(keys) > len(self.named):
            return [prefix for prefix in self.named if prefix + own in keys]
        suffix = b"/" + own
        end = -len(own)
        return [key[:end] for key in keys if key.endswith(suffix)]

    def key_count(self, lease: int) -> int:
        """Return how many keys are attached."""
        return len(self._keys.get(lease, ()))

    def checkpoint(self, lease: int, remaining_ms: int) -> None:
        """Record the remaining time of a lease from a checkpoint entry. 0 clears it, because the lease was renewed."""
        if remaining_ms:
            self._remaining[lease] = remaining_ms
        else:
            self._remaining.pop(lease, None)

    def remaining_ms(self, lease: int) -> int:
        """Return the remaining time that the lease's last checkpoint recorded, or 0 if it has no checkpoint."""
        return self._remaining.get(lease, 0)

    def copy(self) -> Iterable[tuple[int, int, int, int]]:
        """Return `(lease, TTL, index of its grant, checkpoint or 0)` of each lease, for the hash check.

        Copying to lists takes a third of the time of copying the dicts. They can be zipped because the dicts have the
        same order.
        """
        leases = list(self._ttl)
        remaining = self._remaining.copy()
        left = (remaining.get(lease, 0) for lease in leases)
        return zip(leases, list(self._ttl.values()), list(self._granted.values()), left, strict=True)

    def keys(self, lease: int) -> list[bytes]:
        """Return the attached keys in order."""
        return sorted(self._keys.get(lease, ()))

    def keys_in_steps(self, lease: int, budget: SliceBudget) -> Steps[Iterable[bytes]]:
        """Return a lease's keys in order. Sorting a million takes a second, so chunks are sorted and then merged."""
        keys = list(self._keys.get(lease, ()))
        runs: list[list[bytes]] = []
        for begin in range(0, len(keys), _RUN_KEYS):
            runs.append(sorted(keys[begin : begin + _RUN_KEYS]))
            if budget.should_yield(len(runs[-1]) >> 3):
                yield
        return runs[0] if len(runs) == 1 else merge(*runs)

    def has(self, lease: int, key: bytes) -> bool:
        """Return True if the key is attached to the lease."""
        return key in self._keys.get(lease, ())

    def attached(self, lease: int) -> Iterable[bytes]:
        """Return the keys attached to `lease`. Their order is arbitrary, and can differ between members."""
        return self._keys.get(lease, ())

    def version(self, lease: int) -> LeaseVersion:
        """Return a value that changes whenever a key is attached to the lease, for validating caches."""
        return self._granted.get(lease, 0), self._attachments.get(lease, 0)

    def count_since(self, lease: int, since: LeaseVersion) -> int:
        """Return how many keys `attached_since` would yield for the same arguments."""
        granted, count = self.version(lease)
        return min(count - since[1] if since[0] == granted else count, len(self._keys.get(lease, ())))

    def attached_since(self, lease: int, since: LeaseVersion) -> Iterator[bytes]:
        """Return the keys attached to the lease since its version was `since`, and possibly some older ones."""
        granted, count = self.version(lease)
        return islice(reversed(self._keys.get(lease, {})), count - since[1] if since[0] == granted else count)

    def move(self, key: bytes, old: int, new: int) -> None:
        """Move a key from the lease `old` to `new`. 0 is no lease."""
        if old == new:
            return
        # This runs for every lock and unlock, so for speed it uses operators instead of helper and method calls.
        name, slash, own = key.rpartition(b"/")
        prefix = name + slash
        named = self.named
        if prefix in self.saved:
            self.saved.remove(prefix)
        if old in self._keys and key in (keys := self._keys[old]):
            del keys[key]
            if not keys:
                del self._keys[old]
            if prefix in named and key in named[prefix]:
                del named[prefix][key]
                if not named[prefix]:
                    del named[prefix]
        if new:
            if new not in self._keys:
                self._keys[new] = {}
            keys = self._keys[new]
            keys[key] = None
            if len(keys) > _RUN_KEYS:
                self.large.add(new)
            self._attachments[new] = self._attachments.get(new, 0) + 1
            if slash and own == b"%x" % new:
                if prefix not in named:
                    named[prefix] = {}
                named[prefix][key] = None

    def revoke(self, lease: int) -> None:
        """Remove a lease. Its keys must be deleted already."""
        del self._ttl[lease], self._granted[lease]
        self._attachments.pop(lease, None)
        self.large.discard(lease)
        self.granted_to.pop(lease, None)
        self._remaining.pop(lease, None)
        if (holder := self.holders.pop(lease, None)) is not None and holder.user:
            self.sessions.pop(lease, None)
            del self.by_user[holder.user][lease]
            if not self.by_user[holder.user]:
                del self.by_user[holder.user]
        self._notes.pop(lease, None)
