"""The steps of a node's start in their order, from the settings to a `Process` that is ready to run."""

from __future__ import annotations

import os
import random
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import trio

from coord import __version__
from coord.config import ServeConfig
from coord.disk import RealDisk
from coord.loops.shared_tasks import supervise
from coord.mvcc.machine import StateMachine
from coord.node.core.options import Environment
from coord.node.node import Node
from coord.node.startup.start import Start
from coord.observe.log import Log
from coord.observe.sdnotify import Notifier
from coord.server.descriptors import DescriptorShares, raise_descriptor_limit
from coord.server.monitoring.event_saver import EventSaver
from coord.server.monitoring.metrics_listener import MetricsListener
from coord.server.peers.member_keys_file import read_member_keys
from coord.server.peers.peer_addresses import PeerAddresses
from coord.server.peers.peer_listener import SocketNetwork
from coord.server.platform import Platform
from coord.server.process import Process
from coord.server.settings import log_settings, node_options
from coord.server.start.initial_cluster import flags_of
from coord.server.start.recovery import load_index, open_directory, recover_log, recover_store
from coord.server.start.waiting import WaitingProcess, peer_timeouts_of
from coord.server.threads import starting_threads
from coord.server.tls.self_signed import SelfSignedCertificate
from coord.server.tls.settings import NodeTls, open_tls
from coord.store.data_directory import DataDirectory
from coord.store.lmdb.memory_map import StoreMap
from coord.store.member_folder import data_path, move_restored
from coord.transport.http import AllowedNames
from coord.transport.tls.context import read_pem
from coord.transport.tls.der import key_in


@contextmanager
def started_process(
    platform: Platform, self_signed: SelfSignedCertificate, log: Log, notifier: Notifier, saver: EventSaver
) -> Iterator[Process]:
    """Open and recover the data directory, yield the `Process`, and close everything at the end.

    Raises `NodeError`.
    """
    config = platform.config
    started = time.monotonic()
    _log_start(config, log)
    shares = _raise_descriptor_limit(config.max_connections, log)
    disk = RealDisk()
    if config.is_etcd:
        move_restored(disk, Path(config.data_dir).absolute())
    path = data_path(Path(config.data_dir).absolute(), is_etcd=config.is_etcd)
    with ExitStack() as cleanup:
        directory = open_directory(disk, path, config, log, notifier)
        cleanup.callback(directory.close)
        with starting_threads():
            saver.start(disk, directory)
        _log_identity(directory, log)
        tls = open_tls(config, self_signed, log)
        metrics_listener = cleanup.enter_context(closing(_listen_for_metrics(config, tls, log)))
        start = _new_start(config, directory, tls, log, notifier)
        if not trio.run(supervise, WaitingProcess(start, config, tls, log, metrics_listener, platform).run):
            raise SystemExit(0)
        notifier.status("reading its data")
        notifier.extend_timeout(60)
        wal, recovery = recover_log(disk, directory, log, cleanup)
        store = recover_store(disk, directory, recovery, log, cleanup)
        machine = StateMachine(store)
        store_map = StoreMap(directory.store)
        load_index(machine, store_map, log, notifier)
        key = key_in(read_pem(self_signed.files[0])) if config.host_files else b""
        seed_urls = config.host_files.read_seeds() if config.host_files else ()

        def make_node(env: Environment) -> Node:
            return start.build(env, store, machine, wal, recovery, key=key, seed_urls=seed_urls, **node_options(config))

        # Stop writing `.pyc` files (S54). A library may import a module late, which would block if the file system
        # with the bytecode cache were frozen by then.
        sys.dont_write_bytecode = True
        yield Process(
            config, log, notifier, start, make_node, disk, directory, store_map, started, shares, tls,
            metrics_listener, platform,
        )  # fmt: skip


def _log_start(config: ServeConfig, log: Log) -> None:
    log(
        "node.process.started",
        version=__version__,
        python=sys.version.split()[0],
        pid=os.getpid(),
        data_dir=config.data_dir,
    )
    log_settings(config, log)


def _raise_descriptor_limit(connections_max: int, log: Log) -> DescriptorShares:
    """Raise the file descriptor limit, and log a warning if it still restricts the number of clients."""
    shares = raise_descriptor_limit(connections_max)
    if shares.connections < connections_max:
        log("node.descriptors.limited", limit=shares.limit, connections=shares.connections)
    return shares


def _log_identity(directory: DataDirectory, log: Log) -> None:
    identity = directory.identity
    if directory.is_new:
        log("node.identity.created", member=identity.member, incarnation=identity.incarnation)
    log("node.identity.loaded", member=identity.member, incarnation=identity.incarnation, boot=identity.boot)


def _listen_for_metrics(config: ServeConfig, tls: NodeTls, log: Log) -> MetricsListener:
    allowed = AllowedNames(config.client_cert_allowed_hostname, flags="--client-cert-allowed")
    context = None if tls.metrics is None else tls.metrics.context
    listener = MetricsListener(log, context, bool(config.trusted_ca_file), allowed)
    listener.listen(config.listen_metrics_urls)
    return listener


def _new_start(config: ServeConfig, directory: DataDirectory, tls: NodeTls, log: Log, notifier: Notifier) -> Start:
    timeouts = peer_timeouts_of(config)
    return Start(
        directory,
        flags_of(config),
        SocketNetwork(timeouts, tls.members, PeerAddresses(directory.path, log)),
        timeouts,
        time.time,
        random.Random(),
        log,
        read_member_keys(config),
        on_wait=partial(_keep_waiting, notifier, log),
    )


def _keep_waiting(notifier: Notifier, log: Log, why: str) -> None:
    notifier.waiting(why)
    log.pump()
