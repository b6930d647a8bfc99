"""`coord clients`: lists or closes the client connections of all nodes."""

from __future__ import annotations

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, int_value, refuse_extra_arguments, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.stdio import show
from coord.command_base.errors import CommandError, bad_arguments
from coord.limits import LISTED_MAX
from coord.protocol.connections import ORDERS, Connection
from coord.text.sizes import show_size

_HEADER = ("name", "user", "address", "protocol", "node", ">requests/s", ">bytes/s", ">watches", ">leases", ">behind")


def _row(one: Connection) -> list[str]:
    behind = [f"{one.behind_revisions:,} rev"] if one.behind_revisions else []
    if one.unsent_bytes:
        behind.append(show_size(one.unsent_bytes))
    texts = one.name or "-", one.user or "-", one.address, one.protocol, one.node
    rates = f"{one.requests_per_s:,.1f}", show_size(one.bytes_per_s)
    return [*texts, *rates, f"{one.watches:,}", f"{one.leases:,}", ", ".join(behind) or "-"]


def _close(line: Parsed, settings: Settings) -> None:
    user = line.text("of-user")
    addresses = line.words[1:]
    if len(addresses) > 1 or "" in (*addresses, line.given.get("of-user")) or not (user or addresses):
        raise bad_arguments(
            "clients close needs one client address, or a user name in --of-user",
            "'coord clients' lists the address and user of each connection",
        )
    printer = settings.printer("report")
    with settings.client() as client:
        response = client.close_clients(user=user, address="".join(addresses))
    if response.silent:
        missing = "; ".join(f"{name}: {reason}" for name, reason in response.silent.items())
        raise CommandError(
            f"closed {response.closed} connections, but members that did not answer may still have matching ones "
            f"({missing})"
        )
    if not response.closed:
        raise CommandError(
            "no client connection matches that address or user", hint="'coord clients' lists the connections"
        )
    words = [f"Connections closed: {response.closed}. Clients can connect again while their login is valid."]
    show(printer.report(Report("clients", (), (), {"closed": response.closed}, words)))


def _clients(line: Parsed, settings: Settings) -> None:
    if line.words[:1] == ("close",):
        _close(line, settings)
        return
    refuse_extra_arguments(line)
    if "of-user" in line.given:
        raise bad_arguments("--of-user works only with 'coord clients close'")
    printer = settings.printer("report")
    column = line.text("sort").lower().removesuffix("/s")
    limit = line.number("limit")
    if column not in ORDERS:
        raise bad_arguments(f"--sort must be one of {', '.join(ORDERS)}")
    if not 1 <= limit <= LISTED_MAX:
        raise bad_arguments(f"--limit must be a number from 1 to {LISTED_MAX}")
    with settings.client() as client:
        response = client.connections(sort=column, limit=limit, reverse=line.on("reverse"))
    found = response.connections
    words = [] if found else ["No client is connected."]
    if response.count > len(found):
        words.append(f"These are the first {len(found):,} of {response.count:,} connections: see --limit and --sort.")
    words += [f"The clients of member {name} are not listed: {reason}." for name, reason in response.silent.items()]
    clients = [
        {**one._asdict(), "requests_per_s": round(one.requests_per_s, 2), "bytes_per_s": round(one.bytes_per_s)}
        for one in found
    ]
    summary = {"count": response.count, "silent": response.silent}
    show(printer.report(Report("clients", _HEADER, [_row(one) for one in found], summary, words, clients)))


clients = Command(
    "clients",
    _clients,
    usage="[flags] | close [address] [flags]",
    text="""
    List the client connections of all nodes, the busiest first.

    Rates are measured over the last 3 to 6 seconds. BEHIND is how many revisions the slowest watch lags, and how much
    data the client has not read yet. This needs no quorum. A user without the role root sees only its own connections.

    'coord clients close' closes the connections from a host, from host:port, or of a user. Their watches are canceled,
    but their leases are kept. To keep a client out, change the password of its user first.
    """,
    examples="""
    coord clients
    coord clients --sort behind --limit 5
    coord clients close 10.0.0.7:51234
    coord clients close --of-user shop
    """,
    flags=(
        Flag(
            "sort", f"Sort by this column: {', '.join(ORDERS)}.", "requests", text_value, "COLUMN", means=tuple(ORDERS)
        ),
        Flag("reverse", "Reverse the sort order."),
        Flag("limit", "Show at most this many connections.", LISTED_MAX, int_value, "N"),
        Flag("of-user", "With close: close the connections of this user.", "", text_value, "NAME", means="user"),
    ),
)
