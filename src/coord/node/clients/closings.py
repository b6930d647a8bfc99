"""Logs the end of a connection that leaves a lease behind, so that `coord explain` can show it beside the expiry.

The line states a fact and no cause, because the client may have reconnected.

S47: a connection can have used any number of leases, and a lease can have any number of keys. So only a limited number
of each is examined.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import chain, islice
from typing import Final

from attrs import define

from coord.limits import EXPIRY_LOCKS_EXAMINED
from coord.mvcc.index.key_index import CREATE
from coord.mvcc.leases.owners import owned_by
from coord.mvcc.machine import StateMachine
from coord.node.clients.connected import users_of
from coord.node.core.line_rates import LineRates
from coord.node.core.ports import ConnectedClient, Log
from coord.observe.event_spec import LIST_ITEMS_SHOWN, WITHOUT_LOCKS
from coord.protocol.locks import contender_key

_CLOSED: Final = "lease.connection.closed"


@define(eq=False)
class ClosingLog:
    """Writes `lease.connection.closed`."""

    machine: StateMachine
    log: Log
    rates: LineRates

    def closed(self, client: ConnectedClient) -> None:
        """Log the living leases that a closed connection had renewed, or was granted and has used for a lock."""
        newest = islice(reversed(client.activity.leases.items()), LIST_ITEMS_SHOWN)
        living = {lease: renewals for lease, renewals in newest if self.machine.lease_ttl(lease)}
        if not living:
            return
        users = users_of(client)
        by_user: dict[str, dict[int, bool]] = defaultdict(dict)
        for lease, renewals in living.items():
            holder = self.machine.lease_holder(lease)
            has_locks = self._has_locks(lease, EXPIRY_LOCKS_EXAMINED // len(living))
            # A request for a lease is noted before it is applied, and fails if another client already has that id.
            if renewals or (has_locks and (holder is None or holder.address == client.peer)):
                # The user that a line names gets to see it. So each user of the connection has a line with only its own
                # leases, and the line for any other leases names no user.
                by_user[holder.user if holder and holder.user in users else ""][lease] = has_locks
        for user, leases in by_user.items():
            # As for expiries, leases without locks have a rate limit of their own, so that they crowd out no others.
            kind = _CLOSED if any(leases.values()) else f"{_CLOSED}{WITHOUT_LOCKS}"
            if self.rates.admits(kind, user, client.name, client.peer, frozenset(leases)):
                self.log(_CLOSED, client=client.name or None, user=user or None, peer=client.peer, leases=list(leases))

    def _has_locks(self, lease: int, keys_max: int) -> bool:
        """Return True if a lease has a lock, a place in a lock's queue, a worker's share or an instance."""
        locks = self.machine.locks
        leases = locks.leases
        # Among very many keys, a lock is found by its stored metadata, or else by the names of all locks in the store.
        prefixes = islice(leases.named, keys_max) if leases.key_count(lease) > keys_max else ()
        keys = chain(
            islice(leases.attached(lease), keys_max),
            islice(leases.notes_of(lease), keys_max),
            (contender_key(prefix, lease) for prefix in prefixes),
        )
        return any(
            leases.has(lease, key)
            and (state := locks.index.state(key)) is not None
            and owned_by(key, lease, leases.note_of(lease, key, state[CREATE]))
            for key in keys
        )
