"""`coord renumber`: moves this host's node to a new network address."""

from __future__ import annotations

from coord.cli.command import Command
from coord.cli.commands.hosts.setup import HOST_FLAGS, address_of, existing_host, host_of
from coord.cli.flags import Flag, Parsed, list_value, refuse_extra_arguments, text_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.stdio import show_message
from coord.command_base.errors import bad_arguments, file_errors
from coord.config import Url
from coord.config.addresses import parse_url
from coord.files.host_files import SEEDS_MAX
from coord.hosts.cert_subjects import read_host
from coord.hosts.profile_edits import with_values
from coord.hosts.setup import checks


def _renumber(line: Parsed, settings: Settings) -> None:
    from coord.hosts.setup.host import Host  # imported lazily: these modules load `cryptography`
    from coord.hosts.setup.renumber import Renumbering, moved_urls

    refuse_extra_arguments(line)
    if len(line.texts("member")) > SEEDS_MAX:
        raise bad_arguments(
            f"--member accepts at most {SEEDS_MAX} addresses", "the address of one other member is enough"
        )
    with file_errors(), cluster_errors():
        old = existing_host(line, Host)
        seeds = [_seed(word, old.peer_url.port) for word in line.texts("member")]
        address = address_of(line) or _found_address(old.peer_url, seeds)
        listen = checks.listen_host(address, show_message)
        if address != old.peer_url.host:
            checks.check_local(listen)
        changes = moved_urls(old.config, address, listen, is_service=old.systemd is not None)
        host_of(line, Renumbering, with_values(old.settings, changes)).run(old, seeds)


def _found_address(old: Url, seeds: list[Url]) -> str:
    """Return the node's new address when `--address` is not given: the detected IP, or the old host name.

    A node that is known by a host name keeps that name. Renumbering it is still useful, because release 0.4 listened
    only on the IP address that the name had at setup.
    """
    return checks.own_address(seeds) if old.is_bindable else old.host


def _seed(word: str, port: int) -> Url:
    try:
        url = parse_url(word)
    except ValueError:
        return Url(str(read_host(word)), port)
    return Url(str(read_host(url.host)), url.port)


renumber = Command(
    "renumber",
    _renumber,
    usage="[flags]",
    text="""
    Give this host's node a new address. Run it on each host whose address has changed.

    The command updates coord.toml and root's profile, and restarts the node with a new certificate. The other members
    recognize the node by its key, so this needs no quorum. If all hosts have new addresses, pass the new address of one
    host with --member on each of the others. After a failure or Ctrl-C, run the same command again to resume.
    """,
    examples="""
    coord renumber --address 10.0.1.1
    coord renumber --address 10.0.1.2 --member 10.0.1.1      # all hosts have moved
    coord renumber --address 127.0.0.11 --dir n1             # in the foreground
    """,
    flags=(
        Flag(
            "address",
            "The new address at which the other hosts reach this one. Required if it cannot be detected.",
            "",
            text_value,
            "HOST",
        ),
        Flag(
            "member",
            "The new address of another member's host, for when all hosts have new addresses. One member is enough. "
            "Add its peer port if that differs from this host's.",
            (),
            list_value,
            "HOST[:PORT]",
        ),
        *HOST_FLAGS,
    ),
    has_global_flags=False,
)
