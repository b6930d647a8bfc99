"""Refuses clients whose certificate's public key is not registered in the cluster (S52).

It also closes the open connections of a client whose key stops being registered.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

import trio
from attrs import define, field

from coord.limits import RECENT_CLIENTS_KEPT
from coord.mvcc.auth.store import unregistered_key
from coord.node.clients.connected import RECENT_S
from coord.node.core.request import Request
from coord.node.node import Node
from coord.reasons import Reason, ReasonCode
from coord.server.clients.client_listener import ClientListener
from coord.transport.http import RefusedError
from coord.transport.link import Link
from coord.types import host_of

_CATCH_UP_S: Final = 1.0
"""How long a handshake waits for this member to catch up with the leader. It is shorter than a client's connect
timeout."""
_ENDED: Final = "the key of this certificate is no longer registered"


@define(eq=False)
class ClientKeys:
    """Checks the public key of the client certificate in each handshake on the client and metrics ports.

    Only a node that has a host key of its own, as after `coord init` or `coord join`, uses this.
    """

    node: Node
    listener: ClientListener
    _seen_at: OrderedDict[tuple[str, bytes, str], float] = field(factory=OrderedDict)
    """When a certificate with an unregistered key was last admitted, by (common name, key, address). This is recorded
    while the cluster does not require registered keys."""

    async def check(self, name: str, key: bytes, peer: str) -> None:
        """Raise `RefusedError` unless the cluster accepts the certificate with this common name and key.

        Clients treat a refusal as final, so before refusing, the node catches up with the leader through ReadIndex.
        """
        node = self.node
        if key == node.options.key:
            return
        # A member that has just started may not yet know that a key was removed, so it first tries to catch up. Without
        # a quorum, it falls back on its local state.
        is_sure = node.readiness.has_caught_up and node.machine.accepts_key(name, key)
        is_current = is_sure or await self._catch_up()
        is_accepted = node.machine.accepts_key(name, key)
        if not is_current and (not is_accepted or node.life_cycle.holds_requests()):
            raise RefusedError(
                503,
                f"{node.name} has not caught up with the leader, so it cannot check the key of this certificate yet: "
                "try again",
            )
        if not is_accepted:
            raise RefusedError(403, Reason(unregistered_key(name).text, ReasonCode.OWN_CERTIFICATE))
        if not node.machine.requires_keys:
            self._note(name, key, host_of(peer))

    async def _catch_up(self) -> bool:
        is_applied = trio.Event()
        self.node.reader.after_read_index(is_applied.set, self.node.clock() + _CATCH_UP_S)
        self.node.loop.wake()
        with trio.move_on_after(_CATCH_UP_S):
            await is_applied.wait()
        return is_applied.is_set()

    def _note(self, name: str, key: bytes, address: str) -> None:
        if key and key != self.node.options.key and not self.node.machine.has_key(name, key):
            who = name, key, address
            self._seen_at[who] = self.node.clock()
            self._seen_at.move_to_end(who)
            if len(self._seen_at) > RECENT_CLIENTS_KEPT:
                self._seen_at.popitem(last=False)

    def status(self, request: Request) -> None:
        """Answer a `key-status` request, which lists the recent clients whose keys are not registered."""
        node = self.node
        connected = {(link.common_name, link.key, host_of(link.peer)) for link in self.listener.links()}
        for who in connected:
            self._note(*who)
        now = node.clock()
        unregistered = [
            [name, address, 0 if (name, key, address) in connected else max(int(now - seen_at), 1)]
            for (name, key, address), seen_at in self._seen_at.items()
            if now - seen_at < RECENT_S and not node.machine.has_key(name, key)
        ]
        node.reader.responder.answer(request, [node.machine.requires_keys, node.options.key, unregistered])

    async def run(self) -> None:
        """Close connections whose keys are no longer accepted, until cancelled.

        Their logins have already been invalidated, when the removal of the key was applied.
        """
        machine = self.node.machine
        changed = trio.lowlevel.ParkingLot()
        known: object = None

        def state() -> object:
            return machine.requires_keys, machine.members, machine.removed, machine.auth.revision

        def has_ended(link: Link) -> bool:
            key = link.key
            return key not in (b"", self.node.options.key) and not machine.accepts_key(link.common_name, key)

        def check() -> None:
            if machine.requires_keys and state() != known:
                changed.unpark()

        self.node.schedule.tick.add(check)
        while True:
            await changed.park()
            known = state()
            await self.listener.disconnect(has_ended, _ENDED)
