"""A file that is no snapshot is refused with what it is, and with the command that takes it."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from coord.cli.commands.backups.snapshot.bucket import Stored
from coord.cli.commands.backups.snapshot.download import to_file
from coord.cli.main import main
from coord.disk import ReadOnlyDisk
from coord.store.offline.reader import open_member
from tests.cli.runners import clean_environ, run_here
from tests.etcd.files.files import real
from tests.kill_points import kill_at_every_step
from tests.store.offline.directories import make_directory
from tests.store.offline.test_restore import make_snapshot


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (gzip.compress(b"x", mtime=0), "it is compressed by gzip\nunpack it"),
        (lzma.compress(b"x"), "it is compressed by xz\nunpack it"),
        (bz2.compress(b"x"), "it is compressed by bzip2\nunpack it"),
        (b"PK\x03\x04", "it is a zip archive\nunpack it"),
        pytest.param(tarfile.TarInfo("{a}").tobuf(), "it is a tar archive\nunpack it", id="tar"),
        pytest.param(tarfile.TarInfo("a").tobuf(tarfile.GNU_FORMAT), "it is a tar archive", id="GNU tar"),
        pytest.param(
            b"x" * 257 + b"ustar" + bytes(300), "it does not start with the signature of a snapshot file", id="no tar"
        ),
        (bytes(16) + b"\xde\xc0\xef\xbe", "If you have the whole data directory"),
        (b"age-encryption.org/v1\n", "it is encrypted\ndecrypt it first, for example: age -d"),
        (b'{"key":"a","value":"b"}\n', "it looks like keys exported as JSON\nto import these keys, run: coord import"),
        (
            bytes(16) + b"\xde\xc0\xef\xbe",
            "it is the database file from a node's data directory\nthis file alone cannot be restored. "
            "If you have the whole data directory, run: coord recover --show DIR",
        ),
        (b"hello", "it does not start with the signature of a snapshot file"),
        (b"", "it is empty"),
    ],
)
def test_a_file_that_is_no_snapshot_is_refused_with_its_type(
    data: bytes, message: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "file"
    file.write_bytes(data)
    for line in (["verify", str(file)], ["restore", str(file), f"--data-dir={tmp_path / 'data'}"]):
        assert main(["snapshot", *line]) == 1
        error = capfd.readouterr().err
        assert error.startswith(f"Error: {file} is no")
        assert message in error
    assert list(tmp_path.iterdir()) == [file]


def test_a_packed_file_in_a_bucket_is_named_and_not_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    url = "s3://vault/backup"

    class Packed:
        def __str__(self) -> str:
            return url

        def open(self) -> io.BytesIO:
            return io.BytesIO(lzma.compress(b"x"))

    monkeypatch.setattr(Stored, "find", lambda _: Packed())
    assert main(["snapshot", "fetch", url, str(tmp_path / "file")]) == 1
    assert f"{url} is not a snapshot: it is compressed by xz\nunpack it" in capfd.readouterr().err
    assert not list(tmp_path.iterdir())


def test_a_directory_without_a_store_is_not_called_a_copied_store(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    assert main(["recover", "--show", str(tmp_path)]) == 1
    said = "".join(capfd.readouterr())
    assert "is not a coord data directory: it has no identity file" in said
    assert "data.mdb" not in said


@pytest.mark.parametrize("given", ["", "store", "store/data.mdb"])
def test_a_copied_store_is_not_enough_to_recover(given: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "store/data.mdb").touch()
    assert main(["recover", "--show", str(tmp_path / given)]) == 1
    assert "whole data directory is needed" in "".join(capfd.readouterr())


def test_a_data_directory_is_recovered_and_not_restored(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    make_directory(tmp_path / "n1")
    for name in ("n1", "n1/store/data.mdb"):
        assert main(["snapshot", "restore", str(tmp_path / name), f"--data-dir={tmp_path / 'data'}"]) == 1
        assert "coord recover" in capfd.readouterr().err


def test_a_backup_is_restored_and_not_imported(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    file, _ = make_snapshot(tmp_path)
    assert main(["import", str(file)]) == 3
    assert "can only start a new cluster, with 'coord snapshot restore'" in capfd.readouterr().err


@pytest.mark.slow
def test_etcds_flags_can_increase_the_revision_bump(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    bump = 7 * 10**15
    file, rig = make_snapshot(tmp_path)
    flags = [f"--bump-revision={bump}", "--mark-compacted", "--initial-memory-map-size=1024"]
    assert main(["snapshot", "restore", str(file), f"--data-dir={tmp_path / 'data'}", *flags]) == 0
    revision = rig.machine.revision + bump
    said = capfd.readouterr().out
    assert f"The revision is now {revision}." in said
    assert "ahead of the clock" in said
    with open_member(ReadOnlyDisk(), tmp_path / "data") as survivor:
        assert (survivor.machine.revision, survivor.machine.compact_revision) == (revision, revision)


@pytest.mark.parametrize(
    ("flag", "message"),
    [("--wal-dir=wal", "keeps its log in the data directory"), (f"--bump-revision={2**63 - 1}", "at most")],
)
def test_an_unsupported_flag_of_etcd_is_refused_and_changes_nothing(
    flag: str, message: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    file, _ = make_snapshot(tmp_path)
    assert main(["snapshot", "restore", str(file), f"--data-dir={tmp_path / 'data'}", flag])
    assert message in capfd.readouterr().err
    assert not (tmp_path / "data").exists()


def test_an_etcd_snapshot_is_read_from_a_pipe_and_bad_input_is_named(tmp_path: Path) -> None:
    words = ["snapshot", "restore", "-", f"--data-dir={tmp_path / 'data'}"]
    for data, message in (
        (gzip.compress(real("3.5")), b"it is compressed by gzip"),
        (real("3.5")[:50_000], b"is truncated"),
    ):
        status, _, error = run_here(words, clean_environ(), data)
        assert (status, message in error) == (1, True)
    assert b"Restored 503 keys" in run_here(words, clean_environ(), real("3.5"))[1]


@pytest.mark.parametrize(
    ("name", "message"), [("missing/file", "No such file or directory"), ("-", "cannot write to standard output")]
)
def test_an_export_reports_an_unwritable_destination(
    name: str, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    file, _ = make_snapshot(tmp_path)
    monkeypatch.setattr(
        "coord.cli.commands.backups.import_export.to_etcd_file.fetch", lambda *_, **__: iter([file.read_bytes()])
    )
    monkeypatch.chdir(tmp_path)
    assert main(["export", f"--etcd={name}"])
    assert message in capfd.readouterr().err


@pytest.mark.slow
def test_a_killed_save_leaves_the_file_before_or_a_whole_one(tmp_path: Path) -> None:
    data = make_snapshot(tmp_path)[0].read_bytes()
    path = tmp_path / "saved"
    path.write_bytes(data[:100])
    found = set()
    for _ in kill_at_every_step(lambda: to_file(iter([data[:100], data[100:]]), path)):
        found.add(path.read_bytes())
        path.write_bytes(data[:100])
    assert found == {data[:100], data}
    assert not list(tmp_path.glob(".saved*")), "the next save takes what a killed one has left"


def modules_of(command: str, tmp_path: Path, *flags: str) -> list[str]:
    """Run a command on a new snapshot in a process of its own, and return the modules that it has loaded."""
    file, _ = make_snapshot(tmp_path)
    script = "import sys; from coord.cli.main import main; assert main() == 0; print(*sys.modules)"
    words = [sys.executable, "-c", script, "snapshot", command, str(file), *flags]
    done = subprocess.run(words, cwd=tmp_path, env=clean_environ(), capture_output=True, text=True, check=True)
    return done.stdout.splitlines()[-1].split()


@pytest.mark.slow
def test_a_verification_loads_nothing_that_saves_converts_or_restores(tmp_path: Path) -> None:
    loaded = modules_of("verify", tmp_path)
    assert "coord.store.snapshot.contents" in loaded
    assert not {"lmdb", "coord.config", "coord.client.requests", "coord.etcd.files.from_etcd"}.intersection(loaded)


@pytest.mark.slow
def test_a_restore_loads_neither_a_running_node_nor_a_client(tmp_path: Path) -> None:
    loaded = modules_of("restore", tmp_path, "--data-dir=restored")
    assert "coord.store.offline.restore" in loaded
    assert not {"trio", "structlog", "coord.mvcc.machine", "coord.client.driver"}.intersection(loaded)
