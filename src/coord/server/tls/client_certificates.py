"""Warns before the certificates of programs expire. A node knows only those that were shown to it."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio
from attrs import define, field

from coord.limits import RECENT_CLIENTS_KEPT
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.transport.tls.expiry import DAY_S, Expiry, expiry_of

REMEMBER_S: Final = 8 * DAY_S
"""A weekly job stays in the warning between its runs."""
_POLL_S: Final = 2.0
_LABEL: Final = "programs"


@define(eq=False)
class _Use:
    """The connections that have one certificate."""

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
    """By name. A later certificate of that name counts as the renewal."""

    @contextmanager
    def in_use(self, certificate: bytes, name: str, peer: str) -> Iterator[None]:
        """Note a connection while it is open. `certificate` is in DER, or empty."""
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
        """Report until cancelled."""
        while True:
            await trio.sleep(_POLL_S)
            self.report(metrics, warnings, log)

    def report(self, metrics: Metrics, warnings: dict[str, str], log: Log) -> None:
        """Update the metric and the warning of `endpoint status`. Log each certificate once a day."""
        now = self.clock()
        self._closed = {name: use for name, use in self._closed.items() if now - use.left_at < REMEMBER_S}
        ending = [use for use in (*self._open.values(), *self._closed.values()) if now >= use.expiry.warn_at]
        # One at a time, because the log drops the events of a burst.
        if due := [use for use in ending if now - use.logged_at >= DAY_S]:
            use = min(due, key=_expires_at)
            use.logged_at = now
            log("client.certificate.ending", user=use.name, peer=use.peer, days=use.expiry.days_left(now))
        if ending:
            first = min(ending, key=_expires_at).expiry
            metrics.server_certificate_ends_at_seconds[_LABEL] = int(first.expires_at)
            # Every team can read the status, so it names no user.
            warnings[_LABEL] = f"the certificate of a program {first.describe(now)}: 'coord explain' names it"
        else:
            metrics.server_certificate_ends_at_seconds.pop(_LABEL, None)
            warnings.pop(_LABEL, None)
        # In a rolling deploy, the renewed certificate comes before the last connection with the old one ends.
        for use in self._open.values():
            closed = self._closed.get(use.name)
            if closed is not None and closed not in due and _expires_at(closed) < _expires_at(use):
                del self._closed[use.name]


def _expires_at(use: _Use) -> float:
    return use.expiry.expires_at
