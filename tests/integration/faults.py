"""Relays between the nodes of a test. They run in their own thread, so that blocking tests can disturb links.

The flags of all nodes must be equal, so each node has one advertised peer URL, with one relay behind it. A relay learns
from the hello who dials, or under TLS from the kernel. So a fault can affect a single directed link; see
`coord.cli.commands.nodes.dev.fault_proxy`.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import permutations
from pathlib import Path

import trio
from attrs import define, field

from bench.launcher import free_port
from coord.cli.commands.nodes.dev.fault_proxy import LinkFault, Relay, _Connection, _InjectedReset
from tests.integration.cluster import NodeProcess

CUT = LinkFault(is_cut=True)
SILENT = LinkFault(is_silent=True)
"""A lost host, or a middlebox that forgot the connection: it is half-open, and neither end is told."""
HEALTHY = LinkFault()
START_TIMEOUT_S = 60.0
STALL_S = 0.5


@define(eq=False)
class TlsRelay(Relay):
    """A relay for links whose hello it cannot read. It asks Linux which node has the dialing socket."""

    nodes: list[NodeProcess] = field(factory=list)

    async def _forward_requests(self, connection: _Connection, scope: trio.CancelScope) -> None:
        connection.dialer = self._owner_of(connection.front.socket.getpeername()[1])
        fault = self._fault_of(connection)
        if fault.is_cut or not connection.dialer:
            raise _InjectedReset
        connection.bytes_left = fault.bytes_left
        await self._copy(connection, connection.front, connection.back)
        scope.cancel()

    def _owner_of(self, port: int) -> str:
        """Return the node that dials from this port, or "" if the socket is closed already."""
        ends = f" 0100007F:{port:04X} 0100007F:{self.port:04X} "
        lines = Path("/proc/net/tcp").read_text().splitlines()
        sockets = {f"socket:[{line.split()[9]}]" for line in lines if ends in line}
        return next((node.name for node in self.nodes if sockets & _open_files(node)), "")


def _open_files(node: NodeProcess) -> set[str]:
    found = set()
    with suppress(OSError):  # the process can end
        for descriptor in Path(f"/proc/{node.pid}/fd").iterdir() if node.process else ():
            with suppress(OSError):
                found.add(str(descriptor.readlink()))
    return found


class FaultProxies:
    """One relay in front of each node, with methods that disturb the traffic."""

    def __init__(self, nodes: list[NodeProcess], *, has_tls: bool = False) -> None:
        for node in nodes:
            node.advertised_port = free_port()
        names = {node.peer_url: node.name for node in nodes}
        relay = partial(TlsRelay, nodes=nodes) if has_tls else Relay
        self.relays = {node.name: relay(node.advertised_port, node.peer_port, names) for node in nodes}
        self._nodes = {node.name: node for node in nodes}
        self.faults_on_live_links = 0
        """How many faults were set on links that had a connection."""
        self._started = threading.Event()
        self._token: trio.lowlevel.TrioToken | None = None
        self._scope = trio.CancelScope()
        self._thread = threading.Thread(target=trio.run, args=(self._run,), name="relays", daemon=True)

    def start(self) -> None:
        self._thread.start()
        assert self._started.wait(START_TIMEOUT_S)

    def stop(self) -> None:
        self._do(self._scope.cancel)
        self._thread.join(START_TIMEOUT_S)
        assert not self._thread.is_alive()

    def set_link_fault(self, source: str, target: str, fault: LinkFault) -> None:
        """Set the fault of the link that `source` dials to `target`. This link carries the messages of `source`."""
        relay = self.relays[target]
        what = "heal" if fault == HEALTHY else "cut" if fault.is_cut or fault.is_silent else "disturb"
        self._nodes[target].note(what, sender=source, receiver=target)
        self.faults_on_live_links += fault != HEALTHY and self._do(
            lambda: any(one.dialer == source for one in relay._connections)
        )
        self._do(lambda: relay.set_fault(source, fault))

    def drop_flows(self, source: str, target: str) -> int:
        """Silence the open links that `source` has dialed to `target` for good, and return how many there were."""
        self._nodes[target].note("drop flows", one=source, other=target)
        return self._do(lambda: self.relays[target].drop_flows(source))

    def isolate(self, name: str, fault: LinkFault) -> None:
        """Set a fault on all links of a node, in both directions."""
        for other in self.relays:
            if other != name:
                self.set_link_fault(name, other, fault)
                self.set_link_fault(other, name, fault)

    def heal(self) -> None:
        for source in self.relays:
            for target in self.relays:
                self.set_link_fault(source, target, HEALTHY)

    def apply(self, faults: Mapping[tuple[str, str], LinkFault]) -> None:
        """Set the faults of several directed links."""
        for (source, target), fault in faults.items():
            self.set_link_fault(source, target, fault)

    def _do[Answer](self, call: Callable[[], Answer]) -> Answer:
        assert self._token is not None
        return trio.from_thread.run_sync(call, trio_token=self._token)

    async def _run(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        with self._scope:
            async with trio.open_nursery() as nursery:
                for relay in self.relays.values():
                    nursery.start_soon(relay.run)
                self._started.set()
                await self._note_stalls()

    async def _note_stalls(self) -> None:
        """A busy test holds up this thread, and so all links. To the nodes, that is a fault of the network."""
        while True:
            since_s = time.time()
            await trio.sleep(STALL_S / 5)
            if time.time() - since_s > STALL_S:
                for source, target in permutations(self._nodes, 2):
                    self._nodes[target].note("link stalls", sender=source, receiver=target, since_s=since_s)
