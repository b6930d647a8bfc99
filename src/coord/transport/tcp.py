"""What comes before a link on a TCP socket, with any event loop: to connect, to write, and to read an HTTP head."""

from __future__ import annotations

import errno
import os
import re
import socket
import sys
from collections.abc import Awaitable, Callable
from typing import Final

from coord.helpers.windows import IS_WINDOWS
from coord.limits import HTTP_HEAD_BYTES_MAX
from coord.runtime.current import current_loop
from coord.runtime.loop import Event
from coord.transport.resolver import DESCRIPTORS, Address, Addresses, Lookup, address_of, look_up

Resolver = Callable[[str, int], Awaitable[Addresses]]
"""Takes the place of `resolve`."""
STAGGER_S: Final = 0.25
"""As in RFC 8305. The earlier attempt goes on."""
_HEAD_END: Final = re.compile(rb"\n\r?\n")
"""RFC 9112 §2.2: a line may end without a carriage return, for example if somebody types a request."""
_READ_BYTES: Final = 4096


class HeadTooLargeError(Exception):
    """The other side sent more than an HTTP head may have."""


async def connect(host: str, port: int, *, may_block: bool = True, resolver: Resolver | None = None) -> socket.socket:
    """Return a socket that is connected to the first address of the host that answers. Raises `OSError`.

    Each next address is tried after `STAGGER_S`, or as soon as the one before fails. So one that drops all packets
    delays nobody. `may_block` is for `resolver.look_up`.
    """
    addresses = address_of(host, port) or await (resolver(host, port) if resolver else resolve(host, port, may_block))
    if len(addresses) == 1:
        return await _connect_to(addresses[0])
    loop = current_loop()
    found = list[socket.socket]()
    failures = list[OSError]()

    async def attempt(address: Address, failed: Event) -> None:
        try:
            found.append(await _connect_to(address))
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
        raise failures[-1] from ExceptionGroup("all addresses have failed", failures)
    for sock in found[1:]:
        sock.close()
    return found[0]


def is_refused(error: OSError) -> bool:
    """Return True if `connect` failed because nobody listens, at any address of the host (S10)."""
    errors = error.__cause__.exceptions if isinstance(error.__cause__, ExceptionGroup) else (error,)
    return all(isinstance(one, ConnectionRefusedError) for one in errors)


async def resolve(host: str, port: int, may_block: bool = True) -> Addresses:
    """Return the addresses of a name. Raises `OSError`. `may_block` is for `resolver.look_up`."""
    return await result_of(look_up(host, port, may_block))


async def result_of(lookup: Lookup) -> Addresses:
    """Wait for the end of a lookup. Raises `OSError`."""
    while lookup.result is None:
        # Others may wait for the same lookup, and a file can have only one reader.
        fd = DESCRIPTORS.dup(lookup.fileno())
        try:
            await current_loop().wait_readable(fd)
        finally:
            DESCRIPTORS.close(fd)
    if isinstance(lookup.result, OSError):
        raise lookup.result
    return lookup.result


async def _connect_to(found: Address) -> socket.socket:
    family, kind, number, _, address = found
    sock = socket.socket(family, kind, number)
    try:
        sock.setblocking(False)
        try:
            sock.connect(address)
        except BlockingIOError:
            await current_loop().wait_writable(sock.fileno())
            if status := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                # On Windows, `strerror` calls each error of a socket unknown.
                raise OSError(status, errno.errorcode.get(status) if IS_WINDOWS else os.strerror(status)) from None
    except BaseException:
        sock.close()
        raise
    return sock


async def read_head(
    sock: socket.socket, bad_prefixes: tuple[bytes, ...] = (), received: bytes = b""
) -> tuple[bytes, bytes]:
    """Return an HTTP head including its empty line, and the bytes after it. `received` are bytes that were read before.

    An empty line before it is ignored (RFC 9112 §2.2). An incomplete head is returned if the stream ended, or if it
    begins with one of `bad_prefixes`. Raises `HeadTooLargeError` and `OSError`.
    """
    data = bytearray(received)
    loop = current_loop()
    is_first = True
    while True:
        if is_first and data.startswith(b"\r\n"):
            is_first = False
            del data[:2]
        if end := _HEAD_END.search(data):
            return bytes(data[: end.end()]), bytes(data[end.end() :])
        if len(data) >= HTTP_HEAD_BYTES_MAX:
            raise HeadTooLargeError
        if data and bytes(data).startswith(bad_prefixes):
            return bytes(data), b""
        try:
            more = sock.recv(_READ_BYTES)
        except BlockingIOError:
            await loop.wait_readable(sock.fileno())
            continue
        if not more:
            return bytes(data), b""
        data += more


async def write_all(sock: socket.socket, data: bytes) -> None:
    """Write `data` to a non-blocking socket. Raises `OSError`."""
    view = memoryview(data)
    loop = current_loop()
    while view:
        try:
            view = view[sock.send(view) :]
        except BlockingIOError:
            await loop.wait_writable(sock.fileno())
    await loop.checkpoint()


def unacknowledged_bytes(sock: socket.socket) -> int:
    """Return how many sent bytes the kernel still holds, or 0 on a system that does not tell."""
    try:
        from fcntl import ioctl  # most clients never get here
        from termios import TIOCOUTQ

        return int.from_bytes(ioctl(sock, TIOCOUTQ, bytes(4)), sys.byteorder)
    except (ImportError, OSError):
        return 0


def peer_name(sock: socket.socket) -> str:
    """Return `host:port` of the socket's other side, or "?" if it is gone."""
    try:
        name = sock.getpeername()
    except OSError:
        return "?"
    # The callers of a Unix socket have no names, but tables of connections need one for each.
    return host_and_port(*name[:2]) if isinstance(name, tuple) else f"unix:{sock.fileno()}"


def host_and_port(host: str, port: int) -> str:
    """Return `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
