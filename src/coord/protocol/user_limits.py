"""The limits of a user, and their use, as coord.cddl's `user-limit` and `limit-use` have them."""

from __future__ import annotations

from typing import Final, NamedTuple

KEEP: Final = -1
"""In a change: the limit stays as it is."""
LIMIT_MAX: Final = 1 << 40
REFUSAL_START: Final = "coord: too many requests: user "


class Limits(NamedTuple):
    """0 is no limit. The first two are rates a second. Leases count in the cluster, all others at each member."""

    requests: int = 0
    write_bytes: int = 0
    leases: int = 0
    watches: int = 0
    connections: int = 0

    def changed(self, *values: int) -> Limits:
        """Return the limits after a change."""
        return Limits(*(old if new == KEEP else new for old, new in zip(self, values, strict=True)))


NO_LIMITS: Final = Limits()
UNITS: Final = dict(
    zip(
        Limits._fields, ("requests a second", "written bytes a second", "leases", "watches", "connections"), strict=True
    )
)


class LimitUse(NamedTuple):
    """One limit of a user. `use` is that at `node`, the member where it is highest.

    `delayed` and `refused` count requests at all members, since each began to count for this user.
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
        """1 at the limit."""
        return self.use / self.limit


def limit_text(user: str, name: str, limit: int) -> str:
    """Return the text of a refusal. By its beginning, supervisors of all releases know that they may try again."""
    return f"{REFUSAL_START}{user!r} is at its limit of {limit} {UNITS[name]}: see 'coord user limit'"
