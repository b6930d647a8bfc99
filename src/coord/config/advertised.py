"""Finds URLs that a node advertises but does not appear to serve.

Such a URL is not an error, because a proxy or NAT may forward it to the node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from coord.config.addresses import Url, is_certified
from coord.config.serve import ServeConfig


def unserved_urls(config: ServeConfig, certified: Collection[str] | None) -> Iterator[tuple[Url, str]]:
    """Yield each advertised URL that the node does not appear to serve, with the reason.

    `certified` are the host names in the certificate that the node shows to clients, or None if they are unknown.
    """
    for url in config.advertise_client_urls:
        listeners = _listeners(url, config.listen_client_urls)
        if not listeners:
            yield (
                url,
                "the node advertises this URL but does not listen on it: it matches no address in listen-client-urls",
            )
        elif not url.is_tls and all(one.is_tls for one in listeners):
            yield url, "the node accepts only TLS at this address: use https:// in advertise-client-urls"
        elif url.is_tls and not (config.cert_file or config.has_own_client_certificate):
            yield (
                url,
                "the URL has https://, but the node has no certificate: set cert-file and key-file, or advertise "
                "http://",
            )
        elif url.is_tls and certified is not None and not is_certified(url.host, certified):
            yield url, f"the certificate in {config.cert_file} is not valid for the host {url.host}"
    for url in config.initial_advertise_peer_urls:
        # Loopback peer URLs are not reported. If one has another port than the listener, it is a local proxy that
        # injects link failures, as in `coord dev`.
        if not url.is_loopback and not _listeners(url, config.listen_peer_urls):
            yield (
                url,
                "the node advertises this URL but does not listen on it: it matches no address in listen-peer-urls",
            )


def _listeners(url: Url, listening: Sequence[Url]) -> list[Url]:
    return [
        one for one in listening if one.path == url.path and one.port in (url.port, 0) and _may_be_same_host(url, one)
    ]


def _may_be_same_host(url: Url, listener: Url) -> bool:
    if listener.is_unspecified or url.host == listener.host:
        return True
    if "localhost" in (url.host, listener.host):
        return url.is_loopback and listener.is_loopback
    # Host names are not resolved here, so assume that an advertised name may lead to any listener, except to one on a
    # loopback address, which other machines cannot reach.
    return not url.is_bindable and not listener.is_loopback
