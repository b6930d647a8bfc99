"""`coord member`: list, add, remove, update, promote."""

from __future__ import annotations

from coord.cli.command import Command, Group
from coord.cli.flags import Flag, Parsed, list_value, plain_uint, refuse_extra_arguments
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.tools.errors import bad_arguments

IDS_HINT = "'coord member list' prints the ids"


def _member_id(word: str) -> int:
    try:
        return plain_uint(word, 16)
    except ValueError as error:
        raise bad_arguments(f"bad member ID arg ({error}), expecting ID in Hex", IDS_HINT) from None


def _only_id(line: Parsed) -> int:
    if len(line.words) != 1:
        raise bad_arguments("member ID is not provided", IDS_HINT)
    return _member_id(line.words[0])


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


def _add(line: Parsed, settings: Settings) -> None:
    if not line.words:
        raise bad_arguments("member name not provided", "coord member add <name> --peer-urls=<url>")
    if len(line.words) > 1:
        urls = [word for word in line.words if word.lower().startswith("http")]
        raise bad_arguments("too many arguments" + "".join(f", did you mean --peer-urls={url}" for url in urls))
    peer_urls = _peer_urls(line)
    printer = settings.printer("member_add")
    with settings.client() as client:
        response = client.member_add(peer_urls, is_learner=line.on("learner"))
    show(printer.member_add(line.words[0], response))


def _remove(line: Parsed, settings: Settings) -> None:
    if not line.words:
        raise bad_arguments("member ID is not provided", IDS_HINT)
    ids = [_member_id(word) for word in line.words]
    printer = settings.printer("member_remove")
    with settings.client() as client:
        response = client.member_remove(*ids)
    show(printer.member_remove(ids, response))


def _update(line: Parsed, settings: Settings) -> None:
    member_id, peer_urls = _only_id(line), _peer_urls(line)
    printer = settings.printer("member_update")
    with settings.client() as client:
        response = client.member_update(member_id, peer_urls)
    show(printer.member_update(member_id, response))


def _promote(line: Parsed, settings: Settings) -> None:
    member_id = _only_id(line)
    printer = settings.printer("member_promote")
    with settings.client() as client:
        response = client.member_promote(member_id)
    show(printer.member_promote(member_id, response))


_PEER_URLS = Flag("peer-urls", "URLs where other members reach it, comma separated.", (), list_value, "URL,…")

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
            text="""
            Add a member to the cluster, and print the settings to start it with.

            Start it at once, with an empty data directory. It receives all data as a learner, and gets its vote when
            it has caught up. With --learner it stays a learner until 'coord member promote'. The cluster refuses
            while a voter cannot be reached: remove a dead member first.
            """,
            examples="""
            coord member add n4 --peer-urls=http://10.0.0.4:7380
            coord member add n4 --peer-urls=http://10.0.0.4:7380 --learner
            """,
            flags=(_PEER_URLS, Flag("learner", "Add it without a vote, until 'coord member promote'.")),
        ),
        Command(
            "remove",
            _remove,
            usage="<id>… [flags]",
            text="""
            Remove members from the cluster, all in one step.

            The node of a removed member ends, and its data directory cannot be used again. A leader first transfers
            the leadership. The cluster refuses if it can reach too few of the members that stay.
            """,
            examples="coord member remove 8e9e05c52164694d",
        ),
        Command(
            "update",
            _update,
            usage="<id> --peer-urls=<url>[,…] [flags]",
            text="""
            Change the peer URLs under which the others reach a member.

            Where the member listens is its own setting, --listen-peer-urls.
            """,
            examples="coord member update 8e9e05c52164694d --peer-urls=http://10.0.0.9:7380",
            flags=(_PEER_URLS,),
        ),
        Command(
            "promote",
            _promote,
            usage="<id> [flags]",
            text="""
            Give a learner a vote.

            The cluster refuses until the learner has caught up with the leader.
            """,
            examples="coord member promote 8e9e05c52164694d",
        ),
    ),
)
