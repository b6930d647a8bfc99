"""TCP helpers for setting up a link, on any event loop: connecting, writing, and reading HTTP headers."""

from __future__ import annotations

import errno
import os
import re
import socket
import sys
from collections.abc import Awaitable, Callable
from typing import Final

from coord.limits import HTTP_HEAD_BYTES_MAX
from coord.loops.current import current_loop
from coord.loops.loop import Event
from coord.system.windows import IS_WINDOWS
from coord.transport.resolver import DESCRIPTORS, Address, Addresses, Lookup, address_of, look_up

type Resolver = Callable[[str, int], Awaitable[Addresses]]
"""A custom DNS lookup `(host, port)` that `connect` uses instead of `resolve`."""
STAGGER_S: Final = 0.25
"""How long to wait for a connection attempt before also trying the host's next address, as in RFC 8305 (Happy
Eyeballs). The earlier attempt keeps running."""
_HEAD_END: Final = re.compile(rb"\n\r?\n")
"""Matches the empty line that ends the HTTP headers. RFC 9112 §2.2 allows lines without a carriage return, as in a
request that is typed by hand."""
_READ_BYTES: Final = 4096


class HeadTooLargeError(Exception):
    """The other side's HTTP start line and headers exceed `HTTP_HEAD_BYTES_MAX`."""


async def connect(host: str, port: int, *, may_block: bool = True, resolver: Resolver | None = None) -> socket.socket:
    """Return a socket that is connected to the first address of the host that answers. Raises `OSError`.

    The next address is tried after `STAGGER_S`, or as soon as the previous attempt fails, so an address that drops all
    packets causes little delay. `may_block` is passed to `resolver.look_up`.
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
        raise failures[-1] from ExceptionGroup("could not connect to any address of the host", failures)
    for sock in found[1:]:
        sock.close()
    return found[0]


def is_refused(error: OSError) -> bool:
    """Return True if `connect` failed because every address of the host refused the connection (S10)."""
    errors = error.__cause__.exceptions if isinstance(error.__cause__, ExceptionGroup) else (error,)
    return all(isinstance(one, ConnectionRefusedError) for one in errors)


async def resolve(host: str, port: int, may_block: bool = True) -> Addresses:
    """Look up the addresses of a host name. Raises `OSError`. `may_block` is passed to `resolver.look_up`."""
    return await result_of(look_up(host, port, may_block))


async def result_of(lookup: Lookup) -> Addresses:
    """Wait for a DNS lookup to finish, and return its addresses. Raises `OSError`."""
    while lookup.result is None:
        # Wait on a duplicate of the descriptor. Other tasks may wait for the same lookup, and the event loop allows
        # only one waiter per descriptor.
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
                # On Windows, `os.strerror` returns "Unknown error" for every socket error, so use the error's symbolic
                # name there.
                raise OSError(status, errno.errorcode.get(status) if IS_WINDOWS else os.strerror(status)) from None
    except BaseException:
        sock.close()
        raise
    return sock


async def read_head(
    sock: socket.socket, bad_prefixes: tuple[bytes, ...] = (), received: bytes = b""
) -> tuple[bytes, bytes]:
    """Read an HTTP head (start line, headers and the empty line), and return it and the bytes that follow it.

    `received` has any bytes that were already read from the socket. A leading empty line is ignored (RFC 9112 §2.2). An
    incomplete head is returned if the stream ended, or if the head begins with one of `bad_prefixes`. Raises
    `HeadTooLargeError` and `OSError`.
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
    """Return how many sent bytes the kernel still holds, or 0 on a system that does not report this."""
    try:
        from fcntl import ioctl  # imported lazily: most clients never need it
        from termios import TIOCOUTQ

        return int.from_bytes(ioctl(sock, TIOCOUTQ, bytes(4)), sys.byteorder)
    except ImportError, OSError:
        return 0


def peer_name(sock: socket.socket) -> str:
    """Return `host:port` of the socket's other side, or "?" if it is gone."""
    try:
        name = sock.getpeername()
    except OSError:
        return "?"
    # The clients of a Unix socket have no address, but connection tables need a unique name for each. Use the file
    # descriptor.
    return host_and_port(*name[:2]) if isinstance(name, tuple) else f"unix:{sock.fileno()}"


def host_and_port(host: str, port: int) -> str:
    """Return `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
