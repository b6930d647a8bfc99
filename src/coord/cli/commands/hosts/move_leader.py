"""`coord move-leader`: transfer the leadership."""

from __future__ import annotations

from coord.cli.command import Command
from coord.cli.commands.hosts.member import IDS_HINT, member_id
from coord.cli.flags import Parsed
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.command_base.errors import CommandError, bad_arguments


def _move_leader(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 1:
        raise bad_arguments("move-leader command needs 1 argument", IDS_HINT)
    printer = settings.printer("move_leader")
    with settings.client() as client:
        to = member_id(client.member_list().members, line.words[0], refusal="{}")
        if not to:
            # The server takes the id 0 to mean "any member", but on a command line it is more likely a mistake.
            raise CommandError("etcdserver: bad leader transferee", hint=IDS_HINT)
        before = client.status().leader_id
        response = client.move_leader(to)
    show(printer.move_leader(before, response))


move_leader = Command(
    "move-leader",
    _move_leader,
    usage="<name or id> [flags]",
    text="""
    Make another member the leader.

    Any endpoint accepts this command, not only the leader. No write is lost, and clients hardly notice.
    """,
    examples="""
    coord endpoint status --cluster -w table
    coord move-leader n2
    """,
)
