"""Members dial the last known addresses while the name server fails."""

from __future__ import annotations

import json
import socket
import threading
from pathlib import Path
from typing import Any

import pytest
import trio

from coord.disk import RealDisk
from coord.observe.log import RecordingLog
from coord.server.peers import peer_addresses
from coord.server.peers.peer_addresses import PeerAddresses
from coord.store.data_directory import names_in
from coord.transport.resolver import address_of, numeric
from coord.transport.tcp import result_of


class NameServer:
    def __init__(self) -> None:
        self.addresses = ["127.0.0.1"]
        self.answers = threading.Event()
        self.answers.set()

    def look_up(self, host: str, port: int, **_: Any) -> list[Any]:
        self.answers.wait(60)
        if not self.addresses:
            raise socket.gaierror(socket.EAI_AGAIN, "down")
        return [address_of(one, port)[0] for one in self.addresses]


@pytest.fixture(autouse=True)
def dns(monkeypatch: pytest.MonkeyPatch) -> NameServer:
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.look_up)
    for name in ("_LOOKUP_S", "_SAVE_S"):
        monkeypatch.setattr(peer_addresses, name, 60)
    return server


def resolve(addresses: PeerAddresses, host: str = "n2.test") -> list[str]:
    return [numeric(one)[0] for one in trio.run(addresses.resolve, host, 7)]


def test_the_last_answer_outlasts_the_name_server_and_a_restart(dns: NameServer, tmp_path: Path) -> None:
    log = RecordingLog()
    addresses = PeerAddresses(tmp_path, log)
    assert resolve(addresses) == ["127.0.0.1"]
    moved = dns.addresses = ["127.0.0.2", "::1"]
    assert resolve(addresses) == moved
    dns.addresses = []
    assert resolve(addresses) == resolve(PeerAddresses(tmp_path)) == moved
    assert [(one["addresses"], one["reason"]) for one in log.of("peer.lookup.failed")] == [(moved, "down")]
    with pytest.raises(OSError, match="down"):
        resolve(addresses, "n3.test")
    assert names_in(RealDisk(), tmp_path, ignores_others=False) == []


def test_a_late_answer_serves_the_next_dial(dns: NameServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_addresses, "_LOOKUP_S", 0)
    addresses = PeerAddresses(tmp_path)
    resolve(addresses)
    dns.addresses = ["127.0.0.2"]
    for expected in ("127.0.0.1", "127.0.0.2"):
        dns.answers.clear()
        assert resolve(addresses) == [expected]
        dns.answers.set()
        trio.run(result_of, addresses._lookups["n2.test"])
    assert list(tmp_path.iterdir()) == [], "a command writes nothing"


@pytest.mark.parametrize("damage", ["", "[1]", '{"a": 1}', '{"a": [1]}', '{"a": ["\\u0000"]}'])
def test_a_damaged_file_is_replaced_by_the_latest_names(
    damage: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(peer_addresses, "NAMES_MAX", 2)
    (tmp_path / "addresses").write_text(damage)
    addresses = PeerAddresses(tmp_path, RecordingLog())
    for host in "abac":
        resolve(addresses, host)
    assert list(json.loads((tmp_path / "addresses").read_text())) == ["a", "c"]


def test_a_failed_write_is_logged_and_repeated(tmp_path: Path) -> None:
    log = RecordingLog()
    addresses = PeerAddresses(tmp_path / "data", log)
    assert resolve(addresses) == ["127.0.0.1"]
    assert log.of("peer.addresses.unsaved")
    (tmp_path / "data").mkdir()
    resolve(addresses)
    assert (tmp_path / "data/addresses").exists()
