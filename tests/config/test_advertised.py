"""URLs that a node advertises and does not serve, and a setting that a runbook makes people repeat."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from coord.config.advertised import unserved_urls
from coord.config.loading import load
from coord.errors import ConfigError
from coord.observe.log import RecordingLog
from coord.server.tls.weak_settings import warn_of_weak_settings

TLS = {"cert-file": "n1.crt", "key-file": "n1.key"}


@pytest.mark.parametrize(
    ("listened", "advertised", "more", "reason"),
    [
        ("https://10.0.0.1:7379", "http://10.0.0.1:7379", TLS, "only TLS"),
        ("http://127.0.0.1:7379,https://10.0.0.1:7379", "http://10.0.0.1:7379", TLS, "only TLS"),
        ("http://10.0.0.1:7379", "https://10.0.0.1:7379", {}, "no certificate"),
        ("https://0.0.0.0:7379", "https://n2.example:7379", TLS, "is not valid for the host n2.example"),
        ("http://10.0.0.1:7379", "http://10.0.0.1:2379", {}, "matches no address"),
        ("http://10.0.0.1:7379", "http://10.0.0.2:7379", {}, "matches no address"),
        ("http://127.0.0.1:7379", "http://n1.example:7379", {}, "matches no address"),
        ("http://[::]:7379", "http://n1:7379", {"initial-advertise-peer-urls": "http://10.0.0.1:7380"}, "listen-peer"),
        ("http://10.0.0.1:7379", "https://10.0.0.1:7379", TLS, ""),
        ("http://10.0.0.1:7379", "http://n1.example:7379", {}, ""),
        ("http://0.0.0.0:7379", "http://10.0.0.1:7379", {}, ""),
        ("http://127.0.0.1:7379", "http://localhost:7379", {}, ""),
    ],
)
def test_a_url_is_served_or_has_a_reason(listened: str, advertised: str, more: dict[str, str], reason: str) -> None:
    flags = {"listen-client-urls": listened, "advertise-client-urls": advertised, "insecure": True, **more}
    reasons = [why for _, why in unserved_urls(load(flags, {}, str), ["10.0.0.1"])]
    assert [reason in why for why in reasons] == [True] * bool(reason)


def test_a_node_warns_at_its_start() -> None:
    log = RecordingLog()

    async def start() -> None:
        with trio.move_on_after(1):
            await warn_of_weak_settings(load({"advertise-client-urls": "http://127.0.0.1:1"}, {}, str), tuple, log)

    trio.run(start, clock=MockClock(autojump_threshold=0))
    assert [line["url"] for line in log.of("config.url.unserved")] == ["http://127.0.0.1:1"]


def test_the_error_names_the_line_of_a_repeated_setting() -> None:
    with pytest.raises(ConfigError, match=r"not valid TOML: .*at line 3"):
        load({"config-file": "coord.toml"}, {}, lambda _: 'name = "a"\n# name = "b"\nname = "c"\n')
