"""A user's resource limits and their current usage (`user-limit` and `limit-use` in coord.cddl)."""

from __future__ import annotations

from typing import Final, NamedTuple

KEEP: Final = -1
"""In a request that changes a user's limits, this value leaves a limit unchanged."""
LIMIT_MAX: Final = 1 << 40
REFUSAL_START: Final = "coord: too many requests: user "
"""Released clients recognize the refusal for a per-user limit by these words, so they must never change."""


class Limits(NamedTuple):
    """The resource limits of a user, where 0 means unlimited.

    `requests` and `write_bytes` are rates per second. `leases` applies to the whole cluster, and all other limits apply
    to each member separately.
    """

    requests: int = 0
    write_bytes: int = 0
    leases: int = 0
    watches: int = 0
    connections: int = 0

    def changed(self, *values: int) -> Limits:
        """Return these limits updated with `values`, one for each field.

        A value of `KEEP` leaves its field unchanged.
        """
        return Limits(*(old if new == KEEP else new for old, new in zip(self, values, strict=True)))


NO_LIMITS: Final = Limits()
UNITS: Final = dict(
    zip(
        Limits._fields, ("requests a second", "written bytes a second", "leases", "watches", "connections"), strict=True
    )
)


class LimitUse(NamedTuple):
    """The usage of one limit of a user. `use` is the highest usage at any member, and `node` names that member.

    `delayed` and `refused` count requests, summed over all members since each began to count for this user.
    """

    user: str
    name: str
    limit: int
    use: int
    node: str
    delayed: int
    refused: int

    @property
    def share(self) -> float:
        """The fraction of the limit that is in use, where 1 means that the limit is reached."""
        return self.use / self.limit


def limit_text(user: str, name: str, limit: int) -> str:
    """Return the error message for a request that exceeds a user's limit.

    Released clients match the beginning of the message to know that they may retry, so it must not change.
    """
    return f"{REFUSAL_START}{user!r} is at its limit of {limit} {UNITS[name]}: see 'coord user limit'"
