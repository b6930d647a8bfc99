"""A file is replaced whole or not at all, and in an order that survives a power cut."""

import os
import stat

import pytest

from coord.files import atomic_file
from coord.files.atomic_file import Replacement, write_atomically


@pytest.fixture
def path(tmp_path):
    (tmp_path / "file").write_text("old")
    return tmp_path / "file"


@pytest.fixture
def syncs(path, monkeypatch):
    """For each sync: the size of the synced file or "directory", and what `path` held at that moment."""
    seen = []

    def fsync(descriptor):
        found = os.fstat(descriptor)
        seen.append(("directory" if stat.S_ISDIR(found.st_mode) else found.st_size, path.read_text()))

    monkeypatch.setattr(os, "fsync", fsync)
    return seen


def test_the_content_is_synced_before_the_rename_and_the_directory_after_it(path, syncs):
    write_atomically(path, "newer", 0o640)
    assert syncs == [(5, "old"), ("directory", "newer")]
    assert stat.S_IMODE(path.stat().st_mode) == 0o640
    assert list(path.parent.iterdir()) == [path]


def test_a_caller_may_leave_the_directory_unsynced(path, syncs):
    with Replacement(path, path.with_name("part")) as new:
        assert stat.S_IMODE(new.part.stat().st_mode) == 0o600
        new.write(b"newer")
        assert new.file.closed
        new.rename(is_durable=False)
    assert (syncs, path.read_text()) == ([(5, "old")], "newer")


@pytest.mark.parametrize("is_gone", [False, True])
def test_a_failure_leaves_only_the_old_file_and_is_not_hidden(path, is_gone):
    with pytest.raises(KeyboardInterrupt), Replacement(path, path.with_name("part")) as new:  # noqa: PT012
        new.file.write(b"new")
        if is_gone:
            new.part.unlink()
        raise KeyboardInterrupt
    assert new.file.closed
    assert (list(path.parent.iterdir()), path.read_text()) == ([path], "old")


def test_the_temporary_file_of_another_writer_is_left_alone(path):
    part = path.with_name("part")
    with Replacement(path, part) as new:
        new.write(b"new")
        new.rename()
        part.write_text("of the next writer")
    with pytest.raises(FileExistsError):
        Replacement(path, part)
    assert part.read_text() == "of the next writer"


def test_the_owner_is_set_only_if_asked_for(path, monkeypatch):
    asked = []
    monkeypatch.setattr(os, "fchown", lambda _, *owner: asked.append(owner))
    monkeypatch.setattr(atomic_file, "give_to_owner", lambda part: asked.append(part.name))
    write_atomically(path, "new", 0o600)
    write_atomically(path, "new", 0o600, (12, 34), "7")
    assert asked == [".file.part", (12, 34), ".file.part7"]


def test_windows_is_spared_the_calls_that_it_lacks(path, syncs, monkeypatch):
    monkeypatch.setattr(atomic_file, "IS_WINDOWS", True)
    monkeypatch.delattr(os, "fchmod")
    write_atomically(path, "newer", 0o600)
    assert (syncs, path.read_text()) == ([(5, "old")], "newer")


def test_no_descriptor_stays_open(path, monkeypatch):
    synced = []
    monkeypatch.setattr(os, "fsync", synced.append)
    write_atomically(path, "new", 0o600)
    for descriptor in synced:
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(descriptor)
