"""`coord snapshot list`, and the errors that point to it."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from bench.launcher import free_port
from coord.cli.commands.backups.snapshot.bucket import Stored, pointing_to_list
from coord.command_base.errors import CommandError, file_errors
from coord.errors import DiskError
from tests.cli.runners import run_here
from tests.copying.bucket.fake_s3 import Answer, FakeS3, fake_s3, refusal

FOLDER = "s3://vault/coord/"
OLD = "coord-00000000000000ff-n1-20270101T030000Z-9.snapshot"
NEW = "coord-00000000000000ff-20270102T030405Z-12.snapshot"
FOREIGN = "coord-0000000000000001-20270103T000000Z-1.snapshot"
INSPECTING = ("snapshot verify {0}", "snapshot status {0}", "snapshot diff {0}")
USING = (
    "snapshot fetch {0} {1}",
    "snapshot restore {0} --data-dir={1}",
    "import {0}",
    "init --from={0} --dir={1} --address=127.0.0.1",
)


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeS3]:
    with fake_s3(monkeypatch) as bucket:
        yield bucket


def run(*words: str) -> tuple[int, str]:
    status, out, error = run_here(list(words), dict(os.environ))
    return status, (error + out).decode()


def ports_for(line: str) -> list[str]:
    return [f"--port={free_port()}", f"--peer-port={free_port()}"] * line.startswith("init")


@pytest.mark.parametrize("is_bucket", [True, False])
def test_backups_are_listed_by_time_without_being_read(is_bucket: bool, bucket: FakeS3, tmp_path: Path) -> None:
    folder = FOLDER if is_bucket else f"{tmp_path}/"
    assert run("snapshot", "list", folder) == (
        0,
        f"No backups were found in {folder}. Only files that coord named automatically are listed.\n",
    )
    for name, data in {FOREIGN: b"", NEW: bytes(2_000), OLD: b"old", "notes": b""}.items():
        bucket.objects[f"coord/{name}"] = data
        (tmp_path / name).write_bytes(data)
    (tmp_path / "below").mkdir()
    (tmp_path / "removed").symlink_to("nowhere")
    status, said = run("snapshot", "list", folder.removesuffix("/"))
    head, *rows, last = said.splitlines()
    assert (status, head.split()) == (0, ["TIME", "CLUSTER", "REVISION", "SIZE", "FILE"])
    assert [row.split()[-1] for row in rows] == [folder + name for name in (OLD, NEW, FOREIGN)]
    assert rows[1].split()[:-1] == ["2027-01-02T03:04:05Z", "00000000000000ff", "12", "2.0", "kB"]
    assert last == "Files that are not shown, because they are not named like coord's backups: 1."
    assert folder + NEW in run("snapshot", "list", folder, "-w", "table")[1]
    listed = json.loads(run("snapshot", "list", folder, "-w", "json")[1])
    facts = {"time": "2027-01-02T03:04:05Z", "cluster": "00000000000000ff", "revision": 12, "size_bytes": 2_000}
    assert (listed["backups"][1], listed["other_files"]) == ({**facts, "file": folder + NEW}, 1)
    assert set(bucket.seen) <= {"list"}


def test_a_folder_that_cannot_be_listed_is_not_called_empty(bucket: FakeS3, tmp_path: Path) -> None:
    bucket.faults["list"] = [lambda _: refusal(403, "AccessDenied", "write only")]
    said = f"Error: cannot list {FOLDER}: the credentials do not permit this operation (403 AccessDenied: write only)\n"
    assert run("snapshot", "list", FOLDER) == (1, said)
    assert run("snapshot", "list", f"{tmp_path}/typo") == (1, f"Error: {tmp_path}/typo: No such file or directory\n")
    assert [run("snapshot", "list", *words)[0] for words in ([], [""], ["a", "b"])] == [128] * 3


@pytest.mark.slow
@pytest.mark.parametrize("data", [b"coord-snapshot\r\n\0\0", b"{ overwritten", b""], ids=["cut", "text", "empty"])
@pytest.mark.parametrize("line", [*INSPECTING, *USING])
def test_a_damaged_newest_backup_points_to_the_list(line: str, data: bytes, bucket: FakeS3, tmp_path: Path) -> None:
    bucket.objects |= {f"coord/{OLD}": b"never read", f"coord/{NEW}": data}
    status, said = run(*line.format(FOLDER, tmp_path / "new").split(), *ports_for(line))
    assert (status > 0, said.count("coord snapshot list"), OLD in said) == (True, 1, False), said
    assert said.endswith(f"coord snapshot list {FOLDER}\n")


@pytest.mark.parametrize("is_side_by_side", [False, True])
@pytest.mark.parametrize("line", [*INSPECTING, *USING])
def test_only_a_command_that_uses_the_backup_refuses_and_only_if_two_clusters_ran_side_by_side(
    line: str, is_side_by_side: bool, bucket: FakeS3, tmp_path: Path
) -> None:
    first, last = (f"coord-00000001000000ff-2027010{day}T120000Z-99.snapshot" for day in (1, 2))
    bucket.objects |= {f"coord/{name}": b"damaged" for name in (NEW, last, first if is_side_by_side else OLD)}
    _, said = run(*line.format(FOLDER, tmp_path / "new").split(), *ports_for(line))
    is_refused = is_side_by_side and line in USING
    assert ("2 related clusters that ran side by side" in said) == is_refused, said
    assert (f"The newest backup is {FOLDER}{last}" in said) != is_refused
    assert said.count(FOLDER + NEW) == 1


def test_a_directory_of_backups_and_a_damaged_file_in_it_point_to_the_list(tmp_path: Path) -> None:
    (folder := tmp_path / "my backups").mkdir()
    for name in (NEW, "by-hand"):
        (folder / name).write_bytes(b"damaged")
    for words in (
        ["snapshot", "verify", folder],
        ["snapshot", "verify", folder / NEW],
        ["init", f"--from={folder}", f"--dir={tmp_path}/new"],
    ):
        assert run(*map(str, words))[1].endswith(f"coord snapshot list '{folder}'\n")
    assert "snapshot list" not in run("snapshot", "verify", str(folder / "by-hand"))[1]


def test_an_empty_file_of_keys_is_no_damaged_backup(bucket: FakeS3) -> None:
    bucket.objects |= {"coord/keys.jsonl": b"", f"coord/{NEW}": b"whole"}
    with Stored.find(FOLDER).copy() as file:
        assert file.read() == b"whole"
    with Stored.find(f"{FOLDER}keys.jsonl").copy() as file:
        assert file.read() == b""


def test_a_failure_of_this_host_does_not_point_to_the_list() -> None:
    with pytest.raises(CommandError) as failure, pointing_to_list(FOLDER), file_errors():
        raise DiskError("the disk is full")
    assert not failure.value.hint


@pytest.mark.parametrize("is_replaced", [True, False])
def test_a_backup_that_vanishes_gives_way_only_to_a_newer_one(is_replaced: bool, bucket: FakeS3) -> None:
    newer = NEW.replace("0102T", "0103T")
    bucket.objects |= {f"coord/{OLD}": b"old", f"coord/{NEW}": b"new"}

    def prune(answer: Callable[[], Answer]) -> Answer:
        del bucket.objects[f"coord/{NEW}"]
        bucket.objects |= {f"coord/{newer}": b"newer"} if is_replaced else {}
        return answer()

    bucket.faults["head"] = [prune]
    if is_replaced:
        assert str(Stored.find(FOLDER)) == FOLDER + newer
    else:
        with pytest.raises(CommandError, match=f"{NEW}: it does not exist") as failure:
            Stored.find(FOLDER)
        assert failure.value.hint == f"to choose from the backups there, run: coord snapshot list {FOLDER}"
