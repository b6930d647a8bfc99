"""`coord dns`: answer DNS queries for services."""

from __future__ import annotations

import os

from coord.cli.command import Command
from coord.cli.daemon import connected, report, require, run_until_signal
from coord.cli.flags import Flag, Parsed, refuse_extra_arguments, text_value
from coord.cli.global_flags import Settings
from coord.tools.errors import bad_arguments
from coord.tools.quoting import quote
from coord.tools.services.addresses import ip_of, split_address


def _dns(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    host, port = split_address(line.text("listen"))
    if ip_of(host) is None or not port:
        raise bad_arguments(f"--listen takes an IP address and a port, not {quote(line.text('listen'))}")
    prefix = os.fsencode(line.text("prefix"))
    if prefix.startswith(b"/"):
        raise bad_arguments("--prefix cannot begin with /, because no service does")
    require("dns", "dnspython")
    from coord.tools.services.dns_server import serve

    connection = connected(settings, waits=True)
    run_until_signal(lambda: serve(connection, host, port, prefix, report))


dns = Command(
    "dns",
    _dns,
    usage="[flags]",
    text="""
    Answer A, AAAA and SRV queries for NAME.service.coord, by UDP and TCP.

    Whoever can reach the port sees the services that this command's user may read. Other names are refused. During an
    outage of the cluster the last answers stay, and a service that was not read before gets SERVFAIL.
    This needs the library dnspython.
    """,
    examples="""
    coord dns --listen 127.0.0.1:8600
    dig @127.0.0.1 -p 8600 api.service.coord SRV
    """,
    flags=(
        Flag("listen", "Where to answer.", "127.0.0.1:8600", text_value, "IP:PORT"),
        Flag("prefix", "With prod/, api.service.coord is the service prod/api.", "", text_value, "PREFIX"),
    ),
)
