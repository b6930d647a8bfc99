"""Checks that a removed host never has power again, even after a restore (S52).

It is taken to remember each message that it has ever sent or received.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio
from attrs import define, field

from coord.errors import DecodeError
from coord.mvcc.machine import StateMachine
from coord.node.node import Node
from coord.protocol.peer.frames import decode_frame
from coord.testing.cluster import Cluster
from coord.testing.memory_links import MemoryLink
from coord.testing.sim.node import SimHost
from simulators.nodes.hosts.rotations import key_of

_CHECK_S: Final = 0.05


@define(eq=False)
class RemovedHost:
    """A host whose removal has begun. `copy` is its machine before that."""

    name: str
    cluster_id: int
    member: int
    copy: SimHost
    is_gone: bool = False
    """The removal is confirmed, and its process has ended."""
    cas_before: int = sys.maxsize
    """How many CAs were made before a member had applied the removal."""

    def is_removed_in(self, machine: StateMachine) -> bool:
        """Return whether a state has the removal, or is that of a cluster which was restored after it."""
        return self.member in machine.removed or machine.cluster_id not in (0, self.cluster_id)


@define(eq=False)
class RemovedHosts:
    """Reads all messages of a cluster. `posers` are the processes that show a removed key under a member's name."""

    cluster: Cluster
    ca_keys: list[str]
    found: list[str]
    hosts: list[RemovedHost] = field(factory=list)
    posers: set[str] = field(factory=set)
    _seen: dict[str, bytearray] = field(factory=lambda: defaultdict(bytearray))
    _login_keys: dict[tuple[str, bytes], None] = field(factory=dict)
    """The keys that have signed logins after a removal, each with the name of that host."""

    def __attrs_post_init__(self) -> None:
        before = self.cluster.network.on_send

        def on_send(link: MemoryLink, message: bytes) -> None:
            before(link, message)
            self._on_send(link.name, link.peer, message)

        self.cluster.network.on_send = on_send

    async def watch(self, is_over: Callable[[], bool]) -> None:
        """Check each member that has applied a removal, until the run is over."""
        while not is_over():
            await trio.sleep(_CHECK_S)
            for member in self.cluster.members.values():
                for host in self.hosts:
                    if member.node is not None and host.is_removed_in(member.node.machine):
                        self._check(member.node, host)

    def check_secrets(self) -> None:
        """Check that no removed host has seen a secret that counted after its removal."""
        for name, key in self._login_keys:
            if key in self._seen[name]:
                self._report(f"{name} has seen a key that signs logins after its removal")
        for host in self.hosts:
            if any(key.encode() in self._seen[host.name] for key in self.ca_keys[host.cas_before :]):
                self._report(f"{host.name} has seen the key of a CA that was made after its removal")

    def _check(self, node: Node, host: RemovedHost) -> None:
        key = key_of(host.name)
        machine = node.machine
        host.cas_before = min(host.cas_before, len(self.ca_keys))
        if node.name == host.name:
            return
        if node.keyring.knows(key) or machine.accepts_key("root", key):
            self._report(f"{node.name} accepts the key of {host.name} after its removal")
        if machine.auth.token_key:
            self._login_keys[host.name, machine.auth.token_key] = None

    def _on_send(self, sender: str, receiver: str, message: bytes) -> None:
        self._seen[sender] += message
        self._seen[receiver] += message
        if sender in self.posers or receiver in self.posers:
            with suppress(DecodeError):  # a hello, or its answer
                if decode_frame(message):
                    self._report(f"{sender} has a link to {receiver} with the key of a removed host")

    def _report(self, what: str) -> None:
        if what not in self.found:
            self.found.append(what)
