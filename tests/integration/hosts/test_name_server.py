"""Members with host names, on real processes."""

from __future__ import annotations

from pathlib import Path

import pytest

import coord
from bench.launcher import until
from tests.integration.test_init_and_join import WAIT_S, Host, hosts  # noqa: F401

pytestmark = pytest.mark.slow
PROGRAM = """
import runpy, socket
def look_up(host, *rest, real=socket.getaddrinfo, **options):
    if str(host).endswith(".test") and {is_down}:
        raise socket.gaierror(socket.EAI_AGAIN, "down")
    return real("127.0.0.1", *rest, **options)
socket.getaddrinfo = look_up
runpy.run_module("coord", run_name="__main__")
"""


def test_all_members_restart_while_dns_is_down(hosts: list[Host], tmp_path: Path) -> None:  # noqa: F811
    members = {"n1": hosts[0], "n2": hosts[1]}
    urls = {name: f"http://{name}.test:{host.peer_port}" for name, host in members.items()}
    for is_down in (False, True):
        for name, host in members.items():
            host.spawn(
                *("-c", PROGRAM.format(is_down=is_down), "serve", "--insecure", f"--name={name}"),
                f"--data-dir={tmp_path / name}",
                f"--initial-cluster={','.join(map('='.join, urls.items()))}",
                f"--initial-advertise-peer-urls={urls[name]}",
                f"--listen-peer-urls=http://127.0.0.1:{host.peer_port}",
                f"--listen-client-urls=http://127.0.0.1:{host.port}",
            )
        hosts[0].wait_for("node.service.ready")
        with coord.connect_sync(f"127.0.0.1:{hosts[0].port}", timeout=WAIT_S) as client:
            client.put("k", b"")
            assert client.get("k").version == 1 + is_down
        for name, host in members.items():
            until((tmp_path / name / "addresses").exists, WAIT_S)
            host.close()
    assert "peer.lookup.failed" in hosts[0].log
