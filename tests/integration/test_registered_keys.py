"""Only registered certificates count in a cluster from `coord init`, as real processes (S52)."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
from h2.connection import H2Connection
from h2.events import ResponseReceived

import coord
from bench.launcher import free_port, until
from coord.cli.main import main
from coord.client.connection.profile import read_profile
from coord.command_base.errors import CommandError
from coord.config import Url
from coord.errors import ConnectionFailed
from coord.hosts.setup import exchange
from coord.transport.tls.context import Tls

from .releases import FOURTH, unpack
from .test_init_and_join import WAIT_S, Capture, Host, hosts  # noqa: F401
from .test_way_back import form

pytestmark = pytest.mark.slow


def certificate(host: Host, name: str) -> Tls:
    """Sign one with the CA's key, which every host has."""
    assert main(["cert", "client", name, f"--dir={host.dir}"]) == 0
    files = (str(host.dir / one) for one in ("ca.crt", f"{name}.crt", f"{name}.key"))
    return Tls(**dict(zip(("ca_file", "cert_file", "key_file"), files, strict=True)))


def put(host: Host, tls: Tls) -> None:
    with coord.connect_sync(str(host.url), tls=tls, timeout=WAIT_S, profile="") as client:
        client.put("ann/a", b"1")


def over_http2(url: Url, tls: Tls, method: str, path: str) -> dict[bytes, bytes]:
    context = tls.context()
    h2 = H2Connection()
    context.set_alpn_protocols(["h2"])
    headers = {":method": method, ":scheme": "https", ":authority": url.authority, ":path": path}
    h2.initiate_connection()
    h2.send_headers(1, [*headers.items(), *[("content-type", "application/grpc")] * (method == "POST")])
    h2.send_data(1, bytes(5) * (method == "POST"), end_stream=True)
    with context.wrap_socket(socket.create_connection((url.host, url.port), WAIT_S), server_hostname=url.host) as sock:
        sock.sendall(h2.data_to_send())
        events = (event for data in iter(lambda: sock.recv(65536), b"") for event in h2.receive_data(data))
        return dict(next(event for event in events if isinstance(event, ResponseReceived)).headers)


def test_the_key_of_the_ca_opens_no_port_until_a_certificate_is_registered(hosts: list[Host], capsys: Capture) -> None:  # noqa: F811
    host = hosts[0]
    metrics = Url("127.0.0.1", free_port(), is_tls=True)
    host.start("init", f"--set=listen-metrics-urls={metrics}")
    host.tokens()
    forged = certificate(host, "root")
    ann = certificate(host, "ann")
    assert f"coord cert register {ann.cert_file}" in capsys.readouterr().out
    for switch in ("disable", "enable"):
        assert host.run("auth", switch) == 0
        with pytest.raises(ConnectionFailed, match=r"coord cert register FILE.*join again"):
            put(host, forged)
        for url, path in ((host.url, "/v3/kv/range"), (host.url, "/ui/"), (metrics, "/metrics")):
            with pytest.raises(CommandError, match="unregistered key"):
                exchange.request(url, forged.context(), path)
            assert over_http2(url, forged, "GET", path)[b":status"] == b"403"
        assert b"unregistered key" in over_http2(host.url, forged, "POST", "/etcdserverpb.KV/Range")[b"grpc-message"]

    for file, refusal in (("ann.crt", "user add ann"), ("ca.crt", "of a CA"), ("members.root.crt", "the member n1")):
        assert host.run("cert", "register", str(host.dir / file))
        assert refusal in capsys.readouterr().err
    assert host.run("user", "add", "ann", "--no-password", "--prefix=ann/") == 0
    assert host.run("cert", "register", ann.cert_file) == 0
    put(host, ann)
    assert exchange.request(metrics, ann.context(), "/metrics")
    with coord.connect_sync(str(host.url), tls=ann, timeout=WAIT_S, profile="") as client:
        client.get("ann/a")
        assert host.run("cert", "unregister", ann.cert_file) == 0
        host.wait_for("no longer registered")
    with pytest.raises(ConnectionFailed, match="unregistered key"):
        put(host, ann)
    assert host.run("member", "add", "n2", "--learner", f"--peer-urls=https://127.0.0.1:{hosts[1].peer_port}") == 0
    assert "coord join" in capsys.readouterr().err


@pytest.mark.nightly
def test_one_command_ends_the_unregistered_certificates_of_an_older_cluster(
    hosts: list[Host],  # noqa: F811
    tmp_path: Path,
    capsys: Capture,
) -> None:
    one, two, gone, new = hosts
    fourth = unpack(FOURTH, tmp_path / "old")
    form(fourth, one, two, gone)
    copy = read_profile(one.profile).tls()
    ann = certificate(one, "ann")
    fourth.command("user", "add", "ann", "--no-password", "--prefix=ann/", f"--profile={one.profile}")
    for host in (one, two, gone):
        host.close()
    for host, command in ((one, "init"), (two, "join"), (gone, "join")):
        host.start(command)
    for host in (one, two, gone):
        host.wait_for("node.service.ready")
    assert one.run("cert", "require") == 1
    assert "upgrade finish" in capsys.readouterr().err
    until(lambda: one.run("upgrade", "finish") == 0, WAIT_S)
    said = capsys.readouterr()
    assert "members can no longer run releases before coord 0.10" in said.out
    assert "Run 'coord cert require' to prevent that" in said.err
    until(lambda: one.run("member", "remove", "n3") == 0, WAIT_S)
    assert "Run 'coord cert require' to prevent that" in capsys.readouterr().err

    put(one, copy)  # as the operator's commands did before their host was upgraded
    put(two, ann)
    until(lambda: one.run("cert", "require") == 1 and "ann from 127.0.0.1 at n2" in capsys.readouterr().out, WAIT_S)
    assert one.run("cert", "register", ann.cert_file) == 0
    with two.client() as root:
        root.put("a", b"1")
        until(lambda: one.run("cert", "require") == 0, WAIT_S)
        root.put("a", b"2")
    put(two, ann)
    for tls in (copy, read_profile(gone.profile).tls(), certificate(gone, "root")):
        with pytest.raises(ConnectionFailed, match="unregistered key"):
            put(one, tls)
    new.start("join", one.invite().text())
    new.wait_for("one of 3 voters")

    capsys.readouterr()
    until(lambda: new.run("member", "remove", "n3") == 0, WAIT_S)
    assert not capsys.readouterr().err
    with pytest.raises(ConnectionFailed, match="unregistered key"):
        put(one, read_profile(new.profile).tls())
