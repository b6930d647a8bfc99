"""Finds the join tokens that a member has used, and revokes those that a removed member may know (S52)."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from coord.mvcc.auth.store import AuthStore
from coord.mvcc.slicing import run
from coord.protocol.access.invites import is_claim_of, maker_of, parse_record
from coord.protocol.entries import Member
from coord.protocol.ops import Op


def used_by(auth: AuthStore, member: Member) -> Iterator[str]:
    """Yield the auth record names of the join tokens with which `member` has started to join.

    A join that has finished has already deleted its record.
    """
    return (name for name, user in auth.users.items() if parse_record(name) and is_claim_of(user.password, member))


def end_invitations(auth: AuthStore, removed: Collection[Member], staying: Collection[int]) -> None:
    """Delete the join tokens that a removed host may know.

    These are the unused tokens made by members that are not in `staying`, and the tokens with which a removed member
    started to join. Other used tokens are safe, because they work only for the one host that claimed them.
    """
    used = {record for member in removed for record in used_by(auth, member)}
    unused = {name for name in auth.roles.keys() - auth.users.keys() if parse_record(name)}
    for record in sorted(used | {name for name in unused if maker_of(name) not in staying}):
        if record in auth.roles:
            run(auth.change(Op.ROLE_DELETE, [record]))
        if record in auth.users:
            run(auth.change(Op.USER_DELETE, [record]))
