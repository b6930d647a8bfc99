"""What `coord renumber` checks and writes, and where `coord init` lets a node listen. No node runs here."""

from __future__ import annotations

import socket
import tomllib
from contextlib import nullcontext
from ipaddress import IPv4Interface
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import evolve

from bench.launcher import free_port
from coord.cli.commands.hosts import setup
from coord.cli.commands.nodes.serve import make_certificate
from coord.cli.main import main
from coord.command_base.errors import CommandError, NotYetError
from coord.config import load, read_file
from coord.errors import FailedPrecondition, Unavailable
from coord.hosts.setup import checks, exchange
from coord.hosts.setup.layout import Layout
from coord.hosts.setup.progress import Progress, Stage
from coord.hosts.setup.renumber import Renumbering, moved_urls
from coord.hosts.setup.steps import Setup
from coord.hosts.setup.systemd import Systemd
from coord.node.peers.clone_check import unheard_warning
from coord.protocol.entries import Member
from coord.server.tls.self_signed import SelfSignedCertificate
from coord.transport.tls.certificate import read_certificate

Capture = pytest.CaptureFixture[str]
NAMES = {"here.test": "192.0.2.5", "outside.test": "203.0.113.5", "next.test": "192.0.2.6"}


@pytest.fixture(autouse=True)
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A host at 192.0.2.5/24, whose commands end before they start a node."""
    monkeypatch.setattr(setup, "SYSTEMD", Systemd(tmp_path))
    monkeypatch.setattr(checks, "_interfaces", lambda: [IPv4Interface("192.0.2.5/24")])
    monkeypatch.setattr(checks, "is_local", lambda address: address.startswith(("127.", "192.0.2.5")))
    monkeypatch.setattr(socket, "getaddrinfo", lambda name, port, **_: [(2, 1, 6, "", (NAMES.get(name, name), port))])
    monkeypatch.setattr("coord.hosts.setup.steps.run_beside", lambda *_, **__: None)
    monkeypatch.setattr(Setup, "start", lambda *_: None)
    monkeypatch.setattr(Renumbering, "start", lambda *_: None)
    monkeypatch.setattr("coord.hosts.setup.copies._certificate_at", lambda _: b"")
    monkeypatch.chdir(tmp_path)


def init(address: str = "127.0.0.1") -> tuple[int, int]:
    ports = free_port(), free_port()
    assert main(["init", "--dir=.", f"--address={address}", f"--port={ports[0]}", f"--peer-port={ports[1]}"]) == 0
    Progress("init", Stage.DONE).save(Path("setup.json"))
    Path("data/wal").mkdir(parents=True)
    return ports


def read(name: str = "coord.toml") -> dict[str, Any]:
    return tomllib.loads(Path(name).read_text())


@pytest.mark.parametrize(("address", "is_nat"), [("here.test", False), ("outside.test", True), ("203.0.113.5", True)])
def test_a_name_or_nat_is_advertised_and_the_node_listens_everywhere(
    address: str, is_nat: bool, capsys: Capture
) -> None:
    port, peer_port = init(address)
    assert ("If the address is a typo" in capsys.readouterr().err) == is_nat
    assert read()["listen-client-urls"] == [f"https://0.0.0.0:{port}"]
    assert read()["listen-peer-urls"] == [f"https://0.0.0.0:{peer_port}"]
    assert read()["initial-advertise-peer-urls"] == [f"https://{address}:{peer_port}"]
    assert read("client.toml")["endpoints"] == [f"https://127.0.0.1:{port}", f"https://{address}:{port}"]
    certificate = SelfSignedCertificate(load({"config-file": "coord.toml"}, {}, read_file), make_certificate)
    certificate.prepare()
    assert read_certificate(*certificate.files).hosts >= {address, "127.0.0.1"}


@pytest.mark.parametrize("address", ["192.0.2.6", "next.test"])
def test_another_host_of_the_subnet_is_a_typo(address: str, capsys: Capture) -> None:
    assert main(["init", "--dir=.", f"--address={address}"])
    assert "192.0.2.6 is not an address of this host" in capsys.readouterr().err
    assert not Path("coord.toml").exists()


def test_only_the_addresses_change_and_a_repetition_changes_nothing() -> None:
    port, peer_port = init()
    with Path("coord.toml").open("a") as file:
        file.write(f'listen-metrics-urls = "http://127.0.0.1:{free_port()}"  # mine\n')
    before = Path("coord.toml").read_text()
    for _ in range(2):
        assert main(["renumber", "--dir=.", "--address=127.0.0.9", "--member=127.0.0.8", "--member=[::1]:1"]) == 0
        assert Path("coord.toml").read_text().replace('["http://', '"http://').replace('"]  #', '"  #') == (
            before.replace("127.0.0.1", "127.0.0.9")
        )
        assert read("client.toml")["endpoints"] == [f"https://127.0.0.9:{port}"]
        assert Path("client.toml").stat().st_mode & 0o077 == 0
        seeds = load({"config-file": "coord.toml"}, {}, read_file).host_files.read_seeds()
        assert seeds == (f"http://127.0.0.8:{peer_port}", "http://[::1]:1")


def test_a_name_of_the_last_release_stays_and_loses_its_ip_address() -> None:
    port, _ = init("here.test")
    text = Path("coord.toml").read_text().replace(f'0.0.0.0:{port}"', f'0.0.0.0:{port}", "https://127.0.0.1:{port}"')
    Path("coord.toml").write_text(text.replace("0.0.0.0", "192.0.2.99"))
    assert main(["renumber", "--dir=."]) == 0
    assert read()["listen-client-urls"] == [f"https://0.0.0.0:{port}"]
    assert read()["advertise-client-urls"] == [f"https://here.test:{port}"]


def test_a_service_keeps_its_loopback_address() -> None:
    config = load({"listen-client-urls": "http://127.0.0.1:1", "listen-peer-urls": "http://127.0.0.1:2"}, {}, read_file)
    moved = moved_urls(config, "192.0.2.5", "192.0.2.5", is_service=True)
    assert moved["listen-client-urls"] == ["http://192.0.2.5:1", "http://127.0.0.1:1"]


@pytest.mark.parametrize(
    ("fault", "line", "said"),
    [
        ("", "--address=192.0.2.6", "not an address of this host"),
        ("", "--address=0.0.0.0", "which clients cannot connect to"),
        ("", "--member=a/b", "a/b"),
        ("", "--member=" + ",".join(["127.0.0.3"] * 17), "at most 16"),
        ("", "--dir=elsewhere", "has set up a node"),
        ("port", "", "cannot listen on port"),
        ("unfinished", "", "'coord join' has not finished"),
        ("empty", "", "is empty, so this host has no member"),
        ("empty", "", "mount the data disk. Only if the data is lost and the other members are serving"),
        ("port", "", "if it is not needed"),
    ],
)
def test_a_failed_check_changes_nothing(fault: str, line: str, said: str, capsys: Capture) -> None:
    port, _ = init()
    if fault == "unfinished":
        Progress("join", Stage.MEMBER).save(Path("setup.json"))
    if fault == "empty":
        Path("data/wal").rmdir()
    before = read(), read("client.toml")
    with socket.create_server(("127.0.0.9", port if fault == "port" else 0)):
        assert main(["renumber", "--dir=.", "--address=127.0.0.9", *line.split()])
    assert said in capsys.readouterr().err
    assert (read(), read("client.toml")) == before


def finish(
    monkeypatch: pytest.MonkeyPatch, answer: str, row: Member, update: Any = None
) -> tuple[list[str], list[object]]:
    """Return what the command says under systemd, and its updates. The node answers so at /readyz, and has this row."""

    def request(*_: object) -> None:
        if answer:
            raise NotYetError(answer)

    said = []
    updates = []
    listed = SimpleNamespace(members=[row, Member(2, "n2", (), ())], header=SimpleNamespace(member_id=1))
    client = SimpleNamespace(member_list=lambda **_: listed, member_update=lambda *given: updates.append(given))
    client.member_update = update or client.member_update
    monkeypatch.setattr(exchange, "request", request)
    monkeypatch.setattr(Renumbering, "client", lambda *_: nullcontext(client))
    monkeypatch.setattr(Renumbering, "context", lambda _: None)
    config = load({"listen-client-urls": "http://127.0.0.9:1", "listen-peer-urls": "http://127.0.0.9:2"}, {}, read_file)
    Renumbering(Layout.within(Path()), "", config, setup.SYSTEMD, 0.0, print, said.append)._finish()
    return said, updates


OLD = Member(1, "n1", ("https://127.0.0.1:2",), ("http://127.0.0.9:1",), key=b"k")


def test_a_service_is_left_to_wait_for_the_other_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    [said], updates = finish(monkeypatch, "no leader: n1 waits for n2", OLD)
    assert "is waiting for a quorum" in said
    assert "coord renumber --member 127.0.0.9:2" in said
    assert not updates


def test_a_node_that_the_others_do_not_reach_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(CommandError, match="the other members cannot reach n1"):
        finish(monkeypatch, unheard_warning(OLD), OLD)


def test_the_command_ends_with_both_urls_in_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    [said], updates = finish(monkeypatch, "", OLD)
    assert "the cluster has its new address" in said
    assert updates == [(1, ["https://127.0.0.9:2"])]
    assert not finish(monkeypatch, "", evolve(OLD, peer_urls=("https://127.0.0.9:2",)))[1]
    with pytest.raises(CommandError, match="has not published the new client URL"):
        finish(monkeypatch, "", evolve(OLD, client_urls=()))


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (FailedPrecondition("Peer URLs already exists"), "remove it if it is permanently lost"),
        (Unavailable("no leader"), "stop all nodes, and run 'coord recover' only on the one with the newest data"),
    ],
)
def test_a_refused_address_gets_careful_advice(monkeypatch: pytest.MonkeyPatch, error: Exception, advice: str) -> None:
    def refuse(*_: object) -> None:
        raise error

    with pytest.raises(CommandError, match=advice):
        finish(monkeypatch, "no leader: n1 waits for n2", evolve(OLD, key=b""), refuse)


def test_a_host_without_a_key_asks_the_others_before_it_has_a_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []
    monkeypatch.setattr(Renumbering, "_set_peer_urls", lambda *given: asked.append(given))
    with pytest.raises(CommandError, match="gave up"):
        finish(monkeypatch, "no leader: n1 waits for n2", evolve(OLD, key=b""))
    assert asked
