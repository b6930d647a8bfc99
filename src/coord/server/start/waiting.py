"""Runs a node's process during the time in which it has to wait before it may read its data.

A node with an empty data directory waits until it is clear whether it founds or joins a cluster (S1). A node whose
cluster was replaced by another waits until its own cluster is chosen again (S49).
"""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial

import trio
from attrs import define

from coord.config import ServeConfig
from coord.node.core.timeouts import PeerTimeouts
from coord.node.startup.founding import FoundingGuard
from coord.node.startup.start import Start, Waiting
from coord.node.startup.stopped_member import StoppedMember
from coord.observe.log import Log
from coord.remedies import joined
from coord.server.monitoring.metrics_listener import MetricsListener, answer_while_starting
from coord.server.peers.peer_listener import PeerListener
from coord.server.platform import Platform
from coord.server.tls.settings import NodeTls
from coord.transport.http import HttpRequest, HttpResponse


def peer_timeouts_of(config: ServeConfig) -> PeerTimeouts:
    """Return how long a node with these settings waits for other members."""
    return PeerTimeouts(config.heartbeat_interval_ms / 1000, config.election_timeout_ms / 1000)


@define(eq=False)
class WaitingProcess:
    """Runs the waiting phase of a node's start, in which it opens the ports, handles signals and health checks."""

    start: Start
    config: ServeConfig
    tls: NodeTls
    log: Log
    metrics_listener: MetricsListener
    platform: Platform

    async def run(self) -> bool:
        """Wait until this member may read its data. Return False if the process must end instead."""
        self.metrics_listener.pages = self._pages
        with trio.CancelScope() as waiting:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._stop_on_signal, waiting)
                nursery.start_soon(self._stop_for_platform, waiting)
                nursery.start_soon(self.metrics_listener.serve)
                why_not = partial(self.platform.why_not_found, self.start.flags.member_id)
                guard = FoundingGuard(why_not, partial(self._restore, waiting))
                await self.start.wait_for_cluster(self._listen, guard)
                nursery.cancel_scope.cancel()
        return not waiting.cancel_called

    async def _restore(self, scope: trio.CancelScope) -> None:
        if await self.platform.try_restore(self.log):
            self.log(
                "node.shutdown.started",
                reason="a backup was restored, and the node must restart to use the restored data",
            )
            scope.cancel()

    async def _stop_for_platform(self, scope: trio.CancelScope) -> None:
        self.log("node.shutdown.started", reason=await self.platform.while_waiting())
        scope.cancel()

    async def _stop_on_signal(self, scope: trio.CancelScope) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            self.log("node.shutdown.started", reason=signal.Signals(await anext(signals)).name)
        scope.cancel()

    def _pages(self, request: HttpRequest) -> HttpResponse:
        return answer_while_starting(request, state=self.start.life_cycle.state)

    @asynccontextmanager
    async def _listen(self, member: Waiting) -> AsyncIterator[None]:
        """Listen on the peer and client ports while the node waits, and tell callers why it is not serving yet."""
        empty = f"{self.config.name} has an empty data directory"
        hint = f"{empty}, and is not serving clients yet: see /readyz for the reason"
        if isinstance(member, StoppedMember):
            hint = f"{member.why}; see /readyz for details"

        def pages(request: HttpRequest) -> HttpResponse:
            if isinstance(member, StoppedMember):
                why = joined(f"{member.why}. ", member.remedy)
            else:
                why = joined(f"{empty}: ", member.why)
            why = self.platform.advise("", {"reason": why})["reason"]
            return answer_while_starting(request, why, self.start.life_cycle.state)

        config = self.config
        tls = self.tls
        monitors = self.metrics_listener
        hosts = (*(url.host for url in config.initial_advertise_peer_urls), *config.host_whitelist)
        peers = PeerListener(member, self.log, peer_timeouts_of(config), hosts, tls=tls.members)
        # Open the client port too, for health checks only. The wait can be long, and a liveness probe that found the
        # port closed would get the process restarted.
        context = None if tls.metrics is None else tls.metrics.context
        # If clients may log in without a certificate, require none here, so that they learn that the cluster has
        # stopped instead of getting a certificate error. That reveals no more than `/readyz` does.
        tells_all = isinstance(member, StoppedMember) and config.client_cert_optional
        requires_certificate = monitors.requires_certificate and not tells_all
        clients = MetricsListener(self.log, context, requires_certificate, monitors.allowed, pages, hint)
        # Reject HTTP/2 at the handshake. etcd's gRPC clients balance their calls over all addresses that complete a
        # handshake, and do not retry a write that is then refused.
        clients.accepts_http2 = False
        with closing(clients):
            clients.listen(config.listen_client_urls)
            peers.listen(config.listen_peer_urls)
            monitors.pages = pages
            async with trio.open_nursery() as nursery:
                await nursery.start(peers.serve)
                nursery.start_soon(clients.serve)
                yield
                nursery.cancel_scope.cancel()
        monitors.pages = self._pages
