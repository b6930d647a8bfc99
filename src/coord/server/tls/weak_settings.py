"""Warns about settings that weaken TLS or conflict with it. Most are left over from a migration to TLS."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from coord.config import ServeConfig
from coord.config.advertised import unserved_urls
from coord.node.identity.certificates import shared_wildcards
from coord.observe.log import Log
from coord.protocol.entries import Member
from coord.server.off_loop import off_loop
from coord.transport.tls.certificate import read_certificate

WARN_INTERVAL_S: Final = 3_600.0
"""How often the warnings are repeated, so that they appear in any reasonably long piece of the log."""


async def warn_of_weak_settings(config: ServeConfig, members: Callable[[], Collection[Member]], log: Log) -> None:
    """Log warnings about weak TLS settings, and check again every hour, as certificates and members change.

    A slow private key and advertised URLs that are not served are reported only once, at the start.
    """
    found = None
    # Skip the checks of the certificate if its files are unreadable. The code that loads them logs that error.
    with suppress(OSError):
        if config.cert_file:
            found = await off_loop(partial(read_certificate, config.cert_file, config.key_file))
        if found is not None and found.slow_key:
            log("tls.key.slow", file=config.key_file, kind=found.slow_key)
    for url, reason in unserved_urls(config, found.hosts if found else None):
        log("config.url.unserved", url=str(url), reason=reason)
    while True:
        for reason in await off_loop(partial(list, _weaknesses(config, list(members())))):
            log("tls.setting.weak", reason=reason)
        await trio.sleep(WARN_INTERVAL_S)


def _weaknesses(config: ServeConfig, members: Collection[Member]) -> Iterator[str]:
    if config.cert_file:
        for url in config.listen_client_urls:
            if not url.is_tls and not url.is_loopback:
                yield f"{url} also accepts clients without TLS: change it to https:// once all clients use TLS"
    if not config.peer_cert_file:
        return
    if config.peer_tls != "require":
        yield (
            f"with --peer-tls={config.peer_tls}, a man in the middle can force peer connections to go without TLS: "
            "once all members use TLS, set it to 'require'"
        )
    # Skip the check for wildcard names if the peer certificate is unreadable. The code that loads it logs that error.
    with suppress(OSError):
        found = read_certificate(config.peer_cert_file, config.peer_key_file)
        for name in shared_wildcards(found.hosts if found else (), members):
            yield (
                f"a certificate for {name} is valid for several members, so they can impersonate each other: give each "
                "member a certificate for its own host"
            )
