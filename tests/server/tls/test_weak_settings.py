"""A node reminds its operator of settings that weaken TLS."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

from coord.config import ServeConfig, Url
from coord.observe.log import RecordingLog
from coord.protocol.entries import Member
from coord.server.tls.weak_settings import WARN_INTERVAL_S, warn_of_weak_settings
from tests.integration.certificates import Files


@pytest.fixture(autouse=True)
def no_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """The clock of these tests would jump while a thread reads."""

    async def read_here(read: Callable[[], object]) -> object:
        return read()

    monkeypatch.setattr("coord.server.tls.weak_settings.off_loop", read_here)


def reminders(config: ServeConfig, *hosts: str, hours: float = 0.5) -> list[str]:
    """Return the reminders of a node whose cluster has members on these hosts."""
    log = RecordingLog()
    members = [Member(number, host, (f"https://{host}:7380",), ()) for number, host in enumerate(hosts, 1)]

    async def main() -> None:
        with trio.move_on_after(hours * WARN_INTERVAL_S):
            await warn_of_weak_settings(config, lambda: members, log)

    trio.run(main, clock=MockClock(autojump_threshold=0))
    return [line["reason"] for line in log.of("tls.setting.weak")]


def with_certificate(directory: Path, host: str) -> ServeConfig:
    certificate, key = map(str, Files(directory).issue("node", host))
    return ServeConfig(cert_file=certificate, key_file=key, peer_cert_file=certificate, peer_key_file=key)


def test_an_unfinished_migration_is_checked_every_hour(tmp_path: Path) -> None:
    config = with_certificate(tmp_path, "n1.example")
    assert reminders(config) == reminders(ServeConfig()) == []
    for setting in ("accept", "prefer"):
        reasons = reminders(evolve(config, peer_tls=setting), hours=2.5)
        assert [f"--peer-tls={setting}" in reason for reason in reasons] == [True] * 3
    (reason,) = reminders(evolve(config, listen_client_urls=(Url("n1.example", 7379),)))
    assert reason.startswith("http://n1.example:7379 also accepts clients without TLS")


def test_a_wildcard_is_logged_if_it_matches_several_members(tmp_path: Path) -> None:
    config = with_certificate(tmp_path, "*.one.example")
    assert reminders(config, "n1.one.example", "n2.other.example") == []
    (reason,) = reminders(config, "n1.one.example", "n2.one.example")
    assert reason.startswith("a certificate for *.one.example is valid for several members")
