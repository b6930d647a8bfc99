"""`coord alarm`: list and disarm."""

from __future__ import annotations

from coord.cli.command import Command, Group
from coord.cli.flags import Parsed
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.command_base.errors import bad_arguments


def _list(line: Parsed, settings: Settings) -> None:
    if line.words:
        raise bad_arguments("alarm list command accepts no arguments")
    printer = settings.printer("alarms")
    with settings.client() as client:
        response = client.alarms()
    show(printer.alarms(response))


def _disarm(line: Parsed, settings: Settings) -> None:
    if line.words:
        raise bad_arguments("alarm disarm command accepts no arguments")
    printer = settings.printer("alarms")
    with settings.client() as client:
        response = client.alarm_disarm()
    show(printer.alarms(response))


alarm = Group(
    "alarm",
    text="""
    List or disarm alarms. NOSPACE: the quota or the disk of a member is full. CORRUPT: members have different data.
    """,
    commands=(
        Command("list", _list, usage="", text="List the active alarms.", examples="coord alarm list"),
        Command(
            "disarm",
            _disarm,
            usage="",
            text="""
            Disarm all alarms, and print those that were active.

            NOSPACE is raised again if there is still no space. It also clears automatically when the data shrinks below
            90 % of the quota or the disk has space again.

            CORRUPT is raised again while the members' data differs, so first replace the member that it names. If it
            names half of the members or more, find out which ones have the correct data before you replace any.
            """,
            examples="coord alarm disarm",
        ),
    ),
)
