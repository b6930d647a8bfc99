"""The members of a release's cluster, by the ordinals of their pods."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final
from urllib.parse import urlsplit

from attrs import frozen

from coord.client.connection.profile import Profile
from coord.client.sync.client import BlockingClient, connect_sync
from coord.protocol.entries import Member
from coord.tools.errors import NotYetError
from coord.tools.kubernetes.release import SIZE_MAX, Release

_CALL_TIMEOUT_S: Final = 10.0
_LIST_TIMEOUT_S: Final = 5.0
"""Longer than an election. Without a quorum, an upgrade and the stop of a pod are this much later."""


def connect(root: Profile) -> BlockingClient:
    """Return a client that asks only the endpoints of this profile."""
    return connect_sync(root.endpoints, timeout=_CALL_TIMEOUT_S, tls=root.tls(), profile="", follow_members=False)


@frozen
class Members:
    """Each method asks the cluster anew, so it may be repeated. All raise `CoordError`."""

    release: Release
    client: BlockingClient
    say: Callable[[str], None]

    def voters(self, *, linearizable: bool = True) -> list[int]:
        """Return the ordinals of the pods that vote. Only a linearizable list needs a quorum."""
        hosts = {_host(one.peer_urls[0]) for one in self._list(linearizable=linearizable) if not one.is_learner}
        return [ordinal for ordinal, pod in enumerate(self.release.pods(SIZE_MAX)) if self._host_of(pod) in hosts]

    def remove_beyond(self, size: int) -> None:
        """Remove in one step all members that a cluster of this size does not have."""
        staying = set(map(self._host_of, self.release.pods(size)))
        if leaving := [one for one in self._list() if _host(one.peer_urls[0]) not in staying]:
            self.client.member_remove(*(member.id for member in leaving))
            for member in leaving:
                self.say(f"member {_name(member)}: remove")

    def add(self, pods: Iterable[str]) -> None:
        """Add those of the pods that are no members."""
        hosts = {_host(member.peer_urls[0]) for member in self._list()}
        for pod in pods:
            if self._host_of(pod) not in hosts:
                self.client.member_add([self.release.peer_url(pod)])
                self.say(f"member {pod}: add")

    def check_all_vote(self) -> None:
        """Raises `NotYetError` if there is a learner."""
        if learners := sorted(_name(member) for member in self._list() if member.is_learner):
            raise NotYetError(f"these members have not caught up: {', '.join(learners)}")

    def _list(self, *, linearizable: bool = True) -> list[Member]:
        return list(self.client.member_list(linearizable=linearizable, timeout=_LIST_TIMEOUT_S).members)

    def _host_of(self, pod: str) -> str:
        return _host(self.release.peer_url(pod))


def _host(url: str) -> str:
    """A cluster that began without TLS lists its members with another scheme."""
    return urlsplit(url).hostname or ""


def _name(member: Member) -> str:
    return member.name or _host(member.peer_urls[0]).partition(".")[0]
