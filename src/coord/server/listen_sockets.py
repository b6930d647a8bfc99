"""The listening sockets of a port, for clients or for members."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio
from attrs import define, evolve, field

from coord.config import Url
from coord.errors import ConfigError
from coord.transport.listener import accept_all, listen, listen_unix


@define(eq=False)
class ListenSockets:
    """A set of listening sockets, bound to URLs. Call `bind`, then `accept`, and finally `close`."""

    _sockets: list[tuple[Url, socket.socket]] = field(factory=list)

    @property
    def urls(self) -> list[Url]:
        """The URLs that are listened on, with the ports that were chosen."""
        return list(dict.fromkeys(url for url, _ in self._sockets))

    def bind(self, urls: Sequence[Url]) -> list[Url]:
        """Bind every URL. Return them with the ports that were chosen. Raises `ConfigError`."""
        bound: list[Url] = []
        for url, host in _hosts_to_bind(urls):
            try:
                sockets = _listen(url, host)
            except OSError as error:
                self.close()
                raise ConfigError(f"cannot listen on {url}: {error.strerror or error}") from error
            actual = url if url.path else evolve(url, port=sockets[0].getsockname()[1])
            bound.append(actual)
            self._sockets.extend((actual, sock) for sock in sockets)
        return bound

    def accept(
        self,
        nursery: trio.Nursery,
        on_accept: Callable[[Url, socket.socket], None],
        on_pause: Callable[[Url, str, float], None],
        is_one_by_one: Callable[[], bool] = lambda: False,
    ) -> None:
        """Start tasks in `nursery` that pass each accepted socket to `on_accept`, with the URL it arrived at.

        `on_pause(url, why, seconds)` is called when accepting has to pause because file descriptors or memory have run
        out. `is_one_by_one` is that of `accept_all`.
        """
        for url, sock in self._sockets:
            callbacks = partial(on_accept, url), partial(on_pause, url), is_one_by_one
            nursery.start_soon(accept_all, sock, *callbacks, name="accept")

    def close(self) -> None:
        """Close all sockets. Accepted connections go on."""
        for url, sock in self._sockets:
            if url.path:
                with suppress(OSError):
                    Path(url.path).unlink()
            sock.close()
        self._sockets.clear()


def _listen(url: Url, host: str | None) -> list[socket.socket]:
    """Return listening sockets for `url` at `host`, where None means all IPv4 and IPv6 addresses.

    If another program has the port in one of the two address families, fall back to the family of the URL's own
    address.
    """
    if url.path:
        return [listen_unix(url.path)]
    try:
        return listen(host, url.port)
    except OSError as error:
        if host is not None or error.errno != errno.EADDRINUSE:
            raise
    return listen(url.host, url.port)


def _hosts_to_bind(urls: Sequence[Url]) -> Iterator[tuple[Url, str | None]]:
    """Yield each URL with the host to bind. As in etcd, a wildcard address binds both IPv4 and IPv6 (None)."""
    for position, url in enumerate(urls):
        same_port = [other for other in urls if url.port and other.port == url.port]
        if not url.is_unspecified or any(not other.is_unspecified or other.is_tls != url.is_tls for other in same_port):
            # Bind only the URL's own address. A wildcard such as 0.0.0.0 normally binds both IPv4 and IPv6, but not if
            # another URL has the same port with a specific host or another scheme, because that URL may be meant for
            # the other address family.
            yield url, url.host
        elif not any(other in same_port for other in urls[:position]):
            yield url, None
