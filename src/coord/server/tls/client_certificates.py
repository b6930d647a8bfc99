"""Warns before the certificates of clients expire. A node knows only those that clients have presented."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio
from attrs import define, field

from coord.errors import CLIENT_CERTIFICATE
from coord.limits import RECENT_CLIENTS_KEPT
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.transport.tls.expiry import DAY_S, Expiry, expiry_of

REMEMBER_S: Final = 8 * DAY_S
"""How long a certificate that expires soon is remembered after its last connection closed. This is over a week, so that
the warning for a weekly job does not disappear between its runs."""
_POLL_S: Final = 2.0
_LABEL: Final = "programs"


@define(eq=False)
class _Use:
    """Tracks the use of one client certificate: its open connections, and when it was last used and logged."""

    name: str
    expiry: Expiry
    peer: str = ""
    connections: int = 0
    left_at: float = 0.0
    logged_at: float = -math.inf


@define(eq=False)
class ClientCertificates:
    """The certificates of open connections, and those of closed ones that expire soon."""

    clock: Callable[[], float] = time.time
    _open: dict[tuple[str, Expiry], _Use] = field(factory=dict)
    _closed: dict[str, _Use] = field(factory=dict)
    """The certificates that expire soon but have no open connection, by common name. An entry is removed when a
    certificate with that name and a later expiry is seen, which is taken to be its renewal."""

    @contextmanager
    def in_use(self, certificate: bytes, name: str, peer: str) -> Iterator[None]:
        """Track a client's certificate while its connection is open. `certificate` is in DER, or empty if none."""
        if (expiry := expiry_of(certificate)) is None:
            yield
            return
        use = _Use(name, expiry)
        if (closed := self._closed.get(name)) is not None and closed.expiry.expires_at <= expiry.expires_at:
            del self._closed[name]
            use = closed if closed.expiry == expiry else use
        use = self._open.setdefault((name, expiry), use)
        use.peer = peer
        use.connections += 1
        try:
            yield
        finally:
            use.connections -= 1
            if not use.connections:
                self._close(use)

    def _close(self, use: _Use) -> None:
        del self._open[use.name, use.expiry]
        use.left_at = self.clock()
        if use.left_at >= use.expiry.warn_at:
            self._closed[use.name] = min(use, self._closed.get(use.name, use), key=_expires_at)
            if len(self._closed) > RECENT_CLIENTS_KEPT:
                del self._closed[max(self._closed.values(), key=_expires_at).name]

    async def run(self, metrics: Metrics, warnings: dict[str, str], log: Log) -> None:
        """Periodically update the warnings and the metric for client certificates that expire soon, until cancelled."""
        while True:
            await trio.sleep(_POLL_S)
            self.report(metrics, warnings, log)

    def report(self, metrics: Metrics, warnings: dict[str, str], log: Log) -> None:
        """Update the metric and the `endpoint status` warning for client certificates that expire soon.

        Each such certificate is also logged once a day.
        """
        now = self.clock()
        self._closed = {name: use for name, use in self._closed.items() if now - use.left_at < REMEMBER_S}
        ending = [use for use in (*self._open.values(), *self._closed.values()) if now >= use.expiry.warn_at]
        # Log only one certificate per call, because a burst of events could be dropped from the log.
        if due := [use for use in ending if now - use.logged_at >= DAY_S]:
            use = min(due, key=_expires_at)
            use.logged_at = now
            log("client.certificate.ending", user=use.name, peer=use.peer, days=use.expiry.days_left(now))
        if ending:
            first = min(ending, key=_expires_at).expiry
            metrics.server_certificate_ends_at_seconds[_LABEL] = int(first.expires_at)
            # The warning names no user, because every user can read the endpoint status.
            warnings[_LABEL] = (
                f"{CLIENT_CERTIFICATE}that connects to this node {first.describe(now)}: run 'coord "
                "explain' to see which one"
            )
        else:
            metrics.server_certificate_ends_at_seconds.pop(_LABEL, None)
            warnings.pop(_LABEL, None)
        # Forget a closed certificate if its renewal is in use. In a rolling deployment, the renewed one appears before
        # the last connection with the old one closes, so `in_use` does not catch this case.
        for use in self._open.values():
            closed = self._closed.get(use.name)
            if closed is not None and closed not in due and _expires_at(closed) < _expires_at(use):
                del self._closed[use.name]


def _expires_at(use: _Use) -> float:
    return use.expiry.expires_at
