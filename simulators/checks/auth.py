"""Checks that only a valid password authenticates a user, and that reads and watches show only what it may read.

Writes need no check here, because the model checks them when it replays the ledger.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from attrs import define

from coord.protocol.ops import Op
from coord.testing.checks.history import Kind, Operation, WatchEvents, WatchRecord
from coord.testing.checks.ledger import Ledger
from simulators.model.auth import Users
from simulators.model.replay import Replay


@define
class Access:
    """A member served a user. `what` is None for a login that gave a token, and `password` without one.

    `applied` is the index that the member had applied at the call. It cannot have used an older state.
    """

    user: str
    password: str | None
    what: Operation | WatchRecord | None
    applied: int
    called_at: float
    ended_at: float = float("inf")
    empty_at: float = 0.0
    """When the member last began empty. S44: it may use no state that was the past by then."""


def check_users(accesses: Sequence[Access], passwords: Mapping[str, str], played: Replay, ledger: Ledger) -> list[str]:
    """Return every access that no state of its time allows. `passwords` has those that clients have set, by hash."""
    return [what for access in accesses for what in _check(access, passwords, played, ledger)]


def _check(access: Access, passwords: Mapping[str, str], played: Replay, ledger: Ledger) -> Iterator[str]:
    def states(first: int) -> list[Users]:
        """Return the states from an index to the end of the access."""
        known = ledger.committed_at
        begin = max(index for index in played.users if index <= first or known[index] < access.empty_at)
        later = [index for index in played.users if index > begin and ledger.committed_at[index] <= access.ended_at]
        return [played.users[index] for index in (begin, *later)]

    def has_password(users: Users) -> bool:
        return access.password in [passwords[one] for one in users.hashes_of.get(access.user, ()) if one in passwords]

    def may_read(first: int, keys: list[bytes]) -> bool:
        return any(users.allows(access.user, Op.RANGE, keys) for users in states(first))

    what = access.what
    who = f"user {access.user!r} with the password {access.password!r}"
    is_open = (has_password(users) or not (users.is_enabled or what is None) for users in states(access.applied))
    if not any(is_open):
        yield f"{who} was let in at {access.called_at:.3f}: {what or 'it got a token'}"
    if isinstance(what, Operation):
        first = access.applied
        if what.kind is Kind.READ:
            # A linearizable read sees every change of permissions that was committed before it.
            first = max((index for index, at in ledger.committed_at.items() if at < access.called_at), default=first)
        if not may_read(first, what.request[:2]):
            yield f"{who} read without permission: {what}"
    elif isinstance(what, WatchRecord):
        for item in what.received:
            made_by = played.made_by.get(item.revision, 0) if isinstance(item, WatchEvents) else None
            if made_by is not None and not may_read(max(made_by - 1, access.applied), [what.key, what.range_end]):
                yield f"{who} got events of entry {made_by} without permission, on {what.key!r}…{what.range_end!r}"
                return
