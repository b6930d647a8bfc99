"""Creates and connects the actors of a node that write, send and install snapshots."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.node.snapshots.backup_schedule import BackupSchedule
from coord.node.snapshots.backups import Backups
from coord.node.snapshots.installation import Installation
from coord.node.snapshots.sender import Snapshotter

if TYPE_CHECKING:
    from coord.node.node import Node


def connect_snapshots(node: Node) -> None:
    """Create and connect them."""
    env = node.env
    node.snapshotter = Snapshotter(
        node=node.peer_side,
        links=node.peers,
        store=node.store,
        disk=env.disk,
        directory=env.snapshots,
        worker=env.snapshot_worker,
        store_worker=env.store_worker,
        clock=env.clock,
        log=env.log,
    )
    node.peers.snapshots = node.snapshotter
    node.backups = Backups(
        store=node.store,
        disk=env.disk,
        directory=env.snapshots.with_name("backups"),
        copier=env.snapshot_worker,
        reader=env.prepare_worker,
        clock=env.clock,
        wake=node.loop.wake,
        new_id=node.new_number,
        log=env.log,
        outbox=node.outbox,
        revision=lambda: node.machine.revision,
        flush=node.flusher.flush,
        write_for_etcd=env.write_for_etcd,
    )
    node.installation = Installation(
        raft=node.raft,
        machine=node.machine,
        store=node.store,
        log_writer=node.log_writer,
        flusher=node.flusher,
        applier=node.applier,
        clock=env.clock,
        log=env.log,
        wake=node.loop.wake,
        wake_after=node.wake_after,
        due_pause_s=env.due_pause_s,
        configuration=node.configuration,
        hold=node.hold,
        go_on=node.go_on,
    )
    _connect_schedule(node)


def _connect_schedule(node: Node) -> None:
    options, env = node.options, node.env
    node.backup_schedule = BackupSchedule(
        directory=options.backup_directory,
        interval_s=options.backup_interval_s,
        keep=options.backups_kept,
        member=options.member_id,
        name=options.name,
        machine=node.machine,
        store=node.store,
        disk=env.disk,
        worker=env.backup_worker,
        clock=env.clock,
        wall_clock=env.wall_clock,
        log=env.log,
        warnings=node.warnings,
        send=node.peers.send,
        flush=node.flusher.flush,
        is_current=lambda: node.readiness.has_caught_up,
    )
