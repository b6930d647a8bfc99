"""Who owns the new files when root runs `coord recover` or `coord init` with another user's `--dir`."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from attrs import evolve

from coord.cli.commands.nodes.serve import make_certificate
from coord.cli.main import main
from coord.config import ServeConfig
from coord.disk import RealDisk
from coord.files.atomic_file import write_atomically
from coord.hosts.setup import steps
from coord.hosts.setup.host import Host
from coord.hosts.setup.systemd import Systemd
from coord.store.data_directory import write_lineage
from coord.store.lineage import Lineage
from tests.cli.commands.backups.test_recover import Terminal
from tests.cli.commands.hosts.test_init_from import HOME, Capture, backup, init, starts  # noqa: F401
from tests.store.offline.directories import make_directory
from tests.store.offline.owners import NODE_USER, OTHER_USER, Owners, owners, users_in  # noqa: F401

RECOVER = ["recover", f"--dir={HOME}", "--yes"]
NODE_FILES = {"data/certificates", "data/certificates/node.crt", "data/certificates/node.key", "data/note", "data/raw"}


@pytest.fixture
def become_root(owners: Owners) -> Callable[[], None]:  # noqa: F811
    """Return a function that gives `HOME` and its contents to the node's user, and then makes this process root."""

    def begin() -> None:
        owners.give_all(HOME)
        owners.become_root()

    return begin


@pytest.fixture
def member(
    init: Callable[..., int],  # noqa: F811
    backup: Path,  # noqa: F811
    owners: Owners,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> Owners:
    """Set up a member of three in `HOME` for the node's user, and make this process root."""
    assert init(f"--from={backup}") == 0
    shutil.rmtree(HOME / "data")
    make_directory(HOME / "data")
    let_the_node_write(monkeypatch)
    owners.give_all(HOME)
    owners.become_root()
    return owners


def write_node_files(config: ServeConfig) -> None:
    """Create files in each of the ways in which a node does, and in another thread."""

    def write() -> None:
        data = Path(config.data_dir)
        RealDisk().make_directory(data)
        ca = Path(config.peer_trusted_ca_file), Path(config.ca_key_file)
        make_certificate(data / "certificates", ["127.0.0.1"], 1, ca, config.host_files)
        write_atomically(data / "note", "", 0o600)
        RealDisk().create(data / "raw").close()

    with ThreadPoolExecutor(1) as pool:
        pool.submit(write).result()


def let_the_node_write(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Host, "start", lambda host, _: write_node_files(host.config))


def files_of(user: int) -> set[str]:
    return {str(path.relative_to(HOME)) for path in HOME.rglob("*") if path.lstat().st_uid == user}


def test_a_restore_gives_every_file_to_the_owner(
    init: Callable[..., int],  # noqa: F811
    backup: Path,  # noqa: F811
    become_root: Callable[[], None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    HOME.mkdir()
    let_the_node_write(monkeypatch)
    become_root()
    assert init(f"--from={backup}") == 0
    assert files_of(0) == set()
    assert files_of(NODE_USER) >= {
        "setup.json",
        "coord.toml",
        "ca.key",
        "members.host.key",
        "data/identity",
        *NODE_FILES,
    }


@pytest.mark.slow
@pytest.mark.parametrize("top", [NODE_USER, 0])
def test_a_recovery_gives_every_file_to_the_nodes_user(member: Owners, top: int) -> None:
    member.give(HOME, top)
    before = (HOME / "setup.json").stat().st_ino
    assert main(RECOVER) == 0
    assert (HOME / "setup.json").stat().st_ino != before, "it was replaced by a new file"
    assert (HOME.stat().st_uid, users_in(HOME)) == (top, {NODE_USER})
    assert files_of(NODE_USER) >= {"setup.json", *NODE_FILES}


@pytest.mark.slow
@pytest.mark.parametrize("copier", [0, OTHER_USER])
def test_a_recovery_gives_a_copied_data_directory_to_the_owner_of_dir(member: Owners, copier: int) -> None:
    member.give_all(HOME / "data", copier)
    assert main(RECOVER) == 0
    assert users_in(HOME) == {NODE_USER}


def test_a_recovery_hands_over_a_copy_to_which_the_data_directory_links(member: Owners) -> None:
    copy = (HOME / "data").rename(HOME.with_name("copy")).resolve()
    (HOME / "data").symlink_to(copy)
    member.give_all(copy, 0)
    assert main(RECOVER) == 0
    assert {copy.stat().st_uid, *users_in(copy)} == {NODE_USER}


@pytest.mark.parametrize("top", [NODE_USER, 0])
def test_a_declined_recovery_changes_no_owner(member: Owners, monkeypatch: pytest.MonkeyPatch, top: int) -> None:
    member.give(HOME, top)
    member.give(HOME / "data/lock", 0 if top else NODE_USER)
    before = files_of(0), files_of(NODE_USER)
    monkeypatch.setattr("sys.stdin", Terminal("no\n"))
    assert main(["recover", f"--dir={HOME}"]) == 1
    assert (files_of(0), files_of(NODE_USER)) == before


def test_a_recovery_that_may_not_change_owners_changes_nothing(member: Owners, capsys: Capture) -> None:
    member.refused_below = HOME
    before = files_of(NODE_USER)
    (HOME / "data/store/data.copy.owner").touch()  # from an earlier attempt that was killed
    assert main(RECOVER) == 1
    assert "cannot be given to the node's user" in capsys.readouterr().err
    assert (files_of(0), files_of(NODE_USER)) == (set(), before)


def test_a_refusal_outside_the_data_directory_is_only_a_warning(member: Owners, capsys: Capture) -> None:
    member.refused_below = HOME / ".setup.json.part"
    assert main(RECOVER) == 0
    assert capsys.readouterr().err.count("chown -R") == 1
    assert files_of(0) == {"setup.json"}


@pytest.mark.slow
@pytest.mark.parametrize(("flag", "user"), [(f"--dir={HOME}", NODE_USER), (f"--data-dir={HOME}/data", OTHER_USER)])
def test_a_resume_gives_its_request_to_the_nodes_user(
    member: Owners, monkeypatch: pytest.MonkeyPatch, flag: str, user: int
) -> None:
    def as_node(*_: object) -> Lineage:
        seen.append((HOME / "data/resume").stat().st_uid)
        return Lineage()

    seen: list[int] = []
    write_lineage(RealDisk(), HOME / "data/lineage", Lineage(stopped=7))
    member.give_all(HOME / "data", OTHER_USER)
    monkeypatch.setattr("coord.store.offline.resume.read_lineage", as_node)
    lock = RealDisk().lock(HOME / "data/lock")
    assert main(["recover", "--resume", flag]) == 0
    lock.release()
    assert seen == [user]


def test_with_systemd_the_settings_stay_roots(member: Owners, starts: list[Host]) -> None:  # noqa: F811
    host = evolve(starts[0], systemd=Systemd(Path.cwd()))
    with host.keeping_owner():
        write_atomically(HOME / "coord.toml", "", 0o644)
    assert (files_of(0), HOME.stat().st_uid) == ({"coord.toml"}, NODE_USER)


def test_a_plain_init_changes_no_owner(
    init: Callable[..., int],  # noqa: F811
    become_root: Callable[[], None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    HOME.mkdir()
    monkeypatch.setattr(steps, "run_beside", lambda *_, **__: None)
    let_the_node_write(monkeypatch)
    become_root()
    assert init() == 0
    assert files_of(NODE_USER) == set()
    assert files_of(0) >= {"setup.json", "coord.toml", "ca.key", "members.host.key", *NODE_FILES}
    assert HOME.stat().st_uid == NODE_USER
