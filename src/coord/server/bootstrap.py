"""The process of a node that waits before it reads its data.

An empty one waits until it is decided how it enters its cluster (S1). One whose cluster has stopped waits until that is
chosen again (S49).
"""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial

import trio
from attrs import define

from coord.config import ServeConfig
from coord.node.identity.keyring import Keyring
from coord.node.identity.stopped_member import StoppedMember
from coord.node.members.auto_rejoin import EmptyMember
from coord.node.members.bootstrap import Flags, found_or_join
from coord.node.peers.probe import dial_known
from coord.node.peers.timeouts import PeerTimeouts
from coord.observe.log import Log, LogContext
from coord.protocol.peer.member_keys import MemberKeys
from coord.server.metrics_listener import MetricsListener, answer_while_starting
from coord.server.peer_addresses import PeerAddresses
from coord.server.peer_listener import Acceptor, PeerListener, SocketNetwork
from coord.server.tls.settings import NodeTls
from coord.store.data_directory import DataDirectory
from coord.transport.http import HttpRequest, HttpResponse


def peer_timeouts_of(config: ServeConfig) -> PeerTimeouts:
    """Return how long a node with these settings waits for other members."""
    return PeerTimeouts(config.heartbeat_interval_ms / 1000, config.election_timeout_ms / 1000)


@define(eq=False)
class WaitingProcess:
    """Asks the other members, and answers health checks meanwhile. `on_wait` is called before each new try."""

    directory: DataDirectory
    flags: Flags
    config: ServeConfig
    tls: NodeTls
    log: Log
    metrics_listener: MetricsListener
    on_wait: Callable[[str], None]
    keys: MemberKeys | None = None

    async def run(self) -> bool:
        """Decide how this member enters its cluster. Return False if it was asked to stop meanwhile."""
        has_arrived = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._stop_on_signal, nursery.cancel_scope)
            nursery.start_soon(self.metrics_listener.serve)
            if self.directory.lineage.stopped:
                await self._stay_stopped()
            else:
                await (self._rejoin() if self.flags.auto_rejoin else self._found_or_join())
            has_arrived = True
            nursery.cancel_scope.cancel()
        return has_arrived

    async def _stop_on_signal(self, scope: trio.CancelScope) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            self.log("node.shutdown.started", reason=signal.Signals(await anext(signals)).name)
        scope.cancel()

    def _network(self) -> SocketNetwork:
        addresses = PeerAddresses(self.directory.path, self.log)
        return SocketNetwork(peer_timeouts_of(self.config), self.tls.members, addresses)

    async def _found_or_join(self) -> None:
        timeouts = peer_timeouts_of(self.config)
        network = self._network()
        surroundings = network, self.log, random.Random(), trio.current_time, timeouts
        await found_or_join(self.directory, self.flags, *surroundings, self.on_wait, keys=self.keys)

    async def _rejoin(self) -> None:
        timeouts = peer_timeouts_of(self.config)
        dial, what = self._network().dial, f"{self.config.name} has an empty data directory"
        empty = EmptyMember(
            self.directory, self.flags, partial(dial_known, dial, Keyring.without_state(self.keys)), self.log, timeouts
        )
        hint = f"{what}, and serves no clients yet: /readyz says why"
        await self._listen(empty, empty.run, hint, lambda asked: answer_while_starting(asked, f"{what}: {empty.why}"))

    async def _stay_stopped(self) -> None:
        timeouts = peer_timeouts_of(self.config)
        dial = self._network().dial
        cluster_id = self.directory.lineage.stopped
        self.log.context = lambda: LogContext(self.config.name, cluster_id)
        stopped = StoppedMember(self.directory, self.flags, dial, self.log, time.time, timeouts, self.keys)

        def pages(request: HttpRequest) -> HttpResponse:
            return answer_while_starting(request, f"{stopped.why}. {stopped.remedy}", state="stopped")

        await self._listen(stopped, stopped.run, f"{stopped.why}; /readyz says more", pages)

    async def _listen(
        self,
        acceptor: Acceptor,
        wait: Callable[[Callable[[str], None]], Awaitable[None]],
        hint: str,
        pages: Callable[[HttpRequest], HttpResponse],
    ) -> None:
        """Answer at all ports until `wait` returns. Clients get the `hint`."""
        config, tls, monitors = self.config, self.tls, self.metrics_listener
        hosts = (*(url.host for url in config.initial_advertise_peer_urls), *config.host_whitelist)
        peers = PeerListener(acceptor, self.log, peer_timeouts_of(config), hosts, tls=tls.members)
        # The wait can be long, and a probe that finds the client port closed would have the process restarted.
        context = None if tls.metrics is None else tls.metrics.context
        clients = MetricsListener(self.log, context, monitors.requires_certificate, monitors.allowed, pages, hint)
        # etcd's clients spread their calls over all addresses that shake hands, and repeat no write that is refused.
        clients.accepts_http2 = False
        with closing(clients):
            clients.listen(config.listen_client_urls)
            peers.listen(config.listen_peer_urls)
            monitors.pages = pages
            async with trio.open_nursery() as nursery:
                await nursery.start(peers.serve)
                nursery.start_soon(clients.serve)
                await wait(self.on_wait)
                nursery.cancel_scope.cancel()
        monitors.pages = answer_while_starting
