"""The counters that a client keeps, so that its program can export them as metrics. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define, fields


@define(eq=False)
class Counters:
    """What has happened to a client since it was opened. Each number only grows.

    Iterate over it for pairs of name and number, or make a `dict` of it. It may be read from any thread.
    """

    calls: int = 0
    """Calls that have ended, with or without an error. Those of sessions and locks count too."""
    failures: int = 0
    """Calls that have ended with an error."""
    retries: int = 0
    """Requests that were sent again, because a node refused them, was silent, or was lost."""
    connections: int = 0
    """Connections that were opened, including standby connections."""
    connections_lost: int = 0
    """Connections that broke while they were the active one, on which calls are sent."""
    watches_resumed: int = 0
    """Watches that had to continue on another connection."""
    sessions_in_danger: int = 0
    """Renewals of a session's lease that began when the session would have been lost in less than half of its TTL."""
    sessions_lost: int = 0
    """Sessions that were lost, because their lease has ended or may have. A session that is closed does not count."""
    locks_acquired: int = 0
    """Successful acquisitions of a lock, a read-write lock or a semaphore's permit."""
    lock_timeouts: int = 0
    """Attempts to acquire a lock or a permit that ended with `LockTaken` or `LockUnreachable`."""
    locks_lost: int = 0
    """Locks that were lost before their release."""
    lock_wait_s: float = 0.0
    """The total seconds spent waiting for locks. A wait is added when it ends, whether or not it got the lock."""
    lock_held_s: float = 0.0
    """The seconds for which locks were held, counted at their release or their loss."""

    def __iter__(self) -> Iterator[tuple[str, float]]:
        return ((field.name, getattr(self, field.name)) for field in fields(Counters))
