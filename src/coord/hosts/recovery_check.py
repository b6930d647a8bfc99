"""Refuses `coord recover` while the cluster still has a quorum (S49).

The check connects to the other members, which is why it is not in `store/offline/policy.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

import trio

from coord.command_base.errors import CommandError
from coord.config import ServeConfig
from coord.loops.shared_tasks import supervise
from coord.node.successors.living_quorum import LivingQuorum, living_quorum
from coord.protocol.entries import Member
from coord.server.peers.peer_addresses import PeerAddresses
from coord.server.peers.peer_listener import SocketNetwork
from coord.server.start.waiting import peer_timeouts_of
from coord.server.tls.settings import read_peer_tls
from coord.store.offline.policy import Policy
from coord.store.offline.reader import OfflineMember
from coord.store.offline.recover import check_recoverable

TO_GIVE_UP: Final = (
    "To abandon the running cluster, stop its nodes first; --force skips this check, but then two clusters can grant "
    "the same lock"
)


def check_recovery(survivor: OfflineMember, config: ServeConfig, policy: Policy, *, is_forced: bool) -> None:
    """Raise `DataDirError` if the member cannot be recovered, and `CommandError` if a recovery is unnecessary."""
    check_recoverable(survivor)
    if is_forced:
        return
    if survivor.is_just_made:
        raise CommandError(
            f"nothing was changed, because {survivor.path} was just recovered or restored, and needs no other member",
            hint="start the node. If this directory was rolled back from a disk snapshot, add --force",
        )
    network = SocketNetwork(peer_timeouts_of(config), read_peer_tls(config), PeerAddresses(survivor.path))
    ask = partial(living_quorum, network.exchange, survivor, network.timeouts.dial_s, counts_own=policy.counts_own)
    quorum: LivingQuorum | None = trio.run(supervise, ask)
    if quorum is None:
        return
    if quorum.is_other:
        why = "another cluster has already replaced this one"
        advice = "start this node, and follow the advice in its log"
    elif quorum.is_ahead:
        why = "a member with newer data has survived"
        advice = "run this command on that member's host instead"
    elif policy.counts_own:
        why = "the cluster has a quorum as long as this node is running"
        advice = "if the cluster does not serve while this node is running, 'coord explain' shows why"
    else:
        why = "the cluster still has a quorum"
        advice = "start this member again, or replace it with 'coord member remove' and 'coord member add'"
    raise CommandError(
        f"nothing was changed, because {why}: it is running on {names_of(quorum.members)}",
        hint=f"{advice}. {TO_GIVE_UP}",
    )


def names_of(members: Iterable[Member]) -> str:
    """Return the members' names as a phrase such as "a, b and c", using the id for a member without a name."""
    return joined(sorted(member.name or f"{member.id:x}" for member in members))


def joined(names: Sequence[str]) -> str:
    """Return names as in "a, b and c"."""
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))
