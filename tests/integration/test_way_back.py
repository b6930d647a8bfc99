"""A cluster from `coord init` goes back to earlier releases and up again, by the lines of the manual."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import pytest

from bench.launcher import until
from coord import __version__
from coord.config import Url
from coord.errors import ConnectionFailed
from coord.tools.setup.layout import Layout, render_settings
from tests.docs.hosts import ROOT
from tests.docs.test_runbooks import Page

from .releases import (
    EACH_EARLIER,
    EARLIER,
    EIGHTH,
    FIFTH,
    FOURTH,
    NINTH,
    SEVENTH,
    SIXTH,
    TENTH,
    THIRD,
    TODAY,
    Release,
    unpack,
)
from .test_init_and_join import WAIT_S, Host, hosts  # noqa: F401
from .test_leave import application, form, leave, secrets_of
from .test_registered_keys import certificate, put

pytestmark = pytest.mark.slow
THIS_RELEASE = __version__.rpartition(".")[0]
PAGE = Page("reference/upgrades.md")
(AFTER_ROTATION,) = Page("tls.md")["Replace the CA"]
PASSWORD, SETTINGS_OF_THIRD, SETTINGS_BACK = PAGE["Take a cluster from `init` back to 0.3"]
(REQUIRE,) = PAGE["From 0.3 and 0.4"]


def run(block: str, home: Path, cluster: list[Host] | None = None) -> None:
    """Run lines of the manual on the host with this `--dir`."""
    for old, new in (("/etc/coord", "~"), ("/var/lib/coord-members", "~"), ("/var/lib/coord", "~/data")):
        block = block.replace(old, new)
    for number, host in enumerate(cluster or (), 1):
        block = block.replace(f"10.0.0.{number}:7380", f"127.0.0.1:{host.peer_port}")
    script = f'coord() {{ {sys.executable} -m coord "$@"; }}\n{block.replace("~", str(home))}'
    environ = {"PATH": os.environ["PATH"], "COORD_PROFILE": f"{home}/client.toml", "COORD_COMMAND_TIMEOUT": "60s"}
    subprocess.run(["bash", "-ec", script], env=environ, input=b"secret\n" * 2, check=True, start_new_session=True)


def start(host: Host, release: Release, *words: str) -> None:
    path = [word.removeprefix("PYTHONPATH=") for word in release.wrapper[1:]]
    host.spawn(
        "-c", f"import runpy, sys; sys.path[:0] = {path}; runpy.run_module('coord', run_name='__main__')", *words
    )


def install(cluster: list[Host], release: Release, name: str, block: str = "", *login: str) -> None:
    """Replace one node after the other, as docs/upgrades.md says."""
    for host in (*cluster, None):
        until(lambda: cluster[0].run("upgrade", "check", f"--to={name}", *login) == 0, WAIT_S, each_s=0.5)
        if host is not None:
            run(block, host.dir, cluster)
            host.process.terminate()
            assert host.process.wait(WAIT_S) == 0
            start(host, release, "serve", f"--config-file={host.dir}/coord.toml")
            host.wait_for("node.service.ready")
    with cluster[0].client() as client:
        assert login or {client.status(str(host.url)).version.rpartition(".")[0] for host in cluster} == {name}


def end_unregistered_certificates(cluster: list[Host]) -> None:
    first = cluster[0]
    until(lambda: first.run("upgrade", "finish") == 0, WAIT_S)
    until(lambda: first.run(*REQUIRE.split()[1:]) == 0, WAIT_S, each_s=0.5)
    with pytest.raises(ConnectionFailed, match="unregistered key"):
        put(first, certificate(first, "root"))


@pytest.mark.parametrize("name", EACH_EARLIER[2:])
def test_earlier_releases_take_the_settings_of_init(tmp_path: Path, name: str) -> None:
    layout = Layout.within(tmp_path)
    layout.settings.write_text(render_settings(layout, "n1", Url("10.0.0.1", 7379, is_tls=True), 7380, ["::"], {}))
    program = f"from coord.config import *; load({{'config-file': '{layout.settings}'}}, {{}}, read_file)"
    if name == "0.3":
        run(SETTINGS_OF_THIRD, tmp_path)
    subprocess.run([*unpack(EARLIER[name], tmp_path / name).wrapper, sys.executable, "-c", program], check=True)


def test_the_page_names_the_first_release_of_each_setting(tmp_path: Path) -> None:
    def settings(release: Release) -> set[str]:
        program = "from coord.config import OPTIONS; print(*(one.name for one in OPTIONS))"
        return set(subprocess.check_output([*release.wrapper, sys.executable, "-c", program], text=True).split())

    releases = [*(unpack(commit, tmp_path / commit) for commit in EARLIER.values()), TODAY]
    names = [*EARLIER, THIS_RELEASE][1:]
    added = {name: new - old for name, (old, new) in zip(names, pairwise(map(settings, releases)), strict=True)}
    page = (ROOT / "docs/reference/upgrades.md").read_text("utf-8")
    rows = re.findall(r"^\| (\d+\.\d+) \| `(.*)` \|$", page, re.MULTILINE)
    assert {release: set(names.split("`, `")) for release, names in rows} == {
        release: names for release, names in added.items() if names
    }


@pytest.mark.nightly
def test_back_to_the_last_eight_releases_and_up_again(hosts: list[Host], tmp_path: Path) -> None:  # noqa: F811
    cluster = hosts[:3]
    first = hosts[0]
    login = "--user=root:secret"
    fourth = unpack(FOURTH, tmp_path / "0.4")
    third = unpack(THIRD, tmp_path / "0.3")
    form(*cluster)
    with application(first):
        install(cluster, unpack(TENTH, tmp_path / "0.10"), "0.10")
        assert first.run("upgrade", "lower", "--to=0.9") == 0
        install(cluster, unpack(NINTH, tmp_path / "0.9"), "0.9")
        install(cluster, unpack(EIGHTH, tmp_path / "0.8"), "0.8")
        install(cluster, unpack(SEVENTH, tmp_path / "0.7"), "0.7")
        assert first.run("upgrade", "lower", "--to=0.6") == 0
        install(cluster, unpack(SIXTH, tmp_path / "0.6"), "0.6")
        assert first.run("upgrade", "lower", "--to=0.5") == 0
        install(cluster, unpack(FIFTH, tmp_path / "0.5"), "0.5")
        assert first.run("upgrade", "lower", "--to=0.4") == 0
        install(cluster, fourth, "0.4")
        subprocess.run(
            [*fourth.wrapper, sys.executable, "-m", "coord", "get", "a", f"--profile={first.profile}"], check=True
        )
        run(PASSWORD, first.dir)
        install(cluster, third, "0.3", SETTINGS_OF_THIRD, login)
        install(cluster, TODAY, THIS_RELEASE, SETTINGS_BACK, login)
        end_unregistered_certificates(cluster)
        assert leave(hosts[2]) == 0
        hosts[3].start("join", first.invite().text())
        hosts[3].wait_for("one of 3 voters")


@pytest.mark.nightly
@pytest.mark.parametrize("name", list(EARLIER)[3:])
def test_hosts_of_an_earlier_init_are_upgraded_and_leave(hosts: list[Host], tmp_path: Path, name: str) -> None:  # noqa: F811
    cluster = hosts[:2]
    first = hosts[0]
    earlier = unpack(EARLIER[name], tmp_path / name)
    start(first, earlier, "init", *first.flags)
    for host, token in zip(hosts[1:3], first.tokens(), strict=True):
        start(host, earlier, "join", token, *host.flags)
        host.wait_for(" voters.")
    with application(first):
        assert leave(hosts[2]) == 0
        assert (first.voters(), secrets_of(hosts[2])) == (["n1", "n2"], [])
        install(cluster, TODAY, THIS_RELEASE)
        end_unregistered_certificates(cluster)
        assert leave(hosts[1]) == 0
    assert first.voters() == ["n1"]
