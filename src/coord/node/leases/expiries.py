"""Logs whose leases have expired, and which locks ended with them.

A lease is described when its expiry is proposed, while its keys still exist. It is logged when that entry is applied,
because an expiry that a new leader overtakes ends nothing (S22).

S47: a lease can have any number of locks, and a lock any number of contenders. So only some are examined.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from math import inf

from attrs import define, field, frozen

from coord.limits import (
    EXPIRIES_LOGGED_PER_S,
    EXPIRIES_WITH_LOCKS_LOGGED_PER_S,
    EXPIRY_CONTENDERS_EXAMINED,
    EXPIRY_LOCKS_EXAMINED,
)
from coord.mvcc.machine import StateMachine
from coord.mvcc.sessions.lock_rules import is_of_etcd_client, obstacles
from coord.mvcc.sessions.locks import LockId, LockQueue, Locks
from coord.mvcc.slicing import SliceBudget, run, slice_keys
from coord.node.core.ports import Log
from coord.observe.event_spec import KEY_BYTES_SHOWN
from coord.types import Holder, program_of


@frozen
class Silence:
    """For how long a lease was not renewed. `counted_from` is `renewal`, `checkpoint` or `election`."""

    silent_s: float
    counted_from: str
    stalled_s: float


@frozen
class _Expiry:
    lease: int
    holder: Holder | None
    ttl_s: int
    silence: Silence
    locks: list[str]
    awaited: list[str]
    unexamined: int
    keys: int


@define
class _Roles:
    """Finds who holds locks, within one bound for all calls."""

    locks: Locks
    _contenders_left: int
    _known: dict[LockId, tuple[dict[int, bool | None], bool | None]] = field(factory=dict)
    """Whether each of the first contenders holds the lock, and the same for all later ones."""

    def holds(self, lock: LockId, lease: int) -> bool | None:
        """Return whether a contender holds a lock, or None if that takes too long to find."""
        if lock not in self._known:
            if self._contenders_left <= 0:
                return None
            queue = run(self.locks.queue(lock, SliceBudget(), EXPIRY_CONTENDERS_EXAMINED // 10))
            self._contenders_left -= len(queue.contenders)
            waiting = {one.lease: False for one in queue.contenders[queue.held :]}
            roles: dict[int, bool | None] = {**waiting, **{one.lease: True for one in queue.contenders[: queue.held]}}
            roles |= self._by_etcds_rule(queue)
            # A reader that was not examined may be ahead of a writer that was.
            self._known[lock] = roles, False if waiting and not lock[1] else None
        roles, later = self._known[lock]
        return roles.get(lease, later)

    def _by_etcds_rule(self, queue: LockQueue) -> dict[int, bool | None]:
        """Return the first contenders that wait or may wait, as far as one slice of work finds them."""
        budget = SliceBudget()
        try:
            next(obstacles(self.locks, queue, (), budget))
        except StopIteration as done:
            self._contenders_left -= budget.work
            return {one.lease: False if ahead.is_certain else None for one, ahead in done.value.items()}
        self._contenders_left -= slice_keys()
        return {one.lease: None for one in queue.contenders[: queue.held] if is_of_etcd_client(self.locks, one)}


@define
class ExpiryLog:
    """The expiries that this member has proposed, until they are applied."""

    machine: StateMachine
    log: Log
    _proposed: dict[int, _Expiry] = field(factory=dict)
    _second_began: float = -inf
    _logged: Counter[bool] = field(factory=Counter)
    """In this second, by whether they held locks."""

    def proposed(self, silences: dict[int, Silence]) -> None:
        """Describe leases whose expiry is proposed."""
        machine, locks = self.machine, self.machine.locks
        roles, locks_left = _Roles(locks, EXPIRY_CONTENDERS_EXAMINED), EXPIRY_LOCKS_EXAMINED
        for place, (lease, silence) in enumerate(silences.items(), 1):
            prefixes = locks.leases.prefixes_named_after(lease)
            # One is left for each later lease.
            some = prefixes[: max(1, locks_left - (len(silences) - place))]
            locks_left -= len(some)
            names: dict[bool | None, list[str]] = {True: [], False: [], None: []}
            for lock in sorted(filter(None, {locks.lock_of(prefix, lease) for prefix in some})):
                names[roles.holds(lock, lease)].append(lock[0][:KEY_BYTES_SHOWN].decode("utf-8", "backslashreplace"))
            unexamined = len(prefixes) - len(some) + len(names[None])
            holder, ttl_s, keys = machine.lease_holder(lease), machine.lease_ttl(lease), locks.leases.key_count(lease)
            self._proposed[lease] = _Expiry(lease, holder, ttl_s, silence, names[True], names[False], unexamined, keys)

    def ended(self, leases: Iterable[int], now: float, *, is_expiry: bool) -> None:
        """Log the leases that an entry has ended, if it is an expiry."""
        if not self._proposed:
            return
        ended = [one for lease in leases if (one := self._proposed.pop(lease, None)) and is_expiry]
        if now - self._second_began >= 1:
            self._second_began = now
            self._logged.clear()
        rest = []
        for one in ended:
            has_locks = bool(one.locks)
            self._logged[has_locks] += 1
            if self._logged[has_locks] <= (EXPIRIES_WITH_LOCKS_LOGGED_PER_S if has_locks else EXPIRIES_LOGGED_PER_S):
                self._log_one(one)
            else:
                rest.append(one)
        if rest:
            self._sum_up(rest)

    def forget(self) -> None:
        """Drop the expiries of earlier terms. Call it when all their entries are applied."""
        self._proposed.clear()

    def _log_one(self, one: _Expiry) -> None:
        holder, silence = one.holder, one.silence
        self.log(
            "lease.holder.expired",
            lease=one.lease,
            client=holder and holder.name,
            user=(holder and holder.user) or None,
            peer=holder and holder.address,
            ttl_s=one.ttl_s,
            silent_ms=round(silence.silent_s * 1000),
            counted_from=silence.counted_from,
            stalled_ms=round(silence.stalled_s * 1000),
            locks=one.locks,
            awaited=one.awaited,
            unexamined=one.unexamined or None,
            keys=one.keys,
        )

    def _sum_up(self, ended: list[_Expiry]) -> None:
        clients = Counter(program_of(one.holder.name) if one.holder else "unknown" for one in ended)
        silence = max((one.silence for one in ended), key=lambda one: one.silent_s)
        self.log(
            "lease.mass.expired",
            leases=len(ended),
            holders=sum(bool(one.locks) for one in ended),
            locks=list(dict.fromkeys(name for one in ended for name in one.locks)),
            unexamined=sum(one.unexamined for one in ended) or None,
            clients=[f"{name} ({count})" for name, count in clients.most_common(8)],
            silent_ms=round(silence.silent_s * 1000),
            counted_from=silence.counted_from,
        )
