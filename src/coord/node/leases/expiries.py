"""Logs whose leases have expired, and which locks were lost with them.

The details of a lease are collected just before its expiry is applied. Its keys still exist then, and so do the effects
of writes that were ahead in the log. They are logged afterwards, because a change of leader can void an expiry (S22).

S47: a lease can have any number of locks, and a lock any number of contenders. So only a limited number of each is
examined.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import islice
from math import inf

from attrs import define, evolve, field, frozen

from coord.limits import (
    EXPIRIES_LOGGED_PER_S,
    EXPIRIES_WITH_LOCKS_LOGGED_PER_S,
    EXPIRY_CONTENDERS_EXAMINED,
    EXPIRY_LOCKS_EXAMINED,
)
from coord.mvcc.index.key_index import CREATE
from coord.mvcc.leases.owners import owned_by
from coord.mvcc.locks.holders import LockId, LockQueue, Locks
from coord.mvcc.locks.lock_rules import is_of_etcd_client, obstacles
from coord.mvcc.machine import StateMachine
from coord.mvcc.slicing import SliceBudget, run, slice_keys
from coord.node.core.line_rates import LineRates
from coord.node.core.permits import as_granted
from coord.node.core.ports import Log
from coord.node.leases.losses import Losses
from coord.observe.event_spec import WITHOUT_LOCKS
from coord.protocol.locks import contender_key, prefix_of
from coord.types import Holder, program_of


@frozen
class Silence:
    """How long an expired lease had gone without a renewal.

    `counted_from` names the event from which its deadline was counted: `renewal`, `checkpoint` or `election`.
    """

    silent_s: float
    counted_from: str
    stalled_s: float
    was_renewed: bool
    """Whether this leader has ever renewed the lease."""


@frozen
class _Expiry:
    lease: int
    holder: Holder | None
    ttl_s: int
    granted_index: int
    silence: Silence
    losses: Losses
    keys: int


@define
class _Roles:
    """Determines whether contenders hold their locks or only wait. All calls share one limit on the work done."""

    locks: Locks
    _contenders_left: int
    _known: dict[LockId, tuple[dict[int, bool | None], bool | None]] = field(factory=dict)
    """A cache for each lock: whether each examined contender (by lease) holds it, and the answer for all the others."""

    def holds(self, lock: LockId, lease: int) -> bool | None:
        """Return whether the contender with this lease holds the lock, or None if finding out is too expensive."""
        if lock not in self._known:
            if self._contenders_left <= 0:
                return None
            queue = as_granted(run(self.locks.queue(lock, SliceBudget(), EXPIRY_CONTENDERS_EXAMINED // 10)))
            self._contenders_left -= len(queue.contenders)
            waiting = {one.lease: False for one in queue.contenders[queue.held :]}
            roles: dict[int, bool | None] = {**waiting, **{one.lease: True for one in queue.contenders[: queue.held]}}
            roles |= self._by_etcds_rule(queue)
            # Cache who holds this lock, and a default for the contenders that were not examined. If an examined
            # contender is waiting, so are all those behind it (False). The default is unknown (None) for a read-write
            # lock, where an unexamined reader may be ahead of an examined writer.
            self._known[lock] = roles, False if waiting and not lock[1] else None
        roles, later = self._known[lock]
        return roles.get(lease, later)

    def _by_etcds_rule(self, queue: LockQueue) -> dict[int, bool | None]:
        """Find the contenders that seem to hold a lock, but really wait for an older key.

        An etcd client, for example, waits for every older key under the lock's prefix, even one that is not in `queue`.
        The result maps the lease of each such contender to False (not a holder), or to None if that is uncertain. At
        most one slice of work is spent on the search.
        """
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
    """Keeps the details of each expiry that this member has proposed, and logs them when the entry is applied."""

    machine: StateMachine
    log: Log
    rates: LineRates
    _proposed: dict[int, Silence] = field(factory=dict)
    _ending: dict[int, _Expiry] = field(factory=dict)
    _second_began: float = -inf
    _logged: Counter[bool] = field(factory=Counter)
    """How many expiries have occurred in the current second, counted separately for leases with and without locks."""

    def proposed(self, silences: dict[int, Silence]) -> None:
        """Note the leases whose expiry this member has just proposed."""
        self._proposed |= silences

    def collect(self, due: Iterable[int]) -> None:
        """Collect the holder and the locks of these leases, whose expiry is the next entry to be applied."""
        machine = self.machine
        silences = {one: self._proposed[one] for one in due if one in self._proposed and machine.lease_ttl(one)}
        self._ending.clear()
        leases = machine.locks.leases
        roles = _Roles(machine.locks, EXPIRY_CONTENDERS_EXAMINED)
        locks_left = EXPIRY_LOCKS_EXAMINED
        for place, (lease, silence) in enumerate(silences.items(), 1):
            # Only a limited number of keys is examined to log which locks the expiring leases lose. This lease may use
            # what is left of that limit, minus one key for each lease that follows.
            share = max(1, locks_left - (len(silences) - place))
            prefixes = leases.prefixes_named_after(lease)
            keys = {contender_key(prefix, lease) for prefix in prefixes[:share]}
            keys.update(islice(leases.attached(lease), max(share - len(keys), 0)))
            locks_left -= len(keys)
            losses = self._losses(lease, keys, roles)
            losses.unexamined += len(prefixes[share:])
            holder = machine.lease_holder(lease)
            ttl_s = machine.lease_ttl(lease)
            granted_index = leases.granted_index(lease)
            self._ending[lease] = _Expiry(lease, holder, ttl_s, granted_index, silence, losses, leases.key_count(lease))

    def _losses(self, lease: int, keys: Iterable[bytes], roles: _Roles) -> Losses:
        locks = self.machine.locks
        losses = Losses()
        for key in sorted(keys):
            state = locks.index.state(key)
            if (
                state is None
                or (owned := owned_by(key, lease, locks.leases.note_of(lease, key, state[CREATE]))) is None
            ):
                continue
            lock = locks.lock_of(prefix_of(key), lease) if owned.rivals else None
            if (is_held := True if lock is None else roles.holds(lock, lease)) is None:
                losses.unexamined += 1
            else:
                losses.add(owned, is_held=is_held)
        return losses

    def ended(self, leases: Iterable[int], now: float, *, is_expiry: bool) -> None:
        """Handle the leases that an applied entry has ended: log them if they expired, or else just forget them."""
        if not self._proposed:
            return
        own = [lease for lease in leases if self._proposed.pop(lease, None)]
        ended = [one for lease in own if (one := self._ending.pop(lease, None)) and is_expiry]
        if now - self._second_began >= 1:
            self._second_began = now
            self._logged.clear()
        rest = []
        for one in ended:
            has_locks = bool(one.losses.names)
            self._logged[has_locks] += 1
            if self._logged[has_locks] > (EXPIRIES_WITH_LOCKS_LOGGED_PER_S if has_locks else EXPIRIES_LOGGED_PER_S):
                rest.append(one)
                continue
            for part in (evolve(one, losses=losses) for losses in one.losses.split()):
                if self._admits("lease.holder.expired", [part]):
                    self._log_one(part)
        if rest and self._admits("lease.mass.expired", rest):
            self._sum_up(rest)

    def forget(self) -> None:
        """Drop the expiries that were proposed in earlier terms.

        Call it once all entries of those terms are applied.
        """
        self._proposed.clear()

    def _admits(self, event: str, ended: list[_Expiry]) -> bool:
        # Rate-limit leases without locks separately, so that keys that are meant to expire cannot crowd out the lines
        # about lost locks.
        first = next((one for one in ended if one.losses.names), ended[0])
        kind = event if first.losses.names else f"{event}{WITHOUT_LOCKS}"
        holder = first.holder or Holder("", "", "", 0)
        return self.rates.admits(kind, holder.user, holder.name, holder.address, (first.lease, *first.losses.names[:1]))

    def _log_one(self, one: _Expiry) -> None:
        holder = one.holder
        silence = one.silence
        self.log(
            "lease.holder.expired",
            lease=one.lease,
            client=holder and holder.name,
            user=(holder and holder.user) or None,
            peer=holder and holder.address,
            ttl_s=one.ttl_s,
            granted_index=one.granted_index,
            silent_ms=round(silence.silent_s * 1000),
            counted_from=silence.counted_from,
            stalled_ms=round(silence.stalled_s * 1000),
            was_renewed=silence.was_renewed,
            **one.losses.fields(self.machine.locks.leases.named),
            keys=one.keys,
        )

    def _sum_up(self, ended: list[_Expiry]) -> None:
        clients = Counter(program_of(one.holder.name) if one.holder else "unknown" for one in ended)
        silence = max((one.silence for one in ended), key=lambda one: one.silent_s)
        every = Losses(
            held=list(dict.fromkeys(name for one in ended for name in one.losses.held)),
            services=list(dict.fromkeys(name for one in ended for name in one.losses.services)),
            names=list(dict.fromkeys(name for one in ended for name in one.losses.names)),
            unexamined=sum(one.losses.unexamined for one in ended),
        )
        self.log(
            "lease.mass.expired",
            leases=len(ended),
            holders=sum(bool(one.losses.held) for one in ended),
            **every.fields(self.machine.locks.leases.named) | {"awaited": None},
            clients=[f"{name} ({count})" for name, count in clients.most_common(8)],
            silent_ms=round(silence.silent_s * 1000),
            counted_from=silence.counted_from,
        )
