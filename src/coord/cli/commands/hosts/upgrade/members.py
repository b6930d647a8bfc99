"""Queries the status of all members for `coord upgrade`, in parallel, so that a dead member delays no other."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import chain
from typing import Final

from attrs import frozen

from coord.client.connection.endpoints import over_tcp, parse_endpoint
from coord.client.responses import HashKVResponse, StatusResponse
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import describe_error
from coord.command_base.wait import Wait
from coord.errors import ApiError, ClientError, DeadlineExceeded, Unavailable
from coord.protocol.entries import Member

LAG_S: Final = 2.0
"""A member lags if it has not applied the leader's commit index within this time."""
_HASH_TRIES: Final = 5
_HASH_TIMEOUT_S: Final = 120.0
"""The timeout for one member's hash request. It is long because a member hashes only about 200 000 keys a second, while
it keeps serving clients."""


@frozen
class MemberStatus:
    """A member and its status. If it does not answer, `status` is None and `why` has the reason."""

    member: Member
    endpoint: str
    status: StatusResponse | None
    why: str = ""

    @property
    def failure(self) -> str:
        """Why the member gave no status, as a phrase to follow its name, such as "never started"."""
        return f"does not answer at {self.endpoint} ({self.why})" if self.endpoint else "never started"

    @property
    def name(self) -> str:
        """The member's name for messages. A member that never started has no name, so its peer URL or id is used."""
        return self.member.name or next(iter(self.member.peer_urls), f"{self.member.id:x}")


@frozen
class ClusterView:
    """What `coord upgrade` knows about a cluster: each member, with its status if it answered."""

    members: Sequence[MemberStatus]

    @property
    def answers(self) -> list[tuple[MemberStatus, StatusResponse]]:
        """The members that answered the status request, each paired with its response."""
        return [(found, found.status) for found in self.members if found.status is not None]

    @property
    def leader(self) -> StatusResponse | None:
        """The leader's status, if there is one."""
        leading = (status for _, status in self.answers if status.leader_id == status.header.member_id)
        return max(leading, key=lambda status: status.raft_term, default=None)

    @property
    def cluster_version(self) -> int:
        """The cluster version, as reported by the member with the highest applied index."""
        return max(((status.raft_applied_index, status.cluster_version) for _, status in self.answers), default=(0, 1))[
            1
        ]


def query_members(client: BlockingClient) -> ClusterView:
    """Fetch the status of every member.

    Both the members' advertised client URLs and the command's own endpoints are tried, because an advertised URL may
    not reach its member from here.
    """
    members = sorted(_members(client), key=lambda member: (not member.name, member.name, member.id))
    own = {member.id: [str(parse_endpoint(url)) for url in over_tcp(member.client_urls)] for member in members}
    endpoints = list(dict.fromkeys([*chain.from_iterable(own.values()), *client.endpoints]))
    # Query all endpoints in parallel, so that several dead ones cost only one timeout.
    with ThreadPoolExecutor(len(endpoints)) as pool:
        asked = dict(zip(endpoints, pool.map(partial(_status, client), endpoints), strict=True))
    answers = {
        status.header.member_id: (one, status)
        for one, status in reversed(asked.items())
        if isinstance(status, StatusResponse)
    }
    return ClusterView(
        [
            MemberStatus(member, *answers[member.id])
            if member.id in answers
            else MemberStatus(member, ",".join(own[member.id]), None, _why_not(own[member.id], asked))
            for member in members
        ]
    )


def _why_not(endpoints: Sequence[str], asked: Mapping[str, StatusResponse | str]) -> str:
    """Return why a member did not answer at its own endpoints."""
    if not endpoints:
        return "it never started"
    return next(
        (status for one in endpoints if isinstance(status := asked[one], str)),
        "a different member answers at that address",
    )


def _members(client: BlockingClient) -> list[Member]:
    try:
        if client.status().leader_id:
            return client.member_list().members
    except Unavailable, DeadlineExceeded:
        # The linearizable member list is unavailable, for example because the node has just lost its leader. Fall back
        # to the node's local list.
        pass
    return client.member_list(linearizable=False).members


def _status(client: BlockingClient, endpoint: str) -> StatusResponse | str:
    """Return the status of the node at an endpoint, or why there is none."""
    try:
        return client.status(endpoint)
    except (ApiError, ClientError) as error:
        text = describe_error(error)[0]
        return text.partition(f"{endpoint}: ")[2] or text


def lags(client: BlockingClient, view: ClusterView) -> dict[int, int]:
    """Return how many log entries each lagging member is behind, by member id.

    A member lags if it does not apply the leader's commit index within `LAG_S`.
    """
    committed = view.leader.raft_index if view.leader else 0
    missing = {}
    for found, status in view.answers:
        now: StatusResponse | str = status
        # Give each member its own `LAG_S` to catch up. On a slow network, a single status request could use up a time
        # limit that all members shared.
        wait = Wait(LAG_S)
        while isinstance(now, str) or now.raft_applied_index < committed:
            if wait.is_over:
                missing[found.member.id] = committed - status.raft_applied_index
                break
            wait.pause()
            now = _status(client, found.endpoint)
    return missing


def hashes(client: BlockingClient, view: ClusterView, lagging: Container[int]) -> dict[int, HashKVResponse | str]:
    """Return each member's hash of its keys at one common revision, or the error text, by member id.

    Members that gave no status or know no leader are skipped. So are those in `lagging`: they would answer only after
    catching up, which may never happen.
    """
    answers: dict[int, HashKVResponse | str] = {}
    for _ in range(_HASH_TRIES):
        revision = client.member_list().header.revision
        answers = {
            found.member.id: _hash(client, found.endpoint, revision)
            for found, status in view.answers
            if status.leader_id and found.member.id not in lagging
        }
        if len({status.compact_revision for status in answers.values() if isinstance(status, HashKVResponse)}) <= 1:
            break
        # The members hashed at different compaction revisions, so the hashes cannot be compared. Try again.
    return answers


def _hash(client: BlockingClient, endpoint: str, revision: int) -> HashKVResponse | str:
    try:
        return client.hash_kv(endpoint, revision=revision, timeout=_HASH_TIMEOUT_S)
    except (ApiError, ClientError) as error:
        return describe_error(error)[0]
