"""Checks that run before a setup command changes a host. Each raises a `CommandError` that names the remedy."""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import IPv4Interface, ip_address
from pathlib import Path
from typing import Final

from coord.command_base.errors import CommandError, bad_arguments
from coord.config import ServeConfig, Url
from coord.limits import MIB, SPACE_RESERVE_BYTES, WAL_SEGMENT_BYTES
from coord.store.data_directory import IDENTITY_NAME, LEFT_NAME, LOCK_NAME, LOST_AND_FOUND, NO_DATA

ALL_INTERFACES: Final = "0.0.0.0"
"""The wildcard listen address. A node that listens on it accepts IPv6 connections too."""
_FREE_BYTES_MIN: Final = 3 * WAL_SEGMENT_BYTES + SPACE_RESERVE_BYTES
_OF_WAITING_NODE: Final = frozenset((IDENTITY_NAME, LEFT_NAME, LOCK_NAME, LOST_AND_FOUND, "certificates", *NO_DATA))
_CLOCK_SKEW_S_MAX: Final = 60.0
"""The largest accepted difference between this host's clock and the cluster's. Logins tolerate the same skew."""
_YEAR_MIN: Final = 2025
_DIAL_S: Final = 5.0
_SIOCGIFADDR: Final = 0x8915
_SIOCGIFNETMASK: Final = 0x891B
_LOCAL_INTERFACES: Final = ("lo", "docker", "br-", "virbr", "cni", "podman", "lxcbr", "lxdbr")


def has_data(config: ServeConfig) -> bool:
    """Return whether the data directory has real data, beyond the files of a node that never joined a cluster."""
    path = Path(config.data_dir)
    return path.exists() and any(one.name not in _OF_WAITING_NODE for one in path.iterdir())


def places_of(config: ServeConfig) -> list[Path]:
    """Return the directories that the node writes to."""
    members = config.members_file and Path(config.members_file).parent
    return [Path(one) for one in (config.data_dir, config.backup_dir, config.archive_dir, members) if one]


def check_disks(config: ServeConfig) -> None:
    """Check that the node's directories can be created, and that the data disk has enough free space for the WAL."""
    for place in places_of(config):
        if not place.is_absolute():
            raise bad_arguments(f"{place} is a relative path", "specify an absolute path")
        nearest = next(one for one in (place, *place.parents) if one.exists())
        if not nearest.is_dir() or not os.access(nearest, os.W_OK | os.X_OK):
            raise CommandError(
                f"{nearest} is not a writable directory",
                hint="check its owner and permissions, and that it is not mounted read-only",
            )
        if place == Path(config.data_dir) and (free := shutil.disk_usage(nearest).free) < _FREE_BYTES_MIN:
            text = f"the disk of {place} has {free // MIB} MiB free, but a node needs {_FREE_BYTES_MIN // MIB} MiB"
            raise CommandError(text, hint="free up space, or choose another directory with --set data-dir=DIR")


def check_clock(ahead_s: float = 0.0) -> None:
    """Check that the clock is set. `ahead_s` is how far it is ahead of the cluster's."""
    hint = "certificates and logins need the correct time: synchronize the clock with 'timedatectl set-ntp true'"
    if time.gmtime().tm_year < _YEAR_MIN:
        raise CommandError(f"the clock of this host is wrong: it shows {time.strftime('%Y-%m-%d')}", hint=hint)
    if abs(ahead_s) > _CLOCK_SKEW_S_MAX:
        how = "ahead of" if ahead_s > 0 else "behind"
        raise CommandError(f"the clock of this host is {abs(ahead_s):.0f} s {how} the cluster's", hint=hint)


def listen_urls(config: ServeConfig) -> tuple[Url, ...]:
    """Return where a node listens."""
    return *config.listen_client_urls, *config.listen_peer_urls, *config.listen_metrics_urls


@contextmanager
def holding_ports(config: ServeConfig, held: Sequence[Url] = ()) -> Iterator[None]:
    """Listen on the node's ports during the block, which proves that they are free and lets a member test them.

    `held` has the URLs on which the running node already listens. Those are skipped.
    """
    with ExitStack() as sockets:
        for url in listen_urls(config):
            hosts = {one.host for one in held if one.port == url.port}
            if hosts and (url.is_unspecified or url.host in hosts):
                continue
            is_dual = url.host == ALL_INTERFACES and socket.has_dualstack_ipv6()
            family = socket.AF_INET6 if ":" in url.host else socket.AF_INET
            try:
                # For the wildcard address, listen on IPv6 as well as IPv4, because this host's name may resolve to an
                # IPv6 address.
                if is_dual:
                    server = socket.create_server(("::", url.port), family=socket.AF_INET6, dualstack_ipv6=True)
                else:
                    server = socket.create_server((url.host, url.port), family=family)
                sockets.enter_context(server)
            except OSError as error:
                if error.errno == errno.EADDRNOTAVAIL:
                    check_local(url.host)
                text = f"cannot listen on port {url.port} of {url.host}: {os.strerror(error.errno or 0)}"
                hint = (
                    "choose another address or port, or stop the process that uses the port if it is not needed ('ss "
                    "-ltnp' shows it)"
                )
                raise CommandError(text, hint=hint) from None
        yield


def check_reachable(url: Url) -> None:
    """Check that a member's peer port accepts TCP connections from this host."""
    try:
        socket.create_connection((url.host, url.port), _DIAL_S).close()
    except OSError as error:
        text = f"cannot reach the peer port {url.authority}: {error.strerror or error}"
        raise CommandError(text, hint="open that port in the firewall") from None


def listen_host(host: str, say: Callable[[str], None]) -> str:
    """Return the address that a node should listen on, given that others reach it at `host`.

    That is all interfaces if `host` is a name, whose IP address may change, or a NAT address that is not this host's
    own.
    """
    address = _resolve(host)
    if is_local(address):
        return address if Url(host, 0).is_bindable else ALL_INTERFACES
    if _is_neighbor(address):
        # The address is in one of this host's subnets but is not its own, so it is probably a typo rather than NAT.
        # Return it, so that `check_local` rejects it later, unless the listen address is overridden.
        return address
    say(
        f"Warning: {host if host == address else f'{host} is {address}, which'} is not an address of this host. "
        "Assuming that the host is behind NAT, the node will listen on all interfaces. If the address is a typo, "
        "correct it with 'coord renumber'."
    )
    return ALL_INTERFACES


def check_local(address: str) -> None:
    """Check that this host can listen at an address."""
    if not is_local(address):
        raise CommandError(
            f"{address} is not an address of this host",
            hint="set --address to one of the addresses that 'ip address' lists",
        )


def _resolve(host: str) -> str:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise CommandError(f"cannot resolve {host}: {error.strerror}", hint="set --address to an IP address") from None
    addresses = [str(one[4][0]) for one in sorted(found)]
    address = min(addresses, key=lambda one: (Url(one, 0).is_loopback, not is_local(one)))
    if Url(address, 0).is_loopback and not Url(host, 0).is_loopback:
        hint = "set --address to an IP address, or correct /etc/hosts"
        raise CommandError(
            f"{host} resolves to the loopback address {address} on this host, which no other host can reach", hint=hint
        )
    return address


def is_local(address: str) -> bool:
    """Return whether this host can listen at an address."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as sock:
            sock.bind((address, 0))
    except OSError:
        return False
    return True


def _is_neighbor(address: str) -> bool:
    """Return whether an address is in one of this host's subnets, where it cannot be a NAT address for this host."""
    return Url(address, 0).is_loopback or any(ip_address(address) in one.network for one in _interfaces())


def own_address(members: Sequence[Url]) -> str:
    """Return the local IP address from which this host reaches `members`, or its only address if there are none."""
    found = sorted(set(_sources_for(members) if members else (str(one.ip) for one in _interfaces())))
    if len(found) != 1:
        text = f"this host has several addresses: {', '.join(found)}" if found else "cannot detect this host's address"
        raise bad_arguments(text, "use --address to specify the address at which the other hosts reach this one")
    return found[0]


def _sources_for(members: Sequence[Url]) -> Iterator[str]:
    for url in members:
        with suppress(OSError):
            family, kind, _, _, target = socket.getaddrinfo(url.host, url.port, type=socket.SOCK_DGRAM)[0]
            with socket.socket(family, kind) as sock:
                sock.connect(target)  # chooses a route, and sends nothing
                yield sock.getsockname()[0]


def _interfaces() -> Iterator[IPv4Interface]:
    for _, name in socket.if_nameindex() if sys.platform == "linux" else ():
        if not name.startswith(_LOCAL_INTERFACES):
            with suppress(OSError), socket.socket() as sock:
                request = name.encode().ljust(40, b"\0")
                address, mask = (fcntl.ioctl(sock, call, request)[20:24] for call in (_SIOCGIFADDR, _SIOCGIFNETMASK))
                yield IPv4Interface(f"{socket.inet_ntoa(address)}/{socket.inet_ntoa(mask)}")
