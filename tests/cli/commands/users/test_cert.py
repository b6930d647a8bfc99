"""`coord cert`: its certificates in real handshakes, its files, and what it says of wrong input."""

from __future__ import annotations

import codecs
import ssl
import stat
from base64 import b64encode
from collections.abc import Callable
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from pathlib import Path
from textwrap import indent

import pytest
import trustme
from cryptography.hazmat.primitives import serialization

from coord.hosts.certs import files as certificate_files
from coord.hosts.certs.files import local_files, read_ca, write_all
from coord.hosts.certs.issue import make_ca, make_client
from coord.transport.tls.context import ServerTls
from tests.cli.runners import clean_environ, run_here

SERVER = ssl.PROTOCOL_TLS_SERVER
CLIENT = ssl.PROTOCOL_TLS_CLIENT
FILES = ("n1.crt", "n1.key", "ca.crt")


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path / "certs"


def coord(line: str) -> tuple[int, str, str]:
    status, stdout, stderr = run_here(["cert", *line.split()], clean_environ())
    return status, stdout.decode(), stderr.decode()


def make(*lines: str) -> None:
    for line in lines:
        status, _, stderr = coord(line)
        assert (status, stderr) == (0, "")


def context(protocol: int, name: str, directory: str = "certs") -> ssl.SSLContext:
    """Return a context that verifies as strictly as Python does by default."""
    made = ssl.SSLContext(protocol)
    made.verify_mode = ssl.CERT_REQUIRED
    made.verify_flags |= ssl.VERIFY_X509_STRICT
    made.hostname_checks_common_name = False
    made.load_verify_locations(f"{directory}/ca.crt")
    made.load_cert_chain(f"{directory}/{name}.crt", f"{directory}/{name}.key")
    return made


def shake_hands(client: str, server: str, host: str) -> str:
    """Connect in memory, each side with its certificate. Return the client's name as the server sees it."""
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    caller = context(CLIENT, client).wrap_bio(to_client, to_server, server_hostname=host)
    callee = context(SERVER, server).wrap_bio(to_server, to_client, server_side=True)
    left = [caller, callee]
    while left:
        side = left.pop(0)
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            left.append(side)
    seen = callee.getpeercert()
    assert seen
    return dict(fact for facts in seen["subject"] for fact in facts)["commonName"]


def test_nodes_and_clients_verify_each_other() -> None:
    make("ca", "node n1 10.0.0.5 n1.example *.coord.example", "node n2", "client alice")
    for host in ("n1", "10.0.0.5", "n1.example", "x.coord.example", "localhost", "127.0.0.1", "::1"):
        assert shake_hands("alice", "n1", host) == "alice"
    assert shake_hands("n1", "n2", "n2") == "n1"
    assert shake_hands("n2", "n1", "n1") == "n2"
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        shake_hands("alice", "n1", "n2")


def test_a_client_certificate_cannot_be_used_by_a_server() -> None:
    make("ca", "client localhost", "node n1")
    with pytest.raises(ssl.SSLCertVerificationError, match="purpose"):
        shake_hands("n1", "localhost", "localhost")


def test_a_certificate_of_another_ca_is_refused() -> None:
    make("ca", "node n1", "client alice", "ca --force", "node n1 --force")
    with pytest.raises(ssl.SSLError, match="certificate verify failed"):
        shake_hands("alice", "n1", "n1")


def test_one_command_secures_a_cluster() -> None:
    """It takes the value of `--initial-cluster`, or plain hosts, and keeps a CA that exists."""
    make("cluster n1=https://10.0.0.5:7380,n1=n1.example,n2=http://[fd00::2]:7380 n3=10.0.0.7")
    assert shake_hands("n2", "n1", "n1.example") == "n2"
    assert shake_hands("n3", "n2", "fd00::2") == "n3"
    make("cluster n4=10.0.0.8")
    assert shake_hands("n4", "n1", "10.0.0.5") == "n4"


def test_a_host_name_that_is_not_ascii_passes_verification() -> None:
    make("ca", "client alice", "node n1 bücher.example")
    assert shake_hands("alice", "n1", "bücher.example") == "alice"


def test_only_their_owner_reads_keys_and_nothing_is_replaced_unasked(directory: Path) -> None:
    make("ca", "node n1", "client alice")
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in directory.iterdir()}
    assert modes == {f"{name}.{kind}": mode for name in ("ca", "n1", "alice") for kind, mode in KINDS.items()}
    before = contents(directory)
    for line in ("ca", "node n1 10.0.0.5", "client alice", "client n1", "cluster n0=10.0.0.4,n1=10.0.0.5"):
        status, _, stderr = coord(line)
        assert status == 1
        assert "already exists\npass --force to overwrite it" in stderr
        assert ("the CA's key is lost" in stderr) == (line == "ca")
        assert contents(directory) == before
    make("node n1 10.0.0.5 --force")
    changed = {name for name, content in contents(directory).items() if content != before[name]}
    assert changed == {"n1.crt", "n1.key"}


KINDS = {"crt": 0o644, "key": 0o600}


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.is_file()}


@pytest.mark.parametrize("force", ["", " --force"])
def test_a_failed_write_changes_nothing(directory: Path, force: str) -> None:
    """Here the last of the files that the command writes cannot be written."""
    make("ca")
    (directory / "n2.key").mkdir()
    before = contents(directory)
    status, _, stderr = coord("cluster n1=10.0.0.5,n2=10.0.0.6" + force)
    assert (status, stderr) == (1, "Error: cannot write certs/n2.key: Is a directory\n")
    assert contents(directory) == before


def test_a_name_that_another_command_takes_meanwhile_is_not_replaced(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two commands at once must not leave the certificate of one with the key of the other."""
    stage = certificate_files._stage

    def stage_slowly(path: Path, *rest: object) -> Path:
        staged = stage(path, *rest)  # type: ignore[arg-type]
        if path.name == "ca.key":
            path.write_text("of another")
        return staged

    monkeypatch.setattr(certificate_files, "_stage", stage_slowly)
    assert coord("ca")[0] == 1
    assert contents(directory) == {"ca.key": b"of another"}


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ca here", "coord cert ca takes no arguments, but got here"),
        ("ca --days 0", "--days must be between 1 and 36500, but is 0"),
        ("node", "coord cert node needs the name of the node"),
        (
            "node n1 https://10.0.0.5:7379",
            '"https://10.0.0.5:7379" is a URL, but a host name or an IP address is expected\n'
            "give only its host: 10.0.0.5",
        ),
        ("node n1 https://", '"https://" is a URL without a host'),
        ("node n1 10.0.0.5:7379", '"10.0.0.5:7379" must not include a port\ngive only the host: 10.0.0.5'),
        ("node n1 [::1]:7379", '"[::1]:7379" must not include a port\ngive only the host: [::1]'),
        ("node n1 10.0.0.500", '"10.0.0.500" is neither a host name nor an IP address'),
        ("node n1 10.0.0.5,10.0.0.6", '"10.0.0.5,10.0.0.6" is neither a host name nor an IP address'),
        ("node n1 fe80::1%eth0", '"fe80::1%eth0" is neither a host name nor an IP address'),
        ("node n1 a..b", '"a..b" is neither a host name nor an IP address'),
        ("node n1 0.0.0.0", "0.0.0.0 is a wildcard address, which clients cannot connect to"),
        ("node n1 *.coord", "clients do not accept the wildcard *.coord: the domain after '*.' must contain a dot"),
        ("node *.coord.example", 'file name, so it cannot be the wildcard "*.coord.example"'),
        ("node ca", "ca is reserved for the CA's files"),
        (f"node {'n' * 33}.{'n' * 33}", "67 bytes in UTF-8, but a certificate's name may have at most 64"),
        (f"node {'я' * 40}", "80 bytes in UTF-8, but a certificate's name may have at most 64"),
        (f"client {'я' * 33}", "66 bytes in UTF-8, but a certificate's name may have at most 64"),
        ("cluster", "coord cert cluster needs NAME=HOST for each node"),
        ("cluster n1=10.0.0.5,n2", '"n2" does not have the form NAME=HOST'),
        ("client", "coord cert client needs a name"),
        ("client alice bob", "coord cert client needs one name, but got alice bob"),
        ("client ../alice", '"../alice" cannot be used as a file name'),
        ("client CA", "CA is reserved for the CA's files"),
    ],
)
def test_wrong_arguments_are_refused_and_write_nothing(directory: Path, line: str, message: str) -> None:
    status, stdout, stderr = coord(line)
    assert (status, stdout) == (128, "")
    assert message in stderr
    assert not directory.exists()


def test_a_ca_that_cannot_sign_is_reported(directory: Path) -> None:
    def error_text() -> str:
        status, _, stderr = coord("node n1")
        assert status == 1
        return stderr

    assert error_text() == "Error: certs has no CA\ncreate one with 'coord cert ca --dir certs'\n"
    now = datetime.now(UTC)
    write_all(directory, {"ca": make_ca(now - timedelta(days=9), 8)}, replace=False)
    assert "the CA in certs/ca.crt expired on " in error_text()
    assert "if this host's clock is right, move ca.crt and ca.key aside" in error_text()
    make("ca --force", "client alice", "ca --dir other")
    key = (directory / "ca.key").read_bytes()
    (directory / "ca.key").unlink()
    assert "certs/ca.key is missing" in error_text()
    (directory / "ca.key").write_bytes(Path("other/ca.key").read_bytes())
    assert "certs/ca.key is not the key of certs/ca.crt" in error_text()
    (directory / "ca.key").write_bytes(key[:50])
    assert "certs/ca.key holds no valid private key" in error_text()
    for kind in KINDS:
        (directory / f"ca.{kind}").write_bytes((directory / f"alice.{kind}").read_bytes())
    assert "certs/ca.crt is not a CA certificate" in error_text()


def test_a_certificate_expires_no_later_than_its_ca() -> None:
    make("ca --days 5", "node n1 --days 90")
    assert "expires   " in coord("show")[1]
    assert coord("show certs/n1.crt")[1].count(", in 5 days: renew it") == 1


def test_show_describes_a_certificate() -> None:
    make("ca", "node n1 10.0.0.5", "client alice")
    status, stdout, stderr = coord("show certs/n1.crt certs/alice.crt")
    assert (status, stderr) == (0, "")
    lines = stdout.splitlines()
    assert lines[:4] == [
        "certs/n1.crt",
        "  subject   n1",
        "  names     n1, 10.0.0.5, localhost, 127.0.0.1, ::1",
        "  uses      server, client",
    ]
    assert lines[4].startswith("  issuer    coord CA ")
    assert lines[5].endswith(", in 730 days")
    assert lines[6:10] == ["certs/alice.crt", "  subject   alice", "  names     none", "  uses      client"]
    assert len(coord("show")[1].splitlines()) == 18


def problems(line: str) -> list[str]:
    status, stdout, stderr = coord(line)
    found = [text.removeprefix("  wrong").strip() for text in stdout.splitlines() if text.startswith("  wrong")]
    assert (status, stderr) == (1 if found else 0, "")
    return found


def test_show_reports_what_is_wrong(directory: Path) -> None:
    make("ca", "node n1", "node n2")
    now = datetime.now(UTC)
    ca = read_ca(directory, now)
    expired = make_client(ca, "old", now - timedelta(days=9), 8)
    early = make_client(ca, "early", now + timedelta(days=9), 8)
    write_all(directory, {"old": expired, "early": early}, replace=False)
    (directory / "n2.key").write_bytes((directory / "n1.key").read_bytes())
    assert problems("show certs/n1.crt") == []
    assert problems("show certs/n2.crt") == ["the key in certs/n2.key does not match this certificate"]
    assert problems("show certs/old.crt") == ["the certificate has expired"]
    assert problems("show certs/early.crt")[0].startswith("the certificate is not valid before ")
    assert problems("show certs/none.crt certs/n1.key certs/n1.crt") == [
        "cannot read certs/none.crt: No such file or directory",
        "certs/n1.key holds a private key, but no certificate",
    ]
    assert len(problems("show")) == 3


def test_show_follows_the_signatures_of_other_cas(directory: Path) -> None:
    """With a company's CA, the node's file also holds the intermediate certificates."""
    make("ca")
    company = trustme.CA()
    company.cert_pem.write_to_path("company.pem")
    issued = company.create_child_ca().issue_cert("n1.example")
    issued.private_key_and_cert_chain_pem.write_to_path("certs/n1.crt")
    assert problems("show certs/n1.crt") == ["the CA in certs/ca.crt did not sign this certificate"]
    assert problems("show certs/n1.crt --ca company.pem") == []


def test_a_ca_of_trustme_can_sign(directory: Path) -> None:
    """A CA that `coord cert` did not make works as well."""
    directory.mkdir()
    company = trustme.CA()
    company.cert_pem.write_to_path("certs/ca.crt")
    company.private_key_pem.write_to_path("certs/ca.key")
    make("node n1", "node n2")
    assert shake_hands("n1", "n2", "n2") == "n1"


def test_certificates_for_localhost_are_made_once_and_reused(directory: Path) -> None:
    """`local_files` makes them once, and again when one is lost, with the same CA."""
    files = local_files(directory)
    assert [files.ca.name, files.certificate.name, files.key.name] == [
        "ca.crt",
        "localhost.crt",
        "localhost.key",
    ]
    for host in ("localhost", "127.0.0.1", "::1"):
        assert shake_hands("localhost", "localhost", host) == "localhost"
    before = contents(directory)
    assert local_files(directory) == files
    assert contents(directory) == before
    files.key.unlink()
    local_files(directory)
    assert shake_hands("localhost", "localhost", "localhost") == "localhost"
    assert contents(directory)["ca.crt"] == before["ca.crt"]


def with_password(key: bytes) -> bytes:
    return serialization.load_pem_private_key(key, None).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"x")
    )


@pytest.mark.parametrize(
    ("name", "saved", "cause"),
    [
        *((name, lambda data: codecs.BOM_UTF8 + data.replace(b"\n", b"\r\n"), "") for name in FILES),
        *((name, lambda data: data.decode().encode("utf-16"), "UTF-16") for name in FILES),
        *((name, lambda data: indent(data.decode(), "  ").encode(), "indented") for name in FILES),
        ("n1.crt", lambda data: ssl.PEM_cert_to_DER_cert(data.decode()), "DER"),
        ("ca.crt", lambda data: ssl.PEM_cert_to_DER_cert(data.decode()), "DER"),
        ("n1.crt", lambda data: data.rstrip() + data, "are on the same line"),
        ("n1.crt", b64encode, "base64"),
        ("n1.key", with_password, "encrypted"),
        ("ca.key", with_password, ""),
    ],
)
def test_show_and_a_node_agree_on_a_file(
    directory: Path, name: str, saved: Callable[[bytes], bytes], cause: str
) -> None:
    make("cluster n1=10.0.0.1")
    (directory / name).write_bytes(saved((directory / name).read_bytes()))
    node = ServerTls(cert_file="certs/n1.crt", key_file="certs/n1.key", trusted_ca_file="certs/ca.crt")
    with pytest.raises(ValueError, match=cause) if cause else nullcontext():
        node.context()
    status, stdout, _ = coord("show")
    assert status == bool(cause)
    assert cause in stdout


def test_show_finds_a_signer_that_is_no_ca(directory: Path) -> None:
    now = datetime.now(UTC)
    signer = make_client(make_ca(now, 10), "alice", now, 10)
    write_all(directory, {"alice": signer, "bob": make_client(signer, "bob", now, 10)}, replace=False)
    status, stdout, _ = coord("show certs/bob.crt --ca certs/alice.crt")
    assert status == 1
    assert "is rejected in a test TLS handshake" in stdout
