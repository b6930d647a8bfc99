"""Logs whose leases have expired, and which locks ended with them.

A lease is described when its expiry is proposed, while its keys still exist. It is logged when that entry is applied,
because an expiry that a new leader overtakes ends nothing (S22).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from math import inf

from attrs import define, field, frozen

from coord.limits import EXPIRIES_LOGGED_PER_S, EXPIRIES_WITH_LOCKS_LOGGED_PER_S
from coord.mvcc.locks import LockId
from coord.mvcc.machine import StateMachine
from coord.mvcc.slicing import SliceBudget, run
from coord.node.ports import Log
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
    keys: int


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
        machine, owners = self.machine, dict[LockId, set[int]]()
        for lease, silence in silences.items():
            held, awaited = list[str](), list[str]()
            for lock in machine.locks.of_lease(lease):
                if lock not in owners:
                    queue = run(machine.locks.queue(lock, SliceBudget()))
                    owners[lock] = {one.lease for one in queue.contenders[: queue.held]}
                name = lock[0][:KEY_BYTES_SHOWN].decode("utf-8", "backslashreplace")
                (held if lease in owners[lock] else awaited).append(name)
            holder, keys = machine.lease_holder(lease), machine.auth.leases.key_count(lease)
            self._proposed[lease] = _Expiry(lease, holder, machine.lease_ttl(lease), silence, held, awaited, keys)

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
            clients=[f"{name} ({count})" for name, count in clients.most_common(8)],
            silent_ms=round(silence.silent_s * 1000),
            counted_from=silence.counted_from,
        )
