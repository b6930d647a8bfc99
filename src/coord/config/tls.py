"""Which settings of TLS go together."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from coord.config.serve import ServeConfig


def check_tls(config: ServeConfig) -> Iterator[tuple[str, str]]:
    """Yield `(option, what is allowed)` for settings of TLS that do not go together."""
    has_tls = any(url.is_tls for url in config.listen_client_urls)
    has_files = bool(config.cert_file and config.key_file)
    if has_tls and not has_files and not config.has_own_client_certificate:
        yield "listen-client-urls", "https:// needs --cert-file and --key-file, which `coord cert` makes, or --auto-tls"
    if bool(config.cert_file) != bool(config.key_file):
        yield "cert-file", "a certificate needs its key: give both --cert-file and --key-file"
    files = (config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file)
    if any(files) and not all(files):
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
    yield from _check_authorities(config)


def _check_authorities(config: ServeConfig) -> Iterator[tuple[str, str]]:
    """Without an authority, nobody is asked for a certificate. These settings would then keep nobody out."""
    for option, is_set in (
        ("client-cert-auth", config.client_cert_auth),
        ("client-cert-allowed-hostname", config.client_cert_allowed_hostname),
        ("client-crl-file", config.client_crl_file),
    ):
        if is_set and not config.trusted_ca_file:
            yield option, "it needs --trusted-ca-file, the authority that signs the certificates of clients"
    for option, is_set in (
        ("peer-cert-allowed-cn", config.peer_cert_allowed_cn),
        ("peer-cert-allowed-hostname", config.peer_cert_allowed_hostname),
        ("peer-crl-file", config.peer_crl_file),
    ):
        if is_set and not config.peer_trusted_ca_file:
            yield option, "it needs --peer-trusted-ca-file, the authority that signs the certificates of members"
