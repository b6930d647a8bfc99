"""Backups in a real object storage, from real nodes."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from obstore.store import S3Store

import coord
from bench.harness.seaweedfs import BUCKET, SECRET, store_at, variables
from bench.launcher import Server, free_port, until
from coord.cli.commands.backups.snapshot.bucket import Stored
from coord.command_base.errors import CommandError
from coord.copying.bucket.names import backups_among, name_for
from coord.errors import Compacted, LockLost
from coord.limits import MIB
from coord.protocol.cluster_ids import restored_id
from tests.backup_unit import command_of_unit
from tests.cli.commands.backups.test_progress import completed_phases
from tests.cli.runners import run_here
from tests.docs.test_examples import examples
from tests.etcd.files.files import real
from tests.integration.monitoring.test_monitoring import total
from tests.integration.object_storage import object_storage, unfinished_uploads
from tests.integration.processes import ProcessCluster
from tests.integration.test_init_and_join import WAIT_S, Host, hosts  # noqa: F401

pytestmark = pytest.mark.slow

ROOT = f"s3://{BUCKET}"
LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)
SIZE_MIB = 12
"""More than two parts of a transfer."""


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    directory = tmp_path_factory.mktemp("storage")
    with object_storage(directory) as port:
        yield port
    shutil.rmtree(directory)


@pytest.fixture(autouse=True)
def store(port: int, monkeypatch: pytest.MonkeyPatch) -> S3Store:
    """The bucket. Each test has its endpoint and credentials, and none of this machine."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in variables(port).items():
        monkeypatch.setenv(name, value)
    return store_at(port)


@pytest.fixture(autouse=True)
def one_try(monkeypatch: pytest.MonkeyPatch) -> None:
    """Spare the failing saves here their pauses. `test_upload.py` tests the retries."""
    monkeypatch.setattr("coord.cli.commands.backups.snapshot.upload.RETRY_PAUSES_S", ())


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("filled")) as node:
        with coord.connect_sync(node.endpoint, timeout=WAIT_S) as client:
            for number in range(SIZE_MIB):
                client.put(f"key/{number}", os.urandom(MIB))
        yield node


def run(*words: str, **environ: str) -> tuple[int, str]:
    status, out, error = run_here(list(words), {**os.environ, **environ})
    assert SECRET.encode() not in out + error
    return status, (error + out).decode()


def save(node: Server, url: str, *flags: str) -> str:
    status, said = run("snapshot", "save", url, f"--endpoints={node.endpoint}", "-w", "json", *flags)
    assert status == 0, said
    return str(json.loads(said.splitlines()[-1])["file"])


def names(store: S3Store, folder: str) -> set[str]:
    return {one["path"].removeprefix(f"{folder}/") for one in store.list(folder).collect()}


def test_each_command_that_reads_takes_the_newest(filled: Server, store: S3Store, tmp_path: Path) -> None:
    folder = f"{ROOT}/a b/ü%/"
    url = save(filled, folder)
    (saved,) = backups_among([url.removeprefix(folder)])
    store.put(f"a b/ü%/{name_for(restored_id(saved.cluster_id, 1), 1, LONG_AGO)}", b"older, and of a relative")
    for words, expected in (
        (["verify"], f"is good: revision {saved.revision}, {SIZE_MIB} keys"),
        (["status"], f", {saved.revision}, {SIZE_MIB}, "),
        (["fetch", str(tmp_path / "file")], f"{SIZE_MIB} keys"),
        (["diff", str(tmp_path / "file")], f"{SIZE_MIB} same"),
        (["restore", f"--data-dir={tmp_path / 'data'}"], f"Restored {SIZE_MIB} keys"),
    ):
        status, said = run("snapshot", words[0], folder, *words[1:])
        assert (status, expected in said) == (0, True), said
        assert said.startswith(f"The newest backup is {url}\n")
    store.put(f"a b/ü%/{name_for(saved.cluster_id + 1, 1, LONG_AGO)}", b"of a stranger")
    assert "2 unrelated clusters" in run("snapshot", "verify", folder)[1]
    assert run("snapshot", "verify", url)[0] == 0


def test_keep_removes_only_the_oldest_of_this_cluster(filled: Server, store: S3Store) -> None:
    first = save(filled, f"{ROOT}/keep/").rpartition("/")[2]
    cluster_id = backups_among([first])[0].cluster_id
    old = [name_for(cluster_id, revision, LONG_AGO) for revision in (1, 2)]
    others = {"notes", f"below/{old[0]}", name_for(cluster_id + 1, 1, LONG_AGO)}
    for name in (*old, *others):
        store.put(f"keep/{name}", b"x")
    store.delete(f"keep/{first}")
    assert run("snapshot", "save", f"{ROOT}/keep/", "--keep=1", f"--endpoints=127.0.0.1:{free_port()}")[0] == 1
    assert names(store, "keep") == {*old, *others}
    new = save(filled, f"{ROOT}/keep/", "--keep=2").rpartition("/")[2]
    assert names(store, "keep") == {new, old[1], *others}


@pytest.mark.nightly
def test_hosts_that_save_and_prune_at_once_all_succeed(filled: Server, store: S3Store) -> None:
    folder = f"{ROOT}/hosts/"
    (first,) = backups_among([save(filled, folder).removeprefix(folder)])
    for revision in range(20):
        store.put(f"hosts/{name_for(first.cluster_id, revision, LONG_AGO)}", b"x")
    command = [sys.executable, "-m", "coord", "snapshot", "save", folder, "--keep=4", f"--endpoints={filled.endpoint}"]
    # That is one more than a node serves at a time.
    with subprocess.Popen(command) as one, subprocess.Popen(command) as two, subprocess.Popen(command) as three:
        assert [host.wait(WAIT_S) for host in (one, two, three)] == [0, 0, 0]
    listed = json.loads(run("snapshot", "list", folder, "-w", "json")[1])["backups"]
    assert len(listed) == 4
    assert run("snapshot", "verify", listed[-1]["file"])[0] == 0


def test_the_names_beside_a_backup_raise_the_revision(filled: Server, store: S3Store, tmp_path: Path) -> None:
    """S55: the clock was ahead at an earlier restore, on hosts that are lost."""
    url = save(filled, f"{ROOT}/floor/")
    (saved,) = backups_among([url.rpartition("/")[2]])
    ahead = 9 * 10**13
    store.put(f"floor/{name_for(restored_id(saved.cluster_id, 1), ahead, LONG_AGO)}", b"never read")
    _, said = run("snapshot", "restore", f"{ROOT}/floor/", f"--data-dir={tmp_path / 'data'}")
    assert int(re.findall(r"The revision is now (\d+)", said)[0]) > ahead
    assert "is older than that backup, but has a higher revision" in said


@pytest.mark.parametrize("fault", ["cut", "damaged", "signal"])
def test_a_failed_upload_leaves_nothing(
    fault: str, filled: Server, port: int, store: S3Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = run_here(["snapshot", "save", "-", f"--endpoints={filled.endpoint}"], dict(os.environ))[1]

    def fetch(*_: object, **__: object) -> Iterator[bytes]:
        yield data[:-100]
        if fault == "signal":
            signal.raise_signal(signal.SIGTERM)
        if fault == "damaged":
            yield bytes(100)

    monkeypatch.setattr("coord.cli.commands.backups.snapshot.upload.fetch", fetch)
    store.put(f"{fault}/old", data[:100])
    for name in ("old", "new"):
        assert run("snapshot", "save", f"{ROOT}/{fault}/{name}")[0] == 1
    assert names(store, fault) == {"old"}
    assert store.get(f"{fault}/old").bytes() == data[:100]
    assert f"{fault}/" not in unfinished_uploads(port)


def test_a_backup_that_is_replaced_is_not_read_on(store: S3Store) -> None:
    store.put("replaced", b"one")
    stored = Stored.find(f"{ROOT}/replaced")
    store.put("replaced", b"two")
    with pytest.raises(CommandError, match="replaced while it was being read"), stored.open() as pipe:
        pipe.read()


def test_transfers_count_their_progress(filled: Server, tmp_path: Path) -> None:
    url = save(filled, f"{ROOT}/progress")
    assert "Downloading" in completed_phases("snapshot", "verify", url)
    assert completed_phases("snapshot", "fetch", url, str(tmp_path / "file")) == ["Downloading", "Verifying"]
    assert "Uploading" in completed_phases("export", f"--etcd={url}.etcd", f"--endpoints={filled.endpoint}")


def test_files_of_etcd_go_through_a_bucket(store: S3Store, tmp_path: Path) -> None:
    store.put("etcd/in", real("3.5"))
    assert run("snapshot", "fetch", f"{ROOT}/etcd/in", str(tmp_path / "file"))[0] == 0
    assert (tmp_path / "file").read_bytes() == real("3.5")
    with Server(tmp_path) as node:
        flags = f"--endpoints={node.endpoint}", "--command-timeout=60s"
        until(lambda: "503 keys were written" in run("import", f"{ROOT}/etcd/in", "--insecure", *flags)[1], WAIT_S)
        assert run("export", f"--etcd={ROOT}/etcd/out", *flags)[0] == 0
    assert "503 same" in run("snapshot", "diff", f"{ROOT}/etcd/in", f"{ROOT}/etcd/out")[1]


def test_each_failure_gets_one_sentence(filled: Server, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def fails(words: str, message: str, environ: dict[str, str]) -> None:
        status, said = run("snapshot", *words.split(), f"--endpoints={filled.endpoint}", **environ)
        assert (status, said.count("\n"), message in said) == (1, 1, True), said

    for words in ("save s3://typo/a/", "save s3://typo/a", "verify s3://typo/a/", "verify s3://typo/a"):
        fails(words, "the bucket s3://typo does not exist", {})
    for words in (f"save {ROOT}/a/", f"verify {ROOT}/a"):
        fails(words, "rejected the credentials", {"AWS_SECRET_ACCESS_KEY": f"{SECRET}x"})
    fails(f"save {ROOT}/a/", "do not permit this operation", variables(port, "reader"))
    fails(f"verify {ROOT}/a/", "do not permit this operation", variables(port, "writer"))
    assert "contains no backup" in run("snapshot", "verify", f"{ROOT}/empty/")[1]
    assert "it does not exist" in run("snapshot", "verify", f"{ROOT}/missing")[1]
    monkeypatch.setattr("coord.copying.bucket.storage.SILENCE_S", 0.3)
    monkeypatch.setattr("coord.copying.bucket.storage.RETRY_S", 1.0)
    fails(f"save {ROOT}/a/", "does not answer", variables(free_port()))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        began = time.monotonic()
        fails(f"verify {ROOT}/a", "does not answer", variables(silent.getsockname()[1]))
        assert time.monotonic() - began < 20


def test_only_keep_and_the_choice_need_the_permission_to_list(filled: Server, port: int, tmp_path: Path) -> None:
    writer = variables(port, "writer")
    status, said = run("snapshot", "save", f"{ROOT}/blind/", "--keep=1", f"--endpoints={filled.endpoint}", **writer)
    assert (status, "the new backup is saved, but the old backups could not be deleted for --keep" in said) == (1, True)
    url = re.findall(r"saved at (\S+):", said)[0]
    assert run("snapshot", "restore", url, f"--data-dir={tmp_path / 'data'}", **writer)[0] == 0


def test_an_odd_name_stops_no_save_and_no_restore(
    filled: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        # The library cannot write such an object either.
        raise ValueError(r'Encountered object with invalid path: Error parsing Path "odd/Icon\r": Encountered illegal')

    monkeypatch.setattr("obstore.list_with_delimiter", refuse)
    status, said = run("snapshot", "restore", save(filled, f"{ROOT}/odd/"), f"--data-dir={tmp_path / 'data'}")
    assert status == 0, said
    assert said.startswith(
        "Warning: cannot list the other backups in the folder. The restore continues, but its new revision may not"
    )
    assert r'the object name "odd/Icon\r" contains' in run("snapshot", "verify", f"{ROOT}/odd/")[1]


@pytest.mark.nightly
def test_the_backups_of_three_hosts_go_on_when_one_is_killed(store: S3Store, tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, 3)
    (tmp_path / "profile").write_text(f"endpoints = {json.dumps(cluster.endpoints.split(','))}")
    settings = {"BACKUP_URL": f"{ROOT}/three/", "BACKUP_KEEP": "4"}

    def save_at_once(count: int) -> None:
        cluster.put("day")
        command = command_of_unit(tmp_path, **settings)
        runs = [subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) for _ in range(count)]
        for one in runs:
            said = one.communicate(timeout=5 * WAIT_S)[0].decode()
            assert one.returncode == 0, said
            assert "Warning" not in said

    def intervals() -> list[float]:
        return [total(node, "coord_backup_expected_every_seconds") for node in cluster.running]

    try:
        cluster.start()
        cluster_id = cluster.status("n1").header.cluster_id
        for revision in range(4):
            store.put(f"three/{name_for(cluster_id, revision, LONG_AGO)}", b"old")
        save_at_once(3)
        assert intervals() == [86400, 0, 0]
        first_day = names(store, "three")
        assert len(first_day) == 4
        cluster["n1"].kill()
        save_at_once(2)
        assert intervals() == [86400, 0]
        assert names(store, "three") - first_day
        assert len(names(store, "three")) == 4
    finally:
        cluster.cleanup()


def test_a_backup_is_reported_although_pruning_fails(filled: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise CommandError("no pruning")

    monkeypatch.setattr("coord.cli.commands.backups.snapshot.save.remove_old", refuse)
    flags = f"--endpoints={filled.endpoint}", "--keep=1", "--expect-every=2h"
    assert run("snapshot", "save", f"{ROOT}/reported/", *flags)[0] == 1
    with urlopen(f"http://{filled.endpoint}/metrics") as scrape:
        assert b"\ncoord_backup_expected_every_seconds 7200\n" in scrape.read()


def test_a_program_lives_through_a_restore_from_the_bucket(hosts: list[Host], tmp_path: Path) -> None:  # noqa: F811
    """It has a lock, a watch and the manual's fenced table. Of the host, only the saved CA is left (S38, S55)."""
    host = hosts[0]
    folder = f"{ROOT}/lost/"
    table: dict[str, Any] = {}
    (program,) = (code for _, code in examples("python", "docs/locks.md") if "import sqlite3" in code)
    exec(program.partition("\ndatabase = ")[0], table)
    host.start("init")
    host.tokens()
    assert host.run("user", "add", "shop", "--prefix=shop/", f"--save-profile={tmp_path / 'shop.toml'}") == 0
    assert host.run("user", "add", "backups", f"--save-profile={tmp_path / 'profile'}") == 0
    assert host.run("user", "grant-role", "backups", "backup") == 0
    (tmp_path / "saved").mkdir()
    for name in ("ca.crt", "ca.key"):
        shutil.copy(host.dir / name, tmp_path / "saved")
    with (
        closing(sqlite3.connect(tmp_path / "bank.db", isolation_level=None)) as database,
        coord.connect_sync(profile=tmp_path / "shop.toml", timeout=WAIT_S) as shop,
    ):
        database.execute(table["ACCOUNTS"])
        shop.put("shop/cfg/color", b"saved")
        subprocess.run(command_of_unit(tmp_path, BACKUP_URL=folder), check=True, timeout=WAIT_S)
        with shop.watch("shop/cfg/", prefix=True) as watch:
            events = iter(watch)
            shop.put("shop/cfg/color", b"lost")
            assert [event.kv.value for event in next(events).events] == [b"lost"]
            with pytest.raises(LockLost), shop.lock("shop/account", ttl=WAIT_S * 5) as old:  # noqa: PT012
                old_token = old.fence
                table["deposit"](database, "a", 50, old_token)
                host.close()
                shutil.rmtree(host.place / "etc")
                host.start("init", f"--from={folder}", f"--ca={tmp_path / 'saved'}")
                host.tokens()
                until(old.check, WAIT_S, "the loss of the lock")
            assert f"The newest backup is {folder}coord-" in host.log
            with pytest.raises(Compacted):
                next(events)
        with shop.watch("shop/cfg/", prefix=True) as watch, shop.lock("shop/account") as new:
            assert [pair.value for pair in shop.range("shop/cfg/", prefix=True)] == [b"saved"]
            table["deposit"](database, "a", 7, new.fence)
            with pytest.raises(table["StaleToken"]):
                table["deposit"](database, "a", 1_000, old_token)
            shop.put("shop/cfg/color", b"new")
            assert [event.kv.value for event in next(iter(watch)).events] == [b"new"]
        assert database.execute("SELECT balance FROM accounts").fetchall() == [(57,)]
    # The manual's way to set the timer up again.
    (tmp_path / "profile").unlink()
    assert host.run("user", "passwd", "backups", f"--save-profile={tmp_path / 'profile'}") == 0
    subprocess.run(command_of_unit(tmp_path, BACKUP_URL=folder), check=True, timeout=WAIT_S)
    assert "0 changed" in run("snapshot", "diff", folder, f"--profile={host.profile}")[1]


def test_only_a_snapshot_is_replaced(filled: Server, store: S3Store, tmp_path: Path) -> None:
    flag = f"--endpoints={filled.endpoint}"
    url = f"{ROOT}/replacing/one"
    store.put("replacing/one", b"mine")
    for words in (("snapshot", "save", url), ("export", f"--etcd={url}")):
        assert "will not replace" in str(run(*words, flag))
    assert store.get("replacing/one").bytes() == b"mine"
    store.put("replacing/one", b"")
    assert [run("snapshot", "save", url, flag)[0] for _ in range(2)] == [0, 0]
    (file := tmp_path / "mine").write_text("mine")
    assert "will not replace" in str(run("snapshot", "fetch", url, str(file)))
    assert file.read_text() == "mine"
