"""`coord member`: list, add, remove, update, promote."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from coord.cli.command import Command, Group
from coord.cli.flags import Flag, Parsed, list_value, plain_uint, refuse_extra_arguments
from coord.cli.global_flags import Settings
from coord.cli.stdio import show, show_message
from coord.command_base.errors import CommandError, bad_arguments
from coord.hosts.member_names import find_member, members_called, names_hint
from coord.hosts.setup.keys import STAYS_OPEN, requires_keys
from coord.text.member_name import member_name
from coord.text.shell import for_shell

if TYPE_CHECKING:
    from coord.protocol.entries import Member

_BAD_ID = "bad member ID arg ({}), expecting ID in Hex"
IDS_HINT = "'coord member list' prints the names and ids"


def member_id(members: Sequence[Member], word: str, refusal: str = _BAD_ID) -> int:
    """Return the id of the member that `word` names, by name or by hexadecimal id.

    An id that is not in `members` is returned anyway, for the cluster to accept or reject. `refusal` is the template of
    etcdctl's error message for a word that is neither.
    """
    if members_called(members, word):
        return find_member(members, word).id
    try:
        return plain_uint(word, 16)
    except ValueError as error:
        raise bad_arguments(refusal.format(error), f"no member has that name: {names_hint(members)}") from None


def _only_word(line: Parsed) -> str:
    if len(line.words) != 1:
        raise bad_arguments("member ID is not provided", IDS_HINT)
    return line.words[0]


def _peer_urls(line: Parsed) -> tuple[str, ...]:
    urls = line.texts("peer-urls")
    if not urls:
        raise bad_arguments("member peer urls not provided", "--peer-urls=http://10.0.0.4:7380")
    return urls


def _list(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    printer = settings.printer("member_list")
    with settings.client() as client:
        response = client.member_list()
    show(printer.member_list(response))


def _why_unusable(name: str, peer_urls: Sequence[str], members: Sequence[Member]) -> str:
    """Return why `coord serve` would refuse the settings for a new member of this name, or an empty string."""
    try:
        member_name(name)
    except ValueError as error:
        return f"{name!r} is not a valid member name: expected {error}"
    if name != name.rstrip():
        # A node strips the blanks from COORD_NAME, and would then not find that name in its list of members.
        return f"{name!r} is not a valid member name: it must not end with whitespace"
    for other in members:
        # If the URLs are the same too, the cluster refuses the member by itself, with the error that scripts expect.
        if other.name == name.strip() and set(peer_urls) not in (set(other.peer_urls), set(other.given_urls)):
            return f"the name {name} is taken by member {other.id:x}, at {','.join(other.peer_urls)}"
    return ""


def _add(line: Parsed, settings: Settings) -> None:
    if not line.words:
        raise bad_arguments("member name not provided", "coord member add <name> --peer-urls=<url>")
    if len(line.words) > 1:
        urls = [for_shell(word) for word in line.words if word.lower().startswith("http")]
        raise bad_arguments("too many arguments" + "".join(f", did you mean --peer-urls={url}" for url in urls))
    peer_urls = _peer_urls(line)
    printer = settings.printer("member_add")
    with settings.client() as client:
        if why := _why_unusable(line.words[0], peer_urls, client.member_list().members):
            # The cluster never gets the name. Scripts that add a learner, or read JSON, often pass a placeholder.
            if settings.format == "simple" and not line.on("learner"):
                raise CommandError(why, hint="choose another name. To replace a member, first remove it")
            show_message(f"Warning: {why}. Start the new node with another name.")
        response = client.member_add(peer_urls, is_learner=line.on("learner"))
        needs_token = requires_keys(client)
    show(printer.member_add(line.words[0], response))
    if needs_token:
        show_message(
            "The member was added, but hosts normally join a cluster created by 'coord init' with a token. To do "
            "that, remove this member again, get a token with 'coord invite', and run 'coord join' on the new host."
        )


def _remove(line: Parsed, settings: Settings) -> None:
    if not line.words:
        raise bad_arguments("member ID is not provided", IDS_HINT)
    printer = settings.printer("member_remove")
    with settings.client() as client:
        members = client.member_list().members
        ids = [member_id(members, word) for word in line.words]
        # Find out whether the cluster accepts any certificate from its CA, in which case the removed host keeps its
        # access and the user is warned. Ask before the removal: if this host's own member is removed, the command's
        # certificate may be refused afterwards.
        stays_open = requires_keys(client) is False
        response = client.member_remove(*ids)
    show(printer.member_remove(ids, response))
    if stays_open:
        show_message(STAYS_OPEN)


def _update(line: Parsed, settings: Settings) -> None:
    word = _only_word(line)
    peer_urls = _peer_urls(line)
    printer = settings.printer("member_update")
    with settings.client() as client:
        chosen = member_id(client.member_list().members, word)
        response = client.member_update(chosen, peer_urls)
    show(printer.member_update(chosen, response))


def _promote(line: Parsed, settings: Settings) -> None:
    word = _only_word(line)
    printer = settings.printer("member_promote")
    with settings.client() as client:
        chosen = member_id(client.member_list().members, word)
        response = client.member_promote(chosen)
    show(printer.member_promote(chosen, response))


_PEER_URLS = Flag(
    "peer-urls", "URLs at which the other members reach this member, comma separated.", (), list_value, "URL,…"
)

member = Group(
    "member",
    text="List, add, remove, update and promote the members of the cluster.",
    commands=(
        Command(
            "list",
            _list,
            usage="[flags]",
            text="""
            List the members of the cluster.

            The fields of a line are: ID, status, name, peer addresses, client addresses, is learner.
            """,
            examples="""
            coord member list
            coord member list -w table
            """,
        ),
        Command(
            "add",
            _add,
            usage="<name> --peer-urls=<url>[,…] [flags]",
            means={"name": "text"},
            text="""
            Add a member to the cluster, and print the settings to start it with.

            Start it at once, with an empty data directory. It receives all data as a learner, and gets its vote when
            it has caught up. With --learner it stays a learner until 'coord member promote'. Without that flag, the
            cluster refuses while a voter cannot be reached: remove a dead member first.

            The command refuses a name that is invalid or already in use. With --learner, or an output format that
            prints no settings, it only warns.
            """,
            examples="""
            coord member add n4 --peer-urls=http://10.0.0.4:7380
            coord member add n4 --peer-urls=http://10.0.0.4:7380 --learner
            """,
            flags=(
                _PEER_URLS,
                Flag("learner", "Add the member as a learner, which does not vote until 'coord member promote'."),
            ),
        ),
        Command(
            "remove",
            _remove,
            usage="<name or id>… [flags]",
            text="""
            Remove members from the cluster, all in one step.

            The node of a removed member exits, and its data directory cannot be used again. If it is the leader, it
            first transfers the leadership. The cluster refuses if it can reach too few of the remaining members.
            """,
            examples="coord member remove n3",
        ),
        Command(
            "update",
            _update,
            usage="<name or id> --peer-urls=<url>[,…] [flags]",
            text="""
            Change the peer URLs at which the other members reach a member.

            This does not change where the member listens. Set that with --listen-peer-urls on the member itself.
            """,
            examples="coord member update n3 --peer-urls=http://10.0.0.9:7380",
            flags=(_PEER_URLS,),
        ),
        Command(
            "promote",
            _promote,
            usage="<name or id> [flags]",
            text="""
            Promote a learner to a voting member.

            The cluster refuses until the learner has caught up with the leader.
            """,
            examples="coord member promote n4",
        ),
    ),
)
