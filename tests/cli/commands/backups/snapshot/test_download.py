"""An incomplete backup leaves no file, and the previous backup stays."""

from __future__ import annotations

import io
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import cast

import pytest
from attrs import field, frozen

from bench.launcher import free_port
from coord.cli.commands.backups.snapshot.download import fetch, to_file, to_pipe
from coord.cli.global_flags import Settings, cluster_errors
from coord.client.responses import Header, SnapshotResponse
from coord.command_base.errors import CommandError
from coord.errors import ApiError, DamageError, DeadlineExceeded, InvalidArgument, ResourceExhausted, no_leader
from coord.etcd.files.bolt_pages import Meta
from coord.store.snapshot.file import MAGIC
from tests.cli.runners import clean_environ, run_here
from tests.kill_points import kill_at_every_step
from tests.store.offline.test_restore import make_snapshot


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    return make_snapshot(tmp_path_factory.mktemp("snapshot"))[0].read_bytes()


def chunks(data: bytes) -> Iterator[bytes]:
    for offset in range(0, len(data), 100):
        yield data[offset : offset + 100]


def test_a_saved_file_is_complete_and_readable_only_by_its_owner(data: bytes, tmp_path: Path) -> None:
    path = tmp_path / "backup"
    path.write_bytes(MAGIC + b"before")
    assert to_file(chunks(data), path).keys == 2
    assert path.read_bytes() == data
    assert path.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [path]


def test_an_incomplete_backup_does_not_replace_the_file(data: bytes, tmp_path: Path) -> None:
    def broken() -> Iterator[bytes]:
        yield data[:100]
        raise CommandError("the node has gone")

    path = tmp_path / "backup"
    path.write_bytes(MAGIC + b"before")
    with pytest.raises(CommandError, match="gone"):
        to_file(broken(), path)
    with pytest.raises(DamageError, match="backup is not a complete snapshot"):
        to_file(chunks(data[:-1]), path)
    assert path.read_bytes() == MAGIC + b"before"
    assert list(tmp_path.iterdir()) == [path]


def test_the_temporary_file_of_a_killed_save_is_reused(data: bytes, tmp_path: Path) -> None:
    path = tmp_path / "backup"
    left = tmp_path / ".backup.part"
    left.write_bytes(data + b"more than the new backup has")
    left.chmod(0o644)
    assert to_file(chunks(data), path).keys == 2
    assert path.read_bytes() == data
    assert path.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.slow
def test_a_killed_save_leaves_the_backup_before_or_the_new_one(data: bytes, tmp_path: Path) -> None:
    path = tmp_path / "backup"
    before = MAGIC + b"before"
    path.write_bytes(before)
    found = []
    for _ in kill_at_every_step(lambda: to_file(chunks(data), path)):
        found.append(path.read_bytes())
        path.write_bytes(before)
    assert found == sorted(found, key=[before, data].index), "one step decides"
    assert set(found) == {before, data}
    assert path.read_bytes() == data
    assert list(tmp_path.iterdir()) == [path], "the last save has cleaned up after the others"


def test_two_saves_do_not_write_one_file(data: bytes, tmp_path: Path) -> None:
    path = tmp_path / "backup"

    def interrupted() -> Iterator[bytes]:
        yield data[:100]
        with pytest.raises(CommandError, match="another save is still writing to"):
            to_file(chunks(data), path)
        yield data[100:]

    assert to_file(interrupted(), path).keys == 2
    assert path.read_bytes() == data


def test_a_pipe_gets_the_same_bytes_and_a_truncated_backup_fails(data: bytes) -> None:
    out = io.BytesIO()
    assert to_pipe(chunks(data), out).keys == 2
    assert out.getvalue() == data
    with pytest.raises(DamageError):
        to_pipe(chunks(data[:-1]), io.BytesIO())


@frozen
class SlowNode:
    """Stands for the settings of a command, and for its client. The node needs an hour to write the file."""

    data: bytes
    endpoints: tuple[str, ...] = ("n1",)
    command_timeout_s: float = 5.0
    polls: list[float] = field(factory=list)

    @contextmanager
    def client(self) -> Iterator[SlowNode]:
        yield self

    def snapshot(self, backup: int = 0, offset: int = 0, **_: object) -> SnapshotResponse:
        size = len(self.data) if len(self.polls) > 36_000 else 0
        return SnapshotResponse(Header(1, 1, 1, 1), 7, size, self.data[offset : offset + 100] if size else b"")


def test_a_backup_has_no_overall_timeout(data: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    node = SlowNode(data)
    monkeypatch.setattr(time, "sleep", node.polls.append)
    assert b"".join(fetch(cast(Settings, node), serializable=False)) == data


@frozen
class RefusingNode:
    """Stands for the settings of a command whose node answers with an error."""

    error: ApiError
    endpoints: tuple[str, ...] = ("n1",)
    command_timeout_s: float = 5.0

    def client(self) -> None:
        with cluster_errors():
            raise self.error


@pytest.mark.parametrize(
    ("error", "serializable", "hint"),
    [
        (no_leader(), False, "--consistency=s"),
        (DeadlineExceeded("no answer"), False, "--consistency=s"),
        (DeadlineExceeded("no answer"), True, "--command-timeout"),
        (InvalidArgument("etcdserver: user name is empty"), False, "--user"),
    ],
)
def test_the_hint_of_a_failed_save_fits_its_cause(error: ApiError, serializable: bool, hint: str) -> None:
    with pytest.raises(CommandError) as raised:
        next(fetch(cast(Settings, RefusingNode(error)), serializable=serializable))
    assert hint in raised.value.hint


@frozen
class BusyNode(SlowNode):
    """Serves other backups until the command has paused three times."""

    def snapshot(self, backup: int = 0, offset: int = 0, **_: object) -> SnapshotResponse:
        if len(self.polls) < 3:
            with cluster_errors():
                raise ResourceExhausted("this node is already sending 2 backups")
        return SnapshotResponse(Header(1, 1, 1, 1), 7, len(self.data), self.data[offset:])


@frozen
class FirstIsBusy(BusyNode):
    def client(self):
        return BusyNode(self.data, polls=[0.0] * 3 * (self.endpoints != ("n1",))).client()


def test_a_save_asks_the_next_node_before_it_waits(data: bytes) -> None:
    assert b"".join(fetch(cast(Settings, FirstIsBusy(data, ("n1", "n2"))), serializable=False)) == data


def test_a_save_can_wait_for_its_turn(data: bytes, monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    node = BusyNode(data)
    monkeypatch.setattr(time, "sleep", node.polls.append)
    with pytest.raises(CommandError, match="already sending 2 backups"):
        next(fetch(cast(Settings, node), serializable=False))
    with pytest.raises(CommandError, match="no leader"):
        next(fetch(cast(Settings, RefusingNode(no_leader())), serializable=False, busy_wait_s=60))
    assert not node.polls
    assert b"".join(fetch(cast(Settings, node), serializable=False, busy_wait_s=60)) == data
    assert capsys.readouterr().err == "Waiting for a node that is busy: this node is already sending 2 backups\n"


def test_a_refusal_that_all_nodes_give_is_said_once() -> None:
    nodes = RefusingNode(InvalidArgument("etcdserver: user name is empty"), endpoints=("n1", "n2", "n3"))
    with pytest.raises(CommandError) as raised:
        next(fetch(cast(Settings, nodes), serializable=False))
    assert raised.value.text.count("user name is empty") == 1


@pytest.mark.parametrize("start", [b"", MAGIC, Meta(4096, 3, 2, 4, 1).to_page(0)], ids=["empty", "coord", "etcd"])
def test_an_empty_file_or_a_snapshot_is_replaced(start: bytes, data: bytes, tmp_path: Path) -> None:
    (path := tmp_path / "backup").write_bytes(start)
    to_file(chunks(data), path)
    assert path.read_bytes() == data


@pytest.mark.parametrize("command", ["snapshot save {}", "export --etcd={}"])
@pytest.mark.parametrize("name", ["backup.toml", "link"])
def test_any_other_file_is_refused_before_the_cluster_is_asked(
    command: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.nice", lambda _: 0)
    (path := tmp_path / "backup.toml").write_text("password = 'the only copy'")
    (tmp_path / "link").symlink_to(path)
    words = [*command.format(tmp_path / name).split(), f"--endpoints=127.0.0.1:{free_port()}"]
    status, _, errors = run_here(words, clean_environ())
    assert (status, b"is not a snapshot of coord or etcd" in errors) == (1, True)
    assert path.read_text() == "password = 'the only copy'"


def test_a_file_that_appears_during_the_download_is_kept(data: bytes, tmp_path: Path) -> None:
    path = tmp_path / "backup"

    def slowly() -> Iterator[bytes]:
        path.write_text("mine")
        yield data

    with pytest.raises(CommandError, match="will not replace"):
        to_file(slowly(), path)
    assert (path.read_text(), list(tmp_path.iterdir())) == ("mine", [path])
