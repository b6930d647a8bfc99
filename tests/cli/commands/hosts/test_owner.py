"""Who owns the new files when root runs `coord recover` or `coord init` with another user's `--dir`."""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from attrs import define, field

from coord.cli.commands.nodes.serve import make_certificate
from coord.cli.main import main
from coord.config import ServeConfig
from coord.disk import RealDisk
from coord.helpers.atomic_file import write_atomically
from coord.tools.setup import steps
from coord.tools.setup.host import Host
from tests.cli.commands.hosts.test_init_from import HOME, backup, init, starts  # noqa: F401
from tests.store.offline.directories import make_directory
from tests.store.offline.test_owner import NODE_USER

NODE_FILES = {"data/certificates", "data/certificates/node.crt", "data/certificates/node.key", "data/note", "data/raw"}


@define
class Owners:
    """Simulates root and the owners of files, so that any user can run the tests.

    Files are known by inode, to survive renames. Each is kept open, so that no later file can get the same inode.
    """

    given: dict[int, int] = field(factory=dict)

    def give(self, path: Path, user: int = NODE_USER, *_: int, **__: bool) -> None:
        assert user == NODE_USER
        if (inode := os.lstat(path).st_ino) not in self.given:
            # Closing a descriptor would release this process's record locks, so none is closed before the test ends.
            self.given[inode] = os.open(path, os.O_RDONLY)

    def status_of(self, path: Path, **options: bool) -> os.stat_result:
        found = os.stat(path, **options)  # noqa: PTH116  # this replaces Path.stat
        fields = list(found)
        fields[stat.ST_UID] = NODE_USER if found.st_ino in self.given else 0
        return os.stat_result(fields)


@pytest.fixture
def become_root(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], None]]:
    """Return a function that gives `HOME` and its contents to the node's user, and then makes this process root."""
    owners = Owners()

    def begin() -> None:
        for path in (HOME, *HOME.rglob("*")):
            owners.give(path)
        monkeypatch.setattr(os, "geteuid", lambda: 0)
        monkeypatch.setattr(os, "chown", owners.give)
        monkeypatch.setattr(Path, "stat", lambda path, **options: owners.status_of(path, **options))
        monkeypatch.setattr(Path, "lstat", lambda path: owners.status_of(path, follow_symlinks=False))

    yield begin
    for descriptor in owners.given.values():
        os.close(descriptor)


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


def test_a_recovery_gives_every_file_to_the_owner(
    init: Callable[..., int],  # noqa: F811
    backup: Path,  # noqa: F811
    become_root: Callable[[], None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert init(f"--from={backup}") == 0
    shutil.rmtree(HOME / "data")
    make_directory(HOME / "data")
    let_the_node_write(monkeypatch)
    become_root()
    before = (HOME / "setup.json").stat().st_ino
    assert main(["recover", f"--dir={HOME}", "--yes"]) == 0
    assert (HOME / "setup.json").stat().st_ino != before, "it was replaced by a new file"
    assert files_of(0) == set()
    assert files_of(NODE_USER) >= {"setup.json", *NODE_FILES}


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
