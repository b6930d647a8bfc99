"""The table of options of `coord serve`, with etcd's names: the command line makes its flags from it.

`COORD_DATA_DIR` stands for `--data-dir`, and a TOML file has the same names as keys. A value has the same syntax in all
three.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import frozen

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
from coord.config.quantities import duration_ms, duration_text
from coord.limits import (
    BACKUPS_KEPT_DEFAULT,
    CONNECTIONS_MAX,
    KIB,
    MAX_REQUEST_BYTES_MAX,
    MAX_TXN_OPS_DEFAULT,
    QUOTA_BACKEND_BYTES_DEFAULT,
    STORE_SYNC_ENTRIES_MAX,
)
from coord.sizes import size_bytes, size_text

ENVIRONMENT_PREFIX: Final = "COORD_"
CLIENT_URL_DEFAULT: Final = Url("127.0.0.1", 7379)
PEER_URL_DEFAULT: Final = Url("127.0.0.1", 7380)
QUOTA_OFF: Final = -1
"""`quota_backend_bytes` of a node without a quota."""
_CIPHER_SUITES: Final = {
    f"TLS_ECDHE_{key}_WITH_{in_iana}": f"ECDHE-{key}-{in_openssl}"
    for key in ("ECDSA", "RSA")
    for in_iana, in_openssl in (
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
    )
}
_FEATURE_GATES: Final = (
    "AllAlpha", "AllBeta", "CompactHashCheck", "FastLeaseKeepAlive", "InitialCorruptCheck", "LeaseCheckpoint",
    "LeaseCheckpointPersist", "PriorityRequest", "SetMemberLocalAddr", "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
)  # fmt: skip


@frozen
class Option:
    """An option of `coord serve`.

    `default` is what the help shows; `parse` raises ValueError that says what is allowed. One without a
    `metavar` is true when it is given alone.
    """

    name: str
    group: str
    metavar: str
    default: str
    help: str
    parse: Callable[[str], Any]
    unit: str = ""
    """What the attribute's name adds to the option's, such as `_ms`."""

    @property
    def attribute(self) -> str:
        """The attribute of `ServeConfig` that holds the value."""
        return self.name.replace("-", "_") + self.unit

    @property
    def variable(self) -> str:
        """The environment variable that sets it."""
        return ENVIRONMENT_PREFIX + self.name.replace("-", "_").upper()


def _path(text: str) -> str:
    if not text or not text.isprintable():
        raise ValueError("a path")
    if text != text.strip():
        raise ValueError("a path without a blank before or behind it: take that out")
    return text


def _name(text: str) -> str:
    if not text or not text.isprintable() or "," in text or "=" in text:
        raise ValueError("a name, not empty, without comma, equals sign or control character")
    return text


def _token(text: str) -> str:
    if not text or not text.isprintable():
        raise ValueError("a text, not empty, without control character")
    return text


def _names(text: str) -> tuple[str, ...]:
    return tuple(item.strip() for item in text.split(",") if item.strip())


def _choice(*choices: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text.lower() not in choices:
            raise ValueError(f"one of {', '.join(choices)}")
        return text.lower()

    return parse


def _integer(low: int, high: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not (text.isascii() and text.isdigit()) or not low <= int(text) <= high:
            raise ValueError(f"a whole number from {low} to {high}")
        return int(text)

    return parse


def _bool(text: str) -> bool:
    if text.lower() not in ("true", "false", "1", "0"):
        raise ValueError("true or false")
    return text.lower() in ("true", "1")


def _milliseconds(low: int, high: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        value = duration_ms(text, plain_ms=1)
        if not low <= value <= high:
            unit = f"; without a unit {text} is milliseconds: is {text}s meant?" if text.isdigit() else ""
            raise ValueError(f"from {duration_text(low)} to {duration_text(high)}{unit}")
        return value

    return parse


def _token_ttl(text: str) -> int:
    value = duration_ms(text, plain_ms=1_000)
    if not 1_000 <= value <= 30 * 86_400_000:
        raise ValueError("from 1s to 720h")
    return value


def _size(low: int, high: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        value = size_bytes(text)
        if not low <= value <= high:
            raise ValueError(f"from {size_text(low)} to {size_text(high)}")
        return value

    return parse


def _quota(text: str) -> int:
    """Read a quota as etcd does: 0 is the default, a negative number turns it off."""
    if text.startswith("-") and text[1:].isdigit():
        return QUOTA_OFF
    return size_bytes(text) or QUOTA_BACKEND_BYTES_DEFAULT


def _feature_gates(text: str) -> tuple[str, ...]:
    for gate in _names(text):
        name, _, value = (part.strip() for part in gate.partition("="))
        if name not in _FEATURE_GATES or value.lower() not in ("true", "false", "t", "f", "1", "0"):
            raise ValueError(f"a list such as InitialCorruptCheck=true, of the gates {', '.join(_FEATURE_GATES)}")
    return _names(text)


def _cipher_suites(text: str) -> tuple[str, ...]:
    """Return OpenSSL's names. Suites that coord never offers are left out, which only narrows the choice."""
    names = (f"{name}_SHA256" if name.endswith("POLY1305") else name for name in _names(text))
    suites = tuple(_CIPHER_SUITES[name] for name in names if name in _CIPHER_SUITES)
    if text and not suites:
        raise ValueError(f"a list with at least one of {', '.join(_CIPHER_SUITES)}")
    return suites


def _retention_text(text: str) -> str:
    return text  # its syntax depends on the mode: `load` reads it


_MEMBER: Final = (
    Option(
        "config-file", "Member", "FILE", "none", "TOML file with these settings, under the names of the flags.", _path,
    ),
    Option("name", "Member", "TEXT", "default", "Name of this member, unique in the cluster.", _name),
    Option(
        "data-dir", "Member", "DIR", "./coord.data",
        "Directory of the log and the store, created if missing. Never start a member on a copy of another one's.",
        _path,
    ),
    Option(
        "listen-client-urls", "Member", "URLS", str(CLIENT_URL_DEFAULT),
        "Addresses to listen on for clients: IP addresses, localhost or unix://PATH, comma separated.",
        parse_client_urls,
    ),
    Option(
        "advertise-client-urls", "Member", "URLS", "as --listen-client-urls",
        "URLs that clients use to reach this member.", parse_client_urls,
    ),
    Option(
        "listen-peer-urls", "Member", "URLS", str(PEER_URL_DEFAULT),
        "Addresses to listen on for other members: IP addresses or localhost, comma separated.", parse_urls,
    ),
    Option(
        "listen-metrics-urls", "Member", "URLS", "none",
        "More addresses for /livez, /readyz, /health and /metrics. They serve no keys, so they need no TLS. https:// "
        "uses the certificate for clients.", parse_optional_urls,
    ),
    Option(
        "feature-gates", "Member", "NAME=BOOL,…", "none",
        "For command lines written for etcd. No gate changes anything: a node always checks its data after a start, "
        "and keeps the remaining time of leases.", _feature_gates,
    ),
)  # fmt: skip

_CLUSTER: Final = (
    Option(
        "initial-advertise-peer-urls", "Cluster", "URLS", "as --listen-peer-urls",
        "URLs that other members use to reach this one. To change them later, run 'coord member update' first.",
        parse_peer_urls,
    ),
    Option(
        "initial-cluster", "Cluster", "NAME=URL,…", "this member alone",
        "All members at the first start, such as n1=http://10.0.0.1:7380,n2=http://10.0.0.2:7380. Ignored once the "
        "member belongs to a cluster.", parse_cluster,
    ),
    Option(
        "initial-cluster-token", "Cluster", "TEXT", "coord-cluster",
        "Distinguishes clusters that were started with the same names and URLs.", _token,
    ),
    Option(
        "initial-cluster-state", "Cluster", "STATE", "new",
        "new starts a cluster with the members of --initial-cluster; existing joins one.",
        _choice("new", "existing"),
    ),
    Option(
        "members-file", "Cluster", "FILE", "none",
        "The node lists the cluster's members in this file, outside --data-dir. Without --initial-cluster, a restore "
        "and a node with an empty data directory take the members from it.", _path,
    ),
    Option(
        "auto-rejoin", "Cluster", "", "false",
        "A member that has lost its data directory rejoins by itself, as a learner. A new cluster begins only when "
        "every member of --initial-cluster answers as empty. Set it on all members.", _bool,
    ),
    Option(
        "heartbeat-interval", "Consensus", "DURATION", "100ms",
        "Time between two heartbeats of the leader. Use the round-trip time between the members if that is longer. A "
        "plain number is milliseconds.", _milliseconds(10, 10_000), "_ms",
    ),
    Option(
        "election-timeout", "Consensus", "DURATION", "1s",
        "A leader that is silent for so long is always replaced; at least five heartbeat intervals. A plain "
        "number is milliseconds.", _milliseconds(50, 50_000), "_ms",
    ),
    Option(
        "suspicion-timeout", "Consensus", "DURATION", "500ms",
        "A leader that has been punctual is replaced after so long a silence, but not before two heartbeat intervals. "
        "The value of --election-timeout turns that off, and is the default if it is above 1s.",
        _milliseconds(20, 50_000), "_ms",
    ),
    Option(
        "snapshot-count", "Consensus", "ENTRIES", "10000",
        "Number of applied entries after which the store is synced to disk. A restart replays about as many. Values "
        f"above {STORE_SYNC_ENTRIES_MAX} have the effect of {STORE_SYNC_ENTRIES_MAX}.", _integer(1, 10**9),
    ),
    Option(
        "corrupt-check-time", "Consensus", "DURATION", "1h",
        "Time between two hash checks of the members' data. A difference raises the CORRUPT alarm. With 0 they run "
        "only after a member has started.", _milliseconds(0, 30 * 86_400_000), "_ms",
    ),
)  # fmt: skip

_BACKUPS: Final = (
    Option(
        "backup-dir", "Backups", "DIR", "none",
        "Directory for this member's scheduled backups, best on another disk. It must exist. Members take "
        "turns, so they may have the same directory.", _path,
    ),
    Option(
        "backup-interval", "Backups", "DURATION", "24h", "Time between two backups of this member.",
        _milliseconds(60_000, 30 * 86_400_000), "_ms",
    ),
    Option(
        "backup-keep", "Backups", "COUNT", str(BACKUPS_KEPT_DEFAULT),
        "How many backups of this member to keep. Other files are never removed.", _integer(1, 10_000),
    ),
    Option(
        "archive-dir", "Backups", "DIR", "none",
        "Copy the log to this directory, so that a restore can go on from a backup to any later moment. Use another "
        "disk than that of --data-dir. Members may share the directory.", _path,
    ),
)  # fmt: skip

_UPGRADES: Final = (
    Option(
        "finish-upgrade-after", "Upgrades", "DURATION", "24h",
        "How long all members run a new release before the upgrade finishes by itself. From then on the old release "
        "cannot be reinstalled without 'coord upgrade lower'. With 0 it waits for 'coord upgrade finish'.",
        _milliseconds(0, 30 * 86_400_000), "_ms",
    ),
)  # fmt: skip

_LIMITS: Final = (
    Option(
        "max-request-bytes", "Limits", "SIZE", "1536KiB", "Largest request that a client may send.",
        _size(1 * KIB, MAX_REQUEST_BYTES_MAX),
    ),
    Option(
        "max-connections", "Limits", "COUNT", str(CONNECTIONS_MAX),
        "Most connections of clients to this node. Near it, the address that holds the most is refused first. The "
        "coord command and the page still get in.", _integer(1, 1_000_000),
    ),
    Option(
        "max-txn-ops", "Limits", "COUNT", str(MAX_TXN_OPS_DEFAULT),
        "Most compares, and most operations in each branch, of one transaction.", _integer(1, 10_000),
    ),
    Option(
        "quota-backend-bytes", "Limits", "SIZE", "2GiB",
        "Size of the stored data that raises the NOSPACE alarm: puts and new leases are then refused. 0 is the "
        "default; a negative number turns the quota off.", _quota,
    ),
    Option(
        "watch-progress-notify-interval", "Limits", "DURATION", "10m",
        "Time between two progress notifications to an idle watch that asked for them. A plain number is milliseconds.",
        _milliseconds(100, 86_400_000), "_ms",
    ),
    Option(
        "auto-compaction-mode", "Compaction", "MODE", "periodic",
        "What --auto-compaction-retention means: a time (periodic) or a number of revisions (revision).",
        _choice("periodic", "revision"),
    ),
    Option(
        "auto-compaction-retention", "Compaction", "AMOUNT", "0",
        "How much history to keep. With periodic a duration such as 90m, where a plain number is hours; with revision "
        "a number of revisions. 0 keeps everything.", _retention_text,
    ),
    Option(
        "auto-compaction-before-quota", "Compaction", "", "false",
        "Compact the oldest history when a member uses three quarters of --quota-backend-bytes, even if "
        "--auto-compaction-retention would keep it. Set it on all members.", _bool,
    ),
)  # fmt: skip

_RELOADED: Final = "If the file changes, the node reads it again."
_SECURITY: Final = (
    Option(
        "cert-file", "Security", "FILE", "none",
        "Certificate for clients, in PEM format, with its chain. Where --listen-client-urls says https://, clients "
        f"need TLS; where it says http://, they may use it. {_RELOADED}", _path,
    ),
    Option("key-file", "Security", "FILE", "none", "Key of that certificate, without a password.", _path),
    Option(
        "trusted-ca-file", "Security", "FILE", "none",
        "CAs that may sign client certificates. At https:// URLs, each client then needs one. "
        f"{_RELOADED}", _path,
    ),
    Option(
        "client-cert-auth", "Security", "", "false",
        "Use the common name in a client's certificate as its user name. This needs --trusted-ca-file.", _bool,
    ),
    Option(
        "client-cert-allowed-hostname", "Security", "HOSTS", "none",
        "Accept only client certificates that are for one of these hosts.", parse_hosts,
    ),
    Option(
        "client-crl-file", "Security", "FILE", "none",
        f"Revocation list (CRL) for client certificates. An expired list refuses all of them. {_RELOADED}", _path,
    ),
    Option(
        "peer-cert-file", "Security", "FILE", "none",
        "Certificate of this member, for links with others. It needs the hosts of this member's peer URLs, and both "
        f"key usages, server and client. {_RELOADED}", _path,
    ),
    Option("peer-key-file", "Security", "FILE", "none", "Key of that certificate, without a password.", _path),
    Option(
        "peer-client-cert-file", "Security", "FILE", "none",
        "Certificate with which this member dials others, if --peer-cert-file is for servers only. It needs the same "
        f"hosts. {_RELOADED}", _path,
    ),
    Option(
        "peer-client-key-file", "Security", "FILE", "none", "Key of that certificate, without a password.", _path,
    ),
    Option(
        "peer-trusted-ca-file", "Security", "FILE", "none",
        f"CA that signs the certificates of members. {_RELOADED}", _path,
    ),
    Option(
        "peer-client-cert-auth", "Security", "", "true",
        "For files written for etcd. Members always need a certificate here.", _bool,
    ),
    Option(
        "peer-cert-allowed-cn", "Security", "NAMES", "none",
        "Accept only peer certificates that have one of these common names. Set this if their CA also signs "
        "certificates for other hosts.", _names,
    ),
    Option(
        "peer-cert-allowed-hostname", "Security", "HOSTS", "none",
        "Accept only peer certificates that are for one of these hosts.", parse_hosts,
    ),
    Option("peer-crl-file", "Security", "FILE", "none", "Revocation list (CRL) for peer certificates.", _path),
    Option(
        "ca-key-file", "Security", "FILE", "none",
        "The key of the CA in --peer-trusted-ca-file. The node signs and renews its own certificate with it, and gives "
        "it to hosts that have a token of 'coord invite'.", _path,
    ),
    Option(
        "client-cert-optional", "Security", "", "false",
        "While authentication is enabled, clients need no certificate despite --trusted-ca-file. They log in with a "
        "password.", _bool,
    ),
    Option(
        "auto-tls", "Security", "", "false",
        "Without --cert-file, the node makes its own certificate for clients. They can trust the CA "
        "certificates/ca.crt in its data directory.", _bool,
    ),
    Option(
        "peer-auto-tls", "Security", "", "false",
        "Without --peer-cert-file, the same between members. They do not check each other's certificates, so whoever "
        "reaches the port can impersonate a member.", _bool,
    ),
    Option(
        "self-signed-cert-validity", "Security", "YEARS", "1",
        "How long such a certificate is valid. The node renews it 30 days before its expiry.",
        _integer(1, 100), "_years",
    ),
    Option(
        "tls-min-version", "Security", "VERSION", "TLS1.2", "Oldest TLS version that is accepted.",
        _choice("tls1.2", "tls1.3"),
    ),
    Option(
        "cipher-suites", "Security", "NAMES", "none",
        "Accept only these suites of TLS 1.2, such as TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384. Only those with ECDHE and "
        "AES-GCM or ChaCha20 are ever accepted, whatever the list has.", _cipher_suites,
    ),
    Option(
        "peer-tls", "Security", "MODE", "require",
        "For moving a running cluster to TLS or back. accept: accept both kinds of link, dial without TLS. prefer: "
        "accept both, dial with TLS first. require: only TLS.", _choice("accept", "prefer", "require"),
    ),
)  # fmt: skip

_OTHERS: Final = (
    Option(
        "insecure", "Security", "", "false",
        "Listen without TLS on addresses that other machines reach. Whoever reaches the port can read and write "
        "everything.", _bool,
    ),
    Option(
        "auth-token-ttl", "Security", "DURATION", "1h",
        "How long an auth token is valid after its login, or its last use on this node. A plain number is seconds.",
        _token_ttl, "_ms",
    ),
    Option(
        "audit", "Security", "", "false",
        "Log each change that a client makes or is refused, with its user, address and keys. Values are left out.",
        _bool,
    ),
    Option(
        "audit-strict", "Security", "", "false",
        "Refuse writes at this node while its log cannot be written. Without it, lost lines are only counted.", _bool,
    ),
    Option(
        "host-whitelist", "Security", "HOSTS", "none",
        "More names that a request may have in its Host header. IP addresses, localhost, and the names in the "
        "advertised URLs and in the node's certificate are always allowed. * allows any name, and with it DNS "
        "rebinding.", parse_hosts,
    ),
    Option(
        "cors", "Security", "ORIGINS", "none",
        "Web origins whose pages may connect, such as https://ui.example. * allows any.", parse_origins,
    ),
    Option(
        "ui", "Security", "MODE", "on",
        "The web page at /ui of the client URLs. on: it may do what its user may. read-only: the node refuses its "
        "writes. off: there is no page.",
        _choice("on", "read-only", "off"),
    ),
    Option(
        "log-level", "Logging", "LEVEL", "info", "Lowest level that is logged.",
        _choice("debug", "info", "warn", "error"),
    ),
    Option(
        "log-format", "Logging", "FORMAT", "auto",
        "json: one object a line. console: text for people. auto: console on a terminal, else json.",
        _choice("auto", "json", "console"),
    ),
    Option(
        "etcd-metrics", "Logging", "", "false",
        "Also export the metrics that etcd has under etcd's names, so that its alerts and dashboards work.", _bool,
    ),
)  # fmt: skip

OPTIONS: Final[tuple[Option, ...]] = _MEMBER + _CLUSTER + _LIMITS + _BACKUPS + _UPGRADES + _SECURITY + _OTHERS
"""All options, in the order in which the help shows them."""
