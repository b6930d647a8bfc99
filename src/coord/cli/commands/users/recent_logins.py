"""Lists the clients that are or recently were connected to any member, and the users that they logged in as."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from coord.cli.global_flags import Settings
from coord.client.connection.name import client_name
from coord.command_base.errors import CommandError
from coord.types import program_of

if TYPE_CHECKING:
    from coord.client.responses import ClientListResponse, ConnectedClient


@frozen
class Caller:
    """One client program's current or recent connections to one member."""

    member: str
    client: ConnectedClient
    others: str
    """The names of all existing users that logged in from the same address as this client, separated by spaces."""

    @property
    def description(self) -> str:
        """The program, its address and the member as text, with how long ago it disconnected, if it has."""
        client = self.client
        who = f"{client.program or 'a program'} from {client.address} at {self.member}"
        return who if client.connections else f"{who}, {client.left_s} s ago"


def recent_logins(settings: Settings, user: str = "") -> tuple[bool, list[Caller]]:
    """Return whether an old password of `user` is still valid, and the current and recent clients of all members.

    If `user` is given, only that user's clients are listed.
    """
    began = time.monotonic()
    answers = list(_list_at_all_members(settings, user))
    has_old = any(answer.has_old_password for _, answer in answers)
    users = defaultdict(set)
    for _, answer in answers:
        for client in answer.clients:
            if client.is_known:
                users[client.address].add(client.user)
    own = program_of(client_name())
    own_s = time.monotonic() - began + 1
    found = [
        Caller(member, client, " ".join(sorted(users[client.address])))
        for member, answer in answers
        for client in answer.clients
        # Leave out this command's own earlier connection, with which it fetched the member list. It is recognized as a
        # connection without a known user that has this program's name and was closed a moment ago.
        if client.connections or client.is_known or client.program != own or client.left_s > own_s
    ]
    return has_old, found


def _list_at_all_members(settings: Settings, user: str) -> Iterator[tuple[str, ClientListResponse]]:
    with settings.client() as client:
        members = client.member_list().members
    for member in members:
        yield member.name, _list_at_member(settings, member.name, member.client_urls, user)


def _list_at_member(settings: Settings, name: str, urls: Iterable[str], user: str) -> ClientListResponse:
    failure = "it has no client URL"
    for url in urls:
        try:
            # Open a separate client for each member. The node leaves the requesting connection out of its list.
            with evolve(settings, endpoints=(url,)).client() as client:
                return client.client_list(user=user)
        except CommandError as error:
            failure = error.text
    raise CommandError(
        f"cannot list the clients of member {name}: {failure}", hint="try again when that member is available"
    )
