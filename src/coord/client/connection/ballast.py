"""Keeps unwanted connections to an isolated member open, so that a balancer which counts connections moves on (S30).

Such a balancer gives each dial to the member with the fewest connections. Each client that escapes from an isolated
member adds a connection to a healthy one. If the failed dials were closed, the isolated member would therefore soon be
the emptiest, and get every dial. The ballast stays even after its client has escaped, because the last client to leave
could not make up for all the others with a few connections of its own.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from attrs import define

from coord.errors import ProtocolViolation
from coord.loops.loop import Nursery
from coord.protocol import client_protocol as protocol
from coord.transport.link import Link, LinkClosed

BALLAST_MAX: Final = 3
"""How many such connections a client holds. When the quorum is lost, every busy client holds them in vain."""


@define(eq=False)
class Ballast:
    """Links that carry no calls and have no login. Each stays open until its member is no longer isolated."""

    nursery: Nursery
    links: list[Link]

    def hold(self, link: Link, messages: list[bytes]) -> None:
        """Take over a link, in place of the oldest if there is no room. `messages` came with the node's hello."""
        if len(self.links) == BALLAST_MAX:
            self.links.pop(0).abort()
        self.links.append(link)
        self.nursery.start_soon(self._close_after_isolation, link, messages)

    def drop(self) -> None:
        """Close all links now."""
        while self.links:
            self.links.pop().abort()

    async def _close_after_isolation(self, link: Link, messages: list[bytes]) -> None:
        try:
            with suppress(LinkClosed, ProtocolViolation):
                while not any(map(_ends_isolation, messages)):
                    messages = await link.recv_many()
        finally:
            link.abort()
            if link in self.links:
                self.links.remove(link)


def _ends_isolation(data: bytes) -> bool:
    message = protocol.decode_message(data)
    return isinstance(message, protocol.IsolationNotice) and not message.is_isolated
