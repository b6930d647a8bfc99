"""The DNS records of a service, in wire format. They are built once for each change, and queries copy them. Pure."""

from __future__ import annotations

import re
import struct
from collections.abc import Collection, Mapping, Sequence, Set
from functools import lru_cache
from typing import Final
from zlib import crc32

from attrs import field, frozen
from dns import name, rdataclass
from dns.rdatatype import RdataType

from coord.tools.services.addresses import ip_of, split_address

_ASKED_NAME: Final = b"\xc0\x0c"
"""A DNS compression pointer to the name in the question, which starts at offset 12, right after the header."""
_HOST_NAME: Final = re.compile(r"(?=.{1,253}$)[\w-]{1,63}(\.[\w-]{1,63})*", re.ASCII)
_ADDRESSES_CACHED: Final = 1 << 15


@frozen
class Place:
    """A service instance's address: a packed `ip` or a `host_name`. `target` is its SRV target name in wire format."""

    ip: bytes
    host_name: str
    port: int
    target: bytes
    is_alias: bool = False
    """True if the host name ends in `.service.coord` or `.addr.coord`, so that `coord dns` resolves it itself. Other
    `.coord` names, such as `db.coord`, may belong to a search domain."""


@frozen
class Records:
    """The DNS records of one name by type, and for each SRV record the address records of its target.

    The order of the records depends only on their content. So truncated answers always contain the same subset, even
    from different servers, and a new instance only displaces about one other.
    """

    by_type: Mapping[int, Sequence[bytes]] = field(factory=dict)
    additional: Mapping[bytes, Sequence[bytes]] = field(factory=dict)
    is_unresolved: bool = False
    """True if there is no address yet, but a host name that is still unresolved may provide one. Aliases (host names
    that `coord dns` resolves itself) count only in the result of `with_aliases`."""
    ips: Collection[bytes] = ()
    aliases: Set[str] = frozenset()
    places: Collection[Place] = ()
    hosts: Mapping[str, Sequence[bytes]] = field(factory=dict)
    """The resolved addresses by host name. They are kept with `places` so that the records can be rebuilt once the
    aliases are resolved."""


@lru_cache(_ADDRESSES_CACHED)  # parsing would dominate the cost of rebuilding the records
def place_of(address: str) -> Place | None:
    """Parse an instance's address into a `Place`. Return None if it has neither an IP address nor a valid host name."""
    host, port = split_address(address)
    if (ip := ip_of(host)) is not None:
        return Place(ip.packed, "", port, name.from_text(f"{ip.packed.hex()}.addr.coord.").to_digestable())
    if _HOST_NAME.fullmatch(relative := host.removesuffix(".")):
        is_alias = relative.endswith((".service.coord", ".addr.coord"))
        return Place(b"", host, port, name.from_text(host).to_digestable(), is_alias)
    return None


def record(kind: int, data: bytes, ttl_s: int, owner: bytes = _ASKED_NAME) -> bytes:
    """Return one DNS resource record in wire format."""
    return owner + struct.pack("!HHIH", kind, rdataclass.IN, ttl_s, len(data)) + data


def address_records(ips: Collection[bytes], ttl_s: int) -> Records:
    """Return the A and AAAA records of packed addresses."""
    found: dict[int, list[bytes]] = {RdataType.A: [], RdataType.AAAA: []}
    for ip in sorted(ips, key=_rank):
        found[_type_of(ip)].append(record(_type_of(ip), ip, ttl_s))
    return Records({**found, RdataType.ANY: found[RdataType.A] + found[RdataType.AAAA]}, ips=ips)


def service_records(places: Collection[Place], hosts: Mapping[str, Sequence[bytes]], ttl_s: int) -> Records:
    """Return the records of a service. `hosts` has the addresses of the host names that are resolved."""
    ips = set[bytes]()
    additional = {}
    for place in places:
        own = [place.ip] if place.ip else hosts.get(place.host_name, ())
        ips.update(own)
        if place.port:
            server = record(RdataType.SRV, struct.pack("!HHH", 1, 1, place.port) + place.target, ttl_s)
            additional[server] = [record(_type_of(ip), ip, ttl_s, place.target) for ip in own]
    by_type = {**address_records(ips, ttl_s).by_type, RdataType.SRV: sorted(additional, key=_rank)}
    aliases = {place.host_name for place in places if place.is_alias}
    is_unresolved = not ips and any(place.host_name not in hosts and not place.is_alias for place in places)
    return Records(by_type, additional, is_unresolved, ips, aliases, places, hosts)


def _rank(data: bytes) -> tuple[int, bytes]:
    """Return a sort key that orders records pseudo-randomly, but deterministically.

    If they were sorted by address, a truncated answer would only contain the instances of one host or subnet.
    """
    return crc32(data), data


def _type_of(ip: bytes) -> RdataType:
    return RdataType.A if len(ip) == 4 else RdataType.AAAA
