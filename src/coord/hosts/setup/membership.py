"""The requests that the setup commands send to the cluster as root.

Each function is safe to retry after any failure.
"""

from __future__ import annotations

import random
import secrets
import ssl
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING, Final

from coord.command_base.errors import CommandError, NotYetError
from coord.config import Url
from coord.config.addresses import parse_url
from coord.errors import FailedPrecondition, Kind
from coord.hosts.member_names import find_member
from coord.hosts.setup import keys
from coord.hosts.setup.exchange import Contact, contact
from coord.protocol.access.invites import Token, ca_pin, parse_record
from coord.protocol.entries import Member
from coord.transport.tls.context import Tls, read_pem
from coord.transport.tls.der import key_in
from coord.transport.tls.inline import InlineTls

if TYPE_CHECKING:
    from coord.client.sync.client import BlockingClient

TOKEN_TTL_S: Final = 3600.0
_SECRET_BYTES: Final = 16
_BACKOFF_S_MAX: Final = 1.0


@contextmanager
def unless_done() -> Iterator[None]:
    """Ignore the errors that say that a user or a role has already been added or deleted."""
    try:
        yield
    except FailedPrecondition as error:
        if error.kind not in (Kind.USER_EXISTS, Kind.ROLE_EXISTS, Kind.USER_NOT_FOUND, Kind.ROLE_NOT_FOUND):
            raise


def enable_authentication(client: BlockingClient) -> None:
    """Add root, who has a certificate and no password, and enable authentication."""
    with unless_done():
        client.user_add("root")
    client.user_grant("root", "root")
    client.auth_enable()


def require_keys(client: BlockingClient) -> None:
    """Make a newly created cluster accept only registered keys.

    Raises `NotYetError` until the cluster is ready for that. The node registers its own key by itself.
    """
    try:
        client.set_cluster_version()
        keys.require_keys(client)
    except FailedPrecondition as error:
        raise NotYetError(error.text) from None


def invite(client: BlockingClient, tls: Tls | None, ttl_s: float, replace: str = "", *, wanted: str = "") -> Token:
    """Create a join token.

    `replace` is the name or id of a dead member to replace, and `tls` is the client's TLS setup.

    The new member takes the dead member's name, or else `wanted`, or else the first free name among n1, n2 and so on.
    """
    if not client.auth_status().enabled:
        hint = (
            "if the cluster was created by 'coord init', run 'coord auth enable'; in other clusters, add members with "
            "'coord member add'"
        )
        raise CommandError("cannot create a join token while authentication is disabled", hint=hint)
    tls = tls or Tls()
    roles = client.role_list().names
    listed = client.member_list()
    dead = _find_dead(client, listed.members, replace) if replace else None
    # The member that has just answered comes first.
    members = sorted(listed.members, key=lambda one: one.id != listed.header.member_id)
    urls = [parse_url(one.client_urls[0]) for one in members if one.client_urls and one is not dead]
    # Try loopback endpoints first, because behind NAT a host may not be able to reach its own advertised address.
    local = [url for url in map(parse_url, client.endpoints) if url.is_loopback]
    member = _first_contact(list(dict.fromkeys(url.plain for url in (*local, *urls))), tls.context())
    maker = _own_member(members, tls)
    now = time.time() - member.ahead_s
    taken = {one.name for one in members}
    users = set(client.user_list().names)
    # Each join token is recorded in the cluster as a role and, once it is used, also as a user. Expired ones are
    # deleted below. While there is a learner, keep those that have a user. The leader needs that user to recognize the
    # learner of an abandoned join, and remove it.
    kept = users if any(one.is_learner for one in members) else ()
    for record in {*roles, *users}:
        if (found := parse_record(record)) is not None:
            if found[1] <= now and record not in kept:
                revoke(client, record)
            else:
                taken.add(found[0])
    pin = ca_pin(member.ca)
    endpoints = [url.authority for url in urls]
    wanted = (dead and dead.name) or wanted
    while True:
        name = wanted or next(f"n{number}" for number in count(1) if f"n{number}" not in taken)
        secret = secrets.token_bytes(_SECRET_BYTES)
        token = Token(name, int(now + ttl_s), secret, pin, endpoints, dead.id if dead else 0, maker)
        client.role_add(record := token.record(listed.header.cluster_id))
        # Each token is recorded as a role. If two commands pick the same name at once, at least the later one sees both
        # roles, and retries with another name.
        if wanted or _invited(client).count(name) == 1:
            return token
        revoke(client, record)
        time.sleep(random.uniform(0, _BACKOFF_S_MAX))
        taken.update(_invited(client))


def invite_anew(client: BlockingClient, tls: Tls | None, names: Sequence[str]) -> list[Token]:
    """Revoke all existing join tokens, and create one for each of `names`. An empty name means any free name."""
    # An interrupted earlier run may have created tokens that were never shown.
    for record in filter(parse_record, client.role_list().names):
        revoke(client, record)
    return [invite(client, tls, TOKEN_TTL_S, wanted=name) for name in names]


def _own_member(members: Sequence[Member], tls: Tls) -> int:
    """Return the id of the member whose host key is in the client's certificate, or 0 if there is none."""
    if not tls.cert_file:
        return 0
    text = dict(tls.texts).get(tls.cert_file) if isinstance(tls, InlineTls) else None
    key = key_in(text.encode() if text else read_pem(tls.cert_file))
    return next((one.id for one in members if one.key == key), 0)


def _invited(client: BlockingClient) -> list[str]:
    return [found[0] for found in map(parse_record, client.role_list().names) if found is not None]


def _first_contact(urls: Sequence[Url], context: ssl.SSLContext) -> Contact:
    problems = []
    for url in urls:
        try:
            return contact(url, context)
        except CommandError as error:
            problems.append(error.text)
    hint = (
        "join tokens need nodes with the setting ca-key-file, which 'coord init' sets; in other clusters, use 'coord "
        "member add'"
    )
    raise NotYetError(f"no member accepts join tokens: {'; '.join(problems)}", hint=hint)


def _find_dead(client: BlockingClient, members: Sequence[Member], word: str) -> Member:
    found = find_member(members, word)
    if any(one.id == found.id and one.is_reachable for one in client.overview().members):
        hint = (
            "only a dead member can be replaced: stop its node first, provided that the other members form a majority "
            "without it"
        )
        raise CommandError(f"cannot replace {found.name}, because it is still running", hint=hint)
    return found


def revoke(client: BlockingClient, record: str) -> None:
    """Revoke a join token by deleting the role and the user that record it in the cluster.

    The role is deleted first, because a role without its user would count as an unused token.
    """
    with unless_done():
        client.role_delete(record)
    with unless_done():
        client.user_delete(record)


def add_learner(client: BlockingClient, peer_url: Url, replaces: int) -> None:
    """Add this host as a learner, so that it does not affect the quorum if it never starts.

    From cluster version 4 on, the member that accepted the join token has already added it.
    """
    members = client.member_list().members
    if any(one.id == replaces for one in members):
        client.member_remove(_find_dead(client, members, f"{replaces:x}").id)
    if member_at(client, peer_url) is None:
        client.member_add([f"https://{peer_url.authority}"], is_learner=True)


def promote(client: BlockingClient, peer_url: Url) -> None:
    """Promote this host's member from learner to voter."""
    member = member_at(client, peer_url)
    if member is None:
        hint = "run 'coord leave', which moves its data aside, and join with a new token"
        raise CommandError("the cluster has removed this member", hint=hint)
    if member.is_learner:
        try:
            client.member_promote(member.id)
        except FailedPrecondition as error:
            raise NotYetError(error.text) from None


def member_at(client: BlockingClient, peer_url: Url) -> Member | None:
    """Return the member with this peer URL."""
    members = client.member_list().members
    return next((one for one in members if any(parse_url(url).plain == peer_url for url in one.peer_urls)), None)
