"""Divides the process's file descriptor limit between clients, other members, and the node's own files.

Each client connection takes one descriptor. If clients could take them all, there would be none left for the next file
of the write-ahead log, or for links to other members.
"""

from __future__ import annotations

import resource
from typing import Final

from attrs import frozen

from coord.limits import DESCRIPTORS_OWN, HANDSHAKES_PENDING_MAX, PEER_LINKS_MAX

_BESIDES_CONNECTIONS: Final = DESCRIPTORS_OWN + PEER_LINKS_MAX + 2 * HANDSHAKES_PENDING_MAX


@frozen
class DescriptorShares:
    """How many peer links, pending handshakes and client connections may be open at a time.

    The rest of the file descriptor `limit` is kept for the node's files and its outgoing connections.
    """

    limit: int
    peer_links: int
    handshakes: int
    connections: int


def shares_of(limit: int, connections_max: int) -> DescriptorShares:
    """Divide `limit` file descriptors between their uses. Under a low limit, the node keeps half for itself."""
    left = limit - min(DESCRIPTORS_OWN, limit // 2)
    peer_links = min(PEER_LINKS_MAX, left // 4)
    handshakes = min(HANDSHAKES_PENDING_MAX, (left - peer_links) // 8)
    # `handshakes` is subtracted twice, because up to that many operator connections are allowed on top of the limit.
    return DescriptorShares(limit, peer_links, handshakes, min(connections_max, left - peer_links - 2 * handshakes))


def raise_descriptor_limit(connections_max: int) -> DescriptorShares:
    """Raise the process's file descriptor limit as far as is useful and allowed, and return how it is divided."""
    usable = _BESIDES_CONNECTIONS + connections_max
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return shares_of(usable, connections_max)
    wanted = max(soft, usable if hard == resource.RLIM_INFINITY else min(usable, hard))
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    except OSError, ValueError:
        # The system's real maximum is lower than the hard limit suggests. Keep the current limit.
        wanted = soft
    return shares_of(wanted, connections_max)
