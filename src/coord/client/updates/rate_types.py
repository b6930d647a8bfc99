"""What a program gives to `rate_limit_together`, and what a call of a rate limit returns."""

from __future__ import annotations

from attrs import field, frozen

from coord.client.arguments import checked
from coord.client.txn import Key


@frozen
class Limit:
    """One of the limits of `rate_limit_together`: `limit` units in each `period` seconds, for each `key`."""

    name: Key
    limit: int
    period: float
    key: Key = field(default="", kw_only=True)


@checked
def checked_limit(name: Key, limit: int, period: float, key: Key) -> Limit:
    """Return a limit whose fields are checked and converted as the arguments of `rate_limit` are."""
    return Limit(name, limit, period, key=key)


@frozen
class Allowance:
    """What an admitted call has left of its limit, or of the limit with the fewest units left. It is always true."""

    remaining: int
    """How many more units could be spent at once."""
    reset_after_s: float
    """In how many seconds the whole limit is there again, if nobody spends any more."""
