"""The endpoints of a profile, and those that its client has learned from lists of members. Pure.

A learned endpoint is a spare until it has answered. Spares are dialed beside the others, and never take their turn. So
an address that this client cannot reach, as behind a balancer, delays no failover.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from attrs import define, field

from coord.client.connection.endpoints import Endpoint, over_tcp, parse_endpoint
from coord.protocol.entries import Member

_LEARNED_MAX: Final = 64


def endpoints_of(member: Member) -> Iterator[Endpoint]:
    """Yield the client URLs of a member that a client of coord can dial."""
    for url in over_tcp(member.client_urls):
        with suppress(ValueError):
            yield parse_endpoint(url)


@define(eq=False)
class KnownEndpoints:
    """Outlasts a fork. Host and port identify an endpoint, because a profile may leave out the scheme."""

    given: Sequence[Endpoint]
    member_ids: frozenset[int] = frozenset()
    _learned: dict[str, Endpoint] = field(factory=dict)
    """Those of the latest list come first. Former members stay, because a list may come from a node that lags."""
    _present: frozenset[str] = frozenset()
    _voters: frozenset[str] = frozenset()
    _reached: frozenset[str] = frozenset()

    def note_members(self, members: Sequence[Member], *, is_current: bool) -> None:
        """Learn from a list. One that is not current says nothing about the members that it lacks."""
        listed = _by_name(one for member in members for one in endpoints_of(member))
        voters = frozenset(str(one) for member in members if not member.is_learner for one in endpoints_of(member))
        self._learned = dict(islice((listed | self._learned | listed).items(), _LEARNED_MAX))
        if is_current or not self.member_ids:
            self.member_ids = frozenset(member.id for member in members)
            self._voters = voters
            self._present = frozenset(listed)
            self._reached &= voters

    def note_try(self, endpoint: Endpoint, *, has_answered: bool) -> None:
        """Note whether an endpoint has answered as a node of this cluster."""
        name = {str(endpoint)}
        self._reached = self._reached | name if has_answered else self._reached - name

    def may_have_successor(self, endpoint: Endpoint) -> bool:
        """Return whether an endpoint is given, or a present member's. A former member's host may run a drill (S49)."""
        return str(endpoint) in self._present or str(endpoint) in _by_name(self.given)

    def is_voter(self, endpoint: Endpoint) -> bool:
        """Return whether an endpoint belongs to a voting member."""
        return str(endpoint) in self._voters

    @property
    def in_use(self) -> list[Endpoint]:
        """What the client tries in turn: the given endpoints without former members, and the learned that answer."""
        former = self._learned.keys() - self._voters - self._reached
        given = [one for one in self.given if str(one) not in former]
        names = _by_name(self.given)
        learned = [one for name, one in self._learned.items() if name in self._reached and name not in names]
        return given + learned or list(self.given)

    @property
    def spares(self) -> list[Endpoint]:
        """All others."""
        in_use = _by_name(self.in_use)
        given = _by_name(self.given)
        return [given.get(name, one) for name, one in self._learned.items() if name not in in_use]


def _by_name(endpoints: Iterable[Endpoint]) -> dict[str, Endpoint]:
    return {str(endpoint): endpoint for endpoint in endpoints}
