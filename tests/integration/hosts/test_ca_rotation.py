"""`coord ca rotate` on clusters from `coord init`, as real processes."""

from __future__ import annotations

import re
import shutil
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from coord.cli.main import main
from coord.client.connection.profile import read_profile
from coord.errors import ConnectionFailed
from tests.integration.hosts.test_registered_keys import certificate, put
from tests.integration.test_init_and_join import WAIT_S, Capture, Host, hosts  # noqa: F401

pytestmark = pytest.mark.slow
OLD_CA = """
import runpy
from coord.hosts.certs import cluster_ca as ca
ca.new_ca = lambda: ca._texts(ca.make_ca(ca.datetime.now(ca.UTC), 3650))
runpy.run_module("coord", run_name="__main__")
"""
"""Release 0.4 made a CA that allows no intermediate."""


def found(founder: Host, *, is_as_in_0_4: bool) -> list[str]:
    if is_as_in_0_4:
        founder.spawn("-c", OLD_CA, "init", *founder.flags)
    else:
        founder.start("init")
    return founder.tokens()


def join(host: Host, token: str) -> None:
    host.start("join", token)
    host.wait_for(" voters.")


@contextmanager
def running(profile: Path) -> Iterator[None]:
    """Run a program that fails if one request does."""
    is_done = threading.Event()
    failures = []

    def work() -> None:
        try:
            with coord.connect_sync(profile=profile, timeout=WAIT_S) as client:
                while not is_done.wait(0.02):
                    client.put("ann/a", b"1")
                client.get("ann/a")
        except Exception as error:
            failures.append(error)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()
    assert not failures


def works(profile: Path, host: Host) -> bool:
    try:
        with coord.connect_sync(str(host.url), profile=profile, timeout=WAIT_S) as client:
            client.put("ann/a", b"1")
    except ConnectionFailed:
        return False
    return True


def works_with_etcdctl(profile: Path, host: Host) -> bool:
    """Go counts intermediate CAs more strictly than OpenSSL."""
    saved = read_profile(profile)
    ca = profile.with_suffix(".crt")
    ca.write_text(saved.cacert)
    flags = f"--endpoints={host.url}", f"--cacert={ca}", f"--user=ann:{saved.password}", "--dial-timeout=20s"
    return not subprocess.run(["etcdctl", *flags, "get", "ann/a"], capture_output=True, check=False).returncode


@pytest.mark.parametrize("is_as_in_0_4", [False, pytest.param(True, marks=pytest.mark.nightly)])
def test_a_rotation_disturbs_no_program_and_ends_the_old_ca(
    hosts: list[Host],  # noqa: F811
    tmp_path: Path,
    capsys: Capture,
    is_as_in_0_4: bool,
) -> None:
    one, two = hosts[:2]
    token, _ = found(one, is_as_in_0_4=is_as_in_0_4)
    new = tmp_path / "new.toml"
    old = tmp_path / "old.toml"
    old_key = (one.dir / "ca.key").read_text()
    assert one.run("user", "add", "ann", "--prefix=ann/", f"--save-profile={new}") == 0
    shutil.copy(new, old)
    assert one.run("ca", "rotate", "--yes") == 1
    assert "no CA rotation has been started" in capsys.readouterr().err

    with running(new):
        assert one.run("ca", "rotate") == 0
        join(two, token)  # it has the hash of the old CA
        ann = certificate(two, "ann")
        assert two.run("cert", "register", ann.cert_file) == 0
        assert main(["profile", "refresh", str(new)]) == 0
        assert read_profile(new).cacert.count("BEGIN") == 1 + is_as_in_0_4
        assert all(works(profile, two) and works_with_etcdctl(profile, two) for profile in (old, new))
        capsys.readouterr()
        assert two.run("ca", "rotate") == 1
        out, err = capsys.readouterr()
        assert re.search("user ann: .* from 127.0.0.1", out)
        assert "join token for n3" in out
        assert "--yes" in err
        assert works(old, one)
        for host in (two, one):
            assert host.run("ca", "rotate", "--yes") == 0
    assert ("once more" in capsys.readouterr().out) == is_as_in_0_4
    assert main(["profile", "refresh", str(new)]) == 0
    capsys.readouterr()
    assert one.run("ca", "show") == 0
    assert capsys.readouterr().out == read_profile(new).cacert == (two.dir / "ca.crt").read_text()
    assert read_profile(old).cacert not in read_profile(new).cacert
    for host in (one, two):
        assert (works(new, host), works(old, host)) == (True, False)
        put(host, ann)
    assert works_with_etcdctl(new, one)

    secret = "".join((one.dir / "ca.key").read_text().splitlines()[2]).encode()
    assert secret not in old_key.encode()
    holders = {path.name for path in tmp_path.rglob("*") if path.is_file() and secret in path.read_bytes()}
    assert holders == {"ca.key", "members.ca.key"}
    assert one.run("profile", "refresh") == 0
    assert works(Path(shutil.copy(one.profile, tmp_path / "root.toml")), one)


@pytest.mark.nightly
@pytest.mark.parametrize("is_as_in_0_4", [False, True])
def test_a_member_that_was_down_comes_back_and_a_removed_one_gets_nothing(
    hosts: list[Host],  # noqa: F811
    capsys: Capture,
    is_as_in_0_4: bool,
) -> None:
    one, two, sleeper, gone = hosts
    for host, token in zip((two, sleeper), found(one, is_as_in_0_4=is_as_in_0_4), strict=True):
        join(host, token)
    join(gone, one.invite().text())
    until(lambda: one.run("member", "remove", "n4") == 0, WAIT_S)
    first = {name: (one.dir / name).read_text() for name in ("ca.crt", "ca.key")}
    for _ in range(2):
        sleeper.close()
        assert one.run("ca", "rotate") == 0
        assert "n3 missed this step of the CA rotation, and will catch up automatically" in capsys.readouterr().err
        assert two.run("ca", "rotate", "--yes") == 1
        err = capsys.readouterr().err
        assert "cannot retire the old CA while a member may still need it: n3" in err
        assert "if it is permanently lost" in err
        sleeper.start("join")
        sleeper.wait_for("tls.ca.changed")
        assert two.run("ca", "rotate", "--yes") == 0
    assert not (gone.dir / "members.ca.key").exists()

    # Under systemd, the files of the settings stay as they were.
    sleeper.close()
    for name, text in first.items():
        (sleeper.dir / name).write_text(text)
    assert main(["cert", "client", "bob", f"--dir={sleeper.dir}"]) == 0
    assert main(["cert", "show", str(sleeper.dir / "bob.crt"), f"--ca={one.dir / 'ca.crt'}"]) == 0
    sleeper.start("join")
    sleeper.wait_for("node.service.ready")
    two.close()
    with sleeper.client() as client:
        client.put("a", b"1")


@pytest.mark.nightly
def test_a_step_ends_only_when_a_busy_node_shows_its_new_certificate(hosts: list[Host]) -> None:  # noqa: F811
    """A handshake waits for new files only briefly (S54), and each read takes longer here."""
    busy = """
import runpy, time
from coord.server.tls import monitor
from coord.transport.tls.context import ReloadingContext
monitor.POLL_S = 3600.0
usual = ReloadingContext.context
ReloadingContext.context = lambda self: (usual(self), time.sleep(0.2))[0]
runpy.run_module("coord", run_name="__main__")
"""
    host = hosts[0]
    host.spawn("-c", busy, "init", *host.flags)
    host.tokens()
    assert host.run("ca", "rotate") == 0
    assert host.run("ca", "rotate", "--yes") == 0
