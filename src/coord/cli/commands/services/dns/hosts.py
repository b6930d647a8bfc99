"""Resolves the host names of a service's instances in the background.

Only the first queries for a service wait for a name server, and only briefly.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Set
from typing import Final

import trio
from attrs import define, field

from coord.cli.commands.services.addresses import ip_of
from coord.cli.daemon_status import Status

REFRESH_S: Final = 30.0
"""How often a host name is resolved again. The interval is fixed because the system resolver does not report TTLs."""
RETRY_S: Final = 5.0
LOOKUPS_MAX: Final = 16
"""The most concurrent host name lookups, each of which takes one of trio's 40 threads. The limit applies per service,
and separately to all retries of failed lookups together."""
_NO_SUCH_HOST: Final = (socket.EAI_NONAME, socket.EAI_NODATA)


@define(eq=False)
class Hosts:
    """The last known addresses of some host names. `on_change` is called with each name that has new ones."""

    _nursery: trio.Nursery
    _on_change: Callable[[str], None]
    _report: Callable[[str], None]
    _retries: trio.CapacityLimiter
    """The limiter for retries of failed lookups, shared by all services. An unresponsive name server blocks a thread
    for many seconds, so unlimited retries would soon use up all threads."""
    addresses: dict[str, list[bytes]] = field(factory=dict, init=False)
    """The packed IP addresses of each host name. A name is absent until the resolver has answered for it."""
    _scopes: dict[str, trio.CancelScope] = field(factory=dict, init=False)
    _limiter: trio.CapacityLimiter = field(factory=lambda: trio.CapacityLimiter(LOOKUPS_MAX), init=False)

    @property
    def are_resolved(self) -> bool:
        """True if the resolver has answered for each name."""
        return len(self.addresses) == len(self._scopes)

    def follow(self, names: Set[str]) -> None:
        """Keep these names resolved, and forget all others."""
        for name in self._scopes.keys() - names:
            self._scopes.pop(name).cancel()
            self.addresses.pop(name, None)
        for name in names - self._scopes.keys():
            self._scopes[name] = trio.CancelScope()
            self._nursery.start_soon(self._keep, name, self._scopes[name])

    async def _keep(self, name: str, scope: trio.CancelScope) -> None:
        status = Status(self._report, f"the host {name} can be resolved again")
        with scope:
            ips: list[bytes] | None = []
            while True:
                try:
                    async with self._retries if ips is None else self._limiter:
                        found = await trio.socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
                    ips = sorted({ip.packed for *_, place in found if (ip := ip_of(str(place[0])))})
                    status.set("")
                except OSError as error:
                    # Only clear the addresses if the host definitely does not exist. On other errors keep them, so that
                    # a name server outage does not empty the service.
                    ips = [] if error.errno in _NO_SUCH_HOST else None
                    status.set(f"the host {name} cannot be resolved: {error.strerror}")
                if ips is not None and ips != self.addresses.get(name) and not scope.cancel_called:
                    self.addresses[name] = ips
                    self._on_change(name)
                await trio.sleep(REFRESH_S if ips else RETRY_S)
