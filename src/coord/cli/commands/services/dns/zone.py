"""Builds the responses to DNS queries for the zone `coord.`."""

from __future__ import annotations

import random
import re
import struct
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from attrs import frozen
from dns import exception, flags, message, name, opcode, rdata, rdataclass
from dns.rcode import Rcode
from dns.rdatatype import RdataType

from coord.cli.commands.services.dns.aliases import with_aliases
from coord.cli.commands.services.dns.records import Records, address_records, record

type Lookup = Callable[[bytes, bool], Awaitable[Records | Rcode]]
"""A callback that returns a service's records, or the response code if it has none. Its arguments are the service's
name, and whether the queried name is a leaf that cannot have subdomains."""

_ZONE: Final = name.from_text("coord.")
_NS: Final = name.from_text("ns.coord.").to_digestable()
_SOA: Final = rdata.from_text("IN", "SOA", "ns.coord. hostmaster.coord. 1 3600 600 86400 0").to_digestable()[:-4]
"""The SOA record's data without its last field, the negative caching TTL, which is appended later."""
_HEADER_BYTES: Final = 12
_UDP_BYTES_MIN: Final = 512
_TCP_BYTES: Final = 65535
_MAPPED_IPV4: Final = bytes(10) + b"\xff\xff"
_PROTOCOLS: Final = (b"_tcp", b"_udp")
_ADDRESS_TYPES: Final = (RdataType.A, RdataType.AAAA, RdataType.ANY)


@frozen
class Zone:
    """Answers DNS queries for the zone `coord.` using `lookup`. UDP responses have at most `udp_bytes_max` bytes."""

    _lookup: Lookup
    _ttl_s: int
    _udp_bytes_max: int

    async def respond(self, wire: bytes, own_ip: bytes, *, is_tcp: bool) -> bytes:
        """Return the response to a query that was sent to `own_ip`, or b"" if no response should be sent."""
        # Never reply to a response, or two servers could keep replying to each other forever.
        if len(wire) < _HEADER_BYTES or int.from_bytes(wire[2:4]) & flags.QR:
            return b""
        try:
            query = message.from_wire(wire)
            response = message.make_response(query, our_payload=self._udp_bytes_max, pad=0)
        except exception.DNSException, ValueError:
            return wire[:2] + (int(flags.QR) | int(Rcode.FORMERR)).to_bytes(2) + bytes(8)
        size = _TCP_BYTES if is_tcp else min(max(query.payload, _UDP_BYTES_MIN), self._udp_bytes_max)
        found = _refusal(query) or await self._find(query.question[0].name, own_ip)
        if isinstance(found, Records):
            kind = query.question[0].rdtype
            if found.aliases:
                found = await with_aliases(found, lambda alias: self._find(name.from_text(alias), own_ip), self._ttl_s)
            if records := found.by_type.get(kind):
                response.flags |= flags.AA
                return _answer(response, size, found, records)
            found = Rcode.SERVFAIL if found.is_unresolved and kind in _ADDRESS_TYPES else Rcode.NOERROR
        response.set_rcode(found)
        if found not in (Rcode.NOERROR, Rcode.NXDOMAIN):
            return response.to_wire(max_size=size, prefer_truncation=True)
        response.flags |= flags.AA
        return _with_records(response.to_wire(), [], [self._soa()], [])

    async def _find(self, asked: name.Name, own_ip: bytes) -> Records | Rcode:
        labels = asked.relativize(_ZONE).labels
        match [label.lower() for label in labels]:
            case []:
                server = record(RdataType.NS, _NS, self._ttl_s)
                return Records({RdataType.SOA: [self._soa()], RdataType.NS: [server]})
            case [b"ns"]:
                return address_records([own_ip.removeprefix(_MAPPED_IPV4)], self._ttl_s)
            case [b"service" | b"addr"] | [b"_tcp" | b"_udp", b"service"]:
                # Names such as `service.coord` have no records of their own. Give an empty answer, because a resolver
                # would take NXDOMAIN to mean that their subdomains do not exist either.
                return Records()
            case [packed, b"addr"] if re.fullmatch(rb"[0-9a-f]{8}|[0-9a-f]{32}", packed):
                return address_records([bytes.fromhex(packed.decode())], self._ttl_s)
            case [*_, b"service"]:
                service = _service_of(labels[:-1])
                return await self._lookup(service, service != b".".join(labels[:-1]))
        return Rcode.NXDOMAIN

    def _soa(self) -> bytes:
        return record(RdataType.SOA, _SOA + self._ttl_s.to_bytes(4), self._ttl_s, _ZONE.to_digestable())


def _refusal(query: message.Message) -> Rcode | None:
    if query.opcode() != opcode.QUERY:
        return Rcode.NOTIMP
    if query.edns > 0:
        return Rcode.BADVERS
    if len(query.question) != 1:
        return Rcode.FORMERR
    (question,) = query.question
    is_ours = question.rdclass == rdataclass.IN and question.name.is_subdomain(_ZONE)
    return None if is_ours and question.rdtype not in (RdataType.AXFR, RdataType.IXFR) else Rcode.REFUSED


def _service_of(labels: Sequence[bytes]) -> bytes:
    """Return the service name from the labels of a query: `api`, or RFC 2782's `_api._tcp` or `_http._tcp.api`."""
    for place, label in enumerate(labels[:2]):
        if label.lower() in _PROTOCOLS:
            return b".".join(labels[place + 1 :]) or labels[0].removeprefix(b"_")
    return b".".join(labels)


def _answer(response: message.Message, size: int, found: Records, records: Sequence[bytes]) -> bytes:
    wire = bytearray(response.to_wire())
    answer, room = _fitting(([one] for one in records), size - len(wire))
    additional, _ = _fitting(dict.fromkeys(tuple(found.additional.get(one, ())) for one in answer), room)
    if len(answer) < len(records):
        wire[2] |= flags.TC >> 8
    # Shuffle to spread the load, because most clients use the first record. Shuffle only after truncating, so that the
    # subset is stable: HAProxy drops any server that is missing from an answer.
    random.shuffle(answer)
    return _with_records(bytes(wire), answer, [], additional)


def _fitting(groups: Iterable[Sequence[bytes]], room: int) -> tuple[list[bytes], int]:
    """Return the records of as many leading groups as fit completely into `room` bytes, and the room left over."""
    fitting: list[bytes] = []
    for group in groups:
        if (size := sum(map(len, group))) > room:
            break
        fitting += group
        room -= size
    return fitting, room


def _with_records(wire: bytes, answer: list[bytes], authority: list[bytes], additional: list[bytes]) -> bytes:
    """Insert records into a wire-format response that has one question, possibly followed by an EDNS OPT record."""
    end = _HEADER_BYTES + name.from_wire(wire, _HEADER_BYTES)[1] + 4
    counts = struct.pack("!HHH", len(answer), len(authority), len(additional) + (end < len(wire)))
    return b"".join([wire[:6], counts, wire[_HEADER_BYTES:end], *answer, *authority, *additional, wire[end:]])
