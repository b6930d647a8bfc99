"""Tracks the endpoints in a client's profile, and those that the client has learned from member lists. Pure.

A learned endpoint is only a "spare" until it has answered once. Spares are dialed in the background, outside the normal
rotation of endpoints. An address that this client cannot reach, such as one behind a load balancer, therefore never
delays a failover.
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
    """The configured and the learned endpoints of a client. This state survives a fork.

    Endpoints are compared by host and port only, because a profile may omit the scheme.
    """

    given: Sequence[Endpoint]
    member_ids: frozenset[int] = frozenset()
    _learned: dict[str, Endpoint] = field(factory=dict)
    """The endpoints learned from member lists, by `host:port`, with those of the latest list first.

    Endpoints of former members are kept, because a list may come from a node that lags."""
    _present: frozenset[str] = frozenset()
    _voters: frozenset[str] = frozenset()
    _reached: frozenset[str] = frozenset()

    def note_members(self, members: Sequence[Member], *, is_current: bool) -> None:
        """Learn endpoints from a member list. Unless `is_current`, members that it omits are not considered removed."""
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
        """Return whether the client may trust this endpoint when it says that a restored cluster has replaced ours.

        Only configured endpoints and those of current members are trusted. A former member's host may be running a
        restore drill (S49).
        """
        return str(endpoint) in self._present or str(endpoint) in _by_name(self.given)

    def is_voter(self, endpoint: Endpoint) -> bool:
        """Return whether an endpoint belongs to a voting member."""
        return str(endpoint) in self._voters

    @property
    def in_use(self) -> list[Endpoint]:
        """The endpoints that the client tries in turn.

        These are the configured ones, plus the learned ones that have answered. A configured endpoint of a learner or a
        former member is left out unless it has answered too.
        """
        former = self._learned.keys() - self._voters - self._reached
        given = [one for one in self.given if str(one) not in former]
        names = _by_name(self.given)
        learned = [one for name, one in self._learned.items() if name in self._reached and name not in names]
        return given + learned or list(self.given)

    @property
    def spares(self) -> list[Endpoint]:
        """The endpoints known from member lists that are not in `in_use`. They are only dialed in the background."""
        in_use = _by_name(self.in_use)
        given = _by_name(self.given)
        return [given.get(name, one) for name, one in self._learned.items() if name not in in_use]


def _by_name(endpoints: Iterable[Endpoint]) -> dict[str, Endpoint]:
    return {str(endpoint): endpoint for endpoint in endpoints}
