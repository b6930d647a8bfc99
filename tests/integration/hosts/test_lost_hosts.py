"""`coord recover` and `coord init --from` on real processes, under a program that keeps running (S38, S49, S52)."""

from __future__ import annotations

import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from coord.cli.main import main
from coord.client.connection.profile import read_profile
from coord.errors import ApiError, ConnectionFailed, DeadlineExceeded, OutcomeUnknown, Unavailable
from coord.protocol.access.invites import parse_token
from tests.etcd.files.files import real, written
from tests.integration.cluster import NodeProcess
from tests.integration.releases import EACH_EARLIER, EARLIER, unpack
from tests.integration.test_init_and_join import WAIT_S, Capture, Host, hosts  # noqa: F401

pytestmark = [pytest.mark.slow, pytest.mark.nightly]


def put(client: coord.BlockingClient, key: str) -> int:
    def attempt() -> int:
        try:
            return client.put(key, b"x", timeout=3)
        except OutcomeUnknown, Unavailable, DeadlineExceeded, ConnectionFailed:
            return 0

    return until(attempt, WAIT_S)


def is_refused(host: Host, old: Host) -> bool:
    """Return whether a host refuses the old one's profile of root."""
    try:
        with coord.connect_sync(str(host.url), tls=read_profile(old.profile).tls(), timeout=10) as client:
            client.user_list()
    except ConnectionFailed as error:
        return "registered" in str(error)
    return False


def test_a_program_goes_on_after_a_recovery_and_after_the_loss_of_all(
    hosts: list[Host],  # noqa: F811
    tmp_path: Path,
    capsys: Capture,
) -> None:
    one, two, three, _ = hosts
    profile = tmp_path / "shop.toml"
    backup = tmp_path / "backup"
    saved = tmp_path / "saved"
    one.start("init")
    first, unused = one.tokens()
    assert f"Save {one.dir}/ca.crt and {one.dir}/ca.key" in one.log
    two.start("join", first, "--name=second")
    two.wait_for("one of 2 voters")
    assert one.run("user", "add", "shop", "--prefix=shop/", f"--save-profile={profile}") == 0
    saved.mkdir()
    for name in ("ca.crt", "ca.key"):
        shutil.copy(one.dir / name, saved)
    with coord.connect_sync(profile=profile, timeout=WAIT_S) as shop:
        put(shop, "shop/saved")
        assert one.run("snapshot", "save", str(backup)) == 0
        before = put(shop, "shop/later")
        # `coord recover` asks the members in this file, which the node brings up to date once a second.
        until(lambda: "second" in (one.dir / "members.json").read_text(), WAIT_S)
        assert main(["recover", f"--dir={one.dir}", "--yes"]) == 1
        err = capsys.readouterr().err
        assert "still has a quorum: it is running on n1, second" in err
        assert "two clusters can grant the same lock" in err
        assert one.process.poll() is None

        two.close()
        running = one.process
        one.spawn("-m", "coord", "recover", f"--dir={one.dir}", "--yes")
        assert running.wait(WAIT_S) == 0
        (token,) = one.tokens()
        assert parse_token(token).name == "second"
        assert (recovered := put(shop, "shop/recovered")) > before
        assert shop.get("shop/later") is not None
        assert one.voters() == ["n1"]
        assert is_refused(one, two)
        assert "already used" in one.redeem(parse_token(unused))

        two.start("join")
        two.wait_for("node.cluster.stopped")
        with (
            coord.connect_sync(str(two.url), tls=coord.Tls(verify=False), timeout=3) as without_certificate,
            pytest.raises(coord.errors.ConnectionFailed, match="has stopped serving"),
        ):
            without_certificate.get("k")
        two.close()
        shutil.rmtree(two.dir / "data")
        two.start("join", token)
        two.wait_for("one of 2 voters")

        # The backup is older than the recovery.
        for host in (one, two):
            host.close()
        three.start("init", f"--from={backup}", f"--ca={saved}")
        assert [parse_token(token).name for token in three.tokens()] == ["n2", "n3"]
        assert main(["profile", "refresh", str(profile), f"--endpoints={three.url}", "--dial-timeout=60s"]) == 0
        assert put(shop, "shop/restored") > recovered
        assert [pair.key for pair in shop.range("shop/", prefix=True)] == [b"shop/restored", b"shop/saved"]
        assert is_refused(three, one)


def test_a_volume_is_recovered_on_a_host_with_another_name_address_and_key(hosts: list[Host]) -> None:  # noqa: F811
    one, two, new, joiner = hosts
    one.start("init")
    two.start("join", one.tokens()[0])
    two.wait_for("one of 2 voters")
    assert two.run("put", "a", "on the volume") == 0
    one.close()
    two.close()
    new.start("init", f"--ca={one.dir}")
    new.tokens()
    new.close()
    shutil.rmtree(new.dir / "data")
    shutil.copytree(two.dir / "data", new.dir / "data")

    new.spawn("-m", "coord", "recover", f"--dir={new.dir}", "--yes")
    (token,) = new.tokens()
    joiner.start("join", token)
    joiner.wait_for("one of 2 voters")
    assert joiner.voters() == ["n1", "n2"]
    with joiner.client() as client:
        assert client.get("a").value == b"on the volume"
    assert is_refused(new, two)


def test_a_host_that_is_set_up_goes_back_to_a_backup(hosts: list[Host], capsys: Capture) -> None:  # noqa: F811
    one, two, three, _ = hosts
    backup = one.place / "backup"
    one.start("init")
    for host, token in zip((two, three), one.tokens(), strict=True):
        host.start("join", token)
        host.wait_for(" voters.")
    assert one.run("put", "a", "saved") == one.run("snapshot", "save", str(backup)) == one.run("del", "a") == 0
    until(lambda: len(read_profile(two.profile).endpoints) == 3, WAIT_S)
    two.close()
    shutil.rmtree(two.dir / "data")
    assert main(["init", f"--from={backup}", *two.flags]) == 1
    assert "still has a quorum" in capsys.readouterr().err
    one.close()
    assert main(["recover", "--yes", f"--dir={one.dir}"]) == 1
    assert "has a quorum as long as this node is running: it is running on n3" in capsys.readouterr().err
    three.close()
    shutil.rmtree(three.dir / "data")
    two.start("join")
    two.wait_for("node.arrival.waiting")
    two.close()
    two.start("init", f"--from={backup}")
    three.start("join", two.tokens()[1])
    three.wait_for("one of 2 voters")
    one.start("init")
    one.wait_for("node.cluster.stopped")
    with three.client() as client:
        assert client.get("a").value == b"saved"
        client.put("a", b"new")
    two.close()
    two.start("init", f"--from={backup}")
    two.wait_for("node.service.ready")
    with two.client() as client:
        assert client.get("a").value == b"new"


def test_the_users_of_etcd_log_in_after_the_move(hosts: list[Host]) -> None:  # noqa: F811
    one, two, *_ = hosts
    one.start("init", f"--from={written(one.place / 'etcd.snapshot', real('3.5'))}")
    two.start("join", one.tokens()[0])
    two.wait_for("one of 2 voters")
    tls = coord.Tls(ca_file=str(two.dir / "ca.crt"))
    with coord.connect_sync(str(two.url), tls=tls, user="alice", password="alice-password", timeout=WAIT_S) as client:
        assert client.get("app/color").value == b"green"
    with coord.connect_sync(str(two.url), tls=tls, timeout=WAIT_S) as client, pytest.raises(ApiError, match="empty"):
        client.get("app/color")


@pytest.mark.parametrize("name", EACH_EARLIER[1:])
def test_a_cluster_of_an_earlier_release_moves_in(node: NodeProcess, name: str, tmp_path: Path) -> None:
    """The first release made no backups."""
    earlier = unpack(EARLIER[name], node.directory / "earlier")
    file = tmp_path / "backup"
    earlier.put_on(node)
    node.start()
    with coord.connect_sync(node.endpoint, timeout=WAIT_S) as client:
        client.put("a", b"old", lease=client.lease_grant(600).id)
    save = "snapshot", "save", file, f"--endpoints={node.endpoint}", "--command-timeout=60s"
    subprocess.run([*earlier.wrapper, sys.executable, "-m", "coord", *save], check=True)
    with closing(Host(tmp_path / "new")) as host:
        host.start("init", f"--from={file}")
        host.tokens()
        with host.client() as client:
            assert (client.get("a").value, client.auth_status().enabled) == (b"old", True)
        assert host.run("put", "b", "new") == 0
