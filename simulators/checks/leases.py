"""Checks leases (P10): none ends too early or lasts too long, and none is renewed after its end.

A client counts from the first sending of the grant or keep-alive that was acknowledged (S20). A simulation has one
clock, so it allows no drift. `drift` is for histories of real processes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from attrs import define, field

from coord.protocol.ops import Op
from coord.testing.checks.history import History, Kind, Operation, Outcome
from coord.testing.checks.ledger import Ledger
from simulators.model.replay import LeaseEnd, Replay

QUIET_S: Final = 0.1
"""If a busy cluster commits nothing for this long, it may have no leader that counts the time."""
LATE_S: Final = 0.5
"""The longest delay until what is due is committed: a tick, a ReadIndex round and an entry."""


def check_leases(history: History, played: Replay, drift: float = 0.0) -> list[str]:
    """Return every lease that ended too early, and every wrong answer to a keep-alive.

    Lease ids must be granted once only. `drift` is the difference between clocks, as a part of the TTL.
    """
    ends = {end.lease: end for end in played.lease_ends}
    found: list[str] = []
    for operation in history.operations:
        if operation.kind is Kind.RENEWAL and operation.is_done:
            for lease, ttl_s in operation.result:
                found += _check_renewal(operation, lease, ttl_s, ends.get(lease), played, drift)
        elif _is_grant(operation):
            lease, ttl_s = operation.result
            found += _check_early(operation, lease, ttl_s, ends.get(lease), drift)
    found += _check_keys(played)
    return found


def _is_grant(operation: Operation) -> bool:
    is_done = operation.kind is Kind.WRITE and operation.outcome is Outcome.DONE
    return is_done and bool(operation.request[1] == Op.LEASE_GRANT)


def _check_renewal(
    operation: Operation, lease: int, ttl_s: int, end: LeaseEnd | None, played: Replay, drift: float
) -> Iterator[str]:
    if ttl_s > 0:
        if lease not in played.grants:
            yield f"renewed lease {lease:x}, which never was: {operation}"
        elif played.grants[lease] != ttl_s:
            yield f"renewed lease {lease:x} for {ttl_s} s, not {played.grants[lease]} s: {operation}"
        if end is not None and end.at < operation.called_at:
            yield f"renewed lease {lease:x}, gone since {end.at:.3f}: {operation}"
        yield from _check_early(operation, lease, ttl_s, end, drift)
    elif lease in played.grants and (end is None or end.at > operation.returned_at):
        yield f"lease {lease:x} was reported as gone, before it was: {operation}"


def _check_early(operation: Operation, lease: int, ttl_s: int, end: LeaseEnd | None, drift: float) -> Iterator[str]:
    if end is None or not end.is_expiry:
        return
    due = operation.called_at + ttl_s * (1 - drift)
    if end.at < due:
        yield f"lease {lease:x} expired at {end.at:.3f}, {due - end.at:.3f} s early: {operation}"


def _check_keys(played: Replay) -> Iterator[str]:
    """After the end of a lease, its keys are gone. The model and the watches check that they go in one revision."""
    model = played.model
    for key, pair in model.now.items():
        if pair[4] and pair[4] not in model.leases:
            yield f"key {key!r} outlived its lease {pair[4]:x}"


@define
class LeaseDurations:
    """The leases that lasted too long, and how many could be checked."""

    found: list[str] = field(factory=list)
    checked: int = 0
    lengthened: int = 0
    """How many of these lasted longer than their TTL, after a change of leaders."""


def check_durations(
    history: History,
    played: Replay,
    ledger: Ledger,
    late_s: float = LATE_S,
    applying: Sequence[tuple[float, float]] = (),
) -> LeaseDurations:
    """Check how long leases lasted after their last sign of life (S23).

    This asks no node. The leader changed where the term in the ledger changes. If a busy cluster committed nothing for
    a while, there may have been no leader. In a run that is not busy, this allows too much.
    `applying` has the times in which the leader applied a large entry. No lease expires then.
    """
    times = [(ledger.committed_at[index], ledger.entries[index][0]) for index in sorted(ledger.entries)]
    changes = [at for (_, before), (at, term) in pairwise(times) if term != before]
    quiet = [(begin, end) for (begin, _), (end, _) in pairwise(times) if end - begin > QUIET_S]
    quiet = sorted([*quiet, *applying])
    ends = {end.lease: end.at for end in played.lease_ends}
    durations = LeaseDurations()
    for lease, heard_at in _heard(history, played, ledger).items():
        ended_at = ends.get(lease, times[-1][0])
        later = [at for at in changes if heard_at < at <= ended_at]
        counted = [at - heard_at - _overlap_s(quiet, heard_at, at) for at in (*later, ended_at)]
        ttl_s = played.grants[lease]
        allowed_s = _allowed_s(ttl_s, counted[:-1], late_s)
        durations.checked += 1
        durations.lengthened += bool(later) and counted[-1] > ttl_s
        if counted[-1] > allowed_s:
            durations.found.append(
                f"lease {lease:x} of {ttl_s} s lasted until {ended_at:.3f}: {counted[-1]:.3f} s were counted since its "
                f"holder was heard last, over {len(later)} changes of leaders, and {allowed_s:.3f} s are allowed"
            )
    return durations


def _allowed_s(ttl_s: float, changes: Sequence[float], late_s: float) -> float:
    """Return how long a lease may last. The leader changed after each of these times."""
    ends = ttl_s
    for at in changes:
        if at > ends - ttl_s / 2 + late_s:
            # The lease had missed a renewal, which a checkpoint recorded. The next leader can have an older checkpoint.
            ends = min(at + ttl_s / 2, ends + max(ttl_s / 8, 1.0)) + late_s
        else:
            ends = at + ttl_s
    return ends + late_s


def _heard(history: History, played: Replay, ledger: Ledger) -> dict[int, float]:
    """Return the latest possible time of each last sign of life. Leases without a known time are left out."""
    heard = {
        replayed.answer.result[0]: ledger.committed_at[replayed.index]
        for replayed in played.writes
        if replayed.op == Op.LEASE_GRANT and replayed.answer.ok
    }
    for operation in history.operations:
        if operation.kind is Kind.RENEWAL:
            for lease in operation.request:
                if operation.outcome is Outcome.UNKNOWN:
                    heard.pop(lease, None)  # it may arrive at any time
                elif lease in heard:
                    heard[lease] = max(heard[lease], operation.returned_at)
    return heard


def _overlap_s(spans: Sequence[tuple[float, float]], begin: float, end: float) -> float:
    """Return how much of the time from `begin` to `end` lies in any of the sorted `spans`."""
    total_s = 0.0
    for since, until in spans:
        total_s += max(0.0, min(end, until) - max(begin, since))
        begin = max(begin, until)
    return total_s
