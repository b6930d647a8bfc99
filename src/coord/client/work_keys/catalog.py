"""Declares and lists the queues and jobs in a cluster. Pure. `ui/page/catalog.js` reads the same keys.

Each queue or job is declared by a key, its marker. Apart from the job index of release 0.4, nothing is inferred from
how other keys look. A marker is empty, except for a queue's note that it has no old ids (`old_ids.py`). It is stored
next to the keys that it describes, so the usual permissions decide who sees it, and it stays valid when the keys are
copied under another prefix.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from attrs import Factory, evolve, field, frozen

from coord.client import op, requests
from coord.client.admin import listings
from coord.client.batched_reads import together
from coord.client.core.retry import is_full
from coord.client.fence import Fence
from coord.client.requests import RangeOptions, Request
from coord.client.responses import RangeResponse
from coord.client.steps import Steps, ask_once, call
from coord.client.txn import Compare, create_revision, mod_revision
from coord.client.work_keys.old_ids import OldIds, find_old_ids, find_put_back
from coord.errors import (
    ConnectionFailed,
    DeadlineExceeded,
    FailedPrecondition,
    OutcomeUnknown,
    PermissionDenied,
    ResourceExhausted,
    Unavailable,
)
from coord.protocol.intervals import interval
from coord.protocol.markers import JOB_INDEX, MARKER
from coord.protocol.ops import Method
from coord.protocol.queues.layout import NO_OLD_IDS, QUEUE_MARKER, is_old_id, markers_of
from coord.types import KeyValue, PermissionType, prefix_end

QUEUE: Final = "queue"
JOB: Final = "job"
_JOB_MARKER: Final = MARKER + b"job"
_JOB_FOLDER: Final = b"/once/"
_QUEUE_KEY: Final = re.compile(rb"(records/)?[0-9a-f]{16}\Z|held/|waiting/|set-aside/")
"""Matches what follows a queue's prefix in the queue's own keys. A program may store unrelated keys under that
prefix."""
_PAGE: Final = 1000
type _Read = Callable[[Request[Any]], Steps[Any]]
"""A function that performs one read. The caller supplies it, and so decides how to retry during an outage."""


@frozen(order=True)
class Entry:
    """The name and the kind of one work queue or job in the cluster's catalog of them."""

    name: bytes
    kind: str
    has_old_ids: bool = field(default=True, eq=False)
    """False for a queue whose marker has the note that keys with old ids are not its items."""
    put_back: frozenset[bytes] = field(default=frozenset(), eq=False)
    """The keys that are or were items in spite of that note, because release 2.0 has put them back."""

    @property
    def prefix(self) -> bytes:
        """The prefix under which the keys of this queue or job are stored."""
        return self.name + (_JOB_FOLDER if self.kind == JOB else b"/")

    def has(self, key: bytes) -> bool:
        """Return whether `key`, which must start with this entry's prefix, belongs to this queue or job."""
        end = key[len(self.name) + 1 :]
        if self.kind == JOB or key in self.put_back:
            return True
        return _QUEUE_KEY.match(end) is not None and (self.has_old_ids or not is_old_id(end))


@frozen
class Catalog:
    """The queues and jobs that a user may see. `markers` has the keys that declare them."""

    markers: dict[bytes, Entry] = field(factory=dict)
    _by_prefix: dict[bytes, Entry] = field(
        init=False, default=Factory(lambda self: {one.prefix: one for one in self.markers.values()}, takes_self=True)
    )

    def names(self, kind: str) -> list[bytes]:
        """Return the names of all queues or all jobs, in order."""
        return sorted({one.name for one in self.markers.values() if one.kind == kind})

    def owner_of(self, key: bytes) -> Entry | None:
        """Return the queue or job that a key belongs to, or None. If their prefixes are nested, the outermost wins."""
        end = 0
        while self._by_prefix and (end := key.find(b"/", end) + 1):
            if (entry := self._by_prefix.get(key[:end])) and entry.has(key):
                return entry
        return self.markers.get(key)


def declare_queue(prefix: bytes, user: str, ask: _Read, searched: set[bytes]) -> Steps[bool]:
    """Write the marker key that lists a queue in the catalog. Return False if this failed and should be retried soon.

    The marker is preferably stored next to the queue's prefix rather than under it, because an etcd lock with the same
    name would wait forever for any key under the prefix. `searched` is as for `find_old_ids`.
    """
    # Look under the prefix first. Otherwise a user who logs in by certificate, and may only write there, would try the
    # other place and be refused every time.
    readable: list[bytes] = []
    marker = None
    for key in markers_of(prefix):
        if marker is None and (key.startswith(prefix) or (yield from _may_use(user, key, ask))):
            with suppress(PermissionDenied):
                marker = next(iter((yield from ask(requests.range_(key, {}, 0))).kvs), None)
                readable.insert(0, key)
    if not readable or (marker is not None and marker.value):
        return True
    found = yield from find_old_ids(prefix, ask, searched)
    if marker is not None:
        is_same = mod_revision(marker.key) == marker.mod_revision
        return found is not OldIds.NONE or (yield from _write_marker([marker.key], NO_OLD_IDS, is_same))
    if found is OldIds.WAITING:
        return True  # a marker would turn keys that may be a program's own into items
    return (yield from _write_marker(readable, NO_OLD_IDS if found is OldIds.NONE else b""))


def adopt_old_ids(prefix: bytes, user: str) -> Steps[None]:
    """Make all keys with old ids items of a queue, by writing its markers without the note."""
    below, *beside = markers_of(prefix)
    keys = [below, *beside] if beside and (yield from _may_use(user, beside[0], ask_once)) else [below]
    existing = []
    for key in keys:
        existing += [key] if (yield from _marker(key, ask_once)) else []
    yield from ask_once(requests.txn([], [op.put(key) for key in existing or keys[-1:]], []))


def declare_job(prefix: bytes, ask: _Read, fence: Fence | None = None) -> Steps[bool]:
    """Write the marker key that lists a job in the catalog.

    With a `fence`, the write is accepted even if the store or the prefix's quota is full.
    """
    key = prefix + _JOB_MARKER
    return (yield from _marker(key, ask)) is not None or (yield from _write_marker([key], b"", fence=fence))


def read() -> Steps[Catalog]:
    """Read the names of all queues and jobs. To learn which keys belong to them, use `read_with_notes`."""
    return Catalog({key: entry for key, entry, _ in (yield from _markers())})


def may_have_queue(name: bytes, user: str) -> Steps[bool]:
    """Return whether a queue is listed, or may have a marker beside its prefix that `user` cannot see."""
    if name in (yield from read()).names(QUEUE):
        return True
    _, *beside = markers_of(name + b"/")
    return bool(beside) and not (yield from _may_use(user, beside[0], ask_once))


def read_with_notes(declared_until: int | None = None, *, below: bytes = b"") -> Steps[Catalog]:
    """Read the catalog with its queues' notes. With `declared_until`, omit what was declared after that revision.

    Each queue costs requests, so the notes are read only for the queues that can have a key with the prefix `below`.
    """
    found = yield from _markers()
    near = [key for key, one, _ in found if one.kind == QUEUE and _overlap(one.prefix, below)]
    # The listing has neither values nor create revisions, and a note may be written long after its marker.
    kvs = yield from together({key: _marker(key, ask_once) for key in near})
    noted = {entry for key, entry, _ in found if (kv := kvs.get(key)) and kv.value == NO_OLD_IDS}
    put_back = yield from together({entry: find_put_back(entry.prefix) for entry in sorted(noted)})
    return Catalog(
        {
            key: evolve(entry, has_old_ids=entry not in noted, put_back=put_back.get(entry, frozenset()))
            for key, entry, at in found
            if declared_until is None or (kv.create_revision if (kv := kvs.get(key)) else at) <= declared_until
        }
    )


def _overlap(prefix: bytes, other: bytes) -> bool:
    return prefix.startswith(other) or other.startswith(prefix)


def _may_use(user: str, key: bytes, ask: _Read) -> Steps[bool]:
    """Return False if the user's roles are known not to allow both reading and writing `key`.

    This is checked in advance, because a denied request would make the node log a warning.
    """
    # If the user or its roles cannot be read, for example because they change during this check, assume that the key
    # may be used.
    with suppress(PermissionDenied, FailedPrecondition):
        if user and (yield from ask(requests.auth_status())).enabled:
            roles = (yield from ask(requests.names(Method.USER_GET, user))).names
            if "root" in roles:
                return True
            granted = set()
            for role in roles:
                for one in (yield from ask(requests.role_get(role))).permissions:
                    start, end = interval(one.key, one.range_end)
                    if start <= key and (end is None or key < end):
                        granted.add(one.type)
            return PermissionType.READWRITE in granted or granted == {PermissionType.READ, PermissionType.WRITE}
    return True


def _marker(key: bytes, ask: _Read) -> Steps[KeyValue | None]:
    """Read a marker. Return None if there is none, or if the user may not read it."""
    with suppress(PermissionDenied):
        return next(iter((yield from ask(requests.range_(key, {}, 0))).kvs), None)
    return None


def _write_marker(
    keys: Iterable[bytes], value: bytes, when: Compare | None = None, fence: Fence | None = None
) -> Steps[bool]:
    """Write the first of `keys` that the user has permission for, if `when` holds, or by default if that key is absent.

    A failure is not an error, because a queue or a job works without a marker. Returns False if a retry may soon
    succeed.
    """
    for key in keys:
        request = requests.txn(
            [create_revision(key) == 0 if when is None else when], [op.put(key, value)], [], fence=fence
        )
        try:
            # Make a single call, because a retry through outages would go on until a full store has space again.
            yield from call(request)
        except PermissionDenied:
            continue
        except (Unavailable, OutcomeUnknown, DeadlineExceeded, ConnectionFailed, ResourceExhausted) as error:
            return is_full(error)
        break
    return True


def _markers() -> Steps[list[tuple[bytes, Entry, int]]]:
    found = []
    start = b""
    while True:
        page = (yield from call(listings.key_list(b"", start, _PAGE, MARKER, serializable=False))).answer
        found += [(one.name, entry, one.mod_revision) for one in page.items for entry in declared_by(one.name)]
        if not (start := page.next):
            return found + (yield from _indexed_jobs({entry.name for _, entry, _ in found if entry.kind == JOB}))


def declared_by(key: bytes) -> Iterator[Entry]:
    """Yield the queue or job that `key` is the marker of, if there is one."""
    if key.endswith(_JOB_FOLDER + _JOB_MARKER):
        yield Entry(key.removesuffix(_JOB_FOLDER + _JOB_MARKER), JOB)
    elif key.endswith(QUEUE_MARKER):
        yield Entry(key.removesuffix(QUEUE_MARKER).removesuffix(b"/"), QUEUE)


def _indexed_jobs(declared: set[bytes]) -> Steps[list[tuple[bytes, Entry, int]]]:
    """Return the jobs that are listed in the index that earlier releases have stored under `once/`.

    Any program may have its own keys under that prefix, so an entry only counts if the job also has a marker or
    recorded runs.
    """
    found: list[tuple[bytes, Entry, int]] = []
    start = JOB_INDEX
    options: RangeOptions = {"range_end": prefix_end(JOB_INDEX), "limit": _PAGE}
    with suppress(PermissionDenied):
        while page := (yield from call(requests.range_page(start, options, 0))).answer.kvs:
            names = {kv.key.removeprefix(JOB_INDEX): kv for kv in page if not kv.value}
            runs = yield from together(
                {name: call(_count(name + _JOB_FOLDER + b"runs")) for name in names if name not in declared}
            )
            for name, kv in names.items():
                if name in declared or (name in runs and runs[name].answer.count):
                    found.append((kv.key, Entry(name, JOB), kv.create_revision))
            start = page[-1].key + b"\0"
    return found


def _count(key: bytes) -> Request[RangeResponse]:
    return requests.range_(key, {"count_only": True}, 0)
