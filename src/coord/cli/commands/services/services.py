"""`coord services`: list the services that have instances."""

from __future__ import annotations

import os
from typing import Any, Final

from coord.cli.command import Command
from coord.cli.flags import Parsed, refuse_extra_arguments
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.stdio import show
from coord.client.admin.locks import ServiceStatus

_HEADER: Final = ("service", ">instances", "addresses")
_ADDRESSES_SHOWN: Final = 4


def _row(service: ServiceStatus) -> list[str]:
    shown = sorted(one.address for one in service.instances)[:_ADDRESSES_SHOWN]
    return [
        os.fsdecode(service.name),
        str(service.count),
        " ".join(shown) + (" …" if service.count > len(shown) else ""),
    ]


def _object(service: ServiceStatus) -> dict[str, Any]:
    instances = [{"address": one.address, "metadata": one.metadata} for one in service.instances]
    return {"name": service.name.decode(errors="backslashreplace"), "count": service.count, "instances": instances}


def _services(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line, 1)
    printer = settings.printer("report")
    with settings.client() as client:
        response = client.services(os.fsencode(line.words[0]) if line.words else b"")
    rows = list(map(_row, response.services))
    items = list(map(_object, response.services))
    words = []
    if not rows:
        words.append("No service was found.")
    elif response.more:
        words.append("Not all services are shown: use a longer prefix to narrow the list.")
    show(printer.report(Report("services", _HEADER, rows, {"more": response.more}, words, items)))


services = Command(
    "services",
    _services,
    usage="[PREFIX]",
    means={"PREFIX": "service"},
    text="""
    List the services that have instances.

    A user sees only the services whose keys it may read. 'coord discover' shows all instances of one service.
    """,
    examples="coord services\ncoord services prod/ -w json",
)
