"""What a node needs for TLS, made from its settings."""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable

from attrs import evolve, frozen

from coord.config import ServeConfig
from coord.errors import ConfigError
from coord.observe.log import Log
from coord.server.peer_listener import PeerTls
from coord.server.tls.monitor import Expel, Watched
from coord.server.tls.self_signed import OwnCertificate
from coord.transport.http import Allowed
from coord.transport.tls.certificate import read_certificate
from coord.transport.tls.context import ReloadingContext, ServerTls, Tls, refuse_revoked


@frozen
class NodeTls:
    """The settings for clients, and for other members; None where there is no TLS."""

    clients: ReloadingContext | None
    members: PeerTls | None
    own: OwnCertificate
    settings: dict[str, ServerTls]

    def watched(self, expel_clients: Expel) -> list[Watched]:
        """Return what is to be looked after. `expel_clients` ends links of clients."""
        found = []
        if self.clients is not None:
            found.append(Watched("clients", self.settings["clients"], self.clients, expel_clients))
        if self.members is not None:
            found.append(Watched("members", self.settings["members"], self.members.accepting, self.members.expel))
            if calling := self.settings.get("calls"):
                found.append(Watched("calls", calling, self.members.dialling, self.members.expel, is_of_caller=True))
        return found


def open_tls(config: ServeConfig, own: OwnCertificate, log: Log) -> NodeTls:
    """Read all files for TLS, and make those that the node has to make.

    Raises `ConfigError` if a file is wrong. If one becomes wrong later, the node goes on with what it has, and logs it.
    """

    def told(why: str) -> None:
        log("tls.files.refused", reason=why)

    own.prepare()
    settings = _settings(config, own)
    clients = settings.get("clients")
    try:
        accepting = None if clients is None else _renewed(clients.context, clients, told)
        members = _for_members(settings, config, told)
    except ValueError as error:
        raise ConfigError(f"TLS cannot be used: {error}") from None
    return NodeTls(accepting, members, own, settings)


def _settings(config: ServeConfig, own: OwnCertificate) -> dict[str, ServerTls]:
    """Return the settings for clients, for members who call, and for this node's calls, where there is TLS."""
    is_only_newest = config.tls_min_version == "tls1.3"
    found = {}
    if config.cert_file or config.has_own_client_certificate:
        cert_file, key_file = own.files if config.has_own_client_certificate else (config.cert_file, config.key_file)
        found["clients"] = ServerTls(
            cert_file=cert_file,
            key_file=key_file,
            trusted_ca_file=config.trusted_ca_file,
            crl_file=config.client_crl_file,
            is_only_newest=is_only_newest,
        )
    if config.peer_cert_file or config.has_own_peer_certificate:
        is_own = config.has_own_peer_certificate
        cert_file, key_file = own.files if is_own else (config.peer_cert_file, config.peer_key_file)
        found["members"] = ServerTls(
            cert_file=cert_file,
            key_file=key_file,
            # Nobody signed the certificates that members make for themselves: there is nothing to check them against.
            trusted_ca_file="" if is_own else config.peer_trusted_ca_file,
            is_between_members=True,
            crl_file=config.peer_crl_file,
            is_only_newest=is_only_newest,
        )
    if config.peer_client_cert_file:
        cert_file, key_file = config.peer_client_cert_file, config.peer_client_key_file
        found["calls"] = evolve(found["members"], cert_file=cert_file, key_file=key_file)
    return found


def _for_members(settings: dict[str, ServerTls], config: ServeConfig, told: Callable[[str], None]) -> PeerTls | None:
    accepting = settings.get("members")
    if accepting is None:
        return None
    calling, has_second = settings.get("calls", accepting), "calls" in settings
    ca_file = calling.trusted_ca_file
    dialling = Tls(cert_file=calling.cert_file, key_file=calling.key_file, ca_file=ca_file, verify=bool(ca_file))

    def make() -> ssl.SSLContext:
        return refuse_revoked(dialling.context(), calling.crl_file)

    return PeerTls(
        _renewed(accepting.context, accepting, told),
        _renewed(make, calling, told if has_second else lambda _: None, is_of_caller=True),
        config.peer_tls,
        Allowed(config.peer_cert_allowed_hostname, frozenset(config.peer_cert_allowed_cn), "--peer-cert-allowed"),
    )


def _renewed(
    make: Callable[[], ssl.SSLContext], settings: ServerTls, told: Callable[[str], None], *, is_of_caller: bool = False
) -> ReloadingContext:
    """Return settings that follow their files. A certificate that counts is never replaced by one that does not."""
    ends_at = 0.0

    def make_checked() -> ssl.SSLContext:
        nonlocal ends_at
        context = make()
        try:
            found = read_certificate(settings.cert_file, settings.key_file, is_of_caller=is_of_caller)
        except OSError:
            found = None
        if found is None and ends_at > time.time():
            raise ValueError(
                f"{settings.cert_file}: it does not count now, by its dates or its uses: 'coord cert show' says why"
            )
        ends_at = 0.0 if found is None else found.ends_at
        return context

    return ReloadingContext(make_checked, settings.files, told)
