"""The session pool of a blocking client, which lives on the client's background thread."""

from __future__ import annotations

from coord.client.recipes.lease.keepalive import KeepAlive
from coord.client.recipes.lock.acquisition import Acquisition
from coord.client.recipes.lock.held import Asker, Terms
from coord.client.recipes.locks.lock.ownership import Ownership
from coord.client.recipes.locks.session_pool.aio import PooledAcquisition, SessionPool
from coord.client.sync.portal import Portal


def pool_of(portal: Portal) -> SessionPool:
    """Return the session pool of a blocking client, creating it on first use.

    Only the client's thread may call this.
    """
    if portal.sessions is None:
        keepalive = KeepAlive(portal.driver, portal.nursery, portal.clock, shares_loop=False)
        portal.sessions = SessionPool(portal.driver, portal.nursery, keepalive, portal.clock)
    pool: SessionPool = portal.sessions
    return pool


def begin_pooled(ttl_s: int, terms: Terms, asker: Asker, portal: Portal) -> Acquisition[Ownership]:
    """Create the `Acquisition` that takes a blocking client's lock under a session from the client's pool."""
    return PooledAcquisition(pool_of(portal), ttl_s, Ownership, terms, asker)
