"""The UDP and TCP sockets of `coord dns`."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, Final

import trio

from coord.client.client import Client
from coord.client.recipes.discovery.instances import Instance
from coord.tools.errors import CommandError
from coord.tools.services.catalog import FIRST_READ_S, WAITERS_MAX, Catalog
from coord.tools.services.dns_zone import Lookup, respond

CONNECTIONS_MAX: Final = 128
IDLE_S: Final = 10.0
QUERY_BYTES_MAX: Final = 4096


async def serve(
    connection: AbstractAsyncContextManager[Client], host: str, port: int, prefix: bytes, report: Callable[[str], None]
) -> None:
    """Answer queries until cancelled. Raises `CommandError` if it cannot listen."""
    catalog: Catalog | None = None
    # The first queries should not fail only because they came before the connection.
    is_connected, ready_by = trio.Event(), trio.current_time() + FIRST_READ_S

    async def lookup(name: bytes) -> Sequence[Instance] | None:
        with trio.move_on_at(ready_by):
            await is_connected.wait()
        return None if catalog is None else await catalog.instances(name)

    family, place = (socket.AF_INET6, f"[{host}]:{port}") if ":" in host else (socket.AF_INET, f"{host}:{port}")
    with trio.socket.socket(family, socket.SOCK_DGRAM) as udp, trio.socket.socket(family) as tcp:
        try:
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            await udp.bind((host, port))
            await tcp.bind((host, port))
            tcp.listen(CONNECTIONS_MAX)
        except OSError as error:
            raise CommandError(f"cannot listen on {place}: {error.strerror}", hint="change --listen") from error
        report(f"answering for NAME.service.coord on {place}")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_serve_udp, udp, lookup)
            nursery.start_soon(trio.serve_listeners, partial(_serve_tcp, [], lookup), [trio.SocketListener(tcp)])
            async with connection as client:
                catalog = Catalog(client, nursery, prefix, report)
                is_connected.set()
                await trio.sleep_forever()


async def _serve_udp(udp: trio.socket.SocketType, lookup: Lookup) -> None:
    # Queries that wait for the cluster take at most half, so known services are always answered.
    room, sending = trio.Semaphore(2 * WAITERS_MAX), trio.Lock()

    async def answer(query: bytes, sender: Any) -> None:
        if response := await respond(query, lookup, is_tcp=False):
            async with sending:
                with suppress(OSError):
                    await udp.sendto(response, sender)
        room.release()

    async with trio.open_nursery() as nursery:
        while True:
            await room.acquire()
            nursery.start_soon(answer, *await udp.recvfrom(QUERY_BYTES_MAX))


async def _serve_tcp(connections: list[trio.CancelScope], lookup: Lookup, stream: trio.SocketStream) -> None:
    if len(connections) >= CONNECTIONS_MAX:
        connections.pop(0).cancel()  # idle connections must not shut out new ones
    with trio.CancelScope() as scope, suppress(trio.BrokenResourceError, EOFError):
        connections.append(scope)
        while True:
            scope.deadline = trio.current_time() + IDLE_S
            size = int.from_bytes(await _read(stream, 2))
            if size > QUERY_BYTES_MAX:
                break
            if response := await respond(await _read(stream, size), lookup, is_tcp=True):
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
