"""What `coord init --from` and `coord recover` do on a host before its node starts."""

from __future__ import annotations

import io
import json
import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from attrs import evolve

from bench.launcher import free_port
from coord.cli.commands.hosts import setup
from coord.cli.main import main
from coord.disk import RealDisk
from coord.hosts.certs.cluster_ca import fingerprint_of, new_ca
from coord.hosts.setup import systemd
from coord.hosts.setup.host import Host
from coord.hosts.setup.progress import Progress, Stage, read_progress
from coord.protocol.access.passwords import DUMMY_HASH
from coord.protocol.entries import Member, encode_version
from coord.protocol.features import USERS
from coord.protocol.ops import Op
from coord.protocol.peer.rollback_evidence import RollbackEvidence
from coord.store.offline.reader import open_member
from tests.cli.commands.backups.test_recover import others, running  # noqa: F401
from tests.mvcc.rig import Rig
from tests.store.offline.directories import OTHERS, OWN, make_directory
from tests.store.offline.test_recover import contents
from tests.store.offline.test_restore import snapshot_of
from tests.store.offline.test_trust import trusting

Capture = pytest.CaptureFixture[str]
HOME = Path("h")


@pytest.fixture(autouse=True)
def starts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Host]:
    """Each command ends where it would start its node."""
    found: list[Host] = []
    monkeypatch.setattr(setup, "SYSTEMD", systemd.Systemd(tmp_path))
    monkeypatch.setattr(Host, "start", lambda host, _: found.append(host))
    monkeypatch.chdir(tmp_path)
    return found


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> Path:
    rig = Rig()
    trusting(rig)
    return snapshot_of(rig, tmp_path_factory.mktemp("backup"))


@pytest.fixture
def init() -> Callable[..., int]:
    place = f"--dir={HOME}", "--address=127.0.0.1", f"--port={free_port()}", f"--peer-port={free_port()}"
    return lambda *words: main(["init", *place, *words])


def saved_ca(stem: str = "ca") -> str:
    certificate, key = new_ca()
    Path("saved").mkdir(exist_ok=True)
    Path(f"saved/{stem}.crt").write_text(certificate)
    Path(f"saved/{stem}.key").write_text(key)
    return key


@pytest.mark.slow
def test_a_backup_is_restored_once_and_with_the_newest_ca(
    init: Callable[..., int], backup: Path, starts: list[Host], capsys: Capture
) -> None:
    saved_ca()
    key = saved_ca("members.ca")
    assert init(f"--from={backup}", "--ca=saved") == 0
    said = capsys.readouterr().err
    assert not any(
        text in said for text in ("A new CA was created", "Authentication was disabled", "cert register", "root keeps")
    )
    assert (HOME / "ca.key").read_text() == key
    with open_member(RealDisk(), HOME / "data") as survivor:
        assert [one.key for one in survivor.machine.members.values()] == [fingerprint_of(HOME / "members.host.key")]
        assert 10**12 < survivor.machine.revision < 10**14, "S55"
    before = contents(HOME / "data")
    assert init(f"--from={backup}", "--ca=saved") == init() == 0
    assert len(starts) == 3
    assert init(f"--from={snapshot_of(Rig(), Path.cwd())}") == 1
    said = capsys.readouterr().err
    assert "with data in" in said
    assert "leave out --from" in said
    assert "The backup in the pipe was not read" not in said
    saved_ca("members.ca")
    assert init(f"--from={backup}", "--ca=saved") == 1
    assert "differs from the one that this host already has" in capsys.readouterr().err
    assert contents(HOME / "data") == before


@pytest.mark.slow
def test_a_backup_without_authentication_is_not_open_and_says_so(init: Callable[..., int], capsys: Capture) -> None:
    rig = Rig()
    rig.apply(encode_version(USERS.since))
    for name, hashed in (("root", DUMMY_HASH), ("ann", ""), ("bob", DUMMY_HASH)):
        assert rig.write(Op.USER_ADD, name, hashed).ok
    assert init(f"--from={snapshot_of(rig, Path.cwd())}") == 0
    said = capsys.readouterr().err
    assert all(
        text in said
        for text in ("A new CA was created", "Authentication was disabled", "register FILE': ann.", "root keeps")
    )
    with open_member(RealDisk(), HOME / "data") as survivor:
        assert survivor.machine.requires_keys


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("--from=", "needs the file"),
        ("--from=missing", "missing: No such file"),
        ("--from=saved", "is a directory"),
        ("--from=cut", "cut"),
        ("--from=whole --ca=.", "ca.crt is missing"),
        ("--from=whole --ca=saved", "is not the key of"),
        ("--from=whole --at=5", "cannot be used without --archive"),
        ("--from=whole --archive=missing", "is not a directory"),
        ("--at=5", "can only be used when restoring a backup"),
    ],
)
def test_bad_input_changes_nothing(
    words: str, said: str, init: Callable[..., int], backup: Path, capsys: Capture
) -> None:
    shutil.copy(backup, "whole")
    Path("cut").write_bytes(backup.read_bytes()[:-9])
    saved_ca()
    Path("saved/ca.key").write_text(new_ca()[1])
    assert init(*words.split())
    assert said in capsys.readouterr().err.partition("Error")[2]
    assert not list(HOME.glob("*"))


def test_an_unfinished_restore_founds_no_empty_cluster(
    init: Callable[..., int], backup: Path, starts: list[Host], capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def piped(data: bytes) -> int:
        monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BytesIO(data)))
        return init("--from=-")

    assert piped(backup.read_bytes()[:-9]) == init() == 1
    assert "run it again with --from" in capsys.readouterr().err
    key = (HOME / "members.host.key").read_text()
    (HOME / "data/restore.part").mkdir()
    assert piped(backup.read_bytes()) == 0
    assert (HOME / "members.host.key").read_text() == key
    # It was killed right after the restore.
    evolve(read_progress(HOME / "setup.json"), stage=Stage.WRITTEN).save(HOME / "setup.json")
    assert piped(b"") == 0
    assert len(starts) == 2


def test_a_pipe_that_is_not_read_is_reported(
    init: Callable[..., int], backup: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """S42."""
    for file, is_ignored in ((backup, False), (snapshot_of(Rig(), Path.cwd()), True)):
        monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BytesIO(file.read_bytes())))
        assert init("--from=-") == 0
        assert ("The backup in the pipe was not read" in capsys.readouterr().err) is is_ignored


@pytest.fixture
def calls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Set up a service whose node runs, and whose two other members are lost. Return what systemd is asked."""
    home = tmp_path / "etc/coord"
    asked = []
    home.mkdir(parents=True)
    (home / "ca.crt").write_text(new_ca()[0])
    settings = f'data-dir = "{tmp_path}/data"\nmembers-file = "{tmp_path}/members.json"'
    ca = f'peer-trusted-ca-file = "{home}/ca.crt"\nca-key-file = "{home}/ca.key"\npeer-client-cert-auth = true'
    (home / "coord.toml").write_text(f"{settings}\n{ca}")
    Progress("join", Stage.DONE).save(home / "setup.json")
    make_directory(tmp_path / "data")
    monkeypatch.setattr(systemd.Systemd, "check", lambda *_: None)
    for name in ("start", "stop"):
        monkeypatch.setattr(systemd.Systemd, name, lambda _, name=name: asked.append(name))
    monkeypatch.setattr(Host, "is_running", lambda _: not asked)
    return asked


def test_a_recovery_drops_the_lost_members_and_remembers_them(calls: list[str], starts: list[Host]) -> None:
    assert (main(["recover"]), calls) == (1, []), "it cannot ask, so the node runs on"
    revisions = []
    for _ in range(2):
        assert main(["recover", "--yes"]) == 0
        assert json.loads(Path("etc/coord/setup.json").read_text())["lost"] == ["n2", "n3"]
        with open_member(RealDisk(), Path("data")) as survivor:
            assert len(survivor.machine.members) == 1
            revisions.append(survivor.machine.revision)
    assert revisions[0] == revisions[1] > 10**12
    assert (calls, len(starts)) == (["stop", "stop"], 2)
    assert main(["recover", "--show"]) == 0


def test_a_quorum_with_this_node_is_not_lost(calls: list[str], others: dict, capsys: Capture) -> None:  # noqa: F811
    others[OTHERS[0].peer_urls[0]] = running()
    assert (main(["recover", "--yes"]), calls) == (1, ["stop", "start"])
    err = capsys.readouterr().err
    assert "has a quorum as long as this node is running: it is running on n2" in err
    assert "two clusters can grant the same lock" in err
    assert main(["recover", "--yes", "--force"]) == 0


@pytest.mark.parametrize(("last", "status"), [((2, 99), 1), ((1, 99), 0)])
def test_the_member_with_the_newest_data_is_recovered(
    last: tuple[int, int],
    status: int,
    calls: list[str],
    others: dict,  # noqa: F811
    capsys: Capture,
) -> None:
    shutil.rmtree("data")
    make_directory(Path("data"), members=(OWN, *OTHERS, Member(10, "n4", ("http://127.0.0.1:3",), ())))
    others[OTHERS[0].peer_urls[0]] = evolve(running(), evidence=RollbackEvidence(last=last))
    assert main(["recover", "--yes"]) == status
    assert ("newer data has survived: it is running on n2" in capsys.readouterr().err) == status


@pytest.mark.parametrize("way", ["directory", "COORD_DATA_DIR", "COORD_CONFIG_FILE"])
def test_a_recovery_without_flags_still_takes_the_directory_of_serve(
    way: str, calls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    if way == "directory":
        Path("data").rename("coord.data")
    else:
        monkeypatch.setenv(way, "data" if way == "COORD_DATA_DIR" else "etc/coord/coord.toml")
    assert (main(["recover", "--yes"]), calls) == (0, [])
