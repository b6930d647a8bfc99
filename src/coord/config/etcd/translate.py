"""Translates the settings of etcd into those of `coord serve`, with etcd's defaults."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from attrs import evolve

from coord.config.addresses import Url, parse_client_url, parse_client_urls, parse_cluster, parse_url, parse_urls
from coord.config.etcd.data_directory import has_member
from coord.config.etcd.flags import REFUSED, SAME, SWITCHES, WITHOUT_EFFECT, boolean
from coord.config.etcd.sources import OWN_OPTIONS, Given, gather
from coord.config.loading import Setting, config_of, unrecognized_variables
from coord.config.parse import TooHighError
from coord.config.serve import OPTIONS, ServeConfig
from coord.errors import ConfigError
from coord.text.printable import join_lines

DEFAULTS: Final = {
    "name": "default",
    "listen-client-urls": "http://localhost:2379",
    "listen-peer-urls": "http://localhost:2380",
    "auth-token-ttl": "300",
    "host-whitelist": "*",
    "insecure": "true",
    "etcd-metrics": "true",
    # The web UI is read-only by default, because someone who just replaces etcd with coord does not expect a web page
    # that can edit the data.
    "ui": "read-only",
}
"""The defaults that `coord etcd` uses instead of those of `coord serve`, in order to behave like etcd."""
_PEER_TLS: Final = tuple(name for name in SAME if name.startswith("peer-"))
_TIMERS: Final = "heartbeat-interval", "election-timeout"
_ADVERTISED: Final = "initial-advertise-peer-urls"

Settings = dict[str, Setting]


def load_etcd(
    flags: Given, environ: Mapping[str, str], read_file: Callable[[str], str]
) -> tuple[ServeConfig, list[str]]:
    """Return the validated configuration, and warnings about settings that were overridden. Raises `ConfigError`."""
    given = gather(flags, environ, read_file)
    settings = {name: _default(text) for name, text in DEFAULTS.items()}
    for name, option in OWN_OPTIONS.items():
        if text := environ.get(option.variable, "").strip():
            settings[name] = Setting(text, "environment", f"from {option.variable}")
    settings |= _converted(given)
    _translate_others(settings)
    ignored = [*given.ignored, *_lower_to_bounds(settings)]
    is_forced = settings.pop("force-new-cluster", _default("")).text == "true"
    settings.setdefault("data-dir", _default(f"{settings['name'].text}.etcd"))
    is_restart = has_member(settings["data-dir"].text)
    unused = [name for name in given.settings if name in WITHOUT_EFFECT or name in ("feature-gates", "auth-token")]
    # The functions that adjust the TLS and URL settings raise `ValueError` for an invalid URL. Ignore that here,
    # because `config_of` then reports the URL together with where it was set.
    with suppress(ValueError):
        unused += _choose_peer_tls(settings)
        _advertise(settings)
        _agree_with_initial_cluster(settings, is_restart=is_restart)
    config = config_of(
        settings,
        unrecognized=(*given.unrecognized, *unrecognized_variables(environ, OWN_OPTIONS.values())),
        etcd_variables=tuple(given.unread_variables),
        without_effect=tuple(sorted(given.written[name] for name in unused)),
        is_restart=is_restart,
        is_etcd=True,
        force_new_cluster=is_forced,
        etcd_wal_dir=given.settings.get("wal-dir", _default("")).text,
    )
    return config, ignored


def _lower_to_bounds(settings: Settings) -> list[str]:
    """Lower each of etcd's settings that is above coord's bound, and return a warning for each.

    A higher value is not an error, because etcd starts with it.
    """
    warnings = []
    for option in OPTIONS:
        # etcd bounds the two timers as coord does.
        if option.name in SAME and option.name not in _TIMERS and (given := settings.get(option.name)):
            try:
                option.parse(given.text)
            except TooHighError as error:
                settings[option.name] = evolve(given, text=error.bound)
                warnings.append(f"--{option.name} is {given.text}, but is lowered to {error.bound}, coord's highest")
            except ValueError:
                pass  # `config_of` reports it, together with where it was set
    return warnings


def _default(text: str) -> Setting:
    return Setting(text, "default", "by default")


def _converted(given: Given) -> Settings:
    """Convert the settings that have an effect to the syntax of `coord serve`.

    Raises one `ConfigError` that lists all invalid and refused settings.
    """
    settings = Settings()
    problems = []
    for name, setting in given.settings.items():
        text = setting.text if name == "data-dir" else setting.text.strip()
        if not text or name in WITHOUT_EFFECT:
            continue
        try:
            text = SAME.get(name, boolean if name in SWITCHES else str)(text)
        except ValueError as error:
            problems.append(f"--{name} is {setting}; expected {error}")
            continue
        if name in REFUSED and text.lower() not in REFUSED[name].harmless:
            problems.append(f"--{name} ({setting.place}) is refused: {REFUSED[name].why}")
        elif text and name not in REFUSED:
            settings[name] = evolve(setting, text=text)
    if problems:
        raise ConfigError(join_lines(problems))
    return settings


def _translate_others(settings: Settings) -> None:
    """Replace etcd's flags that have no namesake in `coord serve`, such as `--debug`, by their equivalents."""
    if more := settings.pop("listen-client-http-urls", None):
        urls = settings["listen-client-urls"]
        settings.setdefault("advertise-client-urls", urls)
        place = f"{urls.place}, with --listen-client-http-urls"
        settings["listen-client-urls"] = Setting(f"{urls.text},{more.text}", more.kind, place)
    if (debug := settings.pop("debug", None)) and debug.text == "true":
        settings["log-level"] = evolve(debug, text="debug")
    if token := settings.pop("auth-token", None):
        kind, *items = token.text.split(",")
        options = dict(item.partition("=")[::2] for item in items)
        if kind != "simple" and (kind != "jwt" or "priv-key" not in options):
            raise ConfigError(
                f"--auth-token ({token.place}) is refused: coord accepts only tokens that it issued itself, so the "
                "value must be simple, or jwt with priv-key"
            )
        if "ttl" in options:
            settings["auth-token-ttl"] = evolve(token, text=options["ttl"])


def _choose_peer_tls(settings: Settings) -> list[str]:
    """Choose the TLS mode between members from the schemes of the peer URLs, as etcd does, unless `--peer-tls` is set.

    In etcd, giving certificates does not turn TLS on. So if all peer URLs are `http://`, remove the peer TLS flags from
    `settings`, and return their names so that they can be reported as unused.
    """
    listening = [url.is_tls for url in parse_urls(settings["listen-peer-urls"].text)]
    dialed = (settings[name].text.lower() for name in (_ADVERTISED, "initial-cluster") if name in settings)
    if "peer-tls" in settings or all(listening):
        return []
    if any(listening) or any("https://" in text for text in dialed):
        if "peer-cert-file" not in settings and settings.get("peer-auto-tls", _default("")).text != "true":
            raise ConfigError("peer URLs with https:// need --peer-cert-file and --peer-key-file, or --peer-auto-tls")
        settings["peer-tls"] = _default("prefer")
        return []
    return [name for name in _PEER_TLS if settings.pop(name, _default("false")).text != "false"]


def _advertise(settings: Settings) -> None:
    """Fill in missing advertised URLs, and replace wildcard hosts such as `0.0.0.0` in them by `localhost`.

    etcd accepts a wildcard in an advertised URL, and dialing it reaches the dialer's own machine.
    """
    if cluster := settings.get("initial-cluster"):
        items = [item.partition("=")[::2] for item in cluster.text.split(",")]
        settings["initial-cluster"] = evolve(cluster, text=",".join(f"{name}={_dialable(url)}" for name, url in items))
        if own := [url for name, url in items if name == settings["name"].text]:
            settings.setdefault(_ADVERTISED, evolve(cluster, text=",".join(own), kind="default"))
    for advertised, listened in (("advertise-client-urls", "listen-client-urls"), (_ADVERTISED, "listen-peer-urls")):
        if advertised not in settings:
            # Default to the listen URLs, and prefer those that are not loopback. k3s needs this: it passes its
            # advertised peer URL only at the first start, and listens on both that address and a loopback address.
            urls = parse_client_urls(settings[listened].text)
            urls = tuple(url for url in urls if not url.path) or urls
            settings[advertised] = _default(_joined([url for url in urls if not url.is_loopback] or urls))
        texts = dict.fromkeys(map(_dialable, settings[advertised].text.split(",")))
        settings[advertised] = evolve(settings[advertised], text=",".join(texts))


def _dialable(text: str) -> str:
    url = parse_client_url(text)
    return str(evolve(url, host="localhost")) if url.is_unspecified else text


def _agree_with_initial_cluster(settings: Settings, *, is_restart: bool) -> None:
    """Make this member's URLs in `--initial-cluster` equal its advertised peer URLs where etcd accepts a difference.

    etcd compares the two flags by resolved addresses, and only at the first start. `coord serve` always requires the
    same URLs in both.
    """
    if (cluster := settings.get("initial-cluster")) is None:
        return
    name = settings["name"].text
    advertised = settings[_ADVERTISED]
    urls = {url.plain for url in parse_urls(advertised.text)}
    own = {url.plain for url in dict(parse_cluster(cluster.text)).get(name, ())}
    if own == urls:
        return
    items = [item.partition("=")[::2] for item in cluster.text.split(",")]
    if own and _are_among(own, urls) and _are_among(urls, own):
        settings[_ADVERTISED] = evolve(advertised, text=",".join(url for member, url in items if member == name))
    elif is_restart:
        others = [(member, url) for member, url in items if member != name and parse_url(url).plain not in urls]
        items = [*others, *((name, url) for url in advertised.text.split(","))]
        settings["initial-cluster"] = evolve(cluster, text=",".join(map("=".join, items)))


def _are_among(urls: Iterable[Url], others: Iterable[Url]) -> bool:
    addresses = {address for other in others for address in _addresses(other)}
    return all(addresses & _addresses(url) for url in urls)


def _addresses(url: Url) -> set[object]:
    try:
        return {found[4][:2] for found in socket.getaddrinfo(url.host, url.port, type=socket.SOCK_STREAM)}
    except OSError, UnicodeError:
        return {(url.host, url.port)}


def _joined(urls: Iterable[Url]) -> str:
    return ",".join(map(str, urls))
