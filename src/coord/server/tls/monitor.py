"""Monitors certificates while a node runs: reloads files, warns before expiry, and disconnects revoked ones."""

from __future__ import annotations

import ssl
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

import trio
from attrs import define, evolve, field

from coord.errors import ConfigError
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.server.off_loop import off_loop
from coord.server.tls.self_signed import SelfSignedCertificate
from coord.transport.link import Link
from coord.transport.tls.certificate import read_certificate
from coord.transport.tls.context import ReloadingContext, ServerTls, read_pem
from coord.transport.tls.revocation import Trust, crl_expires_at, read_trust

WARN_DAYS: Final = (30, 7, 1)
_CRL_WARN_DAYS: Final = (1,)
"""Warn only one day before a certificate revocation list expires, because a CRL is often valid for just a week."""
POLL_S: Final = 5.0
"""How often the certificate files are checked for changes. Certificates are renewed days before they expire, so a few
seconds of delay do not matter."""
REVOKED: Final = "certificates were revoked or a trusted CA was removed: connect again to have the certificate checked"
_INVALID: Final = "is not currently valid: run 'coord cert show' to see why"
_DAY_S: Final = 86_400.0
_EXPIRY_CHECK_S: Final = 600.0
"""How often expiry dates are checked. This can be infrequent, because the warnings begin days in advance."""

type Disconnect = Callable[[Callable[[Link], bool], str], Awaitable[None]]
"""A function `disconnect(is_affected, reason)` that closes each link for which `is_affected` returns True."""


@define(eq=False)
class MonitoredFiles:
    """Monitors one set of TLS files, such as those for clients or for members, for changes and expiry."""

    used_for: str
    settings: ServerTls
    reloading: ReloadingContext
    disconnect: Disconnect
    as_client: bool = False
    """True for a certificate that this node uses only as a TLS client, when it dials other members."""
    _trust: Trust = field(init=False)
    _context: object = field(init=False)
    _checked_at: float = -_EXPIRY_CHECK_S
    _warned: dict[str, tuple[float, int]] = field(factory=dict)

    def __attrs_post_init__(self) -> None:
        self._context = self.reloading.context()
        self._trust = self._read_trust()

    async def check(self, metrics: Metrics, warnings: dict[str, str], log: Log) -> None:
        """Read files that have changed, and end the links whose certificates may be revoked."""
        context = self.reloading.context()
        key = f"files for {self.used_for}"
        metrics.server_certificate_files_wrong[self.used_for] = int(bool(self.reloading.error))
        warnings.pop(key, None)
        if self.reloading.error:
            warnings[key] = (
                f"the changed certificate files for {self.used_for} could not be loaded, so the previous ones are "
                f"still in use: {self.reloading.error}"
            )
        is_new = context is not self._context
        if is_new or trio.current_time() - self._checked_at >= _EXPIRY_CHECK_S:
            self._checked_at = trio.current_time()
            await self._check_expiry(context, metrics, warnings, log)
        if is_new:
            before = self._trust
            now = await off_loop(self._read_trust)
            if self.settings.ca_file == self.settings.rotated_ca_file and not self.settings.keeps_trusted_ca:
                # Ignore the change of the CA during a rotation. An open connection stays valid as long as its key is
                # registered, whichever CA signed its certificate (S52).
                now = evolve(now, cas=before.cas)
            self._context = context
            self._trust = now
            if now != before:
                await self.disconnect(
                    lambda link: link.serial is not None and now.revokes(link.serial, before), REVOKED
                )

    def _read_trust(self) -> Trust:
        return read_trust(_content(self.settings.trusted_ca_file), _content(self.settings.crl_file))

    async def _check_expiry(
        self, context: ssl.SSLContext, metrics: Metrics, warnings: dict[str, str], log: Log
    ) -> None:
        if self.reloading.error:
            # Skip the expiry check, because the files failed to load. The node still uses an earlier certificate, so
            # the dates in the files do not apply to it.
            return
        try:
            expiries = await off_loop(lambda: list(self._expiries(context)))
        except OSError:
            # Skip the expiry check if a TLS file cannot be read. The code that reloads the files (`ReloadingContext`)
            # already reports that.
            return
        for label, what, file, expires_at, warn_days in expiries:
            metrics.server_certificate_ends_at_seconds[label] = int(expires_at)
            left_days = max(expires_at - time.time(), 0.0) / _DAY_S
            stage = sum(left_days <= days for days in warn_days)
            warnings.pop(label, None)
            if stage:
                when = f"expires in {int(left_days)} days" if left_days else _INVALID
                remedy = (
                    ": run 'coord ca rotate' to get a new CA" if what == "CA" and self.settings.rotated_ca_file else ""
                )
                warnings[label] = f"the {what} for {self.used_for} {when}{remedy}"
            if stage and self._warned.get(label) != (expires_at, stage):
                self._warned[label] = expires_at, stage
                log("tls.certificate.ending", file=file, used_for=label, days=int(left_days))

    def _expiries(self, context: ssl.SSLContext) -> Iterator[tuple[str, str, str, float, tuple[int, ...]]]:
        """Yield (label, kind, file, expiry time, warning days) for the certificate, the CA and the CRL.

        Users' alerts match on the labels, so do not change their wording.
        """
        settings = self.settings
        found = read_certificate(settings.cert_file, settings.key_file, as_client=self.as_client)
        yield self.used_for, "certificate", settings.cert_file, 0.0 if found is None else found.expires_at, WARN_DAYS
        if self.as_client:
            return
        if cas := context.get_ca_certs():
            # Use the CA that expires last, because the file may keep an old CA beside its successor.
            last = max(ssl.cert_time_to_seconds(str(one["notAfter"])) for one in cas)
            yield f"authority of {self.used_for}", "CA", settings.ca_file, last, WARN_DAYS
        if not settings.reads_serials_only and (expires_at := crl_expires_at(_content(settings.crl_file))):
            yield f"list of revoked {self.used_for}", "CRL", settings.crl_file, expires_at, _CRL_WARN_DAYS


async def monitor_certificates(
    monitored: list[MonitoredFiles],
    self_signed: SelfSignedCertificate,
    metrics: Metrics,
    warnings: dict[str, str],
    log: Log,
    reloads: trio.MemoryReceiveChannel[None],
) -> None:
    """Check the TLS files periodically and after each SIGHUP, and renew the self-signed certificate when due.

    Problems are recorded in `warnings`, which `endpoint status` shows.
    """
    if not monitored:
        return
    renewed_at = -_EXPIRY_CHECK_S, 0.0
    while True:
        now = trio.current_time(), time.time()
        # Also check when the wall clock has jumped, because a corrected clock can make the certificate invalid at once.
        if self_signed.is_used and max(now[0] - renewed_at[0], abs(now[1] - renewed_at[1])) >= _EXPIRY_CHECK_S:
            renewed_at = now
            try:
                # Renew on a thread, because that makes a key and syncs files.
                await trio.to_thread.run_sync(self_signed.renew)
            except (ConfigError, RuntimeError) as error:
                log("tls.files.refused", reason=str(error))
        for files in monitored:
            await files.check(metrics, warnings, log)
        with trio.move_on_after(POLL_S):
            await reloads.receive()


def _content(file: str) -> bytes:
    try:
        return read_pem(file) if file else b""
    except OSError:
        return b""
