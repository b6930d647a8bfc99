"""The methods of the async client for the cluster as a whole, and for its members."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from coord.client import requests, user_verbs
from coord.client import responses as r
from coord.client.requests import Request
from coord.client.users import UserVerbs
from coord.protocol.ops import AlarmAction
from coord.types import AlarmType

Answer = TypeVar("Answer")


class ClusterVerbs(UserVerbs):
    """The methods of `coord.Client` for operators."""

    async def _run(self, request: Request[Answer], timeout: float | None) -> Answer:
        raise NotImplementedError

    async def _at(self, endpoint: str | None, request: Request[Answer], timeout: float | None) -> Answer:
        raise NotImplementedError

    async def status(self, endpoint: str | None = None, *, timeout: float | None = None) -> r.StatusResponse:
        """Return the state of the member at `endpoint`; None means the one that this client is connected to."""
        return await self._at(endpoint, requests.status(), timeout)

    async def client_list(
        self, endpoint: str | None = None, *, user: str = "", timeout: float | None = None
    ) -> r.ClientListResponse:
        """Return who is connected to the member at `endpoint`, or was within the last hour.

        With `user`, only the clients of that user. Users may ask for their own, and those with the role `root` for all.
        """
        return await self._at(endpoint, user_verbs.clients(user), timeout)

    async def member_list(self, *, linearizable: bool = True, timeout: float | None = None) -> r.MemberListResponse:
        """Return the members of the cluster."""
        return await self._run(requests.member_list(linearizable), timeout)

    async def member_add(
        self, peer_urls: Sequence[str], *, is_learner: bool = False, timeout: float | None = None
    ) -> r.MemberAddResponse:
        """Add a member with the given peer URLs. Start its node afterwards, with the same URLs.

        The member starts as a learner, and gets a vote once it has caught up. With `is_learner`, it stays a learner
        until `member_promote`.
        """
        return await self._run(requests.member_add(peer_urls, is_learner), timeout)

    async def member_remove(self, *ids: int, timeout: float | None = None) -> r.MemberRemoveResponse:
        """Remove members, all in one step; their nodes stop. Raises `NotFound`."""
        return await self._run(requests.member_remove(ids), timeout)

    async def member_update(
        self, member_id: int, peer_urls: Sequence[str], *, timeout: float | None = None
    ) -> r.MemberUpdateResponse:
        """Change the peer URLs of a member. Raises `NotFound`."""
        return await self._run(requests.member_update(member_id, peer_urls), timeout)

    async def member_promote(self, member_id: int, *, timeout: float | None = None) -> r.MemberPromoteResponse:
        """Give a learner a vote. Raises `NotFound`, or `FailedPrecondition` if it has not caught up."""
        return await self._run(requests.member_promote(member_id), timeout)

    async def move_leader(self, member_id: int = 0, *, timeout: float | None = None) -> r.MoveLeaderResponse:
        """Hand the leadership over to another voter; with 0, the leader chooses."""
        return await self._run(requests.move_leader(member_id), timeout)

    async def hash_kv(
        self, endpoint: str | None = None, *, revision: int = 0, timeout: float | None = None
    ) -> r.HashKVResponse:
        """Return a member's hash of its history up to `revision`; 0 means all of it."""
        return await self._at(endpoint, requests.hash_kv(revision), timeout)

    async def snapshot(
        self, backup: int = 0, offset: int = 0, *, serializable: bool = False, timeout: float | None = None
    ) -> r.SnapshotResponse:
        """Begin a backup of the whole state, or return its piece at `offset`. `coord snapshot save` uses this.

        `backup` is 0 at first, and then the id in the answer. Ask a single node for the pieces in order, until
        `offset` is the size. With `serializable`, the backup has what that node has, even without a leader.
        """
        return await self._run(requests.snapshot(backup, offset, serializable), timeout)

    async def alarms(self, *, timeout: float | None = None) -> r.AlarmResponse:
        """Return the alarms that are on."""
        return await self._run(requests.alarm_list(), timeout)

    async def alarm_disarm(
        self,
        member_id: int = 0,
        alarm: AlarmType = AlarmType.NONE,
        *,
        timeout: float | None = None,
    ) -> r.AlarmResponse:
        """Switch alarms off, by default all, and return those that were on."""
        return await self._run(requests.alarm(AlarmAction.DEACTIVATE, member_id, alarm), timeout)

    async def set_cluster_version(self, version: int = 0, *, timeout: float | None = None) -> r.ClusterVersionResponse:
        """Change the cluster version: the formats that all members write. 0 means the newest that all of them know.

        Raises `FailedPrecondition`, with the names of the members that do not know the version or cannot be asked.
        """
        return await self._run(requests.cluster_version(version), timeout)
