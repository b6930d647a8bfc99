"""Clusters from `coord init` and `coord join`, as real processes (S52)."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
import trustme
from attrs import evolve

import coord
from bench.launcher import free_port, until
from coord.cli.main import main
from coord.client.connection.profile import read_profile
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import CommandError
from coord.config import Url
from coord.errors import ApiError, PermissionDenied
from coord.files.atomic_file import write_atomically
from coord.hosts.certs.files import local_files
from coord.hosts.setup import exchange, membership
from coord.limits import JOIN_FAILURES_FREE
from coord.protocol.access.invites import Token, parse_token
from coord.transport.tls.context import ServerTls, Tls

pytestmark = pytest.mark.slow
WAIT_S = 120
SOURCES = (f"127.0.9.{number}" for number in count(1))
"""Wrong tokens are counted by address."""
PEER_PORTS = defaultdict(free_port)
"""A claim fits only the peer URL that it first came with."""
Capture = pytest.CaptureFixture[str]


class Host:
    def __init__(self, place: Path) -> None:
        place.mkdir()
        self.place = place
        self.dir = place / "etc/coord"
        self.port = free_port()
        self.peer_port = free_port()
        self.profile = self.dir / "client.toml"
        self.url = Url("127.0.0.1", self.port, is_tls=True)
        self.flags = [
            f"--dir={self.dir}",
            "--address=127.0.0.1",
            f"--port={self.port}",
            f"--peer-port={self.peer_port}",
        ]
        self.process: subprocess.Popen[bytes] | None = None

    def spawn(self, *words: str, typed: str = "") -> None:
        with (self.place / "out").open("w") as out, (self.place / "log").open("w") as log:
            command = [sys.executable, *words]
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, stderr=log, process_group=0)
        with self.process.stdin as stdin:
            stdin.write(typed.encode())

    def start(self, *words: str, typed: str = "") -> None:
        self.spawn("-m", "coord", *words, *self.flags, typed=typed)

    @property
    def log(self) -> str:
        return (self.place / "log").read_text()

    def wait_for(self, *texts: str) -> None:
        """Wait until the log has any of the texts."""

        def is_logged() -> bool:
            return any(text in self.log for text in texts)

        with suppress(AssertionError):
            until(lambda: is_logged() or self.process.poll() is not None, WAIT_S)
        assert is_logged(), self.log[-3000:]

    def tokens(self) -> list[str]:
        self.wait_for("Run one of these", "The commands below are for")  # the latter after a recovery
        until(lambda: "done" in (self.dir / "setup.json").read_text(), WAIT_S)
        return re.findall(r"^coord join (\w+)$", until((self.place / "out").read_text, WAIT_S), re.MULTILINE)

    def client(self) -> BlockingClient:
        return coord.connect_sync(profile=self.profile, timeout=WAIT_S)

    def run(self, *words: str) -> int:
        return main([*words, f"--profile={self.profile}", "--command-timeout=60s", "--dial-timeout=60s"])

    def voters(self) -> list[str]:
        with self.client() as client:
            return sorted(one.name for one in client.member_list().members if not one.is_learner)

    def invite(self, ttl_s: float = 3600) -> Token:
        with self.client() as client:
            return membership.invite(client, read_profile(self.profile).tls(), ttl_s)

    def redeem(self, token: Token, claim: str = "a", source: str = "", port: int = 0) -> str:
        """Return the answer to a token."""
        options = {"context": Tls(verify=False).context(), "source_address": (source or next(SOURCES), 0)}
        with (
            socket.create_server(("127.0.0.1", PEER_PORTS[token.secret, claim])) as peer,
            closing(HTTPSConnection("127.0.0.1", self.port, timeout=WAIT_S, **options)) as connection,
        ):
            headers = {"Authorization": f"Bearer {token.text()}", "Coord-Claim": claim, "Coord-Name": "new"}
            headers["Coord-Peer-URL"] = f"127.0.0.1:{port or peer.getsockname()[1]}"
            connection.request("POST", "/join", headers=headers)
            return connection.getresponse().read().decode()

    def close(self) -> None:
        if self.process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[list[Host]]:
    made = [Host(tmp_path / f"h{number}") for number in range(4)]
    yield made
    for host in made:
        host.close()


@pytest.fixture(scope="module")
def first(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    with closing(Host(tmp_path_factory.mktemp("init") / "first")) as host:
        host.start("init")
        host.tokens()
        yield host
    shutil.rmtree(host.place)


def test_three_hosts_join_lose_the_first_and_restore_a_backup(hosts: list[Host], capsys: Capture) -> None:
    one, two, three, four = hosts
    one.start("init")
    tokens = one.tokens()
    assert len(tokens) == 2
    two.start("join", tokens[0])
    three.start("join", typed=f"coord join {tokens[1]}\r\n")
    for host in (two, three):
        host.wait_for(" voters.")
    assert one.voters() == ["n1", "n2", "n3"]
    with three.client() as client:
        client.put("kept", b"yes")
        assert (client.user_list().names, client.role_list().names) == (["root"], [])
    assert main(["join", tokens[0], *four.flags]) == 1
    assert "already used" in capsys.readouterr().err
    assert [path.name for path in four.dir.iterdir()] == ["setup.json"]
    # A member that stalls for half a second counts as dead.
    until(lambda: two.run("invite", "--replace=n1") == 1, WAIT_S)
    err = capsys.readouterr().err
    assert "cannot replace n1, because it is still running" in err
    assert "provided that the other members form a majority without it" in err
    until(lambda: list(one.dir.glob("backups/*.snapshot")), WAIT_S)
    until(lambda: len(read_profile(one.profile).endpoints) == 3, WAIT_S)

    one.close()
    until(lambda: two.run("invite", "--replace=n1") == 0, WAIT_S)
    tokens.append(capsys.readouterr().out.split()[-1])
    unused = two.invite()
    backup = two.place / "backup"
    assert two.run("snapshot", "save", str(backup)) == 0
    four.start("join", tokens[2])
    four.wait_for("one of 3 voters")
    assert four.voters() == ["n1", "n2", "n3"]
    assert not [token for token in tokens for host in hosts if token in host.log]
    for secret in ((one.dir / "ca.key").read_bytes().split(b"\n")[2], unused.secret, unused.text().encode()):
        assert secret not in backup.read_bytes()

    # The backup has the old n1, and no coord.toml names the new one.
    until(lambda: str(two.url) in read_profile(three.profile).endpoints, WAIT_S)
    until(lambda: str(four.url) in read_profile(two.profile).endpoints, WAIT_S)
    for host in (two, three, four):
        host.close()
        shutil.rmtree(host.dir / "data")
    three.start("join")
    three.wait_for("node.arrival.waiting")
    assert main(["snapshot", "restore", str(backup), f"--config-file={two.dir}/coord.toml"]) == 0
    two.start("join")
    four.start("join", tokens[2])
    two.wait_for("node.service.ready")
    until(lambda: two.voters() == ["n1", "n2", "n3"], WAIT_S, each_s=0.3)
    with four.client() as client:
        assert client.get("kept").value == b"yes"
    assert "already used" in two.redeem(unused)
    until(lambda: three.run("upgrade", "check", f"--config-file={three.dir}/coord.toml") == 0, WAIT_S, each_s=0.5)

    # The same host comes back with a new disk.
    three.close()
    shutil.rmtree(three.dir / "data")
    until(lambda: two.run("invite", "--replace=n3") == 0, WAIT_S)
    three.start("join", capsys.readouterr().out.split()[-1])
    three.wait_for("one of 3 voters")
    assert (three.dir / "members.host.key").read_text() in three.profile.read_text()


@pytest.mark.nightly
def test_the_same_command_finishes_after_a_kill_at_each_step(hosts: list[Host]) -> None:
    def finish(host: Host, *words: str) -> None:
        host.spawn(str(Path(__file__).with_name("interrupted_setup.py")), str(host.place), *words, *host.flags[1:])
        assert host.process.wait(3 * WAIT_S) == 0, host.log[-3000:]
        assert len(list(host.place.glob("killed-*"))) >= 13

    one, two, *_ = hosts
    unit = two.place / "etc/systemd/system/coord.service"
    unit.parent.mkdir(parents=True)
    unit.write_text("edited")
    finish(one, "init")
    finish(two, "join", one.tokens()[0])
    assert two.voters() == ["n1", "n2"]
    assert unit.read_text() == "edited"
    modes = {name: (two.dir / name).stat().st_mode & 0o777 for name in ("ca.key", "client.toml", "setup.json")}
    assert modes == {"ca.key": 0o640, "client.toml": 0o600, "setup.json": 0o600}


@pytest.mark.nightly
def test_a_host_keeps_its_edits_takes_a_new_ca_and_founds_no_second_cluster(hosts: list[Host], capsys) -> None:
    host = hosts[0]
    host.start("init")
    host.tokens()
    assert host.run("put", "a", "b") == 0
    host.close()
    settings = host.dir / "coord.toml"
    settings.write_text(edited := settings.read_text() + "audit = true\n")
    assert main(["cert", "ca", f"--dir={host.dir}", "--force"]) == 0
    host.profile.unlink()
    host.start("init")
    host.wait_for("node.service.ready")
    with host.client() as client:
        assert client.get("a").value == b"b"
    assert settings.read_text() == edited
    host.close()
    shutil.rmtree(host.dir / "data")
    host.start("init")
    host.wait_for("node.arrival.waiting")
    advice = host.log.partition("will not create a new cluster in place of the old one")[2]
    assert "stop their nodes" in advice
    assert "is already set up" not in advice
    assert not (host.dir / "data/wal").exists()
    assert main(["init", f"--dir={host.dir}"]) == 1
    assert "stop it before you restore or join" in capsys.readouterr().err


def test_a_stranger_gets_nothing_with_or_without_authentication(first: Host) -> None:
    tls = Tls(ca_file=str(first.dir / "ca.crt"))
    with coord.connect_sync(str(first.url), tls=tls, timeout=WAIT_S) as client, pytest.raises(ApiError, match="empty"):
        client.get("a")
    with pytest.raises(CommandError):
        exchange.request(evolve(first.url, port=first.peer_port), tls.context(), "/version")
    with first.client() as root:
        root.auth_disable()  # as in the first moments of the cluster
        try:
            with pytest.raises(CommandError, match="wants a certificate"):
                exchange.request(first.url, tls.context(), "/v3/kv/range", {"Accept": "*/*"})
        finally:
            root.auth_enable()


def test_one_of_many_hosts_gets_a_token_and_only_it_may_ask_again(first: Host) -> None:
    token = first.invite()
    claims = "abcdefgh"
    with ThreadPoolExecutor(len(claims)) as pool:
        answers = list(pool.map(first.redeem, [token] * len(claims), claims, [next(SOURCES) for _ in claims]))
    (winner,) = [claim for claim, answer in zip(claims, answers, strict=True) if "already used" not in answer]
    assert json.loads(first.redeem(token, winner))["ca_key"] == (first.dir / "ca.key").read_text()
    assert "already used" in first.redeem(token, "late")


def test_invitations_at_once_get_different_names(first: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    barrier = threading.Barrier(3, timeout=WAIT_S)

    def contact(*arguments: object) -> exchange.Contact:
        barrier.wait()  # all have listed the names by now
        return exchange.contact(*arguments)

    monkeypatch.setattr(membership, "contact", contact)
    with ThreadPoolExecutor(3) as pool:
        assert len({token.name for token in pool.map(first.invite, [3600] * 3)}) == 3


def test_a_key_in_the_ca_file_reaches_no_stranger_and_no_user(first: Host, tmp_path: Path) -> None:
    file = first.dir / "ca.crt"
    saved = tmp_path / "web.toml"
    ca = file.read_text()
    write_atomically(file, ca + (first.dir / "ca.key").read_text(), 0o600)
    try:
        assert first.run("user", "add", "web", f"--save-profile={saved}", f"--cacert={file}") == 0
        assert [exchange.contact(first.url, Tls(verify=False).context()).ca, read_profile(saved).cacert] == [ca, ca]
    finally:
        write_atomically(file, ca, 0o644)


def test_an_expired_or_altered_token_gets_nothing(first: Host) -> None:
    old = first.invite(-1)
    assert "has expired" in first.redeem(old)
    assert "not issued by this cluster" in first.redeem(evolve(old, expires_at=old.expires_at + 3600))
    token = first.invite()
    for change in ({"secret": bytes(16)}, {"name": "other"}, {"replaces": 1}, {"endpoints": ["127.0.0.1:1"]}):
        assert "not issued by this cluster" in first.redeem(evolve(token, **change))
    assert "PRIVATE KEY" in first.redeem(token)
    with first.client() as client:
        assert not [role for role in client.role_list().names if f":{old.expires_at}:" in role]
    assert parse_token(first.tokens()[0]).expires_at == pytest.approx(
        (first.place / "out").stat().st_mtime + 3600, abs=99
    )


def test_wrong_tokens_are_limited_by_address(first: Host) -> None:
    token = first.invite()
    source = next(SOURCES)
    answers = [first.redeem(evolve(token, secret=b""), source=source) for _ in range(3 * JOIN_FAILURES_FREE)]
    assert any("too many invalid join tokens" in answer for answer in answers)
    assert "PRIVATE KEY" in first.redeem(token)


def test_a_host_that_fails_a_check_does_not_spend_the_token(
    first: Host, hosts: list[Host], capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = first.invite()
    assert "n1 cannot reach" in first.redeem(token, "a", port=free_port())
    assert "--replace n1" in first.redeem(token, "b", port=first.peer_port)
    monkeypatch.setattr(exchange, "time", SimpleNamespace(time=lambda: time.time() + 600))
    assert main(["join", token.text(), *hosts[0].flags]) == 1
    assert "the clock of this host" in capsys.readouterr().err
    assert "PRIVATE KEY" in first.redeem(token, "c")


@contextmanager
def other_server(directory: Path, shown_ca: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the address of a server with a CA of its own, and all that it is sent. `{own}` stands for that CA."""
    files = local_files(directory)
    heard = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            heard.append(f"{self.requestline} {self.headers}")
            page = {"ca": shown_ca.format(own=files.ca.read_text()), "time": time.time(), "peer_url": address}
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(page).encode())

        def do_POST(self) -> None:
            self.do_GET()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        context = ServerTls(cert_file=str(files.certificate), key_file=str(files.key)).context()
        server.socket = context.wrap_socket(server.socket, server_side=True)
        address = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield address, heard
        finally:
            server.shutdown()


@pytest.mark.parametrize("shown", ["{own}", "REAL", "REAL{own}"])
def test_a_server_with_another_ca_never_sees_the_token(
    first: Host, hosts: list[Host], tmp_path: Path, capsys: Capture, shown: str
) -> None:
    with other_server(tmp_path, shown.replace("REAL", (first.dir / "ca.crt").read_text())) as (address, heard):
        token = evolve(first.invite(), endpoints=[address]).text()
        assert main(["join", token, *hosts[0].flags]) == 1
    assert re.search(
        "has a different CA|cannot verify the certificate of .* against the cluster's CA", capsys.readouterr().err
    )
    assert len(heard) == 1
    assert token not in heard[0]


def test_one_command_makes_a_user_and_its_profile(first: Host, tmp_path: Path, capsys: Capture) -> None:
    path = tmp_path / "shop.toml"
    line = "user", "add", "shop", "--prefix=shop/", "--read-prefix=all/"
    assert first.run(*line, f"--save-profile={path}") == 0
    assert first.run("role", "delete", "shop") == 0
    assert first.run(*line, f"--save-profile={path}") == 0, "it finishes an interrupted run"
    assert first.run(*line, f"--save-profile={path}.2") == 1
    assert first.run("user", "add", "other", f"--save-profile={path}") == 1
    assert list(tmp_path.iterdir()) == [path]
    assert path.stat().st_mode & 0o777 == 0o600
    assert "PRIVATE KEY" not in path.read_text()
    with coord.connect_sync(profile=path, timeout=WAIT_S) as client:
        client.put("shop/a", b"1")
        assert client.get("all/a") is None
        for call in (lambda: client.put("all/a", b"1"), lambda: client.get("a"), lambda: client.role_add("invite:")):
            with pytest.raises(PermissionDenied):
                call()
    assert main(["invite", f"--profile={path}", "--command-timeout=60s"]) == 1
    assert "needs the role root" in capsys.readouterr().err
    assert first.run("user", "delete", "shop") == 0
    assert first.run("user", "add", "shop", f"--save-profile={path}") == 1, "the old password must stay invalid"


def test_the_issuer_of_a_given_ca_is_not_trusted(hosts: list[Host], tmp_path: Path) -> None:
    one, two, *_ = hosts
    issuer = trustme.CA()
    own = issuer.create_child_ca()
    (saved := tmp_path / "saved").mkdir()
    (saved / "ca.crt").write_bytes(own.cert_pem.bytes() + issuer.cert_pem.bytes())
    own.private_key_pem.write_to_path(saved / "ca.key")
    one.start("init", f"--ca={saved}")
    two.start("join", one.tokens()[0])
    two.wait_for("one of 2 voters")
    for host in (one, two):
        assert (host.dir / "ca.crt").read_bytes() == own.cert_pem.bytes()
        assert host.run("put", "a", "b") == 0
