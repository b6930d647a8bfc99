"""The DNS records of a service, in wire format. They are built ahead of the queries, which copy them. Pure."""

from __future__ import annotations

import re
import struct
from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from typing import Final
from zlib import crc32

from attrs import define, evolve, field, frozen
from dns import name, rdataclass
from dns.rdatatype import RdataType

from coord.cli.commands.services.addresses import ip_of, split_address

_ASKED_NAME: Final = b"\xc0\x0c"
"""A DNS compression pointer to the name in the question, which starts at offset 12, right after the header."""
_HOST_NAME: Final = re.compile(r"(?=.{1,253}$)[\w-]{1,63}(\.[\w-]{1,63})*", re.ASCII)
_DATA_AT: Final = len(_ASKED_NAME) + 10
"""Where the data begins in a record of the asked name: after its type, class, TTL and length."""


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
    alias_places: Collection[Place] = ()

    @property
    def aliases(self) -> Set[str]:
        """The host names of instances that `coord dns` resolves itself."""
        return {place.host_name for place in self.alias_places}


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


def with_alias_ips(own: Records, ips_of: Mapping[str, Sequence[bytes]], ttl_s: int) -> Records:
    """Return a service's records `own`, with the addresses that `ips_of` has for each of its aliases."""
    ips = set(own.ips).union(*ips_of.values())
    additional = {
        _server_record(place, ttl_s): _target_records(place, ips_of[place.host_name], ttl_s)
        for place in own.alias_places
        if place.port
    }
    by_type = {**own.by_type, **address_records(ips, ttl_s).by_type}
    return evolve(own, by_type=by_type, additional={**own.additional, **additional}, ips=ips)


@define(eq=False)
class ServiceRecords:
    """The records of one service. A change of an instance rebuilds only the records of that instance."""

    _ttl_s: int
    _hosts: Mapping[str, Sequence[bytes]]
    """The addresses of the host names that are resolved. Call `note_resolved` when those of a name have changed."""
    _instances: dict[str, tuple[Place, Sequence[bytes]]] = field(factory=dict, init=False)
    """The place and the IP addresses from which each instance's records were built, by the instance's address."""
    _by_host: dict[str, set[str]] = field(factory=dict, init=False)
    _alias_places: dict[str, Place] = field(factory=dict, init=False)
    _ips: Counter[bytes] = field(factory=Counter, init=False)
    """How many instances have each IP address."""
    _servers: dict[bytes, set[str]] = field(factory=dict, init=False)
    """The instances behind each SRV record. Several addresses, such as `a:80` and `http://a`, can share one."""
    _additional: dict[bytes, list[bytes]] = field(factory=dict, init=False)
    _by_type: dict[int, list[bytes]] = field(
        factory=lambda: {RdataType.A: [], RdataType.AAAA: [], RdataType.SRV: []}, init=False
    )
    _snapshot: Records | None = field(default=None, init=False)

    @property
    def host_names(self) -> Set[str]:
        """The host names of the instances, without the aliases."""
        return self._by_host.keys()

    def records(self) -> Records:
        """Return the records as they are now. Later changes do not affect the result."""
        if self._snapshot is None:
            by_type = {kind: records.copy() for kind, records in self._by_type.items()}
            by_type[RdataType.ANY] = by_type[RdataType.A] + by_type[RdataType.AAAA]
            is_unresolved = not self._ips and any(host not in self._hosts for host in self._by_host)
            aliases = list(self._alias_places.values())
            self._snapshot = Records(by_type, self._additional.copy(), is_unresolved, list(self._ips), aliases)
        return self._snapshot

    def add(self, address: str) -> None:
        """Add the records of the instance at `address`, unless they are there already."""
        if address in self._instances or (place := place_of(address)) is None:
            return
        ips = [place.ip] if place.ip else self._hosts.get(place.host_name, ())
        self._instances[address] = place, ips
        if place.is_alias:
            self._alias_places[address] = place
        elif place.host_name:
            self._by_host.setdefault(place.host_name, set()).add(address)
        for ip in ips:
            if ip not in self._ips:
                insort(self._by_type[_type_of(ip)], record(_type_of(ip), ip, self._ttl_s), key=_rank_of_address)
            self._ips[ip] += 1
        if place.port:
            if (server := _server_record(place, self._ttl_s)) not in self._servers:
                insort(self._by_type[RdataType.SRV], server, key=_rank)
            self._servers.setdefault(server, set()).add(address)
            self._describe_target(server)
        self._snapshot = None

    def discard(self, address: str) -> None:
        """Remove the records of the instance at `address`, except for those that it shares with another."""
        if address not in self._instances:
            return
        place, ips = self._instances.pop(address)
        if place.is_alias:
            del self._alias_places[address]
        elif place.host_name:
            _remove_from(self._by_host, place.host_name, address)
        for ip in ips:
            self._ips[ip] -= 1
            if not self._ips[ip]:
                records = self._by_type[_type_of(ip)]
                del self._ips[ip], records[bisect_left(records, _rank(ip), key=_rank_of_address)]
        if place.port:
            _remove_from(self._servers, server := _server_record(place, self._ttl_s), address)
            if server in self._servers:
                self._describe_target(server)
            else:
                records = self._by_type[RdataType.SRV]
                del self._additional[server], records[bisect_left(records, _rank(server), key=_rank)]
        self._snapshot = None

    def note_resolved(self, host_name: str) -> None:
        """Rebuild the records of the instances on a host whose addresses have changed."""
        for address in list(self._by_host[host_name]):
            self.discard(address)
            self.add(address)

    def _describe_target(self, server: bytes) -> None:
        self._additional[server] = _target_records(*self._instances[max(self._servers[server])], self._ttl_s)


def _remove_from[Key](groups: dict[Key, set[str]], key: Key, address: str) -> None:
    groups[key].remove(address)
    if not groups[key]:
        del groups[key]


def _server_record(place: Place, ttl_s: int) -> bytes:
    return record(RdataType.SRV, struct.pack("!HHH", 1, 1, place.port) + place.target, ttl_s)


def _target_records(place: Place, ips: Iterable[bytes], ttl_s: int) -> list[bytes]:
    return [record(_type_of(ip), ip, ttl_s, place.target) for ip in ips]


def _rank_of_address(address_record: bytes) -> tuple[int, bytes]:
    return _rank(address_record[_DATA_AT:])


def _rank(data: bytes) -> tuple[int, bytes]:
    """Return a sort key that orders records pseudo-randomly, but deterministically.

    If they were sorted by address, a truncated answer would only contain the instances of one host or subnet.
    """
    return crc32(data), data


def _type_of(ip: bytes) -> RdataType:
    return RdataType.A if len(ip) == 4 else RdataType.AAAA
