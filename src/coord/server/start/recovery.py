"""Opens a node's data directory, and recovers the log, the store and the index of keys from it."""

from __future__ import annotations

import gc
import random
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from coord.config import ServeConfig
from coord.disk import Disk, RealDisk, remedy_for
from coord.errors import DataDirBusyError, DataDirSettingError, DiskError
from coord.mvcc.machine import StateMachine
from coord.observe.log import Log
from coord.observe.sdnotify import Notifier
from coord.remedies import joined
from coord.server.start.directories import Host
from coord.server.start.etcd_runbooks import prepare
from coord.server.start.initial_cluster import flags_of
from coord.store.data_directory import LOG_NAME, DataDirectory, open_data_directory
from coord.store.lmdb.memory_map import StoreMap
from coord.store.store import Store, open_store
from coord.store.throttle import backup_throttle, snapshot_throttle
from coord.wal.log import Wal
from coord.wal.recovery import Recovery, recover

_FULL_COLLECTION_AFTER = 100
"""A full garbage collection runs only after this many collections of the middle generation. With Python's default of
10, a burst of new connections would trigger full collections, each of which blocks the loop for tens of milliseconds
and frees nothing."""
_REPAIR_STEP_S = 600
"""The timeout extension that is requested from systemd for one pass over all data, when converting etcd's data or
recovering a cluster."""
_BUSY_POLL_S = 0.2
"""How often to retry opening a data directory that another process has locked. Polling is needed because there is no
notification when the lock is released."""


def open_directory(disk: RealDisk, path: Path, config: ServeConfig, log: Log, notifier: Notifier) -> DataDirectory:
    """Open the data directory, and wait if an offline command currently has it locked.

    The node waits instead of failing, because a supervisor may start it at any time, even during a repair.
    """
    Host(notifier.is_service).check_data_is_mounted(path)
    is_logged = False
    while True:
        try:
            if config.is_etcd:
                prepare(disk, path, config, log, partial(_keep_repairing, notifier, log))
            return open_data_directory(
                disk,
                path,
                member=flags_of(config).member_id,
                token=config.initial_cluster_token,
                may_change_token=config.is_restart,
                ignores_others=config.is_etcd,
                random64=lambda: random.SystemRandom().randrange(1, 2**64),
                log=path / LOG_NAME,
            )
        except DataDirBusyError as error:
            if not is_logged:
                log("node.directory.busy", reason=str(error))
            is_logged = True
            notifier.status(f"waiting: {error}")
            notifier.extend_timeout(30)
            log.pump()
            time.sleep(_BUSY_POLL_S)
        except DiskError as error:
            if remedy := remedy_for(error.__cause__):
                raise DataDirSettingError(joined(str(error), remedy)) from error
            raise


def _keep_repairing(notifier: Notifier, log: Log) -> None:
    notifier.extend_timeout(_REPAIR_STEP_S)
    log.pump()


def recover_log(disk: Disk, directory: DataDirectory, log: Log, cleanup: ExitStack) -> tuple[Wal, Recovery]:
    """Open the write-ahead log, and return it with what it held. `cleanup` closes the log."""
    started = time.monotonic()
    randomness = random.SystemRandom()
    wal, recovery = recover(disk, directory.wal, directory.identity.member, salt=lambda: randomness.getrandbits(32))
    cleanup.callback(wal.close)
    for name, fields in recovery.notes:
        log(name, **fields)
    log(
        "wal.log.recovered",
        segments=wal.statistics().segments,
        first_index=recovery.start_index + 1,
        last_index=recovery.last_index,
        commit=recovery.hard_state.commit,
        vote=recovery.hard_state.vote,
        ms=round((time.monotonic() - started) * 1000, 1),
    )
    return wal, recovery


def recover_store(disk: Disk, directory: DataDirectory, recovery: Recovery, log: Log, cleanup: ExitStack) -> Store:
    """Open the store, at the snapshot that the recovered log names, if any. `cleanup` closes the store."""
    started = time.monotonic()
    store = open_store(
        disk, directory.store, recovery.marker, new_pause=snapshot_throttle, new_backup_pause=backup_throttle
    )
    cleanup.callback(store.close)
    # Measure the disk once now. Otherwise the event loop would have to query the disk itself, until the worker thread
    # delivers its first measurement.
    store.measure_disk()
    log(
        "store.environment.opened",
        applied=store.applied_index,
        size_bytes=store.space().size_bytes,
        ms=round((time.monotonic() - started) * 1000, 1),
    )
    return store


def load_index(machine: StateMachine, store_map: StoreMap, log: Log, notifier: Notifier) -> None:
    """Load the key index from the store, with the garbage collector off so that it does not keep rescanning it."""
    started = time.monotonic()
    gc.disable()
    try:
        for number, _ in enumerate(machine.load()):
            if number % 100 == 0:
                notifier.extend_timeout(30)
                store_map.trim()
                log.pump()
    finally:
        gc.enable()
    store_map.trim()
    # Collect once, and then freeze the loaded objects. Otherwise every full collection would scan the large index,
    # which blocks the loop for tenths of a second and finds no garbage.
    gc.collect()
    gc.freeze()
    gc.set_threshold(*gc.get_threshold()[:2], _FULL_COLLECTION_AFTER)
    log(
        "store.state.loaded",
        keys=machine.key_count,
        revision=machine.revision,
        applied=machine.applied_index,
        ms=round((time.monotonic() - started) * 1000, 1),
    )
