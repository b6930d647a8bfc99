"""What `coord init` and `coord join` do before a node runs, and the node's certificate."""

from __future__ import annotations

import socket
import time
from functools import partial
from ipaddress import IPv4Interface
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from coord.cli.commands.hosts import setup
from coord.cli.commands.nodes.serve import make_certificate
from coord.cli.main import main
from coord.command_base.errors import CommandError
from coord.config import ServeConfig
from coord.config.addresses import parse_url
from coord.errors import Unavailable
from coord.hosts.certs.files import read_certificates
from coord.hosts.certs.issue import is_signed
from coord.hosts.setup import checks
from coord.hosts.setup.membership import add_learner
from coord.hosts.setup.progress import Progress, Stage
from coord.hosts.setup.steps import Setup
from coord.hosts.setup.systemd import Systemd
from coord.limits import JOIN_FAILURE_PAUSE_S, JOIN_FAILURES_FREE
from coord.protocol.access.invites import Token, parse_token
from coord.server.clients.join import AttemptLimit, JoinService
from coord.server.tls.self_signed import SelfSignedCertificate
from coord.transport.http import RefusedError

TOKEN = Token("n2", 1, bytes(16), bytes(32), ["127.0.0.1:1"], 0)
Capture = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(setup, "SYSTEMD", Systemd(tmp_path))
    monkeypatch.setattr(setup, "run_node", lambda *_: pytest.fail("a node was started"))
    monkeypatch.chdir(tmp_path)


def test_each_cut_or_changed_token_is_noticed() -> None:
    text = TOKEN.text()
    assert parse_token(text) == TOKEN
    for at, letter in enumerate(text):
        assert parse_token(text[:at]) is None
        assert not any(parse_token(text[:at] + other + text[at + 1 :]) for other in set("abA1é") - {letter})


def test_a_host_is_not_set_up_on_a_bare_mount_point(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("coord.hosts.setup.systemd._HIDDEN", ())
    for name in ("run/systemd/system", "etc"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "etc/fstab").write_text(f"LABEL=data {tmp_path}/disk ext4 nofail")
    with pytest.raises(CommandError, match="disk, but it is not mounted"):
        Systemd(tmp_path).check([tmp_path / "disk/coord"])


def test_an_address_may_try_a_token_again_after_a_pause() -> None:
    limit = AttemptLimit()
    assert sum(limit.admit("a", 0) for _ in range(99)) == JOIN_FAILURES_FREE
    assert sum(limit.admit("a", JOIN_FAILURE_PAUSE_S) for _ in range(99)) == 1


def test_a_token_is_not_counted_as_wrong_while_there_is_no_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.server.clients.join.ask_own_node", AsyncMock(return_value=Unavailable("no leader")))
    service = JoinService(ServeConfig(), SimpleNamespace(service=None), None)
    headers = {"authorization": TOKEN.text(), "coord-claim": "a", "coord-name": "n2", "coord-peer-url": "127.0.0.1:1"}

    async def ask() -> None:
        for _ in range(2 * JOIN_FAILURES_FREE):
            with pytest.raises(RefusedError, match="no leader"):
                await service.answer(SimpleNamespace(method="POST", headers=headers), "127.0.0.1:2")

    trio.run(ask)


@pytest.mark.parametrize(
    ("command", "stage", "has_data", "typed", "taken"),
    [
        ("init", Stage.DONE, True, ["TOKEN"], [TOKEN]),
        ("join", Stage.DONE, True, [], [None]),
        ("join", Stage.DONE, False, [], [None]),
        ("join", Stage.WRITTEN, False, [], []),
        ("join", Stage.DONE, False, ["Error: no leader"], []),
        ("join", Stage.DONE, False, ["Run this on coord1:", "", "coord join TOKEN"], [TOKEN]),
        ("join", Stage.DONE, False, ['{"token": "TOKEN"}'], [TOKEN]),
    ],
)
def test_only_a_host_that_has_joined_needs_no_token(
    monkeypatch: pytest.MonkeyPatch, command: str, stage: Stage, has_data: bool, typed: list[str], taken: list[object]
) -> None:
    Progress(command, stage).save(Path("setup.json"))
    Path("ca.crt").touch()
    Path("coord.toml").write_text(f'data-dir = "{Path.cwd()}/data"')
    Path("data", "wal" if has_data else "").mkdir(parents=True)
    lines = (line.replace("TOKEN", TOKEN.text()) for line in typed)
    tokens = []
    monkeypatch.setattr("coord.cli.join_token.read_password", lambda: next(lines, None))
    monkeypatch.setattr(Setup, "join", lambda _, token: tokens.append(token))
    assert (main(["join", "--dir=."]) == 0) == bool(taken)
    assert tokens == taken


@pytest.mark.parametrize("words", [["init"], ["join", TOKEN.text()]], ids=["init", "join"])
def test_a_dry_run_prints_the_files_and_writes_none(words: list[str], tmp_path: Path, capsys: Capture) -> None:
    more = ["--set", "backup-dir=/mnt/my backups", "--set", "host-whitelist=a,b"]
    assert main([*words, "--address=fd00::1", "--dry-run", *more]) == 0
    out = capsys.readouterr().out
    assert (Path(__file__).parents[4] / "configs/coord.service").read_text() in out
    assert '["https://[fd00::1]:7380"]' in out
    assert 'host-whitelist = "a,b"' in out
    assert f'RequiresMountsFor={tmp_path}/var/lib/coord "/mnt/my backups"' in out
    assert TOKEN.text() not in out
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("", "systemd is not running"),
        ("--dir=", "needs a directory"),
        ("--dir=. --address=0.0.0.0", "which clients cannot connect to"),
        ("--dir=. --port=65535", "--port must be between"),
        ("--dir=. --set=initial-cluster-state=new", "cannot change"),
        ("--dir=. --set=listen-client-urls=http://127.0.0.1:1", "only https"),
        ("--dir=. --set=audti=true", "did you mean audit?"),
        ("--dir=. --set=data-dir=data", "relative path"),
    ],
)
def test_wrong_flags_are_named(line: str, said: str, tmp_path: Path, capsys: Capture) -> None:
    assert main(["init", "--address=127.0.0.1", *line.split()])
    assert said in capsys.readouterr().err
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["data/store", "coord.toml", "ca.key", "client.toml"])
def test_nothing_is_overwritten(name: str, tmp_path: Path, capsys: Capture) -> None:
    path = tmp_path / name
    path.parent.mkdir(exist_ok=True)
    path.write_text("mine")
    assert main(["init", "--address=127.0.0.1", "--dir=."]) == 1
    assert name.partition("/")[0] in capsys.readouterr().err
    assert [one.read_text() for one in tmp_path.rglob("*") if one.is_file()] == ["mine"]


def test_a_taken_port_and_a_full_disk_are_named(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        line = ["init", "--address=127.0.0.1", "--dir=.", f"--port={port}"]
        assert main(line) == 1
        assert f"port {port} of 127.0.0.1: Address already in use" in capsys.readouterr().err
        monkeypatch.setattr(checks, "_FREE_BYTES_MIN", 2**70)
        assert main(line) == 1
        assert "MiB free" in capsys.readouterr().err


@pytest.mark.parametrize(("ahead_s", "said"), [(3600, "3600 s ahead of"), (-3600, "3600 s behind")])
def test_a_clock_that_differs_from_that_of_the_cluster_is_named(ahead_s: int, said: str) -> None:
    checks.check_clock(ahead_s / 3600)
    with pytest.raises(CommandError, match=said):
        checks.check_clock(ahead_s)


async def test_a_host_joins_while_a_voter_is_down_and_costs_no_quorum(coord_cluster) -> None:
    leader = await coord_cluster.leader()
    await coord_cluster.kill(next(name for name in coord_cluster.names if name != leader))
    await trio.sleep(5)
    async with coord_cluster.client(endpoints=[leader]) as client:
        # The step blocks, and virtual time does not wait for a thread. So its request is sent afterwards.
        listed = await client.member_list()
        blocking = Mock()
        blocking.member_list.return_value = listed
        add_learner(blocking, parse_url("http://n4:2380"), replaces=0)
        await client.member_add(*blocking.member_add.call_args.args, **blocking.member_add.call_args.kwargs)
        await client.put("k", b"two of three voters are enough")
        assert len((await client.member_list()).members) == 4


def test_the_address_may_be_left_out_if_there_is_one(monkeypatch: pytest.MonkeyPatch) -> None:
    addresses = ["10.0.0.1"]
    monkeypatch.setattr(checks, "_interfaces", lambda: map(IPv4Interface, addresses))
    assert checks.own_address([]) == "10.0.0.1"
    addresses.append("10.1.0.1")
    with pytest.raises(CommandError, match="several addresses"):
        checks.own_address([])


def test_a_node_renews_its_certificate_with_the_ca_before_any_warning(tmp_path: Path) -> None:
    assert main(["cert", "ca", "--dir=."]) == 0
    make = partial(make_certificate, ca=(Path("ca.crt"), Path("ca.key")))
    own = SelfSignedCertificate(ServeConfig(data_dir="data", ca_key_file="ca.key"), make)
    path = Path(own.files[0])
    make(path.parent, [], 60)
    own.renew()
    (renewed,) = read_certificates(path)
    assert renewed.not_valid_after_utc.timestamp() > time.time() + 360 * 86_400
    assert is_signed(renewed, read_certificates(Path("ca.crt"))[0])
    own.renew()
    assert read_certificates(path) == [renewed]
    assert sorted(one.name for one in path.parent.iterdir()) == ["node.crt", "node.key"]
