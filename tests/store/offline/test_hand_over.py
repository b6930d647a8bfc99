"""Who counts as the node's user when root restores, recovers or resumes, and which files that user gets."""

from __future__ import annotations

from pathlib import Path

import pytest

from coord.cli.main import main
from coord.disk import RealDisk, creating_for_owner
from coord.errors import DataDirError, DiskError
from coord.store.data_directory import LINEAGE_NAME, LOCK_NAME, write_lineage
from coord.store.lineage import Lineage
from coord.store.offline import resume
from coord.store.offline.reader import open_member

from .directories import make_directory
from .owners import NODE_USER, OTHER_USER, Owners, owners, users_in  # noqa: F401
from .test_recover import recovered
from .test_restore import make_snapshot

Capture = pytest.CaptureFixture[str]


@pytest.fixture
def root(owners: Owners) -> Owners:  # noqa: F811
    owners.become_root()
    return owners


@pytest.fixture
def data(tmp_path: Path, root: Owners) -> Path:
    """A member's data directory that belongs to the node's user."""
    make_directory(path := tmp_path / "data")
    root.give_all(path)
    return path


def owner_of_new_file(data: Path, home: Path | None = None) -> int:
    with creating_for_owner(data, home):
        RealDisk().create(data / "new").close()
    return (data / "new").stat().st_uid


def cluster_of(data: Path) -> int:
    with open_member(RealDisk(), data) as survivor:
        return survivor.machine.cluster_id


def restore(tmp_path: Path, path: Path) -> int:
    return main(["snapshot", "restore", str(make_snapshot(tmp_path)[0]), f"--data-dir={path}"])


@pytest.mark.parametrize(
    ("home", "top", "store", "user"),
    [
        (None, NODE_USER, OTHER_USER, NODE_USER),
        (None, 0, NODE_USER, NODE_USER),
        (None, 0, 0, 0),
        (NODE_USER, OTHER_USER, OTHER_USER, NODE_USER),
        (0, OTHER_USER, NODE_USER, NODE_USER),
        (0, OTHER_USER, 0, 0),
    ],
)
def test_the_nodes_user(tmp_path: Path, root: Owners, home: int | None, top: int, store: int, user: int) -> None:
    (tmp_path / "data/store").mkdir(parents=True)
    root.give(tmp_path, home or 0)
    root.give(tmp_path / "data", top)
    root.give(tmp_path / "data/store", store)
    assert owner_of_new_file(tmp_path / "data", None if home is None else tmp_path) == user


@pytest.mark.parametrize("is_link", [True, False])
def test_a_store_that_is_a_link_or_a_file_names_no_user(tmp_path: Path, root: Owners, is_link: bool) -> None:
    (tmp_path / "target").mkdir()
    if is_link:
        (tmp_path / "store").symlink_to("target")
    else:
        (tmp_path / "store").touch()
    root.give(tmp_path / "target")
    root.give(tmp_path / "store")
    assert owner_of_new_file(tmp_path) == 0


def test_a_new_file_that_is_not_roots_keeps_its_owner(tmp_path: Path, root: Owners) -> None:
    root.give(tmp_path)
    root.creator = OTHER_USER
    assert owner_of_new_file(tmp_path) == OTHER_USER


def test_opening_a_file_changes_no_owner(data: Path, root: Owners) -> None:
    root.give(data / LOCK_NAME, 0)
    with creating_for_owner(data):
        RealDisk().lock(data / LOCK_NAME).release()
    assert (data / LOCK_NAME).stat().st_uid == 0


@pytest.mark.parametrize("name", ["certificates/node.key", "events", "addresses"])
def test_a_recovery_hands_over_what_the_node_keeps_beside_its_data(data: Path, name: str) -> None:
    (data / name).parent.mkdir(exist_ok=True)
    (data / name).touch()
    assert users_in(data) == {0, NODE_USER}
    recovered(data)
    assert users_in(data) == {NODE_USER}


def test_a_recovery_gives_nothing_to_root(data: Path, root: Owners) -> None:
    root.give_all(data, 0)
    root.give(data / "identity")
    recovered(data)
    assert (data / "identity").stat().st_uid == NODE_USER


def test_a_recovery_on_roots_volume_leaves_the_files_to_the_node_and_the_top_to_root(data: Path, root: Owners) -> None:
    root.give(data, 0)
    recovered(data)
    assert (data.stat().st_uid, users_in(data)) == (0, {NODE_USER})


@pytest.mark.parametrize("before", [0, OTHER_USER])
def test_a_recovery_hands_over_the_members_files_whoever_owns_them(data: Path, root: Owners, before: int) -> None:
    root.give_all(data, before)
    root.give(data)
    root.creator = before
    recovered(data)
    assert users_in(data) == {NODE_USER}


def test_a_recovery_hands_over_nothing_that_is_not_the_members(tmp_path: Path, data: Path, root: Owners) -> None:
    (outside := tmp_path / "outside").mkdir()
    for name in ("hard", "soft"):
        (outside / name).touch()
    (data / "store/hard").hardlink_to(outside / "hard")
    (data / "store/soft").symlink_to(outside / "soft")
    (data / "choice").symlink_to(outside)
    (data / "lost+found").mkdir()
    recovered(data)
    assert {outside.stat().st_uid, (data / "lost+found").stat().st_uid, *users_in(outside)} == {0}
    assert (data / "store/soft").lstat().st_uid == NODE_USER


def test_a_recovery_that_cannot_hand_over_new_files_does_not_commit(data: Path, root: Owners) -> None:
    """S49: the node would ignore a staged lineage that only root may read."""
    before = cluster_of(data)
    root.refused_below = data
    with pytest.raises(DiskError, match="user 65534: Operation not permitted; run the command as that user"):
        recovered(data)
    assert cluster_of(data) == before


def test_a_recovery_that_cannot_hand_over_an_old_file_does_not_commit(data: Path, root: Owners) -> None:
    before = cluster_of(data)
    root.give(data / "identity", 0)
    root.refused_below = data / "identity"
    with pytest.raises(PermissionError, match="identity"):
        recovered(data)
    assert cluster_of(data) == before


def test_a_recovery_works_on_a_mount_that_squashes_root(data: Path, root: Owners, capsys: Capture) -> None:
    before = cluster_of(data)
    root.creator, root.refused_below = NODE_USER, data
    recovered(data)
    assert cluster_of(data) != before
    assert not capsys.readouterr().err


def test_a_resume_hands_over_no_existing_file(data: Path, root: Owners, monkeypatch: pytest.MonkeyPatch) -> None:
    write_lineage(RealDisk(), data / LINEAGE_NAME, Lineage(stopped=7))
    monkeypatch.setattr(resume, "ANSWER_TIMEOUT_S", 0)
    lock = RealDisk().lock(data / LOCK_NAME)
    with pytest.raises(DataDirError, match="did not respond"):
        resume.resume_cluster(data, 1, is_forced=False)
    lock.release()
    assert (data / LINEAGE_NAME).stat().st_uid == 0


@pytest.mark.parametrize("below", ["", "member/coord"])
def test_a_directory_that_a_restore_creates_stays_roots(
    tmp_path: Path, root: Owners, capsys: Capture, below: str
) -> None:
    root.give(tmp_path)
    assert restore(tmp_path, tmp_path / "new" / below) == 0
    assert {(tmp_path / "new").stat().st_uid, *users_in(tmp_path / "new")} == {0}
    assert capsys.readouterr().err == (
        f"The data belongs to root. If the node runs as another user, give {tmp_path}/new to that user with "
        "'chown -R'.\n"
    )


@pytest.mark.parametrize("below", ["", "member/coord"])
@pytest.mark.parametrize(("top", "creator", "user"), [(NODE_USER, 0, NODE_USER), (0, OTHER_USER, OTHER_USER)])
def test_a_restore_that_is_not_roots_says_nothing_of_owners(
    tmp_path: Path, root: Owners, capsys: Capture, below: str, top: int, creator: int, user: int
) -> None:
    (path := tmp_path / "new").mkdir()
    root.give(path, top)
    root.creator = creator
    assert restore(tmp_path, path / below) == 0
    assert users_in(path) == {user}
    assert not capsys.readouterr().err


def test_a_restore_warns_once_of_a_refusal_and_goes_on(tmp_path: Path, root: Owners, capsys: Capture) -> None:
    (path := tmp_path / "new").mkdir()
    root.give(path)
    root.refused_below = path
    assert restore(tmp_path, path) == 0
    [warning] = capsys.readouterr().err.splitlines()
    assert warning.startswith("Warning: ")
    assert "user 65534: Operation not permitted" in warning
    assert "chown -R" in warning
    assert (path / "identity").exists()
