"""`ServeConfig`: the settings of a node, with etcd's names, and the checks of their combinations.

A field declares its flag, its variable and its key in the TOML file, with their default and their help.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from attrs import Factory, field, frozen

from coord.config import parse
from coord.config.addresses import (
    Url,
    parse_client_urls,
    parse_cluster,
    parse_hosts,
    parse_optional_urls,
    parse_origins,
    parse_peer_urls,
    parse_urls,
)
from coord.config.options import Option, option, optional_list, optional_path, options_in, switch
from coord.files.host_files import HostFiles
from coord.limits import (
    BACKUP_INTERVAL_S_DEFAULT,
    BACKUPS_KEPT_DEFAULT,
    CONNECTIONS_MAX,
    FINISH_UPGRADE_AFTER_S_DEFAULT,
    HASH_CHECK_INTERVAL_S_DEFAULT,
    KIB,
    MAX_REQUEST_BYTES_DEFAULT,
    MAX_REQUEST_BYTES_MAX,
    MAX_TXN_OPS_DEFAULT,
    NAMED_IN_METRICS_MAX,
    QUOTA_BACKEND_BYTES_DEFAULT,
    STORE_SYNC_ENTRIES_MAX,
    SUSPICION_S_DEFAULT,
    TOKEN_TTL_S_DEFAULT,
    WATCH_PROGRESS_INTERVAL_S_DEFAULT,
)
from coord.text.durations import duration_text
from coord.text.member_name import member_name
from coord.text.sizes import size_text

CLIENT_URL_DEFAULT: Final = Url("127.0.0.1", 7379)
PEER_URL_DEFAULT: Final = Url("127.0.0.1", 7380)
HEARTBEATS_PER_ELECTION_TIMEOUT = 5
"""The election timeout must be at least this many heartbeat intervals. With fewer, one late heartbeat could make a
leader lose its leadership (Raft thesis §9.2)."""
_RELOADED: Final = "If the file changes, the node reads it again."


def _seconds(seconds: float) -> str:
    return duration_text(int(seconds * 1000))


def _default_client_urls(config: ServeConfig) -> tuple[Url, ...]:
    return tuple(url for url in config.listen_client_urls if not url.path) or config.listen_client_urls


def _default_peer_urls(config: ServeConfig) -> tuple[Url, ...]:
    return tuple(url.plain for url in config.listen_peer_urls)


def _default_cluster(config: ServeConfig) -> tuple[tuple[str, tuple[Url, ...]], ...]:
    return ((config.name, config.initial_advertise_peer_urls),)


def _default_suspicion(config: ServeConfig) -> int:
    # An operator who raises the election timeout expects a leader to survive a pause of that length, so followers must
    # not suspect the leader any earlier.
    return int(SUSPICION_S_DEFAULT * 1000) if config.election_timeout_ms <= 1_000 else config.election_timeout_ms


@frozen
class ServeConfig:
    """The settings of a node, as `load` builds and validates them. Durations and sizes carry their unit in the name.

    The defaults describe a single node on 127.0.0.1. Unless given, the advertised URLs are the listen URLs, and the
    initial cluster is this node alone. `auto_compaction_retention` is milliseconds if the mode is `periodic` and
    revisions if it is `revision`; 0 is off.
    """

    config_file: str = optional_path(
        "Member", "FILE",
        "TOML file to read settings from; its keys are the names of these flags. If the file is empty, the node "
        "refuses to create a new cluster, unless a flag or an environment variable sets the data directory.",
    )  # fmt: skip
    name: str = option("Member", "TEXT", "default", member_name, "Name of this member, unique in the cluster.")
    data_dir: str = option(
        "Member", "DIR", "./coord.data", parse.path,
        "Directory for the Raft log and the key-value store, created if missing. Never start a member on a copy of "
        "another member's data directory. A relative path starts at the working directory. If a config file has a "
        "relative data-dir, or none, a new member starts only in that file's directory, or in the StateDirectory= of "
        "its systemd unit.",
    )  # fmt: skip
    listen_client_urls: tuple[Url, ...] = option(
        "Member", "URLS", str(CLIENT_URL_DEFAULT), parse_client_urls,
        "Addresses to listen on for clients: IP addresses, localhost or unix://PATH, comma separated.",
    )  # fmt: skip
    advertise_client_urls: tuple[Url, ...] = option(
        "Member", "URLS", "as --listen-client-urls", parse_client_urls,
        "URLs that clients use to reach this member.",
        value=Factory(_default_client_urls, takes_self=True),
    )  # fmt: skip
    listen_peer_urls: tuple[Url, ...] = option(
        "Member", "URLS", str(PEER_URL_DEFAULT), parse_urls,
        "Addresses to listen on for other members: IP addresses or localhost, comma separated.",
    )  # fmt: skip
    listen_metrics_urls: tuple[Url, ...] = optional_list(
        "Member", "URLS", parse_optional_urls,
        "Additional addresses that serve only /livez, /readyz, /health and /metrics. They give no access to keys, so "
        "they need no TLS. An https:// URL uses the same certificate as the client URLs.",
    )  # fmt: skip
    feature_gates: tuple[str, ...] = optional_list(
        "Member", "NAME=BOOL,…", parse.feature_gates,
        "Accepted for compatibility with etcd, but has no effect: a node always checks its data after it starts, and "
        "always preserves the remaining TTL of leases.",
    )  # fmt: skip
    initial_advertise_peer_urls: tuple[Url, ...] = option(
        "Cluster", "URLS", "as --listen-peer-urls", parse_peer_urls,
        "URLs that other members use to reach this one. To change them later, run 'coord member update' first.",
        value=Factory(_default_peer_urls, takes_self=True),
    )  # fmt: skip
    initial_cluster: tuple[tuple[str, tuple[Url, ...]], ...] = option(
        "Cluster", "NAME=URL,…", "this member alone", parse_cluster,
        "All members at the first start, such as n1=http://10.0.0.1:7380,n2=http://10.0.0.2:7380. Ignored once the "
        "member belongs to a cluster.",
        value=Factory(_default_cluster, takes_self=True),
    )  # fmt: skip
    initial_cluster_token: str = option(
        "Cluster", "TEXT", "coord-cluster", parse.token,
        "Distinguishes clusters that were started with the same names and URLs.",
    )  # fmt: skip
    initial_cluster_state: str = option(
        "Cluster", "STATE", "new", parse.choice("new", "existing"),
        "new starts a cluster with the members of --initial-cluster; existing joins one.",
    )  # fmt: skip
    members_file: str = optional_path(
        "Cluster", "FILE",
        "File in which the node keeps a list of the cluster's members. It must be outside --data-dir. If "
        "--initial-cluster is not set, a restore or a node with an empty data directory reads the members from this "
        "file.",
    )  # fmt: skip
    auto_rejoin: bool = switch(
        "Cluster",
        "Let a member that has lost its data directory rejoin automatically, as a learner. A new cluster is then "
        "created only when every member of --initial-cluster reports that it has no data. Set it on all members.",
    )  # fmt: skip
    heartbeat_interval_ms: int = option(
        "Consensus", "DURATION", "100ms", parse.milliseconds(10, 10_000),
        "Time between the leader's heartbeats. If the round-trip time between the members is longer, set this to the "
        "round-trip time. A plain number is milliseconds.",
    )  # fmt: skip
    election_timeout_ms: int = option(
        "Consensus", "DURATION", "1s", parse.milliseconds(50, 50_000),
        "Time without a message from the leader after which the members always elect a new one. Must be at least five "
        "heartbeat intervals. A plain number is milliseconds.",
    )  # fmt: skip
    suspicion_timeout_ms: int = option(
        "Consensus", "DURATION", _seconds(SUSPICION_S_DEFAULT), parse.milliseconds(20, 50_000),
        "Shorter election timeout for fast failover: a leader whose heartbeats have been arriving on time is replaced "
        "after this much silence, but not before two heartbeat intervals. Set it equal to --election-timeout to turn "
        "this off, which is the default if --election-timeout is above 1s.",
        value=Factory(_default_suspicion, takes_self=True),
    )  # fmt: skip
    snapshot_count: int = option(
        "Consensus", "ENTRIES", "10000", parse.integer(1, 10**9),
        "Number of applied entries after which the store is synced to disk. A restart replays about this many entries. "
        f"Values above {STORE_SYNC_ENTRIES_MAX} have the effect of {STORE_SYNC_ENTRIES_MAX}.",
    )  # fmt: skip
    corrupt_check_time_ms: int = option(
        "Consensus", "DURATION", _seconds(HASH_CHECK_INTERVAL_S_DEFAULT), parse.milliseconds(0, 30 * 86_400_000),
        "Time between two hash checks of the members' data. A difference raises the CORRUPT alarm. With 0, the check "
        "runs only after a member has started.",
    )  # fmt: skip
    max_request_bytes: int = option(
        "Limits", "SIZE", size_text(MAX_REQUEST_BYTES_DEFAULT), parse.size(1 * KIB, MAX_REQUEST_BYTES_MAX),
        "Largest request that a client may send.",
    )  # fmt: skip
    max_connections: int = option(
        "Limits", "COUNT", str(CONNECTIONS_MAX), parse.integer(1, 1_000_000),
        "Maximum number of client connections to this node. Near the limit, the address with the most connections is "
        "refused first. The coord command and the web page can still connect.",
    )  # fmt: skip
    max_txn_ops: int = option(
        "Limits", "COUNT", str(MAX_TXN_OPS_DEFAULT), parse.integer(1, 10_000),
        "Maximum number of compares in a transaction, and of operations in each of its branches.",
    )  # fmt: skip
    quota_backend_bytes: int = option(
        "Limits", "SIZE", size_text(QUOTA_BACKEND_BYTES_DEFAULT), parse.quota,
        "Size of the stored data that raises the NOSPACE alarm: puts and new leases are then refused. 0 selects the "
        "default size; a negative number turns the quota off.",
    )  # fmt: skip
    watch_progress_notify_interval_ms: int = option(
        "Limits", "DURATION", _seconds(WATCH_PROGRESS_INTERVAL_S_DEFAULT), parse.milliseconds(100, 86_400_000),
        "Time between two progress notifications to an idle watch that asked for them. A plain number is milliseconds.",
    )  # fmt: skip
    auto_compaction_mode: str = option(
        "Compaction", "MODE", "periodic", parse.choice("periodic", "revision"),
        "What --auto-compaction-retention means: a time (periodic) or a number of revisions (revision).",
    )  # fmt: skip
    auto_compaction_retention: int = option(
        "Compaction", "AMOUNT", "0", parse.retention_text,
        "How much history to keep. With periodic a duration such as 90m, where a plain number is hours; with revision "
        "a number of revisions. 0 keeps everything.",
        value=0,
    )  # fmt: skip
    auto_compaction_before_quota: bool = switch(
        "Compaction",
        "Compact the oldest history when a member uses three quarters of --quota-backend-bytes, even if "
        "--auto-compaction-retention would keep it. Set it on all members.",
    )  # fmt: skip
    backup_dir: str = optional_path(
        "Backups", "DIR",
        "Directory for this member's scheduled backups, preferably on another disk. It must exist. Members take their "
        "backups in turn, so they can share a directory.",
    )  # fmt: skip
    backup_interval_ms: int = option(
        "Backups", "DURATION", _seconds(BACKUP_INTERVAL_S_DEFAULT), parse.milliseconds(60_000, 30 * 86_400_000),
        "Time between two backups of this member.",
    )  # fmt: skip
    backup_keep: int = option(
        "Backups", "COUNT", str(BACKUPS_KEPT_DEFAULT), parse.integer(1, 10_000),
        "How many backups of this member to keep. Other files are never removed.",
    )  # fmt: skip
    archive_dir: str = optional_path(
        "Backups", "DIR",
        "Continuously copy the Raft log to this directory, so that a restore can roll forward from a backup to any "
        "later point in time. Use a different disk from that of --data-dir. Members may share the directory.",
    )  # fmt: skip
    finish_upgrade_after_ms: int = option(
        "Upgrades", "DURATION", _seconds(FINISH_UPGRADE_AFTER_S_DEFAULT), parse.milliseconds(0, 30 * 86_400_000),
        "How long all members must run a new release before the upgrade is finished automatically. After that, the old "
        "release cannot be reinstalled without 'coord upgrade lower'. With 0, the upgrade is finished only by 'coord "
        "upgrade finish'.",
    )  # fmt: skip
    cert_file: str = optional_path(
        "Security", "FILE",
        "Server certificate that the node presents to clients, in PEM format, with its chain. At the https:// URLs of "
        f"--listen-client-urls, clients must use TLS; at http:// URLs, TLS is optional. {_RELOADED}",
    )  # fmt: skip
    key_file: str = optional_path("Security", "FILE", "Private key for --cert-file, without a password.")
    trusted_ca_file: str = optional_path(
        "Security", "FILE",
        "CAs that may sign client certificates. At https:// URLs, each client must then present a certificate. "
        f"{_RELOADED}",
    )  # fmt: skip
    client_cert_auth: bool = switch(
        "Security", "Use the common name in a client's certificate as its user name. This needs --trusted-ca-file."
    )
    client_cert_allowed_hostname: tuple[str, ...] = optional_list(
        "Security", "HOSTS", parse_hosts, "Accept only client certificates that are for one of these hosts."
    )
    client_crl_file: str = optional_path(
        "Security", "FILE",
        "Revocation list (CRL) for client certificates. If the list has expired, all client certificates are refused. "
        f"{_RELOADED}",
    )  # fmt: skip
    peer_cert_file: str = optional_path(
        "Security", "FILE",
        "Certificate of this member for connections with other members. It must be valid for the hosts of this "
        f"member's peer URLs, and for both server and client authentication. {_RELOADED}",
    )  # fmt: skip
    peer_key_file: str = optional_path("Security", "FILE", "Private key for --peer-cert-file, without a password.")
    peer_client_cert_file: str = optional_path(
        "Security", "FILE",
        "Certificate that this member presents when it connects to other members, if --peer-cert-file is valid only "
        f"for server authentication. It must be valid for the same hosts. {_RELOADED}",
    )  # fmt: skip
    peer_client_key_file: str = optional_path(
        "Security", "FILE", "Private key for --peer-client-cert-file, without a password."
    )
    peer_trusted_ca_file: str = optional_path(
        "Security", "FILE", f"CA that signs the certificates of members. {_RELOADED}"
    )
    peer_client_cert_auth: bool = switch(
        "Security",
        "Accepted for compatibility with etcd. With peer TLS, members must always present a certificate.",
        default="true",
    )
    peer_cert_allowed_cn: tuple[str, ...] = optional_list(
        "Security", "NAMES", parse.names,
        "Accept only peer certificates that have one of these common names. Set this if their CA also signs "
        "certificates for other hosts.",
    )  # fmt: skip
    peer_cert_allowed_hostname: tuple[str, ...] = optional_list(
        "Security", "HOSTS", parse_hosts, "Accept only peer certificates that are for one of these hosts."
    )
    peer_crl_file: str = optional_path("Security", "FILE", "Revocation list (CRL) for peer certificates.")
    ca_key_file: str = optional_path(
        "Security", "FILE",
        "Private key of the CA in --peer-trusted-ca-file. The node uses it to sign and renew its own certificate, and "
        "passes the key to hosts that join with a token from 'coord invite'.",
    )  # fmt: skip
    client_cert_optional: bool = switch(
        "Security",
        "While authentication is enabled, let clients connect without a certificate even though --trusted-ca-file is "
        "set. Such clients log in with a password.",
    )  # fmt: skip
    auto_tls: bool = switch(
        "Security",
        "If --cert-file is not set, generate a certificate for client connections. Clients can verify it with the CA "
        "file certificates/ca.crt in the node's data directory.",
    )  # fmt: skip
    peer_auto_tls: bool = switch(
        "Security",
        "If --peer-cert-file is not set, generate a certificate for connections between members. Members then do not "
        "verify each other's certificates, so anyone who can reach the port can impersonate a member.",
    )  # fmt: skip
    self_signed_cert_validity_years: int = option(
        "Security", "YEARS", "1", parse.integer(1, 100),
        "How many years a certificate generated by --auto-tls or --peer-auto-tls is valid. The node renews it 30 days "
        "before its expiry.",
    )  # fmt: skip
    tls_min_version: str = option(
        "Security", "VERSION", "TLS1.2", parse.choice("tls1.2", "tls1.3"), "Oldest TLS version that is accepted."
    )
    cipher_suites: tuple[str, ...] = optional_list(
        "Security", "NAMES", parse.cipher_suites,
        "Accept only these TLS 1.2 cipher suites, such as TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384. Only those with ECDHE "
        "and AES-GCM or ChaCha20 are ever accepted, even if the list contains others.",
    )  # fmt: skip
    peer_tls: str = option(
        "Security", "MODE", "require", parse.choice("accept", "prefer", "require"),
        "How members use TLS with each other, for switching a running cluster to TLS or back. accept: accept "
        "connections with and without TLS, and connect without it. prefer: accept both, and try TLS first. require: "
        "use only TLS.",
    )  # fmt: skip
    insecure: bool = switch(
        "Security",
        "Allow listening without TLS on addresses that other machines can reach. Anyone who can reach the port can "
        "read and write everything.",
    )  # fmt: skip
    auth_token_ttl_ms: int = option(
        "Security", "DURATION", _seconds(TOKEN_TTL_S_DEFAULT), parse.token_ttl,
        "How long an auth token is valid after its login, or its last use on this node. A plain number is seconds.",
    )  # fmt: skip
    audit: bool = switch(
        "Security",
        "Log each change that a client makes, and each one that is refused, with the user, address and keys. Values "
        "are left out.",
    )  # fmt: skip
    audit_strict: bool = switch(
        "Security",
        "Refuse writes at this node while its audit log cannot be written. Without this flag, writes continue, and "
        "lost log lines are only counted.",
    )  # fmt: skip
    record_authors: bool = switch(
        "Security",
        "Record the user, program and address behind each write that this node receives, in at most 16 MiB of its data "
        "directory. 'coord history' and 'coord explain' show them to whoever may read the key.",
        default="true",
    )  # fmt: skip
    host_whitelist: tuple[str, ...] = optional_list(
        "Security", "HOSTS", parse_hosts,
        "Additional host names to accept in the Host header of requests. IP addresses, localhost, and the names in the "
        "advertised URLs and in the node's certificate are always allowed. * allows any name, which exposes the node "
        "to DNS rebinding attacks.",
    )  # fmt: skip
    cors: tuple[str, ...] = optional_list(
        "Security", "ORIGINS", parse_origins,
        "Web origins whose pages may connect, such as https://ui.example. * allows any.",
    )  # fmt: skip
    ui: str = option(
        "Security", "MODE", "on", parse.choice("on", "read-only", "off"),
        "Mode of the web page at /ui on the client URLs. on: the page has all the permissions of its user. read-only: "
        "the node refuses writes from the page. off: the page is not served.",
    )  # fmt: skip
    log_level: str = option(
        "Logging", "LEVEL", "info", parse.choice("debug", "info", "warn", "error"), "Lowest level that is logged."
    )
    log_format: str = option(
        "Logging", "FORMAT", "auto", parse.choice("auto", "json", "console"),
        "Format of the log. json: one JSON object per line. console: human-readable text. auto: console on a terminal, "
        "otherwise json.",
    )  # fmt: skip
    etcd_metrics: bool = switch(
        "Logging", "Also export metrics under etcd's names, so that etcd's alerts and dashboards work."
    )
    metrics_prefixes: tuple[str, ...] = optional_list(
        "Logging", "PREFIXES", parse.names,
        "Give the queues and jobs whose names begin with one of these prefixes metrics of their own, up to "
        f"{NAMED_IN_METRICS_MAX} of them. Comma separated; * matches every name. /metrics needs no login, so anybody "
        "who can reach it sees those names.",
    )  # fmt: skip
    sources: Mapping[str, str] = field(factory=dict, eq=False)
    """Maps the name of each option that was set to where it came from, such as `flag`, `environment` or `file`."""
    unrecognized: tuple[str, ...] = field(default=(), eq=False)
    """The `COORD_…` variables, and under `coord etcd` also etcd's variables and YAML keys, that match no option. The
    node warns about them, because a typo would otherwise go unnoticed."""
    etcd_variables: tuple[str, ...] = field(default=(), eq=False)
    """The `ETCD_…` variables that are set but were ignored. They deserve a warning, because whoever set them expects a
    differently configured cluster."""
    without_effect: tuple[str, ...] = field(default=(), eq=False)
    """The names of etcd's settings that were given and accepted, but have no effect in coord."""
    without_unit: tuple[tuple[str, str, str], ...] = field(default=(), eq=False)
    """The name, the given text and the interpretation of each duration that was given without a unit. The node warns
    about them, because the user may have meant another unit."""
    is_restart: bool = field(default=False, eq=False)
    """True if `coord etcd` found an existing member in the data directory. As in etcd, the `--initial-…` flags then
    need not describe the cluster correctly."""
    is_etcd: bool = field(default=False, eq=False)
    """True if the node was started by `coord etcd`. Like etcd, it then tells systemd that it is ready only once it can
    serve linearizable reads. It also follows etcd's rules for certificate revocation lists and the data directory."""
    force_new_cluster: bool = field(default=False, eq=False)
    etcd_wal_dir: str = field(default="", eq=False)
    """The value of etcd's `--wal-dir`. coord keeps no log there, and only looks into that directory to detect that a
    snapshot was restored with etcd's tools."""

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
        """The location of this host's key files, or None if the node keeps none.

        It keeps them next to `members_file` if it signs its own peer certificate with `ca_key_file`, as a node that was
        set up by `coord init` does.
        """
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


OPTIONS: Final[tuple[Option, ...]] = tuple(options_in(ServeConfig))
"""All options, in the order in which the help shows them."""


def check(config: ServeConfig) -> Iterator[tuple[str, str]]:
    """Check combinations of options, and yield `(option, what is allowed)` for each one that is invalid."""
    least_ms = HEARTBEATS_PER_ELECTION_TIMEOUT * config.heartbeat_interval_ms
    if config.election_timeout_ms < least_ms:
        yield (
            "election-timeout",
            f"it must be at least {least_ms}ms, which is {HEARTBEATS_PER_ELECTION_TIMEOUT} times --heartbeat-interval",
        )
    if config.archive_dir and Path(config.archive_dir).absolute().is_relative_to(Path(config.data_dir).absolute()):
        yield (
            "archive-dir",
            f"it must be outside --data-dir {config.data_dir}, because a restore replaces that directory",
        )
    if config.backup_dir and Path(config.backup_dir).absolute().is_relative_to(Path(config.data_dir).absolute()):
        yield "backup-dir", f"it must be outside --data-dir {config.data_dir}, preferably on another disk"
    if config.members_file and Path(config.members_file).absolute().is_relative_to(Path(config.data_dir).absolute()):
        yield (
            "members-file",
            f"it must be outside --data-dir {config.data_dir}, because a restore replaces that directory",
        )
    if config.audit and config.log_level not in ("debug", "info"):
        yield "audit", "it needs --log-level info or debug, because audit lines are logged at the level info"
    if config.audit_strict and not config.audit:
        yield "audit-strict", "it needs --audit"
    yield from _check_tls(config)
    yield from _check_listening(config)
    yield from _check_advertised(config)
    yield from _check_cluster(config)


def _check_listening(config: ServeConfig) -> Iterator[tuple[str, str]]:
    for name, urls, how in (
        ("listen-client-urls", config.listen_client_urls, "https:// with --cert-file and --key-file"),
        ("listen-peer-urls", config.listen_peer_urls, "--peer-cert-file, --peer-key-file and --peer-trusted-ca-file"),
    ):
        for url in urls:
            is_safe = config.is_peer_tls_required if name == "listen-peer-urls" else url.is_tls
            if not url.is_bindable:
                yield name, f"the host to listen on must be an IP address or localhost, not the name {url.host}"
            elif not url.is_loopback and not is_safe and not config.insecure:
                yield (
                    name,
                    f"{url} can be reached from other machines without TLS: use {how}, or a loopback address, or "
                    "--insecure in a network that you trust",
                )
    for url in config.listen_peer_urls:
        if url.port and url.plain in (other.plain for other in config.listen_client_urls):
            yield "listen-peer-urls", f"{url} is already used by --listen-client-urls: choose another address or port"
    taken = {url.plain for url in (*config.listen_client_urls, *config.listen_peer_urls) if url.port}
    for url in config.listen_metrics_urls:
        if not url.is_bindable:
            yield (
                "listen-metrics-urls",
                f"the host to listen on must be an IP address or localhost, not the name {url.host}",
            )
        elif url.plain in taken:
            yield (
                "listen-metrics-urls",
                f"{url} is already used for clients or members: choose another address or port",
            )


def _check_advertised(config: ServeConfig) -> Iterator[tuple[str, str]]:
    for name, urls in (
        ("advertise-client-urls", config.advertise_client_urls),
        ("initial-advertise-peer-urls", config.initial_advertise_peer_urls),
    ):
        for url in urls:
            if url.is_unspecified:
                yield (
                    name,
                    f"{url} is a wildcard address, which others cannot connect to: advertise an address at which this "
                    "machine can be reached",
                )


def _check_cluster(config: ServeConfig) -> Iterator[tuple[str, str]]:
    members = dict(config.initial_cluster)
    if config.name not in members:
        yield "initial-cluster", f"it must include this member, --name {config.name}"
    elif set(members[config.name]) != set(config.initial_advertise_peer_urls):
        advertised = ",".join(str(url) for url in config.initial_advertise_peer_urls)
        yield (
            "initial-cluster",
            f"the URLs that it lists for {config.name} must match --initial-advertise-peer-urls: {advertised}",
        )
    urls = [url for _, member_urls in config.initial_cluster for url in member_urls]
    if len(urls) != len(set(urls)):
        yield "initial-cluster", "it lists a peer URL more than once, but each URL must belong to exactly one member"
    if (
        config.initial_cluster_state == "existing"
        and len(members) < 2
        and not (config.is_restart or config.members_file)
    ):
        yield "initial-cluster-state", "to join an existing cluster, --initial-cluster must also list the other members"


def _check_tls(config: ServeConfig) -> Iterator[tuple[str, str]]:
    """Yield `(option, what is allowed)` for settings of TLS that do not go together."""
    has_certificate = bool(config.cert_file and config.key_file) or config.has_own_client_certificate
    for name, urls in (
        ("listen-client-urls", config.listen_client_urls),
        ("listen-metrics-urls", config.listen_metrics_urls),
    ):
        if any(url.is_tls for url in urls) and not has_certificate:
            yield name, "https:// needs --cert-file and --key-file, which `coord cert` can create, or --auto-tls"
    if bool(config.cert_file) != bool(config.key_file):
        yield "cert-file", "a certificate needs its key: give both --cert-file and --key-file"
    files = (config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file)
    if any(files[:2] if config.ca_key_file else files) and not all(files):
        yield (
            "peer-cert-file",
            "TLS between members needs all of --peer-cert-file, --peer-key-file and --peer-trusted-ca-file; `coord "
            "cert` can create them",
        )
    second = (config.peer_client_cert_file, config.peer_client_key_file)
    if any(second) and not (all(second) and config.peer_cert_file):
        yield (
            "peer-client-cert-file",
            "--peer-client-cert-file and --peer-client-key-file must be set together, and need --peer-cert-file",
        )
    if not any(files) and not config.peer_auto_tls and any(url.is_tls for url in config.listen_peer_urls):
        yield (
            "listen-peer-urls",
            "https:// needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file, which `coord cert` can "
            "create, or --peer-auto-tls",
        )
    yield from _check_ca_files(config)


def _check_ca_files(config: ServeConfig) -> Iterator[tuple[str, str]]:
    """Yield an error for each certificate setting that needs a trusted CA file if that file is not given.

    Without a CA, the node asks nobody for a certificate, so these settings would silently keep nobody out.
    """
    for name, is_set in (
        ("client-cert-optional", config.client_cert_optional),
        ("client-cert-auth", config.client_cert_auth),
        ("client-cert-allowed-hostname", config.client_cert_allowed_hostname),
        ("client-crl-file", config.client_crl_file),
    ):
        if is_set and not config.trusted_ca_file:
            yield name, "it needs --trusted-ca-file, the CA that signs the certificates of clients"
    for name, is_set in (
        ("ca-key-file", config.ca_key_file),
        ("peer-cert-allowed-cn", config.peer_cert_allowed_cn),
        ("peer-cert-allowed-hostname", config.peer_cert_allowed_hostname),
        ("peer-crl-file", config.peer_crl_file),
    ):
        if is_set and not config.peer_trusted_ca_file:
            yield name, "it needs --peer-trusted-ca-file, the CA that signs the certificates of members"
