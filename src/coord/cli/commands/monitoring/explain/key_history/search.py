"""Queries the store for who holds a key, lock or service now, and how earlier holders lost or released it.

The functions are generators (`Steps`) that yield their requests to the caller, so they do no I/O themselves.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import islice
from math import inf
from typing import Final

from attrs import define, evolve, field, frozen

from coord.cli.commands.monitoring.explain.key_history.ends import (
    End,
    Holding,
    Queues,
    find_ends,
    has_known_permits,
    judged,
    recipe_of,
    takings,
    turns,
    worth_telling,
    writes_of,
)
from coord.cli.commands.monitoring.explain.key_history.periods import Past, Period, vacancies_of
from coord.client import requests
from coord.client.admin import history, listings, locks
from coord.client.admin.authors import Author
from coord.client.admin.writes import AuthorSearch, Query, Write, WrittenKey, newest_writes
from coord.client.responses import RangeResponse
from coord.client.steps import Steps, ask_once
from coord.client.txn import interval
from coord.client.work_keys import records
from coord.client.work_keys.job_status import JobStatus, status_of
from coord.client.work_keys.queue_counts import QueueCounts, counts_at
from coord.errors import Compacted, FailedPrecondition, PermissionDenied
from coord.mvcc.locks.holders import INSTANCES
from coord.observe.lock_names import is_named
from coord.protocol import intervals
from coord.protocol.intervals import IntervalSet
from coord.protocol.locks import READ, SIDES, WRITE, contender_key, lease_in_name, prefix_of
from coord.protocol.markers import MARKER
from coord.protocol.ops import Method
from coord.protocol.services import decode_document
from coord.types import Holder, KeyValue, PermissionType

WRITTEN_KEYS_MAX: Final = 100_000
"""The search stops going back in the history once it has read this many key changes."""
_KEYS_OF_WRITE_MAX: Final = 1_000
_PRESENT_KEYS_MAX: Final = 10_000
_QUEUES_READ_MAX: Final = 100
_HOLDERS_SHOWN: Final = 3
_WAITERS_SHOWN: Final = 5
PERIODS_SHOWN: Final = 10
_HOLDERS_THEN_SHOWN: Final = 100
_VALUES_READ_MAX: Final = 200
_YEAR_3000_MS: Final = 32_503_680_000_000


@frozen
class Subject:
    """The key, lock or service to explain. `about` is `key`, `lock` or `service`, and `name` has no namespace."""

    about: str
    name: bytes
    since_ms: int = 0
    until_ms: int = 0

    @property
    def job(self) -> bytes:
        """The name of the job that is meant if this is a job's name, or the name under which its lock is stored."""
        return self.name.rstrip(b"/").removesuffix(b"/once/lock")

    @property
    def other_side(self) -> bytes:
        """For the lock `x/read`, the prefix of the writers of `x`, and the reverse. It is empty for other names."""
        prefix = self.name.rstrip(b"/") + b"/"
        if self.about != "lock" or not prefix.endswith(SIDES):
            return b""
        return prefix_of(prefix[:-1]) + (WRITE if prefix.endswith(READ) else READ)


@frozen
class Held:
    """A key that currently exists, with the clients involved.

    `taker` attached the lease to the key, and `writer` made the last put. `request` and `lock` come from `coord locks`.
    """

    pair: KeyValue
    writer: Author | None = None
    taker: Author | None = None
    request: locks.LockRequest | None = None
    lease: locks.LeaseStatus | None = None
    lock: locks.LockStatus | None = None
    waited_until: int = 0
    is_wait_certain: bool = False
    is_connected: bool | None = None
    """Whether the connection that asked for the lease is still open, or None if that is not known."""

    @property
    def grantee(self) -> Holder | None:
        """The client that asked for the lease, if it is known."""
        return self.lease.holder if self.lease else None


@define
class Found:
    """What the search found about a key, lock or service.

    Within the time range that was asked for, all writes after revision `searched_after` were read.
    """

    holders: list[Held] = field(factory=list)
    holder_count: int = 0
    waiter_count: int = 0
    waiters: list[tuple[locks.LockStatus, locks.LockRequest]] = field(factory=list)
    ignored: list[Held] = field(factory=list)
    ignored_count: int = 0
    """The first few keys of a service that discovery ignores, and the number of all such keys."""
    has_keys: bool = False
    has_more_keys: bool = False
    has_other_keys: bool = False
    """True if `holder_count` includes keys that are not known to be those of a lock's holders, or of instances."""
    has_unread_values: bool = False
    """True if a service has more keys than were checked for a valid value."""
    may_miss_holders: bool = False
    """True if the name may have a holder although none was found."""
    ends: list[End] = field(factory=list)
    """The deletes and overwrites selected for display, a subset of `all_ends`."""
    all_ends: list[End] = field(factory=list)
    loss_count: int = 0
    searched_after: int = 0
    compact_revision: int = 0
    oldest_ms: int | None = None
    """The time of the oldest write that was read. Only set if the search stopped early at its size or time limit."""
    is_cut: bool = False
    is_one_key: bool = False
    has_exact_key: bool = False
    """True if the name is that of a key, so that keys which merely begin with the name were not searched."""
    searched: list[bytes] = field(factory=list)
    denied: list[bytes] = field(factory=list)
    why_unknown: str = ""
    job: JobStatus | None = None
    """The runs of the job with the queried name, if it has any that are valid and may be read."""
    is_overdue: bool = False
    queue: QueueCounts | None = None
    past: Past = field(factory=Past)
    why_not_then: str = ""
    """The reason why some keys that existed at the newest searched revision were not read, if there is one."""


@define
class _Range:
    """A single key or a prefix to search, with the keys and writes that were read for it."""

    key: bytes
    is_prefix: bool
    present: list[KeyValue] = field(factory=list)
    then: list[KeyValue] = field(factory=list)
    """The keys as they were at the newest searched revision, which is in the past if `--until` was given."""
    writes: list[Write] = field(factory=list)
    has_more_keys: bool = False

    @property
    def versions(self) -> list[KeyValue]:
        return [*self.present, *(one.before for write in self.writes for one in write.keys if one.before)]

    @property
    def end(self) -> bytes:
        return interval(self.key, self.is_prefix, None)[1]


@define
class Search:
    """One search of the history of a key, lock or service. It goes no further back once `is_late` returns True.

    `user` is the name with which the caller has logged in, if any. `now_ms` decides whether a job is overdue. If
    `subject` turns out to name the key of a lock, the search replaces it by that lock.
    """

    subject: Subject
    is_late: Callable[[], bool]
    user: str = ""
    is_root: bool = True
    now_ms: float = 0
    _readable: IntervalSet | None = None
    _found: Found = field(factory=Found)
    _ranges: list[_Range] = field(factory=list)
    _now: int = 0
    """The revision of the listing of locks, at which the present keys are read too."""
    _until: int = 0
    """The newest revision to search."""
    _read_after: int = 0
    """All writes above this revision were read. Unlike `Found.searched_after`, this reflects `--since` too."""
    _keys_left: int = WRITTEN_KEYS_MAX

    def steps(self) -> Steps[Found]:
        """Run the search, yielding each request for the caller to send, and return what was found.

        Raises `PermissionDenied` if none of the keys may be read.
        """
        found = self._found
        if self.subject.until_ms:
            self._until = max(1, (yield from ask_once(history.revision_at(self.subject.until_ms))).high)
        if self.user and not self.is_root:
            # Look up which keys the user may read. If that fails because the user's roles have just changed, search
            # without that knowledge.
            with suppress(PermissionDenied, FailedPrecondition):
                self._readable = yield from _readable_by(self.user)
        # A busy lock changes hands during the search. Keys and a listing of different revisions would then disagree
        # about who holds it.
        listing = yield from self._locks()
        self._now = listing.header.revision
        yield from self._read_ranges()
        present = list({pair.key: pair for one in self._ranges for pair in one.present}.values())
        then = {pair.key: pair for one in self._ranges for pair in one.then}.values()
        listed = listing.locks
        permits = {lock.name: lock.permits for lock in listed}
        writes = _merged(self._ranges)
        newest_first = sorted(filter(recipe_of, present), key=lambda pair: -pair.create_revision)
        in_use_since = {prefix_of(pair.key): pair.create_revision for pair in newest_first}
        read_ends = find_ends(writes, then, permits)
        ends = [_with_permits_of_then(end, in_use_since) for end in self._asked(read_ends)]
        queues = Queues(present, permits)
        ignored = yield from self._ignored(present)
        ignored_keys = {pair.key for pair in ignored}
        living = [pair for pair in present if self._concerns(pair) and pair.key not in ignored_keys]
        # A client of etcd also waits for the keys of nested locks, which only the listing shows.
        blocked = {one.key for lock in listed for one in lock.waiters}
        holders = [pair for pair in living if not (queues.is_waiter(pair) or pair.key in blocked)]
        holders.sort(key=lambda pair: -pair.mod_revision)
        search = AuthorSearch()
        shown = holders[:_HOLDERS_SHOWN]
        continued = takings(writes)
        taken_at = {pair.key: continued.get((pair.key, pair.mod_revision), pair.mod_revision) for pair in shown}
        last_puts = [(pair.key, pair.mod_revision) for pair in (*shown, *ignored[:_HOLDERS_SHOWN])]
        authors = yield from search.find([*dict.fromkeys([*last_puts, *taken_at.items()]), *writes_of(ends)])
        ends = [judged(end, authors) for end in ends]
        found.all_ends = ends
        found.ends = worth_telling(ends)
        found.loss_count = sum(end.main.is_loss for end in ends)
        found.why_unknown = search.why_unknown
        found.holder_count = len(holders)
        found.waiter_count = len(living) - len(holders)
        self._note_extent(holders)
        waited_until = turns(writes, then, permits)
        contenders = {one.key: (lock, one) for lock in listed for one in (*lock.holders, *lock.waiters)}
        for pair in shown:
            lock, request = contenders.get(pair.key, (None, None))
            held = Held(pair, authors.get(pair.mod_revision), authors.get(taken_at[pair.key]), request)
            held = evolve(held, lock=lock, waited_until=waited_until.get((pair.key, pair.create_revision), 0))
            held = evolve(held, is_wait_certain=has_known_permits(pair, permits))
            found.holders.append((yield from _with_lease(held)))
        found.ignored = [Held(pair, authors.get(pair.mod_revision)) for pair in ignored[:_HOLDERS_SHOWN]]
        found.ignored_count = len(ignored)
        asked = {pair.key for pair in living}
        found.waiters = [(lock, one) for lock in listed for one in lock.waiters if one.key in asked][:_WAITERS_SHOWN]
        if self.subject.about != "key":
            queues_then = Queues(then, permits)
            lasting = [
                Holding(
                    pair=pair,
                    taken_at=continued.get((pair.key, pair.mod_revision), pair.mod_revision),
                    is_deleted=False,
                    is_waiter=queues_then.is_waiter(pair) or (self._until == self._now and pair.key in blocked),
                    is_last=True,
                    waited_until=waited_until.get((pair.key, pair.create_revision), 0),
                    is_wait_certain=has_known_permits(pair, permits),
                )
                for pair in then
                if self._is_listed(pair)
            ]
            yield from self._list_periods(lasting, present, search)
            # Without `then`, an instance that no searched write has touched would be overlooked.
            if self.subject.about == "service" and not found.why_not_then and all(one.is_whole for one in read_ends):
                yield from self._list_vacancies([*self._ended(read_ends), *map(Period, lasting)])
        yield from self._ask_connections()
        if self.subject.about == "lock":
            yield from self._ask_job()
        if self.subject.about != "service":
            yield from self._ask_queue(listing.now_ms)
        return found

    def _is_listed(self, pair: KeyValue) -> bool:
        """Return whether a key is that of a contender for the lock in question, or of an instance of the service."""
        is_instance = (recipe := recipe_of(pair)) is not None and recipe.is_service
        return bool(pair.lease) and self._concerns(pair) and is_instance == (self.subject.about == "service")

    def _ended(self, ends: Sequence[End]) -> list[Period]:
        pairs = ((one, end) for end in ends for one in end.holdings if self._is_listed(one.pair))
        return [Period(one, evolve(end, holdings=[one])) for one, end in pairs]

    def _list_periods(self, lasting: list[Holding], present: list[KeyValue], search: AuthorSearch) -> Steps[None]:
        """Note the last holders. `lasting` has the keys that existed at the newest searched revision."""
        ended = self._ended(self._found.all_ends)
        contenders = [*lasting, *(one.holding for one in ended[:PERIODS_SHOWN])]
        ended = [one for one in ended if not one.holding.is_waiter]
        held = sorted((Period(one) for one in lasting if not one.is_waiter), key=lambda one: -one.began)
        shown = ended[:PERIODS_SHOWN]
        now = {(pair.key, pair.mod_revision) for pair in present}
        later = []
        for one in held[: _HOLDERS_THEN_SHOWN if self.subject.until_ms else PERIODS_SHOWN]:
            is_unchanged = (one.holding.pair.key, one.holding.pair.mod_revision) in now
            later.append(evolve(one, is_current=True) if is_unchanged else (yield from self._with_end(one)))
        taken = [(one.holding.pair.key, one.holding.taken_at) for one in later]
        authors = yield from search.find([*taken, *writes_of(one.end for one in later if one.end)])
        for one in later:
            end = one.end and judged(one.end, authors)
            holding = end.main if end else evolve(one.holding, holder=authors.get(one.holding.taken_at))
            shown.append(evolve(one, holding=holding, end=end))
        # A write from before the compaction may be only the last of several, and a turn in that time has left no trace.
        writes = (write for one in self._ranges for write in one.writes if write.revision > self._read_after)
        times_ms: dict[int, int | None] = {write.revision: write.time_ms for write in writes}
        times_ms |= {one.end.revision: one.end.time_ms for one in shown if one.end}
        omitted = len(ended) + len(held) - len(shown)
        if self.subject.about == "service":
            shown = yield from self._with_addresses(shown)
        is_unsure = any((one.is_waiter or one.waited_until) and not one.is_wait_certain for one in contenders)
        self._found.past = Past(sorted(shown, key=lambda one: one.began), omitted, (), times_ms, is_unsure)

    def _with_end(self, period: Period) -> Steps[Period]:
        """Add how a holding ended that lasted at the time of `--until`."""
        pair = period.holding.pair
        is_known, write = yield from self._next_write(
            _Range(pair.key, is_prefix=False), lambda one: one.after is None or one.after.lease != pair.lease
        )
        if write is None:
            return evolve(period, is_current=is_known)
        holding = evolve(period.holding, is_deleted=write.keys[0].after is None)
        return Period(holding, End(write.revision, write.time_ms, [holding]))

    def _next_write(self, keys: _Range, is_wanted: Callable[[WrittenKey], bool]) -> Steps[tuple[bool, Write | None]]:
        """Return whether the first wanted write after the newest searched revision is known, and that write, if any."""
        query = Query(keys.key, keys.end, after=self._until, until=self._now, keys_max=_KEYS_OF_WRITE_MAX)
        first = None
        while query.until > self._until:
            page = yield from newest_writes(query)
            if page.compact_revision > self._until or (page.older > self._until and self.is_late()):
                return False, None
            first = next((one for one in reversed(page.writes) if any(map(is_wanted, one.keys))), first)
            query = evolve(query, until=page.older)
        return True, first

    def _with_addresses(self, periods: list[Period]) -> Steps[list[Period]]:
        """Add the address of each instance, and drop the keys that discovery has ignored for their values."""
        kept = []
        for one in periods:
            pair = one.holding.pair
            options: requests.RangeOptions = {"revision": max(pair.mod_revision, self._found.compact_revision)}
            try:
                read = (yield from ask_once(requests.range_(pair.key, options, 0))).kvs
                kept += [evolve(one, address=valid[0]) for kv in read if (valid := decode_document(kv.value))]
            except Compacted:
                kept.append(one)
        return kept

    def _list_vacancies(self, periods: list[Period]) -> Steps[None]:
        """Note the last times in which the service had none of the instances in `periods`."""
        past = self._found.past
        times_ms = dict(past.times_ms)
        vacancies = list(vacancies_of(periods, self._read_after))
        if vacancies and vacancies[-1][1] is None:
            began, _ = vacancies.pop()
            keys = _Range(self.subject.name.rstrip(b"/") + INSTANCES, is_prefix=True)
            is_known, write = yield from self._next_write(
                keys, lambda one: bool(one.after and self._is_listed(one.after))
            )
            if write is not None:
                times_ms[write.revision] = write.time_ms
                vacancies.append((began, write.revision))
            elif began:
                vacancies.append((began, None if is_known else 0))
        asked = [one for one in vacancies if (times_ms.get(one[1] or 0) or inf) + 1000 > self.subject.since_ms]
        self._found.past = evolve(past, vacancies=asked[-PERIODS_SHOWN:], times_ms=times_ms)

    def _note_extent(self, holders: list[KeyValue]) -> None:
        """Note which keys were read, and what they do not show about the holders."""
        found = self._found
        found.searched = [one.key for one in self._ranges]
        found.has_keys = any(one.present or one.then for one in self._ranges)
        found.has_more_keys = any(one.has_more_keys for one in self._ranges)
        name = self.subject.name.rstrip(b"/")
        is_service = self.subject.about == "service"
        recipes = map(recipe_of, holders)
        found.has_other_keys = found.has_unread_values or any(
            not one or one.is_service != is_service for one in recipes
        )
        is_denied = any(key.startswith(name) or key == self.subject.other_side for key in found.denied)
        found.may_miss_holders = found.has_more_keys or found.waiter_count > 0 or is_denied

    def _read_ranges(self) -> Steps[None]:
        name = self.subject.name
        if self.subject.about != "key":
            name = name.rstrip(b"/") or name
            if self.subject.about == "lock":
                yield from self._read(exact := _Range(name, is_prefix=False))
                if any(recipe and recipe.rivals for recipe in map(recipe_of, exact.versions)):
                    name = prefix_of(name)[:-1]
                    self.subject = evolve(self.subject, name=name)
                yield from self._read(_Range(b"/locks/" + name, is_prefix=False))
                if self.subject.other_side:
                    yield from self._read(_Range(self.subject.other_side, is_prefix=True))
            yield from self._read(_Range(name.removesuffix(b"/") + b"/", is_prefix=True))
        elif name.endswith(b"/") or not (yield from self._read(_Range(name, is_prefix=False))):
            if (
                not (yield from self._read(_Range(name, is_prefix=True)))
                and not self._ranges
                and not name.endswith(b"/")
            ):
                yield from self._read(_Range(name + b"/", is_prefix=True))
        else:
            # The name is an exact key, so do not search other keys that merely begin with it: the history of `db` must
            # not be buried under that of `db_pool`. Keys below `db/` are still searched.
            self._found.has_exact_key = True
            self._found.is_one_key = True
            if any(map(recipe_of, self._ranges[0].versions)):
                queue = prefix_of(name)
                yield from self._read(_Range(prefix_of(queue[:-1]) if queue.endswith(SIDES) else queue, is_prefix=True))
            elif (yield from self._read(_Range(name + b"/", is_prefix=True))):
                self._found.is_one_key = False
            self._found.denied.clear()
        if not self._ranges:
            raise PermissionDenied("you do not have permission to read these keys")

    def _read(self, keys: _Range) -> Steps[bool]:
        """Read a range's current keys and recent writes into `keys`. Return whether any keys or writes were found."""
        try:
            # Check the permission locally first. A node logs each denied request as a warning, so the search itself
            # would show up as an incident.
            if self._readable is not None and not self._readable.covers(*intervals.interval(keys.key, keys.end)):
                raise PermissionDenied("")
            page = yield from self._list_present(keys)
            keys.present = page.kvs
            keys.has_more_keys = page.more
            self._until = self._until or self._now
            yield from self._read_writes(keys)
        except PermissionDenied:
            self._found.denied.append(keys.key)
            return False
        if self._until == self._now and not page.more:
            keys.then = keys.present
        else:
            yield from self._read_then(keys)
            yield from self._read_queues(keys)
        self._ranges.append(keys)
        return bool(keys.present or keys.writes)

    def _list_present(self, keys: _Range) -> Steps[RangeResponse]:
        """List a range's keys at `_now`, which moves to the newest revision if a compaction has overtaken it."""
        with suppress(Compacted):
            return (yield from _list(keys, self._now))
        page = yield from _list(keys, 0)
        self._now = page.header.revision
        return page

    def _read_then(self, keys: _Range) -> Steps[None]:
        """Read a range's keys as of the newest searched revision."""
        try:
            page = yield from _list(keys, self._until)
        except Compacted:
            self._found.why_not_then = "the history of that time has been compacted"
            return
        keys.then = list(page.kvs)
        if page.more:
            self._found.why_not_then = f"only the first {_PRESENT_KEYS_MAX:,} keys were read"

    def _read_queues(self, keys: _Range) -> Steps[None]:
        """Read the queues of the locks whose keys were deleted or overwritten, as of the newest searched revision."""
        recipes = (recipe_of(one.before) for write in keys.writes for one in write.keys if one.before)
        for prefix in islice({one: 0 for recipe in recipes if recipe for one in recipe.rivals}, _QUEUES_READ_MAX):
            with suppress(PermissionDenied, Compacted):
                keys.then += (yield from _list(_Range(prefix, is_prefix=True), self._until)).kvs

    def _read_writes(self, keys: _Range) -> Steps[None]:
        found = self._found
        with_values = self.subject.about == "key"
        query = Query(keys.key, keys.end, until=self._until, keys_max=_KEYS_OF_WRITE_MAX, with_values=with_values)
        while True:
            page = yield from newest_writes(query)
            keys.writes += map(_with_digest, page.writes) if with_values else page.writes
            self._keys_left -= sum(len(write.keys) for write in page.writes)
            found.compact_revision = max(found.compact_revision, page.compact_revision)
            found.searched_after = max(found.searched_after, page.compact_revision)
            oldest_ms = page.writes[-1].time_ms if page.writes else None
            if page.older <= page.compact_revision or (oldest_ms and oldest_ms + 1000 < self.subject.since_ms):
                break
            if self._keys_left <= 0 or self.is_late():
                if page.older > found.searched_after:
                    found.searched_after = page.older
                    found.oldest_ms = oldest_ms
                found.is_cut = True
                break
            query = evolve(query, until=page.older)
        self._read_after = max(self._read_after, page.older, page.compact_revision)

    def _locks(self) -> Steps[locks.LocksResponse]:
        """Return what `coord locks` lists for the name.

        The history does not record the permits of a semaphore, so they are only known from here, while the semaphore
        has a holder or a waiter.
        """
        name = self.subject.name.rstrip(b"/")
        prefix = prefix_of(name) if lease_in_name(name) else name + b"/"
        return ask_once(locks.locks((prefix_of(prefix[:-1]) if prefix.endswith(SIDES) else prefix)[:-1]))

    def _ignored(self, present: list[KeyValue]) -> Steps[list[KeyValue]]:
        """Return the keys among the instances of the service that discovery ignores."""
        if self.subject.about != "service":
            return []
        prefix = self.subject.name.rstrip(b"/") + INSTANCES
        pairs = [pair for pair in present if pair.key.startswith(prefix)]
        # Discovery also ignores an invalid value. The values can be large, so only some are read.
        options: requests.RangeOptions = {"prefix": True, "limit": _VALUES_READ_MAX}
        read = (yield from ask_once(requests.range_(prefix, options, 0))).kvs if pairs else []
        self._found.has_unread_values = len(pairs) > _VALUES_READ_MAX
        invalid = {pair.key for pair in read if decode_document(pair.value) is None}
        invalid |= {pair.key for pair in pairs if not pair.lease or pair.key != contender_key(prefix, pair.lease)}
        return [pair for pair in pairs if pair.key in invalid]

    def _ask_connections(self) -> Steps[None]:
        """Note for each shown holder whether the connection that asked for its lease is open, if that is certain."""
        holders = self._found.holders
        if not any(one.grantee for one in holders):
            return
        with suppress(PermissionDenied):
            listed = yield from ask_once(listings.connections("", 0, reverse=False))
            if listed.silent or listed.count > len(listed.connections):
                return
            addresses = {one.address for one in listed.connections}
            for place, held in enumerate(holders):
                if (grantee := held.grantee) and grantee.address and (self.is_root or grantee.user == self.user != ""):
                    holders[place] = evolve(held, is_connected=grantee.address in addresses)

    def _ask_job(self) -> Steps[None]:
        """Note the runs of the job with the queried name, unless its records are invalid or may not be read."""
        name = os.fsdecode(self.subject.job)
        with suppress(ValueError, PermissionDenied):
            prefix = records.prefix_of(name)
            keys = [_Range(prefix + one, one == records.LOCK) for one in (records.RUNS, records.LOCK, records.SCHEDULE)]
            if not all(map(self._is_surely_readable, keys)):
                return
            job = yield from status_of(name)
            if job.runs and all(0 <= run.began_ms < _YEAR_3000_MS for run in job.runs):
                self._found.job = job
                self._found.is_overdue = job.is_overdue(self.now_ms)

    def _ask_queue(self, leader_ms: int) -> Steps[None]:
        """Count the items of the queue with the queried name, if a marker declares one and its keys may be read."""
        name = self.subject.name.rstrip(b"/")
        with suppress(PermissionDenied):
            for marker in (_Range(start + MARKER + b"queue", is_prefix=False) for start in (name + b"/", name)):
                may_read = all(map(self._is_surely_readable, (marker, _Range(name + b"/", is_prefix=True))))
                if may_read and (yield from _list(marker, 0)).kvs:
                    self._found.queue = yield from counts_at(name + b"/", leader_ms / 1000)
                    return

    def _is_surely_readable(self, keys: _Range) -> bool:
        """Return whether a read of these keys is known to be allowed. A node would log a denied one as a warning."""
        if self._readable is not None:
            return self._readable.covers(*intervals.interval(keys.key, keys.end))
        return self.is_root or any(one.is_prefix and keys.key.startswith(one.key) for one in self._ranges)

    def _asked(self, ends: list[End]) -> Iterator[End]:
        for end in ends:
            holdings = [one for one in end.holdings if self._concerns(one.pair)]
            # All writes within one second get the timestamp of the first, so allow a second of slack.
            if holdings and (end.time_ms is None or end.time_ms + 1000 > self.subject.since_ms):
                yield evolve(end, holdings=holdings)

    def _concerns(self, pair: KeyValue) -> bool:
        """Return whether a key belongs to the queried name, rather than to another lock or service nested under it."""
        name = self.subject.name
        if self.subject.about == "key":
            return pair.key == name or pair.key.startswith(name + (b"/" if self._found.has_exact_key else b""))
        name = name.rstrip(b"/")
        # The other side of a read-write lock is read only to tell who waits. Without its keys, that is not known.
        if (other := self.subject.other_side) and (pair.key.startswith(other) or other in self._found.denied):
            return False
        if (recipe := recipe_of(pair)) is not None:
            return pair.key == name or is_named(os.fsdecode(recipe.name), os.fsdecode(name))
        if not pair.key.startswith(name + b"/"):
            return True
        return bool(pair.lease) and (self.subject.about == "service" or prefix_of(pair.key) == name + b"/")


def _with_permits_of_then(end: End, in_use_since: Mapping[bytes, int]) -> End:
    """Trust today's number of permits only if the lock has been in use since `end`. An idle one can get another."""
    holdings = []
    for one in end.holdings:
        is_in_use = in_use_since.get(prefix_of(one.pair.key), end.revision) < end.revision
        holdings.append(evolve(one, is_wait_certain=False) if one.is_wait_certain and not is_in_use else one)
    return evolve(end, holdings=holdings)


def _readable_by(user: str) -> Steps[IntervalSet]:
    readable = IntervalSet()
    for role in (yield from ask_once(requests.names(Method.USER_GET, user))).names:
        for one in (yield from ask_once(requests.role_get(role))).permissions:
            if one.type != PermissionType.WRITE:
                readable.add(*intervals.interval(one.key, one.range_end))
    return readable


def _list(keys: _Range, revision: int) -> Steps[RangeResponse]:
    options: requests.RangeOptions = {"prefix": keys.is_prefix, "keys_only": True, "limit": _PRESENT_KEYS_MAX}
    options["revision"] = revision
    return ask_once(requests.range_(keys.key, options, 0))


def _merged(ranges: Sequence[_Range]) -> list[Write]:
    """Return the writes to all ranges, the newest first."""
    writes: dict[int, Write] = {}
    for write in (write for one in ranges for write in one.writes):
        if (known := writes.get(write.revision)) is not None:
            unread = sum(one.puts + one.deletes - len(one.keys) for one in (known, write))
            keys = list({one.key: one for one in (*known.keys, *write.keys)}.values())
            puts = sum(one.after is not None for one in keys)
            writes[write.revision] = evolve(known, keys=keys, puts=puts, deletes=len(keys) - puts + unread)
        else:
            writes[write.revision] = write
    return [writes[revision] for revision in sorted(writes, reverse=True)]


def _with_digest(write: Write) -> Write:
    """Replace the value of a put by its digest, because the search only compares values and must not keep them all."""
    if (write.puts, write.deletes) != (1, 0) or (after := write.keys[0].after) is None:
        return write
    return evolve(write, keys=[evolve(write.keys[0], after=after._replace(value=sha256(after.value).digest()))])


def _with_lease(held: Held) -> Steps[Held]:
    """Add the state of the key's lease. A user who may not ask for that still sees it in the listing of locks."""
    if held.pair.lease:
        with suppress(PermissionDenied):
            lease = yield from ask_once(requests.lease_time_to_live(held.pair.lease, keys=False))
            if lease.ttl_s >= 0:
                return evolve(held, lease=locks.LeaseStatus(lease.id, lease.ttl_s, lease.granted_ttl_s, lease.holder))
    return evolve(held, lease=held.request.lease if held.request else None)
