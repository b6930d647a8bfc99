"""`coord mirror` with TLS, users and few permissions on either side."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import coord
from bench.launcher import free_port, until
from tests.cli.runners import clean_environ, run_here
from tests.integration.cluster import NodeProcess
from tests.integration.copying.mirrors import TIMEOUT_S
from tests.integration.security.test_tls import Files

pytestmark = pytest.mark.slow


def admin(node: NodeProcess, *lines: str, tls: tuple[str, ...] = ()) -> None:
    for line in lines:
        status, out, error = run_here([*line.split(), *tls], clean_environ(COORD_ENDPOINTS=node.endpoint), b"")
        assert status == 0, (line, out, error)


def user(name: str, *grants: str) -> list[str]:
    """Return commands that add a user with these permissions, and enable authentication."""
    lines = ["user add root:top", f"user add {name}:secret", f"role add {name}", f"user grant-role {name} {name}"]
    return [*lines, *(f"role grant-permission {name} {grant}" for grant in grants), "auth enable"]


@pytest.mark.nightly
def test_each_side_has_its_own_tls_and_user_who_needs_few_permissions(tmp_path: Path) -> None:
    files = {}
    nodes = {}
    for name in ("source", "target"):
        (tmp_path / name).mkdir()
        files[name] = Files(tmp_path / name)
        nodes[name] = NodeProcess(tmp_path / name, flags=files[name].flags("n1"), ca_file=str(files[name].ca))
    source, target = nodes.values()
    try:
        for node in nodes.values():
            node.start()
        admin(source, "put app/1 one", "put other two", *user("reader", "read app/ --prefix"), tls=at(files["source"]))
        grants = ("readwrite app/ --prefix", "readwrite coord/mirror/app/")
        admin(target, *user("writer", *grants), tls=at(files["target"]))
        dead = f"127.0.0.1:{free_port()}"
        words = ["mirror", f"{dead},{source.endpoint}", target.endpoint, "--prefix=app/", *at(files["source"])]
        words += [f"--dest-cacert={files['target'].ca}"]
        status, _, error = run_here([*words, "--user=reader:secret"], clean_environ(), b"")
        assert (status, error.splitlines()[0]) == (
            1,
            b"Error: the target refused the request: etcdserver: user name is empty",
        )
        words += ["--user=reader:secret", "--dest-user=writer:secret"]
        root = coord.connect_sync(target.endpoint, tls=files["target"].tls, user="root", password="top")
        with root as client, subprocess.Popen([sys.executable, "-m", "coord", *words]) as running:
            try:
                until(lambda: client.get("app/1"), TIMEOUT_S, "the first copy")
                admin(source, "put app/2 two", tls=("--user=root:top", *at(files["source"])))
                until(lambda: client.get("app/2"), TIMEOUT_S, "a change")
            finally:
                running.kill()
            status, output, error = run_here([*words, "--finish"], clean_environ(), b"")
            assert status == 0, error
            assert b"Both clusters have the same keys (2 in total)," in output
            assert [pair.key for pair in client.range("", prefix=True)] == [b"app/1", b"app/2"]
    finally:
        for node in nodes.values():
            node.cleanup()


def at(files: Files) -> tuple[str, ...]:
    return (f"--cacert={files.ca}",)
