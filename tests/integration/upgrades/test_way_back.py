"""A cluster from `coord init`, with TLS and users, goes from the last release to today's and back."""

from __future__ import annotations

from pathlib import Path

import pytest
from attrs import evolve

from bench.launcher import until
from coord import __version__
from coord.config import OPTIONS, Url
from coord.hosts.setup.layout import Layout, render_settings
from tests.docs.operations.hosts import ROOT
from tests.integration.releases import TODAY, Release
from tests.integration.test_init_and_join import WAIT_S, Host, hosts  # noqa: F401

pytestmark = pytest.mark.slow
THIS_RELEASE = __version__.rpartition(".")[0]


def start(host: Host, release: Release, *words: str) -> None:
    path = [word.removeprefix("PYTHONPATH=") for word in release.wrapper[1:]]
    host.spawn(
        "-c", f"import runpy, sys; sys.path[:0] = {path}; runpy.run_module('coord', run_name='__main__')", *words
    )


def serve(host: Host, release: Release) -> None:
    start(host, release, "serve", f"--config-file={host.dir}/coord.toml")


def form(release: Release, first: Host, *others: Host) -> None:
    """Make a cluster with a release's `coord init` and `coord join`."""
    start(first, release, "init", *first.flags)
    for host, token in zip(others, first.tokens(), strict=False):
        start(host, release, "join", token, *host.flags)
        host.wait_for(" voters.")


def install(cluster: list[Host], release: Release, name: str) -> None:
    """Replace one node after the other, as docs/upgrades.md says."""
    for host in (*cluster, None):
        until(lambda: cluster[0].run("upgrade", "check", f"--to={name}") == 0, WAIT_S, each_s=0.5)
        if host is not None:
            host.process.terminate()
            assert host.process.wait(WAIT_S) == 0
            serve(host, release)
            host.wait_for("node.service.ready")
    with cluster[0].client() as client:
        assert {client.status(str(host.url)).version.rpartition(".")[0] for host in cluster} == {name}


def test_the_last_release_takes_the_settings_of_init(tmp_path: Path, last: Release) -> None:
    layout = Layout.within(tmp_path)
    layout.settings.write_text(render_settings(layout, "n1", Url("10.0.0.1", 7379, is_tls=True), 7380, ["::"], {}))
    last.run("-c", f"from coord.config import *; load({{'config-file': '{layout.settings}'}}, {{}}, read_file)")


def test_the_way_back_names_each_setting_that_the_last_release_lacks(last: Release) -> None:
    known = last.run("-c", "from coord.config import OPTIONS; print(*(one.name for one in OPTIONS))").split()
    page = (ROOT / "docs/upgrades.md").read_text("utf-8").partition("## Go back")[2]
    assert [one.name for one in OPTIONS if one.name not in known and f"`{one.name}`" not in page] == []


@pytest.mark.nightly
def test_up_and_back_while_a_client_of_the_last_release_holds_a_lock(hosts: list[Host], last: Release) -> None:  # noqa: F811
    cluster = hosts[:3]
    first = hosts[0]
    profile = first.place / "shop.toml"
    form(last, *cluster)
    last.command("user", "add", "shop", "--namespace=shop/", f"--save-profile={profile}", f"--profile={first.profile}")
    shop = evolve(last, wrapper=(*last.wrapper, f"COORD_PROFILE={profile}"))
    with shop.living(",".join(str(host.url) for host in cluster)), first.client() as root:
        (holder,) = root.range("shop/held/", prefix=True)
        install(cluster, TODAY, THIS_RELEASE)
        assert first.run("upgrade", "finish") == 0
        install(cluster, last, "2.0")
        assert list(root.range("shop/held/", prefix=True)) == [holder]
        assert root.auth_status().enabled
