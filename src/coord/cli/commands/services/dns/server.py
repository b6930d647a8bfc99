"""The UDP and TCP sockets of `coord dns`."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from ipaddress import ip_address
from typing import Any, Final

import trio
from dns.rcode import Rcode

from coord.cli.commands.services.dns.catalog import FIRST_READ_S, WAITERS_MAX, Catalog
from coord.cli.commands.services.dns.records import Records
from coord.cli.commands.services.dns.zone import Zone
from coord.client.client import Client
from coord.command_base.errors import CommandError

CONNECTIONS_MAX: Final = 128
IDLE_S: Final = 10.0
QUERY_BYTES_MAX: Final = 4096
_ANCILLARY_BYTES: Final = 64


async def serve(
    connection: AbstractAsyncContextManager[Client],
    host: str,
    port: int,
    report: Callable[[str], None],
    *,
    prefix: bytes,
    ttl_s: int,
    udp_bytes_max: int,
) -> None:
    """Answer queries until cancelled. Raises `CommandError` if it cannot listen."""
    catalog: Catalog | None = None
    # Queries that arrive just after startup wait briefly for the connection to the cluster, instead of failing.
    is_connected = trio.Event()
    ready_by = trio.current_time() + FIRST_READ_S

    async def lookup(name: bytes, is_leaf: bool) -> Records | Rcode:
        if not is_connected.is_set():
            with trio.move_on_at(ready_by):
                await is_connected.wait()
        return Rcode.SERVFAIL if catalog is None else await catalog.lookup(name, is_leaf)

    zone = Zone(lookup, ttl_s, udp_bytes_max)
    family, place = (socket.AF_INET6, f"[{host}]:{port}") if ":" in host else (socket.AF_INET, f"{host}:{port}")
    with trio.socket.socket(family, socket.SOCK_DGRAM) as udp, trio.socket.socket(family) as tcp:
        try:
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            _receive_destinations(udp)
            await udp.bind((host, port))
            await tcp.bind((host, port))
            tcp.listen(CONNECTIONS_MAX)
        except OSError as error:
            raise CommandError(f"cannot listen on {place}: {error.strerror}", hint="change --listen") from error
        report(f"answering DNS queries for NAME.service.coord on {place}")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_serve_udp, udp, zone)
            nursery.start_soon(trio.serve_listeners, partial(_serve_tcp, [], zone), [trio.SocketListener(tcp)])
            async with connection as client:
                catalog = Catalog(client, nursery, prefix, ttl_s, report)
                is_connected.set()
                await trio.sleep_forever()


def _receive_destinations(udp: trio.socket.SocketType) -> None:
    if udp.family == socket.AF_INET:
        udp.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
    else:
        udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)


async def _serve_udp(udp: trio.socket.SocketType, zone: Zone) -> None:
    # Limit the number of queries in progress. At most half of them can be waiting for the cluster, so there is always
    # room to answer for cached services.
    room = trio.Semaphore(2 * WAITERS_MAX)
    sending = trio.Lock()

    async def answer(query: bytes, ancillary: list[tuple[int, int, bytes]], _: int, sender: Any) -> None:
        # Reply from the address that the query was sent to, because clients drop responses from any other. On 0.0.0.0,
        # the routing table would otherwise pick the source address. The interface is still left to the routing table,
        # except for link-local addresses.
        ((level, kind, info),) = ancillary
        if level == socket.IPPROTO_IP:
            own_ip = info[8:12]
            info = bytes(4) + own_ip + bytes(4)
        else:
            own_ip = info[:16]
            info = info if ip_address(own_ip).is_link_local else own_ip + bytes(4)
        if response := await zone.respond(query, own_ip, is_tcp=False):
            async with sending:
                with suppress(OSError):
                    await udp.sendmsg([response], [(level, kind, info)], 0, sender)
        room.release()

    async with trio.open_nursery() as nursery:
        while True:
            await room.acquire()
            nursery.start_soon(answer, *await udp.recvmsg(QUERY_BYTES_MAX, _ANCILLARY_BYTES))


async def _serve_tcp(connections: list[trio.CancelScope], zone: Zone, stream: trio.SocketStream) -> None:
    if len(connections) >= CONNECTIONS_MAX:
        connections.pop(0).cancel()  # evict the oldest, so idle clients cannot block new ones
    own_ip = ip_address(stream.socket.getsockname()[0]).packed
    with trio.CancelScope() as scope, suppress(trio.BrokenResourceError, EOFError):
        connections.append(scope)
        while True:
            scope.deadline = trio.current_time() + IDLE_S
            size = int.from_bytes(await _read(stream, 2))
            if size > QUERY_BYTES_MAX:
                break
            if response := await zone.respond(await _read(stream, size), own_ip, is_tcp=True):
                await stream.send_all(len(response).to_bytes(2) + response)
    if scope in connections:
        connections.remove(scope)


async def _read(stream: trio.SocketStream, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (more := await stream.receive_some(size - len(data))):
            raise EOFError
        data += more
    return data
