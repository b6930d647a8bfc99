"""What a node needs for TLS, made from its settings."""

from __future__ import annotations

from collections.abc import Callable

from attrs import frozen

from coord.config import ServeConfig
from coord.errors import ConfigError
from coord.observe.log import Log
from coord.server.certificate_watch import Expel, Watched
from coord.server.own_certificate import OwnCertificate
from coord.server.peer_gateway import PeerTls
from coord.transport.certificates import Renewed, ServerTls, Tls, refuse_revoked
from coord.transport.http import Allowed


@frozen
class NodeTls:
    """The settings for clients, and for other members; None where there is no TLS."""

    clients: Renewed | None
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
        accepting = None if clients is None else Renewed(clients.context, clients.files, told)
        members = _for_members(settings.get("members"), config, told)
    except ValueError as error:
        raise ConfigError(f"TLS cannot be used: {error}") from None
    return NodeTls(accepting, members, own, settings)


def _settings(config: ServeConfig, own: OwnCertificate) -> dict[str, ServerTls]:
    """Return the settings for clients and for members who call, where there is TLS."""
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
    return found


def _for_members(accepting: ServerTls | None, config: ServeConfig, told: Callable[[str], None]) -> PeerTls | None:
    if accepting is None:
        return None
    ca_file = accepting.trusted_ca_file
    dialling = Tls(cert_file=accepting.cert_file, key_file=accepting.key_file, ca_file=ca_file, verify=bool(ca_file))
    return PeerTls(
        Renewed(accepting.context, accepting.files, told),
        Renewed(lambda: refuse_revoked(dialling.context(), accepting.crl_file), accepting.files, lambda _: None),
        config.peer_tls,
        Allowed(config.peer_cert_allowed_hostname, frozenset(config.peer_cert_allowed_cn), "--peer-cert-allowed"),
    )
