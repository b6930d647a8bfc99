"""What becomes of each flag of etcd 3.4 to 3.7: it is translated, accepted without effect, or refused."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from attrs import frozen

from coord.config.quantities import duration_ms

EXPERIMENTAL: Final = "experimental-"
"""Many of etcd's flags have this prefix in some releases. A flag means the same with and without it."""
_GO_INTEGER: Final = re.compile(r"[+-]?0(?:[xX][0-9a-fA-F]{1,16}|(?P<octal>[0-7]{1,22}))")
_PROGRESS_INTERVAL_MS_MIN: Final = 100


def boolean(text: str) -> str:
    """Normalize any spelling of a boolean in Go or YAML to `true` or `false`. Raises `ValueError` for other texts."""
    if text.lower() in ("1", "t", "true", "y", "yes", "on"):
        return "true"
    if text.lower() in ("0", "f", "false", "n", "no", "off"):
        return "false"
    raise ValueError("true or false")


def _integer(text: str) -> str:
    found = _GO_INTEGER.fullmatch(text)
    return text.removeprefix("+") if found is None else str(int(text, 8 if found["octal"] else 16))


def _integer_or_default(text: str) -> str:
    return "" if _integer(text) == "0" else _integer(text)


def _duration(text: str) -> str:
    if text != "0" and text.isdigit():
        raise ValueError("a duration with a unit, such as 5s")
    return text


def _progress_interval(text: str) -> str:
    interval_ms = duration_ms(_duration(text), plain_ms=1)
    return f"{max(interval_ms, _PROGRESS_INTERVAL_MS_MIN)}ms" if interval_ms else ""


def _log_level(text: str) -> str:
    return {"warning": "warn", "dpanic": "error", "panic": "error", "fatal": "error"}.get(text.lower(), text)


def _list(text: str) -> str:
    return ",".join(dict.fromkeys(filter(None, map(str.strip, text.split(",")))))


def _each(names: str, convert: Callable[[str], str]) -> dict[str, Callable[[str], str]]:
    return dict.fromkeys(names.split(), convert)


SAME: Final = {
    **_each(
        "name data-dir initial-cluster-token initial-cluster-state auto-compaction-mode auto-compaction-retention "
        "cert-file key-file trusted-ca-file client-crl-file peer-cert-file peer-key-file peer-client-cert-file "
        "peer-client-key-file peer-trusted-ca-file peer-crl-file tls-min-version log-format feature-gates",
        str,
    ),
    **_each(
        "listen-client-urls advertise-client-urls listen-peer-urls initial-advertise-peer-urls listen-metrics-urls "
        "initial-cluster client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname cipher-suites "
        "cors host-whitelist",
        _list,
    ),
    **_each("client-cert-auth peer-client-cert-auth auto-tls peer-auto-tls", boolean),
    **_each("heartbeat-interval election-timeout quota-backend-bytes max-txn-ops max-request-bytes", _integer),
    **_each("snapshot-count self-signed-cert-validity auth-token-ttl", _integer_or_default),
    "corrupt-check-time": _duration,
    "watch-progress-notify-interval": _progress_interval,
    "log-level": _log_level,
}
"""etcd's flags that `coord serve` has under the same name, each with the function that converts its value. If the
function returns an empty string, the default applies."""
DURATIONS: Final = ("corrupt-check-time", "watch-progress-notify-interval")
"""The duration flags for which a bare number in etcd's YAML file means nanoseconds."""

TRANSLATED: Final = {
    "config-file": "reads etcd's YAML file. As in etcd, other etcd flags and environment variables are then ignored",
    "listen-client-http-urls": "added to --listen-client-urls, because each client URL serves both gRPC and HTTP",
    "force-new-cluster": "does what 'coord recover' does before the node starts, and drops the other members. If the "
    "flag is left in place, it takes effect only once",
    "debug": "--log-level=debug",
    "auth-token": "the `ttl` option of `jwt` sets --auth-token-ttl. coord always issues its own tokens, which are "
    "valid on every member, so `jwt` without `priv-key` is refused",
}
"""etcd's flags that `coord serve` supports in another form, each with a description of its equivalent."""

_WITHOUT_EFFECT: Final = {
    "coord manages its log and its store itself, in --data-dir, and always syncs writes to disk": (
        "wal-dir max-wals max-snapshots snapshot-catchup-entries snapshot-catch-up-entries backend-batch-interval "
        "backend-batch-limit backend-bbolt-freelist-type bootstrap-defrag-threshold-megabytes compaction-batch-limit "
        "compaction-sleep-interval memory-mlock txn-mode-write-with-shared-buffer stop-grpc-service-on-defrag "
        "unsafe-no-fsync"
    ),
    "these safeguards are always enabled in coord": (
        "pre-vote strict-reconfig-check initial-corrupt-check compact-hash-check-enabled compact-hash-check-time "
        "enable-lease-checkpoint enable-lease-checkpoint-persist"
    ),
    "coord has its own limits and timers": (
        "initial-election-tick-advance max-learners max-concurrent-streams grpc-keepalive-min-time "
        "grpc-keepalive-interval grpc-keepalive-timeout raft-read-timeout raft-write-timeout socket-reuse-port "
        "socket-reuse-address bcrypt-cost downgrade-check-time next-cluster-version-compatible"
    ),
    "the JSON gateway is always enabled, follows the same rules as gRPC, and needs no certificate of its own": (
        "enable-grpc-gateway client-cert-file client-key-file"
    ),
    "TLS 1.3 is always offered": "tls-max-version",
    "a member's certificate must be valid for the host of its peer URL, whatever address it connects from": (
        "peer-skip-client-san-verification"
    ),
    "the log goes to standard error": (
        "logger log-outputs log-output log-package-levels enable-log-rotation log-rotation-config-json "
        "warning-apply-duration warning-unary-request-duration"
    ),
    "coord exports all its metrics, and has no profiler or tracing": (
        "metrics enable-pprof enable-distributed-tracing distributed-tracing-address distributed-tracing-service-name "
        "distributed-tracing-instance-id distributed-tracing-sampling-rate"
    ),
    "coord does not serve etcd's API v2": (
        "enable-v2 enable-v2v3 v2-deprecation proxy-failure-wait proxy-refresh-interval proxy-dial-timeout "
        "proxy-write-timeout proxy-read-timeout"
    ),
    "these flags only configure cluster discovery, which coord does not support": (
        "discovery-fallback discovery-proxy discovery-srv-name discovery-dial-timeout discovery-request-timeout "
        "discovery-keepalive-time discovery-keepalive-timeout discovery-insecure-transport "
        "discovery-insecure-skip-tls-verify discovery-cert discovery-key discovery-cacert discovery-user "
        "discovery-password"
    ),
}
_IGNORED_BY_ETCD: Final = (
    "cluster-active-size cluster-remove-delay cluster-sync-interval config force max-result-buffer max-retry-attempts "
    "peer-heartbeat-interval peer-election-timeout retry-interval snapshot v vv test.coverprofile test.outputdir"
)
WITHOUT_EFFECT: Final = {
    name: why
    for why, names in (*_WITHOUT_EFFECT.items(), ("etcd ignores them too", _IGNORED_BY_ETCD))
    for name in names.split()
}
"""etcd's flags that are accepted but ignored, each with the reason why it has no effect in coord."""


@frozen
class Refusal:
    """Describes an etcd flag that coord refuses: `why` it cannot be ignored, and the `harmless` values that pass."""

    why: str
    harmless: tuple[str, ...] = ()


_NO_DISCOVERY: Final = Refusal(
    "coord does not support discovery, so this node would create a separate cluster: list all members in "
    "--initial-cluster"
)
REFUSED: Final = {
    "proxy": Refusal(
        "coord has no proxy mode, so this node would store data of its own: give clients the URLs of the members",
        ("off", "false"),
    ),
    "allowed-cn": Refusal(
        "coord does not check the common names in client certificates, so it would accept every certificate that the "
        "CA has signed: use allowed-hostname in client-transport-security, or users and roles"
    ),
    **dict.fromkeys(("discovery", "discovery-srv", "discovery-token", "discovery-endpoints"), _NO_DISCOVERY),
}

SWITCHES: Final = frozenset(
    (
        "client-cert-auth peer-client-cert-auth auto-tls peer-auto-tls debug force-new-cluster memory-mlock "
        "txn-mode-write-with-shared-buffer stop-grpc-service-on-defrag unsafe-no-fsync pre-vote strict-reconfig-check "
        "initial-corrupt-check compact-hash-check-enabled enable-lease-checkpoint enable-lease-checkpoint-persist "
        "initial-election-tick-advance socket-reuse-port socket-reuse-address next-cluster-version-compatible "
        "enable-grpc-gateway peer-skip-client-san-verification enable-log-rotation enable-pprof "
        "enable-distributed-tracing enable-v2 discovery-insecure-transport discovery-insecure-skip-tls-verify "
        f"{_IGNORED_BY_ETCD}"
    ).split()
)
"""etcd's boolean flags, which are true when they are given without a value. An explicit value must follow an equals
sign, as in `--auto-tls=false`."""
NAMES: Final = frozenset((*SAME, *TRANSLATED, *WITHOUT_EFFECT, *REFUSED))
