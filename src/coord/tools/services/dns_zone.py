"""The zone `coord.`: makes the response to a DNS query. Every TTL is 0, so that no cache hides a change."""

from __future__ import annotations

import random
import re
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from dns import exception, flags, message, name, opcode, rcode, rdataclass, rdatatype, rrset

from coord.client.recipes.discovery.instances import Instance
from coord.tools.services.addresses import ip_of, split_address

Lookup = Callable[[bytes], Awaitable[Sequence[Instance] | None]]
"""Returns a service's instances, or None if they are not known. Raises `PermissionError`."""

_ZONE: Final = name.from_text("coord.")
_SOA: Final = rrset.from_text(_ZONE, 0, "IN", "SOA", "ns.coord. hostmaster.coord. 1 3600 600 86400 0")
_HEADER_BYTES: Final = 12
_RECORD_BYTES_MIN: Final = 16
_UDP_BYTES: Final = 512
_EDNS_BYTES: Final = 1232
"""No usual network fragments a datagram of this size."""
_TCP_BYTES: Final = 65535
_PROTOCOLS: Final = (b"_tcp", b"_udp")
_HOST_NAME: Final = re.compile(r"(?=.{1,253}$)[\w-]{1,63}(\.[\w-]{1,63})*", re.ASCII)


async def respond(wire: bytes, lookup: Lookup, *, is_tcp: bool) -> bytes:
    """Return the response to a query; empty if there must be none."""
    # Two servers that answer responses would never stop.
    if len(wire) < _HEADER_BYTES or int.from_bytes(wire[2:4]) & flags.QR:
        return b""
    try:
        query = message.from_wire(wire)
        response = message.make_response(query, our_payload=_EDNS_BYTES, pad=0)
    except (exception.DNSException, ValueError):
        return wire[:2] + (int(flags.QR) | int(rcode.FORMERR)).to_bytes(2) + bytes(8)
    size = _TCP_BYTES if is_tcp else min(max(query.payload, _UDP_BYTES), _EDNS_BYTES)
    try:
        code = _refusal(query) or await _answer(response, lookup, size // _RECORD_BYTES_MIN)
    except PermissionError:
        code = rcode.REFUSED
    response.set_rcode(code)
    if code in (rcode.NOERROR, rcode.NXDOMAIN):
        response.flags |= flags.AA
        if not response.answer:
            response.authority.append(_SOA)
    return response.to_wire(max_size=size, prefer_truncation=True)


def _refusal(query: message.Message) -> rcode.Rcode | None:
    if query.opcode() != opcode.QUERY:
        return rcode.NOTIMP
    if query.edns > 0:
        return rcode.BADVERS
    if len(query.question) != 1:
        return rcode.FORMERR
    (question,) = query.question
    is_ours = question.rdclass == rdataclass.IN and question.name.is_subdomain(_ZONE)
    return None if is_ours and question.rdtype not in (rdatatype.AXFR, rdatatype.IXFR) else rcode.REFUSED


async def _answer(response: message.Message, lookup: Lookup, records_max: int) -> rcode.Rcode:
    (question,) = response.question
    labels = question.name.relativize(_ZONE).labels
    match [label.lower() for label in labels]:
        case [] if question.rdtype == rdatatype.SOA:
            response.answer.append(_SOA)
        case [] | [b"service" | b"addr"] | [b"_tcp" | b"_udp", b"service"]:
            pass  # NXDOMAIN would tell a resolver that no name below exists
        case [packed, b"addr"] if re.fullmatch(rb"[0-9a-f]{8}|[0-9a-f]{32}", packed):
            _add_hosts(response, [str(ip_of(bytes.fromhex(packed.decode())))], records_max)
        case [*_, b"service"]:
            service = _service_of(labels[:-1])
            instances = await lookup(service.lower())
            if instances is not None and not instances and service != service.lower():
                instances = await lookup(service)
            if not instances:
                return rcode.SERVFAIL if instances is None else rcode.NXDOMAIN
            places = list({split_address(one.address) for one in instances})
            random.shuffle(places)  # most programs take the first
            if question.rdtype == rdatatype.SRV:
                _add_servers(response, [place for place in places if place[1]][:records_max])
            else:
                _add_hosts(response, [host for host, _ in places], records_max)
        case _:
            return rcode.NXDOMAIN
    return rcode.NOERROR


def _service_of(labels: Sequence[bytes]) -> bytes:
    """Return the service in `api`, or in RFC 2782's forms `_api._tcp` and `_http._tcp.api`."""
    for place, label in enumerate(labels[:2]):
        if label.lower() in _PROTOCOLS:
            return b".".join(labels[place + 1 :]) or labels[0].removeprefix(b"_")
    return b".".join(labels)


def _add_hosts(response: message.Message, hosts: Sequence[str], records_max: int) -> None:
    (question,) = response.question
    ips = dict.fromkeys(filter(None, map(ip_of, hosts)))
    records = [(_type_of(ip.version), str(ip)) for ip in ips]
    records = [record for record in records if question.rdtype in (record[0], rdatatype.ANY)]
    if not ips:
        # A name has at most one CNAME, and no address beside it.
        records = [(rdatatype.CNAME, target) for target in map(_target_of, hosts) if target][:1]
    # Each record is a set of its own, because truncation drops whole sets.
    response.answer.extend(rrset.from_text(question.name, 0, "IN", *record) for record in records[:records_max])


def _add_servers(response: message.Message, places: Sequence[tuple[str, int]]) -> None:
    for host, port in places:
        if target := _target_of(host):
            response.answer.append(rrset.from_text(response.question[0].name, 0, "IN", "SRV", f"1 1 {port} {target}"))
    for ip in dict.fromkeys(filter(None, (ip_of(host) for host, _ in places))):
        response.additional.append(rrset.from_text(_target_of(str(ip)), 0, "IN", _type_of(ip.version), str(ip)))


def _type_of(ip_version: int) -> rdatatype.RdataType:
    return rdatatype.A if ip_version == 4 else rdatatype.AAAA


def _target_of(host: str) -> str:
    """Return the DNS name of a host; empty if it can have none."""
    if (ip := ip_of(host)) is not None:
        return f"{ip.packed.hex()}.addr.{_ZONE}"
    host = host.removesuffix(".")
    return f"{host}." if _HOST_NAME.fullmatch(host) else ""
