"""Parses the URLs of members, and the comma-separated lists of URLs, hosts and origins that options take."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address
from urllib.parse import urlsplit

from attrs import evolve, field, frozen


@frozen
class Url:
    """Where a member listens or is reached.

    `str()` gives `http://host:port`, or `https://` with TLS: the form kept in the cluster's state. Port 0 lets the
    system choose one.
    """

    host: str
    port: int
    is_tls: bool = False
    given: str = field(default="", eq=False, repr=False)
    """The URL as the user wrote it, or its normal form if it had the scheme `ws`, `wss` or none. It is kept because
    tools search the member list for exactly the text that they passed."""
    path: str = ""
    """The path of the socket file if this is a Unix socket URL. `host` is then `localhost`, and `port` is 0."""

    def __str__(self) -> str:
        if self.path:
            return f"{'unixs' if self.is_tls else 'unix'}://{self.path}"
        return f"{'https' if self.is_tls else 'http'}://{self.authority}"

    @property
    def plain(self) -> Url:
        """The URL without TLS. Peer URLs are kept like this, so that turning TLS on or off changes no identity."""
        return evolve(self, is_tls=False)

    @property
    def authority(self) -> str:
        """`host:port`, with brackets around an IPv6 address."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """True if the URL's host is `localhost` or a loopback address, which only this machine can reach."""
        address = _address(self.host)
        return self.host == "localhost" if address is None else address.is_loopback

    @property
    def is_unspecified(self) -> bool:
        """True for `0.0.0.0` and `::`, which can be listened on but not dialed."""
        address = _address(self.host)
        return address is not None and address.is_unspecified

    @property
    def is_bindable(self) -> bool:
        """True if the URL's host is `localhost` or an IP address, so that listening on it needs no DNS lookup."""
        return self.host == "localhost" or _address(self.host) is not None


def _address(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host)
    except ValueError:
        return None


def is_certified(host: str, names: Iterable[str]) -> bool:
    """Return whether one of a certificate's `names` matches `host`. A wildcard `*.` matches exactly one DNS label."""
    if (address := _address(host)) is not None:
        return address in map(_address, names)
    host = host.lower().removesuffix(".")
    _, dot, parent = host.partition(".")
    return any(name == host or (dot and name == f"*.{parent}") for name in names)


def parse_url(text: str) -> Url:
    """Parse `http://host:port`, `https://host:port` or `host:port`. The schemes `ws` and `wss` are accepted too.

    Raises ValueError saying what is allowed.
    """
    allowed = "URLs such as http://10.0.0.1:7379 or http://[::1]:7379"
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        host = parts.hostname
        port = parts.port
    except ValueError:
        raise ValueError(allowed) from None
    beyond = parts.path.strip("/") or parts.query or parts.fragment or "@" in parts.netloc
    if parts.scheme not in ("http", "ws", "https", "wss") or not host or port is None or beyond:
        raise ValueError(allowed)
    url = Url(host, port, parts.scheme in ("https", "wss"))
    return evolve(url, given=text if text.startswith(("http://", "https://")) else str(url))


def parse_client_url(text: str) -> Url:
    """Parse a URL like `parse_url`, but also accept the Unix sockets `unix://PATH` and `unixs://PATH`.

    As in etcd, `unix://a:1` means the socket file named `a:1`.
    """
    scheme, _, rest = text.partition(":")
    if scheme not in ("unix", "unixs") or not rest.startswith("/"):
        return parse_url(text)
    if not (path := rest.removeprefix("//")) or not path.isprintable():
        raise ValueError("URLs such as unix:///run/coord/client.sock")
    return Url("localhost", 0, scheme == "unixs", text, path)


def parse_client_urls(text: str) -> tuple[Url, ...]:
    """Parse a comma-separated list of URLs like `parse_urls`, but also accept Unix sockets."""
    return parse_urls(text, parse_client_url)


def parse_urls(text: str, parse: Callable[[str], Url] = parse_url) -> tuple[Url, ...]:
    """Parse a comma-separated list of URLs. Raises ValueError if the list is empty or has a duplicate."""
    urls = tuple(parse(item.strip()) for item in text.split(","))
    if len(set(urls)) != len(urls):
        raise ValueError("a list of URLs without duplicates")
    return urls


def parse_optional_urls(text: str) -> tuple[Url, ...]:
    """Parse a list of URLs like `parse_client_urls`, but return an empty tuple for an empty text."""
    return parse_client_urls(text) if text else ()


def parse_peer_urls(text: str) -> tuple[Url, ...]:
    """Parse a list of peer URLs and normalize them to `http://`, so that TLS does not affect a member's identity."""
    return tuple(url.plain for url in parse_urls(text))


def parse_cluster(text: str) -> tuple[tuple[str, tuple[Url, ...]], ...]:
    """Return `(name, urls)` of each member of `n1=URL,n2=URL`.

    A member with several URLs is named several times. Raises ValueError.
    """
    members: dict[str, list[Url]] = {}
    for item in text.split(","):
        name, equals, url = item.strip().partition("=")
        if not name or not equals:
            raise ValueError("a list such as n1=http://10.0.0.1:7380,n2=http://10.0.0.2:7380")
        members.setdefault(name, []).append(parse_url(url).plain)
    return tuple((name, tuple(urls)) for name, urls in members.items())


def parse_hosts(text: str) -> tuple[str, ...]:
    """Return the lower-case host names of a comma-separated list; `*` stands for any. Raises ValueError."""
    hosts = tuple(item.strip().lower() for item in text.split(",") if item.strip())
    for host in hosts:
        if any(character in host for character in "/@ ") or (":" in host and _address(host) is None):
            raise ValueError("host names without scheme and port, comma-separated, or *")
    return hosts


def parse_origins(text: str) -> tuple[str, ...]:
    """Return the lower-case web origins of a comma-separated list; `*` stands for any. Raises ValueError."""
    origins = tuple(item.strip().lower() for item in text.split(",") if item.strip())
    for origin in origins:
        scheme, separator, rest = origin.partition("://")
        if origin != "*" and (scheme not in ("http", "https") or not separator or not rest or "/" in rest):
            raise ValueError("origins such as https://ui.example:8443, comma-separated, or *")
    return origins
