"""`coord leave` on real processes."""

from __future__ import annotations

import fcntl
import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from coord.cli.main import main
from coord.client.sync.client import BlockingClient
from coord.errors import OutcomeUnknown
from tests.integration.test_init_and_join import WAIT_S, Capture, Host, hosts  # noqa: F401

pytestmark = pytest.mark.slow


def leave(host: Host, *flags: str) -> int:
    return main(["leave", f"--dir={host.dir}", *flags])


def secrets_of(host: Host) -> list[str]:
    files = (path for path in host.dir.rglob("*") if path.is_file() and path.stat().st_size < 1 << 20)
    return sorted(path.name for path in files if b"PRIVATE KEY" in path.read_bytes())


def form(first: Host, *others: Host) -> None:
    first.start("init")
    for host, token in zip(others, first.tokens(), strict=False):
        host.start("join", token)
    for host in others:
        host.wait_for(" voters.")


@contextmanager
def application(host: Host) -> Iterator[Path]:
    """Write and hold a lock as a user with one prefix. No request may fail."""
    profile = host.place / "shop.toml"
    is_over = threading.Event()
    errors = []
    assert host.run("user", "add", "shop", "--prefix=shop/", f"--save-profile={profile}") == 0

    def write() -> None:
        try:
            for number in count(1):
                client.put("shop/count", b"%d" % number)
                assert client.get("shop/count").version == number
                if is_over.wait(0.02):
                    return
        except Exception as error:
            errors.append(error)

    with (
        coord.connect_sync(profile=profile, timeout=WAIT_S) as client,
        client.session(ttl=60) as session,
        session.lock("shop/lock"),
    ):
        (writer := threading.Thread(target=write)).start()
        try:
            yield profile
        finally:
            is_over.set()
            writer.join()
    assert not errors


def test_all_hosts_leave_one_after_the_other(
    hosts: list[Host],  # noqa: F811
    capsys: Capture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    one, two, three, _ = hosts
    form(one, two, three)
    until(lambda: all((host.dir / "members.json").read_text().count("peer_urls") == 3 for host in hosts[:3]), WAIT_S)
    remove = BlockingClient.member_remove

    def lose_the_answer(client: BlockingClient, *ids: int) -> None:
        remove(client, *ids)
        raise OutcomeUnknown("lost")

    with application(one):
        until(lambda: two.run("move-leader", "n1") == 0, WAIT_S)
        assert leave(one) == 0
        assert one.process.wait(WAIT_S) == 0
        assert two.voters() == ["n2", "n3"]
        (kept,) = (one.dir / "data/left").iterdir()
        assert f"is kept in {kept}" in capsys.readouterr().err
        assert (kept / "store/data.mdb").exists()
        assert secrets_of(one) == []

        monkeypatch.setattr(BlockingClient, "member_remove", lose_the_answer)
        assert leave(two, "--delete-data") == 0
        assert three.voters() == ["n3"]
        assert list((two.dir / "data").iterdir()) == []

    assert leave(three) == 0
    assert "only copy" in capsys.readouterr().err
    assert three.process.wait(WAIT_S) == 0
    assert secrets_of(three) == ["ca.key"]


@pytest.mark.nightly
def test_no_command_on_a_copy_acts_as_the_member(hosts: list[Host], capsys: Capture) -> None:  # noqa: F811
    one, two, *others = hosts
    one.flags.append("--set=election-timeout=1500ms")
    form(one, two)
    assert 'election-timeout = "1500ms"' in (two.dir / "coord.toml").read_text(), "a join inherits tuned timers"
    for original, copy, start in zip((one, two), others, ("init", "join"), strict=True):
        shutil.copytree(
            original.dir, copy.dir, ignore=shutil.ignore_patterns("*.wal", "*.tmp", "*.part", "store", "backups")
        )
        settings = copy.dir / "coord.toml"
        settings.write_text(settings.read_text().replace(str(original.dir), str(copy.dir)))
        for line in (start, "recover --yes --force", "recover --resume", "renumber --address=127.0.0.2"):
            assert main([*line.split(), f"--dir={copy.dir}"]) == 1
            assert "this host is a clone of the member" in capsys.readouterr().err
        shutil.rmtree(copy.dir / "data/certificates")
        with (copy.dir / "data/lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # as while the copy's own node runs
            assert main([start, f"--dir={copy.dir}"]) == 1
            assert "this host is a clone of the member" in capsys.readouterr().err
        (copy.dir / "members.json").unlink(missing_ok=True)
        assert leave(copy) == 0
        assert "remains a member" in capsys.readouterr().err
        assert secrets_of(copy) == []
    assert one.voters() == two.voters() == ["n1", "n2"]


@pytest.mark.nightly
def test_a_host_leaves_only_if_the_quorum_stays_and_can_then_begin_anew(
    hosts: list[Host],  # noqa: F811
    capsys: Capture,
) -> None:
    one, two, three, _ = hosts
    form(one, two, three)
    until(lambda: all((host.dir / "members.json").read_text().count("peer_urls") == 3 for host in hosts[:3]), WAIT_S)
    three.close()
    assert leave(one) == 1
    assert "would lose its quorum without n1" in capsys.readouterr().err
    assert one.run("put", "a", "b") == 0

    # The host of a stopped node leaves, and joins again.
    assert leave(three) == 0
    assert one.voters() == ["n1", "n2"]
    three.start("join", one.invite().text())
    three.wait_for("one of 3 voters")

    # So does one that was removed already.
    until(lambda: one.run("member", "remove", "n2") == 0, WAIT_S)
    assert two.process.wait(WAIT_S) == 0
    assert leave(two) == 0
    assert secrets_of(two) == []
    two.start("init")
    two.tokens()
    assert two.voters() == ["n1"]

    three.close()
    assert leave(one, "--wait=1s") == 1
    assert "--force" in capsys.readouterr().err
    assert one.process.poll() is None
    # --wait limits the wait for the node's end too.
    assert leave(one, "--wait=10s", "--force") == 0
    assert "coord member remove n1" in capsys.readouterr().err
    (kept,) = (one.dir / "data/left").iterdir()
    assert main(["recover", "--show", str(kept)]) == 0
