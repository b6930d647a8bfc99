"""Builds a node's TLS contexts from its configuration."""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable

from attrs import define, evolve, field, frozen

from coord.config import ServeConfig
from coord.errors import ConfigError
from coord.observe.log import Log
from coord.server.off_loop import Latest
from coord.server.peers.peer_listener import PeerTls
from coord.server.tls.monitor import Disconnect, MonitoredFiles
from coord.server.tls.self_signed import SelfSignedCertificate, make_none
from coord.transport.http import AllowedNames
from coord.transport.tls.certificate import read_certificate
from coord.transport.tls.context import ReloadingContext, ServerTls, Tls, load_crl


@frozen
class NodeTls:
    """A node's TLS contexts for clients, for other members, and for metrics. Each is None if it has no TLS."""

    clients: ReloadingContext | None
    members: PeerTls | None
    self_signed: SelfSignedCertificate
    settings: dict[str, ServerTls]
    metrics: ReloadingContext | None = None

    def reload(self) -> None:
        """Reload the TLS files now, so that every new connection uses the current ones. This blocks on the disk."""
        of_members = (self.members.accepting, self.members.dialing) if self.members else ()
        for context in (self.clients, self.metrics, *of_members):
            if isinstance(context, _ReloadingOffLoop):
                context.latest.update()

    def monitored(self, disconnect_clients: Disconnect) -> list[MonitoredFiles]:
        """Return the files to monitor. `disconnect_clients` ends links of clients."""
        found = []
        if self.clients is not None:
            found.append(MonitoredFiles("clients", self.settings["clients"], self.clients, disconnect_clients))
        if self.members is not None:
            found.append(
                MonitoredFiles("members", self.settings["members"], self.members.accepting, self.members.disconnect)
            )
            if calling := self.settings.get("calls"):
                found.append(
                    MonitoredFiles("calls", calling, self.members.dialing, self.members.disconnect, as_client=True)
                )
        return found


@define(eq=False)
class _ReloadingOffLoop(ReloadingContext):
    """A TLS context that checks its files for changes on another thread (S54).

    While the disk does not respond, new connections get the context that was loaded last.
    """

    latest: Latest[ssl.SSLContext] = field(init=False)

    def __attrs_post_init__(self) -> None:
        super().__attrs_post_init__()
        self.latest = Latest(super().context, self._context)

    def context(self) -> ssl.SSLContext:
        return self.latest.get()


def open_tls(config: ServeConfig, self_signed: SelfSignedCertificate, log: Log) -> NodeTls:
    """Load all TLS files, after creating the node's own certificate if it needs one.

    Raises `ConfigError` if a file is invalid. If a file becomes invalid later, the node logs that, and keeps using what
    it loaded before.
    """

    def on_error(why: str) -> None:
        log.defer(lambda: log("tls.files.refused", reason=why))

    try:
        self_signed.prepare()
    except ConfigError as error:
        if not self_signed.can_serve:
            raise
        log("tls.files.refused", reason=str(error))
    settings = _settings(config, self_signed)
    clients = settings.get("clients")
    try:
        accepting = None if clients is None else _reloading(clients.context, clients, on_error)
        members = _for_members(settings, config, on_error)
        metrics = _for_metrics(clients) if clients else None
    except ValueError as error:
        raise ConfigError(f"cannot set up TLS: {error}") from None
    return NodeTls(accepting, members, self_signed, settings, metrics)


def read_peer_tls(config: ServeConfig) -> PeerTls | None:
    """Load the peer TLS configuration for a command that contacts other members, without writing any file.

    Return None if there is none, or if it cannot be read.
    """
    try:
        return _for_members(_settings(config, SelfSignedCertificate(config, make_none)), config, lambda _: None)
    except ValueError:
        return None


def _settings(config: ServeConfig, self_signed: SelfSignedCertificate) -> dict[str, ServerTls]:
    """Return the TLS settings that are configured, under the keys `clients`, `members` and `calls`.

    `members` is for the peer port. `calls` is present only if the node has a separate certificate for dialing other
    members.
    """
    requires_tls_1_3 = config.tls_min_version == "tls1.3"
    rotated = str(config.host_files.ca_key) if config.host_files else ""
    found = {}
    if config.cert_file or config.has_own_client_certificate:
        cert_file, key_file = (
            self_signed.files if config.has_own_client_certificate else (config.cert_file, config.key_file)
        )
        found["clients"] = ServerTls(
            cert_file=cert_file,
            key_file=key_file,
            trusted_ca_file=config.trusted_ca_file,
            rotated_ca_file=rotated if config.trusted_ca_file else "",
            keeps_trusted_ca=config.trusted_ca_file != config.peer_trusted_ca_file,
            crl_file=config.client_crl_file,
            reads_serials_only=config.is_etcd,
            cipher_suites=config.cipher_suites,
            requires_tls_1_3=requires_tls_1_3,
        )
    if config.peer_cert_file or config.has_own_peer_certificate:
        is_own = config.has_own_peer_certificate
        cert_file, key_file = self_signed.files if is_own else (config.peer_cert_file, config.peer_key_file)
        found["members"] = ServerTls(
            cert_file=cert_file,
            key_file=key_file,
            # With --peer-auto-tls, each member has its own CA, so there is no common CA to verify the other members
            # against.
            trusted_ca_file="" if is_own and not config.ca_key_file else config.peer_trusted_ca_file,
            rotated_ca_file=rotated,
            requires_certificate=True,
            crl_file=config.peer_crl_file,
            reads_serials_only=config.is_etcd,
            cipher_suites=config.cipher_suites,
            requires_tls_1_3=requires_tls_1_3,
        )
    if config.peer_client_cert_file:
        cert_file = config.peer_client_cert_file
        key_file = config.peer_client_key_file
        found["calls"] = evolve(found["members"], cert_file=cert_file, key_file=key_file)
    return found


def _for_metrics(clients: ServerTls) -> ReloadingContext:
    def make() -> ssl.SSLContext:
        context = clients.context()
        context.set_alpn_protocols(["http/1.1"])
        return context

    # Ignore errors from reloading the TLS files for the metrics port. The client port's TLS context uses the same
    # files, and already reports those errors.
    return _reloading(make, clients, lambda _: None)


def _for_members(
    settings: dict[str, ServerTls], config: ServeConfig, on_error: Callable[[str], None]
) -> PeerTls | None:
    accepting = settings.get("members")
    if accepting is None:
        return None
    calling = settings.get("calls", accepting)
    has_second = "calls" in settings

    def make() -> ssl.SSLContext:
        ca_file = calling.ca_file
        dialing = Tls(cert_file=calling.cert_file, key_file=calling.key_file, ca_file=ca_file, verify=bool(ca_file))
        return load_crl(dialing.context(), calling)

    return PeerTls(
        _reloading(accepting.context, accepting, on_error),
        _reloading(make, calling, on_error if has_second else lambda _: None, as_client=True),
        config.peer_tls,
        AllowedNames(config.peer_cert_allowed_hostname, frozenset(config.peer_cert_allowed_cn), "--peer-cert-allowed"),
    )


def _reloading(
    make: Callable[[], ssl.SSLContext], settings: ServerTls, on_error: Callable[[str], None], *, as_client: bool = False
) -> ReloadingContext:
    """Return a TLS context that is reloaded when its files change.

    A valid certificate is never replaced by an invalid one.
    """
    expires_at = 0.0
    hosts = frozenset[str]()

    def make_checked() -> ssl.SSLContext:
        nonlocal expires_at, hosts
        context = make()
        try:
            found = read_certificate(settings.cert_file, settings.key_file, as_client=as_client)
        except OSError:
            found = None
        if found is None and expires_at > time.time():
            raise ValueError(
                f"{settings.cert_file}: the certificate has expired, is not valid yet, or does not allow this key "
                "usage: run 'coord cert show' for details"
            )
        expires_at, hosts = (0.0, frozenset()) if found is None else (found.expires_at, found.hosts)
        return context

    return _ReloadingOffLoop(make_checked, settings.files, on_error, hosts=lambda: hosts)
