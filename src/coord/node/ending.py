"""Ends a node in order, for example after SIGTERM."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from coord import errors
from coord.types import Role

if TYPE_CHECKING:
    from coord.node.node import Node

_POLL_S = 0.005


async def end_in_order(node: Node) -> None:
    """Hand over the lead, take nothing new, finish what was taken, then flush and sync the store.

    The caller bounds the time. A restart recovers from the log what is not finished.
    """
    node.leadership.is_stopping = True
    node.raft.stop_campaigning()
    await _hand_over(node)
    node.consensus.is_stopping = node.reader.is_stopping = True
    node.watches.cancel_all("etcdserver: server stopped")
    # Without a leader these could wait until their deadlines, and none of them was proposed.
    node.forwarder.refuse_all(errors.server_stopped())
    with trio.move_on_after(2 * node.options.election_s):
        # A removed member may have asked for that itself, and its entry may come before the answer. So wait for the
        # answer.
        while not node.consensus.is_idle or node.applier.lag or not node.leader_proxy.is_idle:
            await _pass(node)
    while not node.log_writer.is_idle or not node.installation.is_idle:
        await _pass(node)
    node.leader_proxy.fail_all(errors.server_stopped())
    node.reader.fail_all(errors.server_stopped())
    synced = trio.Event()
    node.flusher.sync(synced.set)
    await synced.wait()
    if node.archiver is not None:
        node.archiver.finish()


async def _hand_over(node: Node) -> None:
    """S12: let another voter lead, so clients need not wait for an election. After a stall, one must be heard first."""
    with trio.move_on_after(node.options.election_s):
        while node.raft.role is Role.LEADER and not node.leadership.is_single_voter:
            if not node.raft.transferee and not node.raft.transfer():
                await trio.sleep(node.options.heartbeat_s)
            await _pass(node)
        # Wait until the new leader is known here, so that waiting writes can be forwarded to it.
        while not node.raft.leader_id:
            await _pass(node)


async def _pass(node: Node) -> None:
    node.loop.wake()
    await trio.sleep(_POLL_S)
