"""`coord dns`: answer DNS queries for services."""

from __future__ import annotations

import os
from functools import partial
from typing import Final

from coord.cli.command import Command
from coord.cli.commands.services.addresses import ip_of, split_address
from coord.cli.daemon import connected, report, require, run_until_signal
from coord.cli.flags import Flag, Parsed, int_value, refuse_extra_arguments, seconds_value, text_value
from coord.cli.global_flags import Settings
from coord.command_base.errors import bad_arguments
from coord.text.quoting import quote

_TTL_S_MAX: Final = 86_400
_UDP_BYTES: Final = range(512, 65_507 + 1)


def _dns(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    host, port = split_address(line.text("listen"))
    if ip_of(host) is None or not port:
        raise bad_arguments(f"--listen must be an IP address and a port, but is {quote(line.text('listen'))}")
    prefix = os.fsencode(line.text("prefix"))
    if prefix.startswith(b"/"):
        raise bad_arguments("--prefix cannot begin with /, because service names never do")
    ttl_s = line.number("ttl")
    udp_bytes_max = line.number("max-udp-size")
    if not 0 <= ttl_s <= _TTL_S_MAX:
        raise bad_arguments(f"--ttl must be between 0 and {_TTL_S_MAX} seconds, but is {ttl_s}")
    if udp_bytes_max not in _UDP_BYTES:
        raise bad_arguments(
            f"--max-udp-size must be between {_UDP_BYTES[0]} and {_UDP_BYTES[-1]} bytes, but is {udp_bytes_max}"
        )
    require("dns", "dnspython")
    from coord.cli.commands.services.dns.server import serve

    connection = connected(settings, waits=True)
    work = partial(serve, connection, host, port, report, prefix=prefix, ttl_s=ttl_s, udp_bytes_max=udp_bytes_max)
    run_until_signal(
        work, on_hangup=lambda: report("SIGHUP is ignored, because coord dns has no configuration to reload")
    )


dns = Command(
    "dns",
    _dns,
    usage="[flags]",
    text="""
    Answer A, AAAA and SRV queries for NAME.service.coord, by UDP and TCP.

    Whoever can reach the port sees the services that this command's user may read. Queries for other names are refused.
    Host names of instances are resolved by this host. During an outage of the cluster the last known answers are still
    served, and other services are read from any member that is still reachable. This needs the library dnspython.
    """,
    examples="""
    coord dns --listen 127.0.0.1:8600
    dig @127.0.0.1 -p 8600 api.service.coord SRV
    """,
    flags=(
        Flag("listen", "Address to listen on for DNS queries.", "127.0.0.1:8600", text_value, "IP:PORT"),
        Flag(
            "prefix",
            "Prefix to add to service names. For example, with prod/, a query for api.service.coord returns the "
            "service prod/api.",
            "",
            text_value,
            "PREFIX",
            means="service",
        ),
        Flag("ttl", "How long resolvers may cache an answer: 0, 5s or 1m.", 0, seconds_value, "SECONDS"),
        Flag(
            "max-udp-size",
            "Maximum size of a UDP response. The client's own limit applies if it is lower.",
            8192,
            int_value,
            "BYTES",
        ),
    ),
)
