"""Lists, adds and removes the members of a Helm release's cluster, identifying them by their pods."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final
from urllib.parse import urlsplit

from attrs import frozen

from coord.client.connection.profile import Profile
from coord.client.sync.client import BlockingClient, connect_sync
from coord.command_base.errors import NotYetError
from coord.errors import Kind, Unavailable
from coord.hosts.kubernetes.release import SIZE_MAX, Release
from coord.protocol.entries import Member

_CALL_TIMEOUT_S: Final = 10.0
_LIST_TIMEOUT_S: Final = 5.0
"""The timeout for listing members. It is longer than an election, but kept short, because without a quorum it delays
each upgrade and each pod shutdown by this much."""


def connect(root: Profile) -> BlockingClient:
    """Return a client that asks only the endpoints of this profile."""
    return connect_sync(root.endpoints, timeout=_CALL_TIMEOUT_S, tls=root.tls(), profile="", follow_members=False)


@frozen
class Members:
    """Membership operations on a release's cluster. Each reads the current members first, so it is safe to retry.

    All methods raise `CoordError`.
    """

    release: Release
    client: BlockingClient
    say: Callable[[str], None]

    def voters(self, *, linearizable: bool = True) -> list[int]:
        """Return the ordinals of the pods that vote. Only a linearizable list needs a quorum."""
        hosts = {_host(one.peer_urls[0]) for one in self._list(linearizable=linearizable) if not one.is_learner}
        return [ordinal for ordinal, pod in enumerate(self.release.pods(SIZE_MAX)) if self._host_of(pod) in hosts]

    def remove_beyond(self, size: int) -> None:
        """Remove, in a single change, all members that are not among the StatefulSet's first `size` pods."""
        staying = set(map(self._host_of, self.release.pods(size)))
        if leaving := [one for one in self._list() if _host(one.peer_urls[0]) not in staying]:
            self.client.member_remove(*(member.id for member in leaving))
            for member in leaving:
                self.say(f"member {_name(member)}: remove")

    def add(self, pods: Iterable[str]) -> None:
        """Add each of `pods` to the cluster, unless it is already a member."""
        hosts = {_host(member.peer_urls[0]) for member in self._list()}
        for pod in pods:
            if self._host_of(pod) not in hosts:
                try:
                    self.client.member_add([self.release.peer_url(pod)])
                except Unavailable as error:
                    if error.kind is not Kind.UNHEALTHY:
                        raise
                    # The node advises to remove the dead member, which the chart does only by its value `size`.
                    raise Unavailable(
                        f"{pod} cannot be added while a member cannot be reached; run '{self.release.kubectl} get "
                        "pods' to see why that member's pod is down"
                    ) from error
                self.say(f"member {pod}: add")

    def check_all_vote(self) -> None:
        """Raises `NotYetError` if there is a learner."""
        if learners := sorted(_name(member) for member in self._list() if member.is_learner):
            raise NotYetError(f"these members are still learners, and have not caught up yet: {', '.join(learners)}")

    def _list(self, *, linearizable: bool = True) -> list[Member]:
        return list(self.client.member_list(linearizable=linearizable, timeout=_LIST_TIMEOUT_S).members)

    def _host_of(self, pod: str) -> str:
        return _host(self.release.peer_url(pod))


def _host(url: str) -> str:
    """Return the host of a peer URL.

    Members are compared by host, since a cluster that began without TLS has http URLs.
    """
    return urlsplit(url).hostname or ""


def _name(member: Member) -> str:
    return member.name or _host(member.peer_urls[0]).partition(".")[0]
