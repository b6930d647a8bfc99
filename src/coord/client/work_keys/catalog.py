"""Declares and lists the queues and jobs in a cluster. Pure. `ui/page/catalog.js` reads the same keys.

Each queue or job is declared by a key with an empty value, its marker. Apart from the job index of release 0.4, nothing
is inferred from how other keys look. A marker is stored next to the keys that it describes, so the usual permissions
decide who sees it, and it stays valid when the keys are copied under another prefix.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from attrs import Factory, field, frozen

from coord.client import op, requests
from coord.client.admin import listings
from coord.client.batched_reads import together
from coord.client.core.retry import is_full
from coord.client.fence import Fence
from coord.client.requests import RangeOptions, Request
from coord.client.responses import RangeResponse
from coord.client.steps import Steps, call
from coord.client.txn import create_revision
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
from coord.types import PermissionType, prefix_end

QUEUE: Final = "queue"
JOB: Final = "job"
_QUEUE_MARKER: Final = MARKER + b"queue"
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

    @property
    def prefix(self) -> bytes:
        """The prefix under which the keys of this queue or job are stored."""
        return self.name + (_JOB_FOLDER if self.kind == JOB else b"/")

    def has(self, key: bytes) -> bool:
        """Return whether `key`, which must start with this entry's prefix, belongs to this queue or job."""
        return self.kind == JOB or _QUEUE_KEY.match(key, len(self.name) + 1) is not None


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


def declare_queue(prefix: bytes, user: str, ask: _Read) -> Steps[bool]:
    """Write the marker key that lists a queue in the catalog. Return False if this failed and should be retried soon.

    The marker is preferably stored next to the queue's prefix rather than under it, because an etcd lock with the same
    name would wait forever for any key under the prefix.
    """
    below = prefix + _QUEUE_MARKER
    # The marker key that declares a queue lies either under the queue's prefix or next to it. Look under the prefix
    # first. Otherwise a user who logs in by certificate, and may only write there, would try the other place and be
    # refused every time.
    with suppress(PermissionDenied):
        if (yield from ask(_count(below))).count:
            return True
    beside = prefix[:-1] + _QUEUE_MARKER
    may_lie_beside = not prefix.endswith(b"//") and (yield from _may_use(user, beside, ask))
    return (yield from _declare([beside, below] if may_lie_beside else [below], ask))


def declare_job(prefix: bytes, ask: _Read, fence: Fence | None = None) -> Steps[bool]:
    """Write the marker key that lists a job in the catalog.

    With a `fence`, the write is accepted even if the store or the prefix's quota is full.
    """
    return _declare([prefix + _JOB_MARKER], ask, fence)


def read(declared_until: int | None = None) -> Steps[Catalog]:
    """Read the catalog of queues and jobs. With `declared_until`, omit those declared after that revision."""
    found = yield from _markers()
    found += yield from _indexed_jobs({entry.name for _, entry, _ in found if entry.kind == JOB})
    return Catalog({key: entry for key, entry, at in found if declared_until is None or at <= declared_until})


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


def _declare(markers: Iterable[bytes], ask: _Read, fence: Fence | None = None) -> Steps[bool]:
    """Declare a queue or job by creating an empty key: the first of `markers` that the user has permission for.

    An existing key is left alone. A failure is not an error, because the key only serves to list the queue or job.
    Returns False if a retry may soon succeed.
    """
    for key in markers:
        with suppress(PermissionDenied):
            if (yield from ask(_count(key))).count:
                return True
            try:
                # Create the key with a single call. The caller's function `ask` is not used, because it might keep
                # retrying until a full store has space again.
                yield from call(requests.txn([create_revision(key) == 0], [op.put(key)], [], fence=fence))
            except (Unavailable, OutcomeUnknown, DeadlineExceeded, ConnectionFailed, ResourceExhausted) as error:
                return is_full(error)
            return True
    return True


def _markers() -> Steps[list[tuple[bytes, Entry, int]]]:
    found = []
    start = b""
    while True:
        page = (yield from call(listings.key_list(b"", start, _PAGE, MARKER, False))).answer
        found += [(one.name, entry, one.mod_revision) for one in page.items for entry in _declared_by(one.name)]
        if not (start := page.next):
            break
    return found


def _declared_by(key: bytes) -> Iterator[Entry]:
    if key.endswith(_JOB_FOLDER + _JOB_MARKER):
        yield Entry(key.removesuffix(_JOB_FOLDER + _JOB_MARKER), JOB)
    elif key.endswith(_QUEUE_MARKER):
        yield Entry(key.removesuffix(_QUEUE_MARKER).removesuffix(b"/"), QUEUE)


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
