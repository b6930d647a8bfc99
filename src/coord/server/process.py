"""A recovered node's process: opens the ports, runs the tasks, answers signals, and shuts down gracefully."""

from __future__ import annotations

import os
import random
import signal
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio
from attrs import define, field

from coord.config import ServeConfig
from coord.disk import Disk
from coord.etcd.files.to_etcd import write_view
from coord.limits import SNAPSHOT_SHARE
from coord.loops.poller import current_poller
from coord.node.core.options import Environment
from coord.node.node import Node
from coord.node.startup.start import Start
from coord.node.storage.worker import ThreadWorker, ignore
from coord.node.trust.ca_rotation import CaRotation
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.observe.sdnotify import Notifier
from coord.observe.stalls import StallCauses
from coord.protocol.access.invites import JOIN_PATH
from coord.protocol.ops import Method
from coord.reasons import Reason, ReasonCode
from coord.server.clients.client_keys import ClientKeys
from coord.server.clients.client_listener import ClientListener
from coord.server.clients.pages import Pages
from coord.server.descriptors import DescriptorShares
from coord.server.monitoring.cpu_usage import CpuUsage
from coord.server.monitoring.metrics import collect, count_queues_and_jobs
from coord.server.monitoring.metrics_listener import MetricsListener
from coord.server.monitoring.tasks import log_tasks
from coord.server.monitoring.watchdog import Watchdog
from coord.server.peers.member_keys_file import record_member_keys
from coord.server.peers.members_file import record_members
from coord.server.peers.peer_listener import PeerListener
from coord.server.platform import Platform
from coord.server.root_reset import poll_reset_file
from coord.server.settings import reload_settings
from coord.server.start.directories import DirectoryCheck, Host
from coord.server.threads import start_workers
from coord.server.tls.ca_files import HostCaFiles
from coord.server.tls.monitor import monitor_certificates
from coord.server.tls.settings import NodeTls
from coord.server.tls.weak_settings import warn_of_weak_settings
from coord.store.data_directory import DataDirectory
from coord.store.lmdb.memory_map import StoreMap
from coord.store.throttle import Throttle
from coord.transport.timer import current_link_timer

SHUTDOWN_S = 8.0
"""The time limit for a graceful shutdown. Whatever is not flushed by then is recovered from the write-ahead log at the
next start."""
_READY_POLL_S = 0.05


@define(eq=False)
class Process:
    """Everything a running node's process owns."""

    config: ServeConfig
    log: Log
    notifier: Notifier
    start: Start
    make_node: Callable[[Environment], Node]
    disk: Disk
    directory: DataDirectory
    store_map: StoreMap
    started: float
    shares: DescriptorShares
    tls: NodeTls
    metrics_listener: MetricsListener
    platform: Platform
    metrics: Metrics = field(factory=Metrics)
    stalls: StallCauses = field(factory=StallCauses)
    load_again: Callable[[], ServeConfig] | None = None
    is_ending: bool = False
    _reloads: tuple[trio.MemorySendChannel[None], trio.MemoryReceiveChannel[None]] = field(
        factory=lambda: trio.open_memory_channel[None](1)
    )

    async def run(self) -> None:
        """Serve until SIGTERM or SIGINT. A second signal cuts the graceful shutdown short."""
        config = self.config
        log = self.log
        # Set up the poller before the first job is given to a worker thread, so that all job completions are delivered
        # by the same path and stay in order.
        if (poller := current_poller()) is not None:
            poller.let_linger()
        workers = start_workers(has_archive=bool(config.archive_dir))
        listener: ClientListener
        peer_listener: PeerListener
        node = self.make_node(self._environment(workers, lambda: listener, lambda: peer_listener))
        listener = self._client_listener(node)
        urls = listener.listen(config.listen_client_urls)
        hosts = (*(url.host for url in config.initial_advertise_peer_urls), *config.host_whitelist)
        peer_listener = PeerListener(node.peers, log, node.peers.timeouts, hosts, self.shares.peer_links)
        peer_listener.cluster_version = lambda: node.service.cluster_version
        peer_listener.tls = self.tls.members
        peer_urls = peer_listener.listen(config.listen_peer_urls)
        self.metrics.has_etcd_names = config.etcd_metrics
        self.metrics.collectors.append(lambda: collect(self.metrics, node, log))
        watchdog = Watchdog(node, self.notifier, log, self.stalls)
        # While the cluster has no leader, make the periodic timer callback run for all connections, even idle ones.
        # That callback ends the gRPC streams that etcd clients opened with `WithRequireLeader` (S30).
        node.schedule.tick.add(lambda: current_link_timer().wake_all() if node.service.is_leaderless else None)
        node.schedule.tick.jobs.insert(0, lambda: watchdog.on_tick(node.clock(), node.schedule.late_s))
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._answer_signals, trio.lowlevel.current_task(), name="signals")
                nursery.start_soon(self.metrics_listener.serve, name="metrics listener")
                await nursery.start(peer_listener.serve, name="peer listener")
                await self.start.run(node, nursery, partial(self._start_monitors, nursery, node, listener))
                nursery.start_soon(
                    warn_of_weak_settings, config, lambda: node.members.by_id().values(), log, name="settings check"
                )
                await nursery.start(listener.serve, name="client listener")
                self.metrics_listener.pages = Pages(node.service, self.metrics, log).answer
                nursery.start_soon(self._say_ready, node, watchdog, name="readiness")
                log(
                    "node.service.ready",
                    client_urls=[str(url) for url in urls],
                    peer_urls=[str(url) for url in peer_urls],
                    revision=node.revision,
                    auth=node.service.is_auth_on,
                    ms=round((time.monotonic() - self.started) * 1000, 1),
                )
                await self._until_stopped(node, listener)
                nursery.cancel_scope.cancel()
        finally:
            node.backup_schedule.stop()
            node.store.end_jobs()
            are_closed = [worker.close() for worker in workers]
            if not all(are_closed):
                # A worker thread is blocked in the kernel on an unresponsive disk. Exit at once: all acknowledged
                # writes are in the write-ahead log, so waiting for systemd's SIGKILL would gain nothing.
                log("node.shutdown.forced", reason="a worker thread is blocked on a disk that is not responding")
                log.pump(1.0)
                os._exit(1)

    async def _say_ready(self, node: Node, watchdog: Watchdog) -> None:
        """Tell systemd that the node is ready.

        Under `coord etcd`, first wait until the node serves linearizable reads, as etcd does. A rolling restart then
        halts at a member that cannot rejoin its cluster.
        """
        if self.config.is_etcd:
            while node.readiness.why_not_ready() is not None:  # noqa: ASYNC110  # it also depends on the clock
                await trio.sleep(_READY_POLL_S)
            self.log("node.service.available", msg="ready to serve client requests")
        self.notifier.ready(watchdog.status())

    def _client_listener(self, node: Node) -> ClientListener:
        config = self.config
        shares = self.shares
        tls = self.tls.clients
        names = (*(url.host for url in config.advertise_client_urls), *config.host_whitelist)
        listener = ClientListener(
            node.service, self.log, self.metrics, names, config.cors, shares.connections, shares.handshakes,
            ui=config.ui, connected=node.logins.connected,
        )  # fmt: skip
        if tls is not None:
            listener.tls = tls.context
            listener.certified_hosts = tls.hosts
        # As in etcd, setting a trusted CA is enough to require client certificates. Otherwise a configuration copied
        # from etcd would let everybody in.
        listener.requires_certificate = bool(config.trusted_ca_file)
        listener.is_login_enough = config.client_cert_optional
        listener.lets_own_websockets_call = config.is_etcd
        if config.ca_key_file:
            # Import late, because only a cluster created by `coord init` supports `coord join`.
            from coord.server.clients.join import JoinService

            listener.handlers = {JOIN_PATH: JoinService(config, node, self.metrics).answer}
        listener.has_certificate_users = config.client_cert_auth
        listener.allowed_hosts = config.client_cert_allowed_hostname
        return listener

    def _environment(
        self, workers: list[ThreadWorker], clients: Callable[[], ClientListener], peers: Callable[[], PeerListener]
    ) -> Environment:
        return Environment(
            # Use the system's monotonic clock directly, which saves the three Python calls in `trio.current_time`.
            clock=time.monotonic,
            wall_clock=time.time,
            new_id=_new_id,
            log=self.log,
            explain_stall=self.stalls.explain,
            is_log_stuck=lambda: self.log.is_stuck,
            log_worker=workers[0],
            store_worker=workers[1],
            prepare_worker=workers[2],
            snapshot_worker=workers[3],
            network=self.start.network,
            directory=self.directory,
            disk=self.disk,
            snapshots=self.directory.snapshots,
            randomness=random.Random(),
            count_requests=lambda: sum(self.metrics.client_requests_total.values()),
            count_plain_links=lambda: clients().plain_count + peers().plain_count,
            are_buffers_tight=lambda: clients().budget.is_tight,
            observe_sync=self.metrics.disk_wal_fsync_duration_seconds.observe,
            observe_commit=self.metrics.disk_backend_commit_duration_seconds.observe,
            login_worker=workers[4],
            archive_worker=workers[-1],
            write_for_etcd=write_view,
            backup_worker=workers[5],
            directory_worker=workers[6],
            authors=self.directory.authors,
            author_worker=workers[7],
            due_pause_s=Throttle(SNAPSHOT_SHARE).due_pause_s,
            cpu_usage=CpuUsage().measure,
        )

    def _check_directories(self, nursery: trio.Nursery, node: Node) -> None:
        check = DirectoryCheck(Host(self.notifier.is_service), self.metrics, node.warnings, self.log)
        for setting, path, worker in (
            ("data-dir", self.directory.path, node.env.prepare_worker),
            ("backup-dir", node.options.backup_directory, node.env.backup_worker),
            ("archive-dir", node.options.archive, node.env.archive_worker),
        ):
            if path is not None and worker is not None:
                nursery.start_soon(check.run, setting, path, worker, name="directory check")

    def _start_monitors(self, nursery: trio.Nursery, node: Node, listener: ClientListener) -> None:
        self._check_directories(nursery, node)
        node.schedule.second.add(self.store_map.trim)
        node.schedule.tick.add(lambda: self.store_map.trim_scan(is_scanning=not node.hash_check.hasher.is_idle))
        node.schedule.tick.add(lambda: self.store_map.trim_flushed(node.flusher.flushes, node.store.file_lookups))
        certificates = self.tls.monitored(listener.disconnect), self.tls.self_signed, self.metrics, node.warnings
        nursery.start_soon(monitor_certificates, *certificates, self.log, self._reloads[1], name="certificate monitor")
        nursery.start_soon(
            self.platform.while_serving, self.tls.self_signed, self.metrics, node.warnings, self.log, name="platform"
        )
        if listener.tls is not None:
            nursery.start_soon(
                listener.certificates.run, self.metrics, node.warnings, self.log, name="client certificates"
            )
        data_dir = self.config.data_dir
        # Measure the free disk space, and poll for the file that resets root's password, on a worker thread (S54). On a
        # network file system, even asking for the free space, or for a file that does not exist, can block on the
        # storage.
        worker = node.env.directory_worker
        node.schedule.second.add(lambda: None if worker.busy_for_s else worker.submit(node.store.measure_disk, ignore))
        nursery.start_soon(poll_reset_file, data_dir, worker, node.service, self.metrics, self.log, name="root reset")
        nursery.start_soon(
            count_queues_and_jobs, self.metrics, node, self.config.metrics_prefixes, name="queue and job counts"
        )
        if node.options.key:
            keys = ClientKeys(node, listener)
            listener.check_key = self.metrics_listener.check_key = keys.check
            listener.own_key = node.options.key
            node.dispatcher.add(Method.KEY_STATUS, keys.status)
            nursery.start_soon(keys.run, name="client keys")
        if (host := self.config.host_files) is not None:
            files = HostCaFiles(host, self.tls.self_signed, self.tls.reload)
            nursery.start_soon(CaRotation(node, files).run, name="CA rotation")
        if self.config.members_file:
            nursery.start_soon(record_members, Path(self.config.members_file), node, name="members file")
        if host := self.config.host_files:
            nursery.start_soon(record_member_keys, host.member_keys, node, name="member keys")

    async def _answer_signals(self, root: trio.lowlevel.Task) -> None:
        root.name = "process"
        with trio.open_signal_receiver(signal.SIGUSR1, signal.SIGHUP) as signals:
            async for number in signals:
                if number == signal.SIGUSR1:
                    log_tasks(self.log, root)
                else:
                    reload_settings(self.config, self.load_again or (lambda: self.config), self.log)
                    with suppress(trio.WouldBlock):
                        self._reloads[0].send_nowait(None)

    async def _until_stopped(self, node: Node, listener: ClientListener) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            reason = await _reason_to_stop(node, signals)
            started = trio.current_time()
            self.is_ending = True
            self.log("node.shutdown.started", reason=reason)
            self.notifier.stopping(f"stopping after {reason}")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._shut_down, node, listener, nursery.cancel_scope)
                nursery.start_soon(self._second_signal, signals, nursery.cancel_scope)
            self.log.end_conditions()
            self.log("node.shutdown.finished", ms=round((trio.current_time() - started) * 1000, 1))

    async def _shut_down(self, node: Node, listener: ClientListener, scope: trio.CancelScope) -> None:
        with trio.move_on_after(SHUTDOWN_S) as limit:
            await listener.leave("server stopped", node.stop)
        if limit.cancelled_caught:
            self.log("node.shutdown.forced", reason=f"the graceful shutdown did not finish within {SHUTDOWN_S} s")
        scope.cancel()

    async def _second_signal(self, signals: AsyncIterator[int], scope: trio.CancelScope) -> None:
        await anext(signals)
        self.log("node.shutdown.forced", reason="a second signal was received")
        scope.cancel()


async def _reason_to_stop(node: Node, signals: AsyncIterator[int]) -> str:
    """Wait for a signal, or until the cluster has removed this member. Return the reason."""
    reason: str = Reason("this member was removed from the cluster", ReasonCode.MEMBER_REMOVED)

    async def wait_for_signal(scope: trio.CancelScope) -> None:
        nonlocal reason
        reason = signal.Signals(await anext(signals)).name
        scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait_for_signal, nursery.cancel_scope, name="signals")
        await node.removed.wait()
        nursery.cancel_scope.cancel()
    return reason


def _new_id() -> int:
    return random.SystemRandom().randrange(1, 2**63)
