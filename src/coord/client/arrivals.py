"""The messages that arrive for a client. Callers that were answered go before crowds of watchers.

A caller that has its answer makes its next call, and the node works on that in the meantime. So events that may be for
many watches are held back until these calls are sent. Later messages on the same connection wait too, because a
progress answer vouches for every event before it (S30).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field

from coord.client.core.calls import Connection
from coord.client.core.client_core import ClientCore
from coord.errors import ProtocolViolation
from coord.protocol.client_protocol import is_notifications
from coord.transport.link import Link

CROWD_BYTES: Final = 256
"""Notifications of this size may be for a crowd of watches."""


@define(eq=False)
class Line:
    """A connection and the link that carries it."""

    connection: Connection
    link: Link
    held: list[bytes] = field(factory=list)
    violation: ProtocolViolation | None = None
    """What was wrong with one of them."""


@define(eq=False)
class Arrivals:
    """Hands arrived messages to the core. The caller of each method then settles what follows from them."""

    core: ClientCore
    clock: Callable[[], float]
    are_callers_due: bool = False
    """True if callers were answered, and their next calls are not sent yet."""
    holding: list[Line] = field(factory=list)

    def take(self, line: Line, messages: list[bytes], *, may_hold: bool) -> bool:
        """Take messages, and return whether some are held back. Raises `ProtocolViolation`."""
        if line.held:
            self.take_held(line)
        core, now = self.core, self.clock()
        for place, message in enumerate(messages):
            are_events = is_notifications(message)
            if are_events and self.are_callers_due and may_hold and len(message) >= CROWD_BYTES:
                line.held = messages[place:]
                self.holding.append(line)
                return True
            core.receive(line.connection, message, now)
            if core.wakes and not are_events:
                self.are_callers_due = True
        return False

    def take_all_held(self) -> None:
        """Take the messages that are held back on all lines."""
        holding, self.holding = self.holding, []
        for line in holding:
            self.take_held(line)

    def take_held(self, line: Line) -> None:
        """Take the messages that are held back on a line, before any that came later."""
        held, line.held = line.held, []
        now = self.clock()
        try:
            for message in held:
                self.core.receive(line.connection, message, now)
        except ProtocolViolation as error:
            line.violation = error
            line.link.abort()
