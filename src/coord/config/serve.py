"""`ServeConfig`: the settings of a node, and the checks of their combinations."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path

from attrs import field, frozen

from coord.config.addresses import Url
from coord.config.options import CLIENT_URL_DEFAULT, PEER_URL_DEFAULT
from coord.host_files import HostFiles
from coord.limits import (
    BACKUP_INTERVAL_S_DEFAULT,
    BACKUPS_KEPT_DEFAULT,
    CONNECTIONS_MAX,
    FINISH_UPGRADE_AFTER_S_DEFAULT,
    HASH_CHECK_INTERVAL_S_DEFAULT,
    MAX_REQUEST_BYTES_DEFAULT,
    MAX_TXN_OPS_DEFAULT,
    QUOTA_BACKEND_BYTES_DEFAULT,
    SUSPICION_S_DEFAULT,
    TOKEN_TTL_S_DEFAULT,
    WATCH_PROGRESS_INTERVAL_S_DEFAULT,
)

HEARTBEATS_PER_ELECTION_TIMEOUT = 5
"""Fewer, and one late heartbeat would cost a leader its term (Raft thesis §9.2)."""


@frozen
class ServeConfig:
    """The settings of a node. `load` makes and checks them. Durations and sizes carry their unit in the name.

    A single node on 127.0.0.1 by default. Unless given, the advertised URLs are those listened on, and the
    initial cluster is this node alone. `auto_compaction_retention` is milliseconds if the mode is `periodic`
    and revisions if it is `revision`; 0 is off.
    """

    config_file: str = ""
    name: str = "default"
    data_dir: str = "./coord.data"
    listen_client_urls: tuple[Url, ...] = (CLIENT_URL_DEFAULT,)
    advertise_client_urls: tuple[Url, ...] = field()
    listen_peer_urls: tuple[Url, ...] = (PEER_URL_DEFAULT,)
    listen_metrics_urls: tuple[Url, ...] = ()
    feature_gates: tuple[str, ...] = ()
    initial_advertise_peer_urls: tuple[Url, ...] = field()
    initial_cluster: tuple[tuple[str, tuple[Url, ...]], ...] = field()
    initial_cluster_token: str = "coord-cluster"
    initial_cluster_state: str = "new"
    members_file: str = ""
    auto_rejoin: bool = False
    heartbeat_interval_ms: int = 100
    election_timeout_ms: int = 1_000
    suspicion_timeout_ms: int = field()
    snapshot_count: int = 10_000
    corrupt_check_time_ms: int = int(HASH_CHECK_INTERVAL_S_DEFAULT * 1000)
    max_request_bytes: int = MAX_REQUEST_BYTES_DEFAULT
    max_connections: int = CONNECTIONS_MAX
    max_txn_ops: int = MAX_TXN_OPS_DEFAULT
    quota_backend_bytes: int = QUOTA_BACKEND_BYTES_DEFAULT
    auto_compaction_mode: str = "periodic"
    auto_compaction_retention: int = 0
    auto_compaction_before_quota: bool = False
    watch_progress_notify_interval_ms: int = int(WATCH_PROGRESS_INTERVAL_S_DEFAULT * 1000)
    finish_upgrade_after_ms: int = int(FINISH_UPGRADE_AFTER_S_DEFAULT * 1000)
    backup_dir: str = ""
    backup_interval_ms: int = int(BACKUP_INTERVAL_S_DEFAULT * 1000)
    backup_keep: int = BACKUPS_KEPT_DEFAULT
    cert_file: str = ""
    key_file: str = ""
    trusted_ca_file: str = ""
    client_cert_auth: bool = False
    client_cert_allowed_hostname: tuple[str, ...] = ()
    client_crl_file: str = ""
    peer_cert_file: str = ""
    peer_key_file: str = ""
    peer_client_cert_file: str = ""
    peer_client_key_file: str = ""
    peer_trusted_ca_file: str = ""
    peer_client_cert_auth: bool = True
    peer_cert_allowed_cn: tuple[str, ...] = ()
    peer_cert_allowed_hostname: tuple[str, ...] = ()
    peer_crl_file: str = ""
    ca_key_file: str = ""
    client_cert_optional: bool = False
    auto_tls: bool = False
    peer_auto_tls: bool = False
    self_signed_cert_validity_years: int = 1
    peer_tls: str = "require"
    tls_min_version: str = "tls1.2"
    cipher_suites: tuple[str, ...] = ()
    archive_dir: str = ""
    insecure: bool = False
    auth_token_ttl_ms: int = int(TOKEN_TTL_S_DEFAULT * 1000)
    audit: bool = False
    audit_strict: bool = False
    host_whitelist: tuple[str, ...] = ()
    cors: tuple[str, ...] = ()
    ui: str = "on"
    log_level: str = "info"
    log_format: str = "auto"
    etcd_metrics: bool = False
    sources: Mapping[str, str] = field(factory=dict, eq=False)
    """Option -> `flag`, `environment` or `file`, for those that were set."""
    unrecognized: tuple[str, ...] = field(default=(), eq=False)
    """Variables `COORD_…` that are no option. The node warns of them, since a typo would be silent."""
    etcd_variables: tuple[str, ...] = field(default=(), eq=False)
    """Variables `ETCD_…` that were not read. Whoever set them expects another cluster than this node's."""
    without_effect: tuple[str, ...] = field(default=(), eq=False)
    """Settings of etcd that were accepted, and mean nothing here."""
    without_unit: tuple[tuple[str, str, str], ...] = field(default=(), eq=False)
    """The name, text and meaning of durations that are bare numbers. Their writer may have meant another unit."""
    is_restart: bool = field(default=False, eq=False)
    """True if `coord etcd` has found a member in the data directory. As in etcd, `--initial-…` may then differ."""
    is_etcd: bool = field(default=False, eq=False)
    """True under `coord etcd`. Readiness, CRLs and the data directory then follow etcd's rules."""
    force_new_cluster: bool = field(default=False, eq=False)
    etcd_wal_dir: str = field(default="", eq=False)
    """etcd's `--wal-dir`. It is only read, to recognize a restore."""

    @advertise_client_urls.default
    def _default_client_urls(self) -> tuple[Url, ...]:
        return tuple(url for url in self.listen_client_urls if not url.path) or self.listen_client_urls

    @initial_advertise_peer_urls.default
    def _default_peer_urls(self) -> tuple[Url, ...]:
        return tuple(url.plain for url in self.listen_peer_urls)

    @suspicion_timeout_ms.default
    def _default_suspicion(self) -> int:
        # Whoever raises the election timeout expects a leader to survive a pause of that length.
        return int(SUSPICION_S_DEFAULT * 1000) if self.election_timeout_ms <= 1_000 else self.election_timeout_ms

    @initial_cluster.default
    def _default_cluster(self) -> tuple[tuple[str, tuple[Url, ...]], ...]:
        return ((self.name, self.initial_advertise_peer_urls),)

    @property
    def has_own_client_certificate(self) -> bool:
        """True if the node makes its own certificate for clients. Given files take precedence, as in etcd."""
        return bool(self.auto_tls or self.ca_key_file) and not self.cert_file

    @property
    def has_own_peer_certificate(self) -> bool:
        """True if the node makes its own certificate for other members."""
        return bool(self.peer_auto_tls or self.ca_key_file) and not self.peer_cert_file

    @property
    def host_files(self) -> HostFiles | None:
        """Where the host's key is, if the node signs its certificate for members, as after `coord init`."""
        has_key = self.ca_key_file and self.members_file and not self.peer_cert_file
        return HostFiles(Path(self.members_file).absolute()) if has_key else None

    @property
    def ca_files(self) -> tuple[Path, Path]:
        """The certificate and the key of the CA that this node signs with now. It needs `ca_key_file`."""
        given = Path(self.peer_trusted_ca_file), Path(self.ca_key_file)
        return given if self.host_files is None else self.host_files.current_ca(*given)

    @property
    def is_peer_tls_required(self) -> bool:
        """True if members speak only TLS with each other."""
        return bool(self.peer_cert_file or self.has_own_peer_certificate) and self.peer_tls == "require"


def check(config: ServeConfig) -> Iterator[tuple[str, str]]:
    """Yield `(option, what is allowed)` for values that are each fine but do not go together."""
    least_ms = HEARTBEATS_PER_ELECTION_TIMEOUT * config.heartbeat_interval_ms
    if config.election_timeout_ms < least_ms:
        yield (
            "election-timeout",
            f"allowed is {least_ms}ms or more: {HEARTBEATS_PER_ELECTION_TIMEOUT} times --heartbeat-interval",
        )
    if config.archive_dir and Path(config.archive_dir).absolute().is_relative_to(Path(config.data_dir).absolute()):
        yield "archive-dir", f"allowed are directories outside --data-dir {config.data_dir}, which a restore replaces"
    if config.backup_dir and Path(config.backup_dir).absolute().is_relative_to(Path(config.data_dir).absolute()):
        yield "backup-dir", f"allowed are directories outside --data-dir {config.data_dir}, best on another disk"
    if config.members_file and Path(config.members_file).absolute().is_relative_to(Path(config.data_dir).absolute()):
        yield "members-file", f"allowed are files outside --data-dir {config.data_dir}, which a restore replaces"
    if config.audit and config.log_level not in ("debug", "info"):
        yield "audit", "it needs --log-level info or debug, because its lines have the level info"
    if config.audit_strict and not config.audit:
        yield "audit-strict", "it needs --audit"
    yield from _check_tls(config)
    yield from _check_listening(config)
    yield from _check_advertised(config)
    yield from _check_cluster(config)


def _check_listening(config: ServeConfig) -> Iterator[tuple[str, str]]:
    for option, urls, how in (
        ("listen-client-urls", config.listen_client_urls, "https:// with --cert-file and --key-file"),
        ("listen-peer-urls", config.listen_peer_urls, "--peer-cert-file, --peer-key-file and --peer-trusted-ca-file"),
    ):
        for url in urls:
            is_safe = config.is_peer_tls_required if option == "listen-peer-urls" else url.is_tls
            if not url.is_bindable:
                yield option, f"allowed are IP addresses and localhost, not the name {url.host}"
            elif not url.is_loopback and not is_safe and not config.insecure:
                yield (
                    option,
                    f"{url} can be reached from other machines without TLS: use {how}, or a loopback address, or "
                    "--insecure in a network that you trust",
                )
    for url in config.listen_peer_urls:
        if url.port and url.plain in (other.plain for other in config.listen_client_urls):
            yield "listen-peer-urls", f"allowed are addresses other than those for clients, not {url}"
    taken = {url.plain for url in (*config.listen_client_urls, *config.listen_peer_urls) if url.port}
    for url in config.listen_metrics_urls:
        if not url.is_bindable:
            yield "listen-metrics-urls", f"allowed are IP addresses and localhost, not the name {url.host}"
        elif url.plain in taken:
            yield "listen-metrics-urls", f"allowed are addresses other than those for clients and members, not {url}"


def _check_advertised(config: ServeConfig) -> Iterator[tuple[str, str]]:
    for option, urls in (
        ("advertise-client-urls", config.advertise_client_urls),
        ("initial-advertise-peer-urls", config.initial_advertise_peer_urls),
    ):
        for url in urls:
            if url.is_unspecified:
                yield option, f"nobody can connect to {url}: allowed are addresses that reach this machine"


def _check_cluster(config: ServeConfig) -> Iterator[tuple[str, str]]:
    members = dict(config.initial_cluster)
    if config.name not in members:
        yield "initial-cluster", f"it has to name this member, --name {config.name}"
    elif set(members[config.name]) != set(config.initial_advertise_peer_urls):
        advertised = ",".join(str(url) for url in config.initial_advertise_peer_urls)
        yield (
            "initial-cluster",
            f"its URLs of {config.name} have to be those of --initial-advertise-peer-urls: {advertised}",
        )
    urls = [url for _, member_urls in config.initial_cluster for url in member_urls]
    if len(urls) != len(set(urls)):
        yield "initial-cluster", "each peer URL belongs to one member"
    if (
        config.initial_cluster_state == "existing"
        and len(members) < 2
        and not (config.is_restart or config.members_file)
    ):
        yield "initial-cluster-state", "existing needs --initial-cluster with the other members"


def _check_tls(config: ServeConfig) -> Iterator[tuple[str, str]]:
    """Yield `(option, what is allowed)` for settings of TLS that do not go together."""
    has_certificate = bool(config.cert_file and config.key_file) or config.has_own_client_certificate
    for option, urls in (
        ("listen-client-urls", config.listen_client_urls),
        ("listen-metrics-urls", config.listen_metrics_urls),
    ):
        if any(url.is_tls for url in urls) and not has_certificate:
            yield option, "https:// needs --cert-file and --key-file, which `coord cert` makes, or --auto-tls"
    if bool(config.cert_file) != bool(config.key_file):
        yield "cert-file", "a certificate needs its key: give both --cert-file and --key-file"
    files = (config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file)
    if any(files[:2] if config.ca_key_file else files) and not all(files):
        yield (
            "peer-cert-file",
            "TLS between members needs all of --peer-cert-file, --peer-key-file and --peer-trusted-ca-file; "
            "`coord cert` makes them",
        )
    second = (config.peer_client_cert_file, config.peer_client_key_file)
    if any(second) and not (all(second) and config.peer_cert_file):
        yield "peer-client-cert-file", "it goes together with --peer-client-key-file and --peer-cert-file"
    if not any(files) and not config.peer_auto_tls and any(url.is_tls for url in config.listen_peer_urls):
        yield (
            "listen-peer-urls",
            "https:// needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file, which `coord cert` makes, or "
            "--peer-auto-tls",
        )
    yield from _check_ca_files(config)


def _check_ca_files(config: ServeConfig) -> Iterator[tuple[str, str]]:
    """Without a CA, nobody is asked for a certificate. These settings would then keep nobody out."""
    for option, is_set in (
        ("client-cert-optional", config.client_cert_optional),
        ("client-cert-auth", config.client_cert_auth),
        ("client-cert-allowed-hostname", config.client_cert_allowed_hostname),
        ("client-crl-file", config.client_crl_file),
    ):
        if is_set and not config.trusted_ca_file:
            yield option, "it needs --trusted-ca-file, the CA that signs the certificates of clients"
    for option, is_set in (
        ("ca-key-file", config.ca_key_file),
        ("peer-cert-allowed-cn", config.peer_cert_allowed_cn),
        ("peer-cert-allowed-hostname", config.peer_cert_allowed_hostname),
        ("peer-crl-file", config.peer_crl_file),
    ):
        if is_set and not config.peer_trusted_ca_file:
            yield option, "it needs --peer-trusted-ca-file, the CA that signs the certificates of members"
