"""Sends the same requests to two servers, and checks that their replies and their histories are equal."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import define, evolve

from tests.conformance.machine import MachineDriver
from tests.conformance.runner import Driver, without_others
from tests.conformance.short_forms import COMPACTED, FUTURE, KEY_NOT_FOUND, LEASE_NOT_FOUND
from tests.conformance.vocabulary import (
    Created,
    Found,
    Happened,
    Name,
    NextEvents,
    PrefixEnd,
    Range,
    Remaining,
    Request,
    Scope,
    Txn,
    TxnDone,
    Watch,
)

_STATE_REFUSALS = (COMPACTED, FUTURE, KEY_NOT_FOUND, LEASE_NOT_FOUND)


@define
class Lockstep:
    """The state machine and another server. Both are new, or nobody else uses them.

    They are never reset. Each sequence has its own prefix and leases, but meets the data of earlier sequences.
    """

    machine: MachineDriver
    other: Driver
    sequences: int = 0
    is_etcd: bool = False
    """Then the replies may differ as the rows `range.keys-only-lease` and `txn.two-state-refusals` say."""

    def run(self, requests: Sequence[Request]) -> Scope:
        """Send the requests to both. Raise `AssertionError` if a reply differs. Return the scope of the requests."""
        self.sequences += 1
        lease_base = 10**6 + self.sequences * 1000
        scope = Scope(b"%d/" % self.sequences, self.machine.revision(), lease_base)
        for request in requests:
            bound = evolve(scope, start=self.machine.revision()).bind(request)
            ours, theirs = (
                _clockless(without_others(server.call(bound), lease_base)) for server in (self.machine, self.other)
            )
            if self.is_etcd:
                if isinstance(bound, Txn) and ours in _STATE_REFUSALS and theirs in _STATE_REFUSALS:
                    continue
                ours = _without_leases(bound, ours)
            assert ours == theirs, f"{bound}\n  machine {ours}\n  other   {theirs}"
        return scope

    def check_history(self, scope: Scope) -> None:
        """Check that the machine kept the events that it delivered, and that the other server delivers them too."""
        first = max(scope.start + 1, self.machine.compact_revision)
        remembered = self.machine.history(first)
        received = [event for event in self.machine.received if event.pair.modified >= first]
        # The previous value in an event may have been compacted since the event was first delivered.
        assert _pairless(remembered) == _pairless(received)
        if not remembered:
            return
        key = scope.bind(Name(""))
        end = scope.bind(PrefixEnd(""))
        try:
            assert self.other.call(Watch("w", key, end, start=first, id=1, prev_kv=True)) == Created(1)
            events = self.other.call(NextEvents("w", 1, len(remembered))).events
        finally:
            self.other.end_row()
        for theirs, ours in zip(events, remembered, strict=True):
            assert ours == theirs, f"machine {ours}\n  other   {theirs}"


def _clockless(reply: Any) -> Any:
    """Return the reply with the lease's remaining time set to the granted time."""
    if isinstance(reply, Remaining) and reply.ttl > 0:
        return evolve(reply, ttl=reply.granted)
    return reply


def _pairless(events: list[Happened]) -> list[Happened]:
    return [evolve(event, previous=None) for event in events]


def _without_leases(request: Request, reply: Any) -> Any:
    """Return a reply without the leases that etcd leaves out of keys-only ranges."""
    if isinstance(request, Range) and isinstance(reply, Found) and request.keys_only and request.target != "VALUE":
        return evolve(reply, pairs=tuple(evolve(pair, lease=0) for pair in reply.pairs))
    if isinstance(request, Txn) and isinstance(reply, TxnDone):
        branch = request.success if reply.succeeded else request.failure
        return evolve(reply, replies=tuple(map(_without_leases, branch, reply.replies)))
    return reply
