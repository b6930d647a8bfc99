"""The requests that set and show per-user limits, list a user's leases and close connections, and their responses."""

from __future__ import annotations

from typing import Any

from attrs import frozen

from coord.client.requests import Request, auth_change
from coord.client.responses import AuthResponse, Header
from coord.client.txn import integer
from coord.protocol.access.user_limits import KEEP, LimitUse
from coord.protocol.fields import from_items
from coord.protocol.ops import Method, Op


@frozen
class LimitUseResponse:
    """Users' limits with their current usage, starting with the limit that is closest to being reached.

    `silent` names the members that gave no answer, and why.
    """

    header: Header
    limits: list[LimitUse]
    silent: dict[str, str]

    def __bool__(self) -> bool:
        return bool(self.limits)


@frozen
class CloseClientsResponse:
    """The answer to `close_clients`: `closed` is the number of connections that were closed.

    `silent` names the members that gave no answer, and why. Connections to those members may still be open.
    """

    header: Header
    closed: int
    silent: dict[str, str]


@frozen
class UserLeasesResponse:
    """The leases of a user. `leases` has at most 1000 ids, and `count` is the total number."""

    header: Header
    leases: list[int]
    count: int

    def __bool__(self) -> bool:
        return bool(self.leases or self.count)


def user_limit(name: str, *limits: int | None) -> Request[AuthResponse]:
    """Change the limits of a user, given in the order of the fields of `Limits`. None leaves a limit unchanged."""
    if any(limit is not None and integer(limit) < 0 for limit in limits):
        raise ValueError("a limit must not be negative: pass 0 to remove the limit, or None to leave it unchanged")
    return auth_change(Op.USER_LIMIT, name, *(KEEP if limit is None else integer(limit) for limit in limits))


def limit_use(name: str) -> Request[LimitUseResponse]:
    """Ask one node how much of their limits users are consuming across all members."""

    def parse(header: Header, wire: Any) -> LimitUseResponse:
        rows, silent, *_ = wire
        found = [LimitUse(*row[: len(LimitUse._fields)]) for row in rows]
        return LimitUseResponse(header, found, {member: why for member, why, *_ in silent})

    return Request(Method.LIMIT_USE, [name], parse)


def close_clients(user: str, address: str) -> Request[CloseClientsResponse]:
    """Build the request that makes all members close the client connections of `user`, or those from `address`.

    If both are given, a connection must match both.
    """

    def parse(header: Header, wire: Any) -> CloseClientsResponse:
        closed, silent, *_ = wire
        return CloseClientsResponse(header, closed, {member: why for member, why, *_ in silent})

    return Request(Method.CLIENT_CLOSE, [user, address], parse)


def user_leases(name: str) -> Request[UserLeasesResponse]:
    """Ask for the leases of a user."""
    return Request(Method.USER_LEASES, [name], lambda header, wire: from_items(UserLeasesResponse, header, *wire))
