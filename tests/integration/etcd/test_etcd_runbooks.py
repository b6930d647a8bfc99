"""etcd's runbooks under `coord etcd`: restore, forced cluster, readiness, revocation lists and Unix sockets."""

from __future__ import annotations

import json
import shutil
import socket
import ssl
import sys
import urllib.request
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from http.client import HTTPConnection
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

import coord
from bench.launcher import START_TIMEOUT_S, Server, until
from coord.config import ServeConfig, read_file
from coord.config.etcd.sources import parse_flags
from coord.config.etcd.translate import load_etcd
from coord.disk import RealDisk
from coord.errors import DamageError
from coord.etcd.encoding.protobuf import write
from coord.etcd.files.restored_log import FIRST_SEGMENT
from coord.observe.log import Log
from coord.observe.output import MemoryOutput
from coord.server.start.etcd_runbooks import prepare, why_refused
from coord.store.data_directory import open_data_directory
from coord.store.layout import CONTENT
from coord.store.member_folder import data_path
from coord.store.offline.reader import open_member
from coord.transport.listener import listen_unix
from coord.transport.tls.revocation import read_trust, revoked_serials
from tests.etcd.files.files import real
from tests.integration.certificates import Files

ETCD = (sys.executable, "-m", "coord", "etcd")
READY = "ready to serve client requests"
URLS = [f"http://127.0.0.{number}:2380" for number in (1, 2, 3)]


def restored(path: Path, urls: Sequence[str] = URLS, own: int = 1, release: str = "3.7") -> Path:
    """Make what `etcdutl snapshot restore` makes for one of the members n1, n2 and so on."""
    records = [(1, write("WalMetadata", [own, 7]))]
    for number, url in enumerate(urls, 1):
        member = json.dumps({"id": number, "peerURLs": [url], "name": f"n{number}"}).encode()
        records.append((2, write("RaftEntry", [1, 1, number, write("RaftConfChange", [0, 0, number, member])])))
    records.append((5, write("WalSnapshot", [len(urls)])))
    encoded = [write("WalRecord", [kind, 0, data]) for kind, data in records]
    log = b"".join(len(one).to_bytes(8, "little") + one + bytes(-len(one) % 8) for one in encoded)
    for name, content in (("snap/db", real(release)[:-32]), (f"wal/{FIRST_SEGMENT}", log)):
        (path / "member" / name).parent.mkdir(parents=True)
        (path / "member" / name).write_bytes(content)
    return path


def config_of(path: Path, *flags: str) -> ServeConfig:
    return load_etcd(parse_flags([f"--data-dir={path}", *flags]), {}, read_file)[0]


def prepared(path: Path, *flags: str, disk: RealDisk | None = None) -> Path:
    config = config_of(path, *flags)
    assert not why_refused(config)
    prepare(disk or RealDisk(), data_path(path, is_etcd=True), config, Log(MemoryOutput()), lambda: None)
    return path


def members_in(path: Path) -> dict[int, str]:
    with open_member(RealDisk(), path) as survivor:
        assert survivor.keys == 503
        return {member.id: member.name for member in survivor.machine.members.values()}


def posted(node, path, body, **headers):
    headers["Content-Type"] = "application/json"
    request = urllib.request.Request(f"http://{node.endpoint}/v3/{path}", json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=START_TIMEOUT_S) as answer:
        return json.load(answer)


def token_from(node: Server) -> str | None:
    """Log in. Return None if the member says that it is unavailable."""
    try:
        return posted(node, "auth/authenticate", {"name": "root", "password": "root-password"})["token"]
    except urllib.error.HTTPError as error:
        error.close()
        if error.code != 503:
            raise
    return None


def client_of(node: Server) -> coord.BlockingClient:
    return coord.connect_sync(node.endpoint, timeout=START_TIMEOUT_S, user="root", password="root-password")


def wait_for_line(node: Server, text: str) -> None:
    until(lambda: text in node.log_path.read_text(), START_TIMEOUT_S, text)


@pytest.mark.slow
def test_one_backup_gives_equal_stores_and_another_gives_other_members(tmp_path: Path) -> None:
    stores = []
    for own in (1, 2):
        with open_member(RealDisk(), prepared(restored(tmp_path / str(own), own=own))) as survivor:
            stores.append([list(survivor.pairs(name)) for name in CONTENT])
    assert stores[0] == stores[1]
    other = prepared(restored(tmp_path / "3", own=3, release="3.6"))
    assert not members_in(other).keys() & members_in(tmp_path / "1").keys()


def test_a_damaged_database_is_to_be_kept(tmp_path: Path) -> None:
    (restored(tmp_path) / "member/snap/db").write_bytes(b"no database")
    with pytest.raises(DamageError, match=r"member is corrupt: move it out of .* and keep it"):
        prepared(tmp_path)


@pytest.mark.nightly
@pytest.mark.slow
def test_an_interrupted_conversion_is_done_again(tmp_path: Path) -> None:
    path = restored(tmp_path / "data")
    (path / "member/wal").rename(tmp_path / "log")
    assert why_refused(config_of(path))

    class CopyingDisk(RealDisk):
        def rename(self, source: Path, target: Path) -> None:
            if target == path / "member/coord/identity":
                shutil.copytree(path, tmp_path / "crashed")
            super().rename(source, target)

    flag = f"--wal-dir={tmp_path / 'log'}"
    assert members_in(prepared(path, flag, disk=CopyingDisk())) == members_in(prepared(tmp_path / "crashed", flag))
    assert list(members_in(prepared(path, "--force-new-cluster")).values()) == ["n1"]


@pytest.mark.slow
@pytest.mark.nightly
def test_three_restored_members_serve_and_one_is_forced_to_go_on_alone_once(tmp_path: Path) -> None:
    nodes = one, two, three = [Server(tmp_path / name, name, program=ETCD) for name in ("n1", "n2", "n3")]
    urls = [node.peer_url for node in nodes]
    with ExitStack() as stack:
        for node in nodes:
            stack.callback(node.cleanup)
        systemd = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        systemd.bind(f"\0coord-test-{two.peer_port}")
        restored(two.data, urls, 2)
        two.spawn(environ={"NOTIFY_SOCKET": f"@coord-test-{two.peer_port}"})
        systemd.settimeout(START_TIMEOUT_S)
        while not (said := systemd.recv(4096)).startswith(b"STATUS=no leader"):
            assert b"READY=1" not in said
        listed = ",".join(f"{node.name}={node.peer_url}" for node in nodes)
        assert one.spawn(f"--initial-cluster={listed}", "--election-timeout=30000").wait(START_TIMEOUT_S)
        wait_for_line(one, "restore the same backup on all members")
        assert READY not in two.log_path.read_text()
        assert token_from(two) is None, "no member would ever accept it"

        restored(three.data, urls, 3)
        three.spawn()
        while b"READY=1" not in systemd.recv(4096):
            pass
        wait_for_line(two, READY)
        with client_of(two) as client:
            client.put("app/color", b"red")
            assert client.locks().restored_ms, "S50: jobs must know of the restore"
        token = until(lambda: token_from(two), START_TIMEOUT_S, "a token")
        assert posted(two, "kv/range", {"key": "AA==", "range_end": "AA=="}, Authorization=token)["kvs"]
        with pytest.raises(urllib.error.HTTPError) as refused:
            posted(two, "kv/range", {"key": "AA=="})
        refused.value.close()
        shutil.rmtree(one.data)
        restored(one.data, urls, 1)
        one.start()
        with client_of(one) as client:
            assert [pair.value for pair in client.range("app/color")] == [b"red"]
        one.terminate()
        two.kill()

        for count in (1, 2):
            one.start("--force-new-cluster")
            with client_of(one) as client:
                assert [pair.value for pair in client.range("app/color")] == [b"red"]
                assert len(client.member_list().members) == count
                client.member_add([urls[count]])
            one.terminate()
    assert len(members_in(prepared(one.data))) == 3
    assert len(members_in(prepared(one.data, "--force-new-cluster"))) == 1


@pytest.mark.nightly
@pytest.mark.slow
def test_a_copy_whose_store_is_ahead_of_its_log_is_recovered(tmp_path: Path) -> None:
    with Server(tmp_path, program=ETCD) as node:
        shutil.copytree(
            node.data / "member/coord/wal", tmp_path / "wal", ignore=lambda _, names: set(names) - {min(names)}
        )
        with coord.connect_sync(node.endpoint, timeout=START_TIMEOUT_S) as client:
            client.put("k", b"v")
        node.terminate()
        shutil.rmtree(node.data / "member/coord/wal")
        (tmp_path / "wal").rename(node.data / "member/coord/wal")
        node.start("--force-new-cluster")
        with coord.connect_sync(node.endpoint, timeout=START_TIMEOUT_S) as client:
            assert [pair.value for pair in client.range("k")] == [b"v"]
            client.delete("k")
        assert "\netcd_debugging_mvcc_keys_total 0\n" in node.http("/metrics")[1]


def old_crl(*serials: int, encoding: serialization.Encoding = serialization.Encoding.DER) -> bytes:
    """Return an expired list of an unknown issuer."""
    then = datetime(2020, 1, 1, tzinfo=UTC)
    entries = [x509.RevokedCertificateBuilder(serial, then).build() for serial in serials]
    made = x509.CertificateRevocationListBuilder(x509.Name.from_rfc4514_string("CN=x"), then, then, [], entries)
    made = made.add_extension(x509.CRLNumber(5), critical=False)
    return made.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(encoding)


def test_only_whole_lists_give_serial_numbers() -> None:
    der = old_crl(128, 2**150)
    pem = old_crl(3, encoding=serialization.Encoding.PEM)
    assert [revoked_serials(one) for one in (der, pem + pem, old_crl())] == [{128, 2**150}, {3}, set()]
    assert read_trust(b"", der).revokes(128, read_trust(b"", b""))
    certificate = ssl.PEM_cert_to_DER_cert(trustme.CA().cert_pem.bytes().decode())
    for wrong in (certificate, pem + pem[:-40], *(der[:size] for size in range(len(der)))):
        with pytest.raises(ValueError, match="no complete revocation list"):
            revoked_serials(wrong)


@pytest.mark.slow
def test_a_node_takes_an_old_crl_foreign_files_unix_sockets_and_a_large_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    node = Server(tmp_path, program=ETCD)
    node.data.mkdir()
    files = Files(node.data)
    child = files.issuer.create_child_ca()
    good = files.issue("good", "a")
    bad = files.issue("bad", "b")
    below = files.issue("below", "c", issuer=child)
    revoked = map(x509.load_pem_x509_certificate, (bad[0].read_bytes(), child.cert_pem.bytes()))
    Path("crl").write_bytes(old_crl(*(one.serial_number for one in revoked)))
    listen_unix("localhost:1").close()

    def is_served(path: str, pair: tuple[Path, Path] | None = None) -> bool:
        with closing(HTTPConnection("localhost")) as connection, suppress(OSError):
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.connect(path)
            if pair:
                context = coord.Tls(ca_file=str(files.ca), cert_file=str(pair[0]), key_file=str(pair[1])).context()
                connection.sock = context.wrap_socket(connection.sock, server_hostname="localhost")
            connection.request("POST", "/v3/kv/range", b'{"key":"YQ=="}')
            return b"revision" in connection.getresponse().read()
        return False

    node.flags = (
        *files.flags("n1"), f"--trusted-ca-file={files.ca}", "--client-crl-file=crl", "--max-request-bytes=33554432",
        f"--listen-client-urls=http://{node.endpoint},unix://localhost:1,unixs://tls",
        "--advertise-client-urls=unixs://tls",
    )  # fmt: skip
    with node:
        assert is_served("localhost:1")
        assert [is_served("tls", pair) for pair in (good, bad, below)] == [True, False, False]
        for taken in ("tls", "crl"):
            with pytest.raises(OSError, match="in use"):
                listen_unix(taken)
        assert node.terminate() == 0
    assert not Path("tls").exists()
    assert "--max-request-bytes is 33554432" in node.log_path.read_text()
    assert "tls.certificate.ending" not in node.log_path.read_text()
    (node.data / "member/coord/identity").unlink()
    with pytest.raises(DamageError, match="not a complete data directory"):
        open_data_directory(
            RealDisk(), data_path(node.data), member=1, token="", random64=lambda: 1, ignores_others=True
        )
