"""What the members say of themselves, for `coord upgrade`. One that is down costs no more than its own answer."""

from __future__ import annotations

import time
from collections.abc import Container, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import chain
from typing import Final

from attrs import frozen

from coord.client.endpoints import parse_endpoint
from coord.client.responses import HashKVResponse, StatusResponse
from coord.client.sync.client import BlockingClient
from coord.errors import ApiError, ClientError, DeadlineExceeded, Unavailable
from coord.protocol.entries import Member
from coord.tools.errors import explain

LAG_S: Final = 2.0
"""Who has not applied by then what was committed at first lags."""
_LOOK_S: Final = 0.1
_HASH_TRIES: Final = 5
_HASH_S: Final = 120.0
"""A member hashes some 200 000 keys in a second, beside its other work."""


@frozen
class Found:
    """A member and what it says; `status` is None where it does not answer, and `why` tells what happened."""

    member: Member
    endpoint: str
    status: StatusResponse | None
    why: str = ""

    @property
    def trouble(self) -> str:
        """Why it does not answer, as the rest of a sentence."""
        return f"does not answer at {self.endpoint} ({self.why})" if self.endpoint else "never started"

    @property
    def name(self) -> str:
        """What people call it; one that never started has only an address."""
        return self.member.name or next(iter(self.member.peer_urls), f"{self.member.id:x}")


@frozen
class View:
    """All members of a cluster."""

    members: Sequence[Found]

    @property
    def answers(self) -> list[tuple[Found, StatusResponse]]:
        """Those who answer, and what they say."""
        return [(found, found.status) for found in self.members if found.status is not None]

    @property
    def leader(self) -> StatusResponse | None:
        """What the leader says, if there is one."""
        leading = (said for _, said in self.answers if said.leader_id == said.header.member_id)
        return max(leading, key=lambda said: said.raft_term, default=None)

    @property
    def cluster_version(self) -> int:
        """What the member says that has applied most."""
        return max(((said.raft_applied_index, said.cluster_version) for _, said in self.answers), default=(0, 1))[1]


def look(client: BlockingClient) -> View:
    """Ask each member, by its client URLs and, where these lead elsewhere, by the endpoints of the command."""
    members = sorted(_members(client), key=lambda member: (not member.name, member.name, member.id))
    own = {member.id: [str(parse_endpoint(url)) for url in member.client_urls] for member in members}
    endpoints = list(dict.fromkeys([*chain.from_iterable(own.values()), *client.endpoints]))
    # All at once: those that are down take as long as one of them.
    with ThreadPoolExecutor(len(endpoints)) as pool:
        asked = dict(zip(endpoints, pool.map(partial(_status, client), endpoints), strict=True))
    answers = {
        said.header.member_id: (one, said) for one, said in reversed(asked.items()) if isinstance(said, StatusResponse)
    }
    return View(
        [
            Found(member, *answers[member.id])
            if member.id in answers
            else Found(member, ",".join(own[member.id]), None, _why_not(own[member.id], asked))
            for member in members
        ]
    )


def _why_not(endpoints: Sequence[str], asked: Mapping[str, StatusResponse | str]) -> str:
    """Return why a member did not answer at its own endpoints."""
    if not endpoints:
        return "it never started"
    return next((said for one in endpoints if isinstance(said := asked[one], str)), "another member answers there")


def _members(client: BlockingClient) -> list[Member]:
    try:
        if client.status().leader_id:
            return client.member_list().members
    except (Unavailable, DeadlineExceeded):
        pass  # It has lost its leader.
    return client.member_list(linearizable=False).members


def _status(client: BlockingClient, endpoint: str) -> StatusResponse | str:
    """Return what the node at an endpoint says, or why it says nothing."""
    try:
        return client.status(endpoint)
    except (ApiError, ClientError) as error:
        text = explain(error)[0]
        return text.partition(f"{endpoint}: ")[2] or text


def lags(client: BlockingClient, view: View) -> dict[int, int]:
    """Return by member how many entries it lacks, of those who do not catch up within `LAG_S`."""
    committed = view.leader.raft_index if view.leader else 0
    give_up = time.monotonic() + LAG_S
    missing = {}
    for found, said in view.answers:
        now: StatusResponse | str = said
        while isinstance(now, str) or now.raft_applied_index < committed:
            if time.monotonic() > give_up:
                missing[found.member.id] = committed - said.raft_applied_index
                break
            time.sleep(_LOOK_S)
            now = _status(client, found.endpoint)
    return missing


def hashes(client: BlockingClient, view: View, lagging: Container[int]) -> dict[int, HashKVResponse | str]:
    """Return by member the hash of its keys, all at one revision, or why it tells none.

    Those that are `lagging` are not asked: they would answer when they have caught up, which may be never.
    """
    answers: dict[int, HashKVResponse | str] = {}
    for _ in range(_HASH_TRIES):
        revision = client.member_list().header.revision
        answers = {
            found.member.id: _hash(client, found.endpoint, revision)
            for found, said in view.answers
            if said.leader_id and found.member.id not in lagging
        }
        if len({said.compact_revision for said in answers.values() if isinstance(said, HashKVResponse)}) <= 1:
            break
        # A compaction came between: what they hash is not the same.
    return answers


def _hash(client: BlockingClient, endpoint: str, revision: int) -> HashKVResponse | str:
    try:
        return client.hash_kv(endpoint, revision=revision, timeout=_HASH_S)
    except (ApiError, ClientError) as error:
        return explain(error)[0]
