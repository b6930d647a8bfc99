"""Commands that wait for a cluster end at once if waiting cannot help, and say what to do."""

from __future__ import annotations

import re
from contextlib import ExitStack

import pytest

import coord
from bench.launcher import free_port, until
from tests.cli.runners import clean_environ, node, run_here

pytestmark = [pytest.mark.slow, pytest.mark.limit(120)]


@pytest.fixture(scope="module")
def places(tmp_path_factory):
    """A node without TLS that has a user, and one that wants TLS and a client certificate."""
    directory = tmp_path_factory.mktemp("causes")
    (directory / "template").write_text("{{ key('a') }}")
    for line in ("cert ca", "cert node n1 127.0.0.1"):
        assert run_here([*line.split(), f"--dir={directory}"], clean_environ())[0] == 0
    port = free_port()
    tls = (f"--cert-file={directory}/n1.crt", f"--key-file={directory}/n1.key", f"--trusted-ca-file={directory}/ca.crt")
    urls = (f"--listen-client-urls=https://127.0.0.1:{port}", f"--advertise-client-urls=https://127.0.0.1:{port}")
    with ExitStack() as stack:
        secure = node(directory / "secure", *tls, *urls, "--client-cert-auth")
        secure.spawn()
        stack.callback(secure.cleanup)
        plain = stack.enter_context(node(directory / "plain"))
        with coord.connect_sync(plain.endpoint, timeout=60) as client:
            client.user_add("root", "right")
            client.user_grant("root", "root")
            client.auth_enable(insecure=True)
        until(
            lambda: b"only TLS" in run_here(["get", "a", f"--endpoints=127.0.0.1:{port}"], clean_environ())[2],
            60,
            "TLS",
        )
        yield {
            "dir": directory,
            "plain": f"127.0.0.1:{plain.client_port}",
            "peer": f"127.0.0.1:{plain.peer_port}",
            "secure": f"127.0.0.1:{port}",
            "free": f"127.0.0.1:{free_port()}",
        }


@pytest.mark.nightly_but(9)
@pytest.mark.parametrize(
    "command",
    [
        "once job --every=1h {flags} -- true",
        "lock a {flags} -- true",
        "elect a me {flags} -- true",
        "register api h:1 {flags} -- true",
        "dns --listen={free} {flags}",
        "render {dir}/template {dir}/out {flags}",
        "mirror {endpoint} {endpoint} --prefix=a --dest-prefix=b {flags}",
    ],
    ids=lambda command: command.split()[0],
)
@pytest.mark.parametrize(
    ("endpoint", "flags", "advice"),
    [
        ("{secure}", "", "https://"),
        ("https://{plain}", "", "use (an )?http://"),
        ("https://{secure}", "", "cacert"),
        ("https://{secure}", "--cacert={dir}/ca.crt", "--cert and --key"),
        ("{peer}", "", "client port|clients must connect to --advertise-client-urls"),
        ("{plain}", "--user={user}:wrong", "coord user passwd"),
    ],
    ids=["TLS required", "no TLS", "unknown CA", "no certificate", "peer port", "wrong password"],
)
def test_a_command_ends_with_advice(places, command, endpoint, flags, advice):
    endpoint = endpoint.format(**places)
    flags = flags.format(**places, user=command.split()[0])
    if command.startswith("mirror"):
        flags += " " + flags.replace("--", "--dest-")
    line = command.format(**places, endpoint=endpoint, flags=flags)
    status, _, stderr = run_here(line.split(), clean_environ(COORD_ENDPOINTS=endpoint, COORD_COMMAND_TIMEOUT="60s"))
    assert status != 0
    assert b"waits" not in stderr
    assert b"is waiting" not in stderr
    assert re.search(advice, stderr.decode())


def test_a_mirror_says_that_its_logins_are_throttled(places):
    line = "mirror {plain} {plain} --prefix=a --dest-prefix=b --dest-user=root:wrong".format(**places).split()
    assert any(b"too many wrong passwords" in run_here(line, clean_environ())[2] for _ in range(20))


def test_a_command_waits_while_one_endpoint_is_absent(places):
    environ = clean_environ(COORD_ENDPOINTS="{secure},{free}".format(**places), COORD_COMMAND_TIMEOUT="300ms")
    status, _, stderr = run_here(["lock", "a", "--wait=2s", "--", "true"], environ)
    assert status != 0
    assert stderr.decode().startswith("Warning: this command is waiting for the cluster: ")
