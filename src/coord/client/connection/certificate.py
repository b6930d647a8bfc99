"""Warns in a program's log before its certificate expires."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from coord.client.log import LOG
from coord.loops.loop import Loop
from coord.system import real_time
from coord.transport.tls.context import Tls, read_pem
from coord.transport.tls.der import blocks
from coord.transport.tls.expiry import DAY_S, Expiry, expiry_of
from coord.transport.tls.inline import InlineTls


async def warn_of_expiry(loop: Loop, settings: Callable[[], object]) -> None:
    """Log a warning if the client certificate is about to expire, checking at the start and then daily.

    This checks the certificate that the next connection would use. Open connections keep working after it expires.
    """
    while True:
        tls = settings()
        now_s = real_time.unix_time()
        if isinstance(tls, Tls) and (expiry := _read(tls)) is not None and now_s >= expiry.warn_at:
            LOG.warning("this program's certificate (%s) %s: renew it", tls.cert_file, expiry.describe(now_s))
        await loop.sleep(DAY_S)


def _read(tls: Tls) -> Expiry | None:
    pem = dict(tls.texts).get(tls.cert_file, "").encode() if isinstance(tls, InlineTls) else b""
    # Ignore errors here, because connecting reports a bad certificate file anyway. Read only regular files: a pipe can
    # be read just once, and the connection needs its contents.
    with suppress(OSError, TypeError):
        if not pem and Path(tls.cert_file).is_file():
            pem = read_pem(tls.cert_file)
    return expiry_of(next(blocks(pem, b"CERTIFICATE"), b""))
