"""Looks after certificates while a node runs: new files, their last day, and those that were withdrawn."""

from __future__ import annotations

import signal
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

import trio
from attrs import define, field

from coord.errors import ConfigError
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.server.tls.self_signed import OwnCertificate
from coord.transport.link import Link
from coord.transport.tls.certificate import read_certificate
from coord.transport.tls.context import ReloadingContext, ServerTls, read_pem
from coord.transport.tls.revocation import Trust, read_trust, revocations_end_at

WARN_DAYS: Final = (30, 7, 1)
_WARN_DAYS_OF_LISTS: Final = (1,)
"""A list of revoked certificates often lasts only a week."""
LOOK_S: Final = 5.0
WITHDRAWN: Final = "certificates were withdrawn: connect again"
_ENDED: Final = "does not count now: 'coord cert show' says why"
_DAY_S: Final = 86_400.0
_READ_DATES_S: Final = 600.0

Expel = Callable[[Callable[[Link], bool], str], Awaitable[None]]
"""Ends the links for which the first argument returns True, and gives the second as the reason."""


@define(eq=False)
class Watched:
    """The files for clients or for members, and what is known of them."""

    used_for: str
    settings: ServerTls
    renewed: ReloadingContext
    expel: Expel
    is_of_caller: bool = False
    """True for a certificate with which this node only calls."""
    _trust: Trust = field(init=False)
    _context: object = field(init=False)
    _dated_at: float = -_READ_DATES_S
    _warned: dict[str, tuple[float, int]] = field(factory=dict)

    def __attrs_post_init__(self) -> None:
        self._context, self._trust = self.renewed.context(), self._read_trust()

    async def look(self, metrics: Metrics, warnings: dict[str, str], log: Log) -> None:
        """Read files that have changed, and end the links whose certificates count no longer."""
        context, wrong = self.renewed.context(), f"files for {self.used_for}"
        metrics.server_certificate_files_wrong[self.used_for] = int(bool(self.renewed.why_wrong))
        warnings.pop(wrong, None)
        if self.renewed.why_wrong:
            warnings[wrong] = f"new files of certificates for {self.used_for} are not used: {self.renewed.why_wrong}"
        is_new = context is not self._context
        if is_new or trio.current_time() - self._dated_at >= _READ_DATES_S:
            self._dated_at = trio.current_time()
            self._read_date(metrics, warnings, log)
        if is_new:
            before, now = self._trust, self._read_trust()
            self._context, self._trust = context, now
            if now != before:
                await self.expel(lambda link: link.serial is not None and now.withdraws(link.serial, before), WITHDRAWN)

    def _read_trust(self) -> Trust:
        return read_trust(_content(self.settings.trusted_ca_file), _content(self.settings.crl_file))

    def _read_date(self, metrics: Metrics, warnings: dict[str, str], log: Log) -> None:
        """Tell when the certificate, the authority of callers and its list of revoked ones end, and warn before."""
        if self.renewed.why_wrong:
            return  # the certificate in the file is not the one in use
        try:
            found = read_certificate(self.settings.cert_file, self.settings.key_file, is_of_caller=self.is_of_caller)
        except OSError:
            return  # `ReloadingContext` tells of wrong files
        own = 0.0 if found is None else found.ends_at
        ends: list[tuple[str, str, str, float, tuple[int, ...]]]
        ends = [(self.used_for, "certificate for ", self.settings.cert_file, own, WARN_DAYS)]
        if not self.is_of_caller and (authorities := self.renewed.context().get_ca_certs()):
            # The last one counts. A file may well keep an old authority beside its successor.
            last = max(ssl.cert_time_to_seconds(str(one["notAfter"])) for one in authorities)
            ends.append((f"authority of {self.used_for}", "", self.settings.trusted_ca_file, last, WARN_DAYS))
        if not self.is_of_caller and (outdated := revocations_end_at(_content(self.settings.crl_file))):
            ends.append((f"list of revoked {self.used_for}", "", self.settings.crl_file, outdated, _WARN_DAYS_OF_LISTS))
        for used_for, kind, file, ends_at, warn_days in ends:
            metrics.server_certificate_ends_at_seconds[used_for] = int(ends_at)
            left_days = max(ends_at - time.time(), 0.0) / _DAY_S
            stage = sum(left_days <= days for days in warn_days)
            warnings.pop(used_for, None)
            if stage:
                when = f"ends in {int(left_days)} days" if left_days else _ENDED
                warnings[used_for] = f"the {kind}{used_for} {when}"
            if stage and self._warned.get(used_for) != (ends_at, stage):
                self._warned[used_for] = ends_at, stage
                log("tls.certificate.ending", file=file, used_for=used_for, days=int(left_days))


async def watch_certificates(
    watched: list[Watched], own: OwnCertificate, metrics: Metrics, warnings: dict[str, str], log: Log
) -> None:
    """Look at the files again and again, and renew the node's own certificate. `warnings` are for `endpoint status`."""
    if not watched:
        return
    # Operators and tools send SIGHUP after they have replaced certificates. It ends a node without any.
    with trio.open_signal_receiver(signal.SIGHUP) as signals:
        await _keep_looking(watched, own, signals, metrics, warnings, log)


async def _keep_looking(
    watched: list[Watched],
    own: OwnCertificate,
    signals: AsyncIterator[int],
    metrics: Metrics,
    warnings: dict[str, str],
    log: Log,
) -> None:
    renew_at = 0.0
    while True:
        if own.is_used and trio.current_time() >= renew_at:
            renew_at = trio.current_time() + _READ_DATES_S
            try:
                # To load what makes certificates takes some tenths of a second.
                await trio.to_thread.run_sync(own.renew)
            except (ConfigError, RuntimeError) as error:
                log("tls.files.refused", reason=str(error))
        for one in watched:
            await one.look(metrics, warnings, log)
        with trio.move_on_after(LOOK_S):
            await anext(signals)


def _content(file: str) -> bytes:
    try:
        return read_pem(file) if file else b""
    except OSError:
        return b""
