"""Connects a socket to a host, with any event loop."""

from __future__ import annotations

import os
import socket
from typing import Final

from coord.runtime.current import current_loop
from coord.runtime.loop import Event
from coord.transport.resolver import Address, Addresses, address_of, look_up

STAGGER_S: Final = 0.25


async def connect(host: str, port: int) -> socket.socket:
    """Return a socket that is connected to the first address of the host that answers. Raises `OSError`.

    Each next address is tried after `STAGGER_S`, or as soon as the one before fails. So one that drops all packets
    delays nobody.
    """
    addresses = address_of(host, port) or await _look_up(host, port)
    if len(addresses) == 1:
        return await _connected(addresses[0])
    loop, found, failures = current_loop(), list[socket.socket](), list[OSError]()

    async def attempt(address: Address, failed: Event) -> None:
        try:
            found.append(await _connected(address))
            nursery.cancel_scope.cancel()
        except OSError as error:
            failures.append(error)
            failed.set()

    try:
        async with loop.nursery() as nursery:
            for address in addresses:
                failed = loop.event()
                nursery.start_soon(attempt, address, failed)
                with loop.within(STAGGER_S):
                    await failed.wait()
    except BaseException:
        for sock in found:
            sock.close()
        raise
    if not found:
        raise failures[-1]
    for sock in found[1:]:
        sock.close()
    return found[0]


async def _look_up(host: str, port: int) -> Addresses:
    begun = look_up(host, port)
    if isinstance(begun, OSError):
        raise begun
    while begun.found is None:
        # Others may wait for the same lookup, and a file can have only one reader.
        told = os.dup(begun.fileno())
        try:
            await current_loop().wait_readable(told)
        finally:
            os.close(told)
    if isinstance(begun.found, OSError):
        raise begun.found
    return begun.found


async def _connected(found: Address) -> socket.socket:
    family, kind, number, _, address = found
    sock = socket.socket(family, kind, number)
    try:
        sock.setblocking(False)
        try:
            sock.connect(address)
        except BlockingIOError:
            await current_loop().wait_writable(sock.fileno())
            if status := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(status, os.strerror(status)) from None
    except BaseException:
        sock.close()
        raise
    return sock
