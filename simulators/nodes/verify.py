"""Gives the history of a run to all checkers. After a restore there are two clusters, each with its ledger."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import inf

from attrs import evolve, frozen

from coord.protocol.ops import Op
from coord.testing.checks.history import History, Kind, Outcome
from coord.testing.checks.ledger import Ledger
from simulators.checks.auth import check_users
from simulators.checks.histories import check_history, check_real_time, check_sessions
from simulators.checks.leases import LeaseDurations, check_durations, check_leases
from simulators.checks.linearizability import check_linearizable
from simulators.checks.locks import check_exclusion, check_fences, check_locks
from simulators.checks.watches import check_watches
from simulators.model.replay import Replay
from simulators.model.store import State
from simulators.nodes.workloads.clients import World
from simulators.nodes.workloads.copies import CONTENDED_KEYS


@frozen
class Lifetime:
    """One cluster, from its start or restore to its end, with what clients saw of it. `initial` are its first keys."""

    ledger: Ledger
    played: Replay
    history: History
    initial: State
    begins_at: float = 0.0
    ends_at: float = inf

    def lease_durations(self, applying: Sequence[tuple[float, float]] = ()) -> LeaseDurations:
        """Check how long leases lasted. Those of real clients are left out, because no history has their renewals."""
        writes = [one.request for one in self.history.operations if one.kind is Kind.WRITE]
        known = {arguments[1] for _, op, _, arguments in writes if op == Op.LEASE_GRANT}
        grants = [one for one in self.played.writes if one.op == Op.LEASE_GRANT and one.arguments[-1] in known]
        return check_durations(self.history, evolve(self.played, writes=grants), self.ledger, applying=applying)


def split(history: History, at: float) -> tuple[History, History]:
    """Return what concerns the cluster before a restore, and the one after it. An open call may have reached both."""
    before = History()
    after = History()
    for operation in history.operations:
        if operation.returned_at >= at:
            after.operations.append(operation)
        if operation.called_at < at:
            unanswered = evolve(operation, outcome=Outcome.UNKNOWN, result=None, returned_at=inf, returned_order=inf)
            before.operations.append(operation if operation.returned_at < at else unanswered)
    for record in history.watches:
        (before if record.created_at < at else after).watches.append(record)
    return before, after


def check_lifetime(lifetime: Lifetime, world: World) -> Iterator[str]:
    """Yield all that is wrong with the replies of one cluster."""
    history = lifetime.history
    played = lifetime.played
    ledger = lifetime.ledger
    yield from check_history(history, played)
    yield from check_leases(history, played)
    yield from lifetime.lease_durations(world.applying).found
    yield from check_watches(history, played.model)
    initial = {key: pair[5] for key, pair in lifetime.initial.items()}
    # Imports and real clients write these keys too, unseen by the search. `check_history` has checked their answers.
    yield from check_linearizable(history, initial, left_out=[CONTENDED_KEYS])
    holdings = [one for one in world.holdings if lifetime.begins_at <= one.answered_at < lifetime.ends_at]
    yield from check_locks(holdings, played, ledger)
    fences = [one for one in world.fences if lifetime.begins_at <= one.answered_at < lifetime.ends_at]
    yield from check_exclusion(fences, played, ledger)
    accesses = [
        one for one in world.accesses if lifetime.begins_at <= one.called_at and one.ended_at < lifetime.ends_at
    ]
    yield from check_users(accesses, world.passwords, played, ledger)
    for end in played.lease_ends:
        # This holds for the leases of a backup too.
        if end.is_expiry and end.at < lifetime.begins_at + played.grants[end.lease]:
            yield f"lease {end.lease:x} expired at {end.at:.3f}, within its TTL of the cluster's start"
    for index, version in played.versions.items():
        if ledger.knows[index] < version:
            yield f"a release that knows version {ledger.knows[index]} applied entry {index} of version {version} (S36)"
            break


def check_monotonic(world: World, *, has_restore: bool) -> Iterator[str]:
    """Yield each fencing token or revision that has decreased, even across a restore, and each wrong list of locks."""
    yield from world.wrong_lists
    yield from check_fences(world.holdings)
    if has_restore:
        yield from check_real_time(world.history)
        yield from check_sessions(world.history)
