"""`coord discover`: list the instances of a service, and watch them."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Final

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed
from coord.cli.global_flags import Settings
from coord.cli.output.printer import ServiceUpdate
from coord.cli.signals import Interrupted, interruptible
from coord.cli.stdio import exit_when_reader_closes, show, show_message
from coord.client.recipes.discovery import BlockingDiscovery
from coord.command_base.errors import bad_arguments

_POLL_S: Final = 0.2
"""With `--watch`, the locally cached instances are checked for changes this often. The check sends no request, and the
delay is too short for a person to notice."""
_UNREACHABLE: Final = "the cluster is unreachable: the list of instances may be out of date"
_REACHABLE: Final = "the cluster can be reached again"


def _discover(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 1:
        raise bad_arguments(
            "discover needs exactly one argument: the name of a service", "for example: coord discover api"
        )
    service = os.fsencode(line.words[0])
    printer = settings.printer("instances")
    try:
        with interruptible(), settings.client(is_lasting=True) as client, client.discover(service) as view:
            if line.on("watch"):
                exit_when_reader_closes()
                _follow(view, lambda update: show(printer.changes(update)))
            instances = view.instances
            show(printer.instances(ServiceUpdate(instances, instances, ())))
    except Interrupted:
        return


def _follow(view: BlockingDiscovery, show_update: Callable[[ServiceUpdate], None]) -> None:
    """Show the instances, and then each change, forever."""
    # Read the view once for each update. It goes on changing while a slow reader holds up the output.
    before = view.instances
    show_update(ServiceUpdate(before, before, ()))
    is_stale = False
    while True:
        instances = view.instances
        if instances is not before and instances != before:
            shown = {one.address: one for one in before}
            came = [one for one in instances if (old := shown.pop(one.address, None)) is not one and old != one]
            show_update(ServiceUpdate(instances, came, list(shown.values())))
        before = instances
        if view.is_stale != is_stale:
            is_stale = not is_stale
            show_message(_UNREACHABLE if is_stale else _REACHABLE)
        threading.Event().wait(_POLL_S)


discover = Command(
    "discover",
    _discover,
    usage="<service> [flags]",
    text="""
    Print the instances of a service, one per line: the address, then the metadata as JSON.

    With --watch it keeps running and prints changes: '+' for a new or changed instance, '-' for one that is gone. With
    '-w json' it prints all instances again at each change.
    """,
    examples="""
    coord discover api
    coord discover api --watch
    coord discover api -w json                   # {"instances":[{"address":"10.0.0.5:80",…}]}
    """,
    flags=(Flag("watch", "Keep running, and print each change of the instances."),),
)
