"""`coord import` and `coord export` on a running node: settings as text, and all that a file of etcd has."""

from __future__ import annotations

import hashlib
import json
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import coord
from coord.cli.commands.backups.import_export.import_ import import_
from coord.cli.flags import parse
from coord.cli.global_flags import settings_of
from coord.client.sync.client import BlockingClient
from coord.copying.importer.batch import Batch
from coord.errors import AnswerGone, InvalidArgument, LockLost, PermissionDenied
from coord.etcd.encoding.protobuf import write
from coord.protocol.features import NEWEST, RELEASES
from tests.etcd.files.files import real, written
from tests.etcd.files.test_round_trips import etcd_file
from tests.integration.cluster import NodeProcess
from tests.integration.releases import TODAY
from tests.integration.upgrades.test_old_data import start_earlier

pytestmark = pytest.mark.slow


def run(node: NodeProcess, *words: str) -> tuple[int, str]:
    command = [sys.executable, "-m", "coord", *words, f"--endpoints={node.endpoint}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    return done.returncode, done.stdout + done.stderr


def test_settings_are_edited_as_text(node: NodeProcess, tmp_path: Path) -> None:
    node.start()
    with coord.connect_sync(node.endpoint) as client:
        client.put_many({"cfg/color": b"red", "cfg/\xff": b"\xff", "other": b"1"})
        _, text = run(node, "export", "--prefix", "cfg/")
        file = written(tmp_path / "cfg.jsonl", text.replace("red", "green").encode())
        revision = client.revision
        status, output = run(node, "import", str(file), "--dry-run")
        assert (status, output) == (0, "changed, cfg/color\n1 keys would be written, 1 already had the same value\n")
        assert client.status().header.revision == revision
        assert run(node, "import", str(file))[0] == 0
        assert [pair.value for pair in client.range("cfg/", prefix=True)] == [b"green", b"\xff"]


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize(
    ("count", "version", "loses_answer"),
    [(300, NEWEST, False), (300, 4, False), (300, NEWEST, True), (5_000, NEWEST, False), (5_000, 4, False)],
    ids=["one transaction", "before the upgrade", "without its answer", "in parts", "in parts before the upgrade"],
)
def test_a_lock_that_is_taken_between_the_read_and_the_write_keeps_its_lease(
    node: NodeProcess,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    count: int,
    version: int,
    loses_answer: bool,
) -> None:
    """S51: the export of a standby has the key of a lock without its lease."""
    if version < NEWEST:
        start_earlier(node, RELEASES[version])
        node.stop()
        TODAY.put_on(node)
    node.start()
    commit = Batch.commit
    txn = BlockingClient.txn
    owned = []

    def take_and_commit(changes: Batch) -> None:
        owned.append(held.enter_context(session.lock("report")))
        if loses_answer:
            monkeypatch.setattr(BlockingClient, "txn", lose_answer)
        commit(changes)

    def lose_answer(client: BlockingClient, **branches: Any) -> None:
        monkeypatch.undo()
        revision = txn(client, **branches).header.revision
        client.put("k0", b"leased only later", lease=session.lease)
        raise AnswerGone("gone", revision, True)

    monkeypatch.setattr(Batch, "commit", take_and_commit)
    with coord.connect_sync(node.endpoint) as root:
        root.put("ready", b"")
    with (
        coord.connect_sync(node.endpoint, namespace="team/") as client,
        client.session(60) as session,
        ExitStack() as held,
    ):
        lock = f"report/{session.lease:x}"
        lines = (json.dumps({"key": key, "value": "copy"}) for key in (*(f"k{n}" for n in range(count)), lock))
        file = written(tmp_path / "standby.jsonl", "\n".join(lines).encode())
        settings = settings_of(parse([], []), {"COORD_ENDPOINTS": node.endpoint, "COORD_NAMESPACE": "team/"})
        import_.run(parse([str(file)], import_.flags), settings)
        printed = capfd.readouterr()
        if (count, version) == (5_000, 4):
            assert "the lock may now have two holders" in printed.err
            assert printed.out == f"{count + 1} keys were written, 0 already had the same value\n"
            assert owned[0].lost.wait(30)
            with pytest.raises(LockLost, match="without its lease"):
                held.close()
        else:
            pair = client.get(lock)
            assert pair is not None
            assert (pair.lease, printed.err) == (session.lease, "")
            assert printed.out.startswith(
                f"{count} keys were written, 0 already had the same value\n1 keys with a lease were left"
            )


def test_a_snapshot_takes_no_key_from_another_owner(node: NodeProcess, tmp_path: Path) -> None:
    node.start()
    file = written(tmp_path / "etcd.snapshot", real("3.5"))
    with coord.connect_sync(node.endpoint) as client:
        client.put("leased", b"", lease=(lease := client.lease_grant(600).id))
        status, output = run(node, "import", str(file), "--insecure")
        assert (status, client.lease_time_to_live(lease, keys=True).keys) == (0, [b"leased"])
        assert output.startswith("502 keys were written, 0 already had the same value\nThe file has 503 keys")


def test_a_snapshot_brings_locks_only_with_new_leases_and_in_their_order(node: NodeProcess, tmp_path: Path) -> None:
    node.start()
    file = tmp_path / "etcd.snapshot"
    with coord.connect_sync(node.endpoint) as client:
        for lease in (3, 1, 2):
            client.put(f"lock/{lease}", b"", lease=client.lease_grant(600, lease=lease).id)
        assert run(node, "export", f"--etcd={file}")[0] == 0
        client.delete("lock/1")
        client.lease_revoke(2)
        client.lease_revoke(3)
        status, output = run(node, "import", str(file))
        assert (status, "1 keys with a lease were left out" in output) == (0, True)
        assert client.get("lock/1") is None
        assert client.get("lock/3").create_revision < client.get("lock/2").create_revision


def test_all_data_of_an_etcd_snapshot_is_imported(node: NodeProcess, tmp_path: Path) -> None:
    node.start()
    file = written(tmp_path / "etcd.snapshot", real("3.5"))
    cut = written(tmp_path / "cut", real("3.5")[:50_000])
    with coord.connect_sync(node.endpoint) as client:
        client.put("app/color", b"red")
        status, output = run(node, "import", str(cut))
        assert (status, f"{cut} is truncated: it ends at byte 50000 of 106496" in output) == (1, True)
        status, output = run(node, "import", str(file))
        assert (status, "add --insecure" in output) == (1, True), "that etcd had authentication"
        status, output = run(node, "import", str(file), "--insecure", "--dry-run", "-w", "json")
        rows = {row["key"]: row["change"] for row in json.loads(output)["keys"]}
        assert (len(rows), rows["app/color"], rows["leased"], rows["alice"]) == (507, "changed", "new", "new user")
        assert len(list(client.range("", prefix=True))) == 1
        status, output = run(node, "import", str(file), "--insecure")
        both = "503 keys, 1 leases, 3 users, 1 roles"
        assert (status, f"The file has {both}. The cluster now has {both}." in output) == (0, True)
        assert "0 keys were written, 503 already had the same value" in run(node, "import", str(file), "--insecure")[1]
        (lease,) = client.leases()
        answer = client.lease_time_to_live(lease, keys=True)
        assert (answer.granted_ttl_s, answer.keys) == (600, [b"leased"])
        client.user_password("root", "top")
        client.auth_enable()
    with coord.connect_sync(node.endpoint, user="alice", password="alice-password") as alice:
        pair = alice.get("app/color")
        assert pair is not None
        assert pair.value == b"green"
        with pytest.raises(PermissionDenied):
            alice.get("other")
    with pytest.raises(InvalidArgument), coord.connect_sync(node.endpoint, user="alice", password="wrong") as client:
        client.get("app/color")


def test_text_comes_from_a_named_pipe_and_from_powershell(node: NodeProcess, tmp_path: Path) -> None:
    node.start()
    file = written(tmp_path / "cfg.jsonl", b'{"key":"a","value":"1"}\n')
    line = f"{sys.executable} -m coord import <(cat {file}) --endpoints={node.endpoint}"
    done = subprocess.run(["bash", "-c", line], capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout + done.stderr == "1 keys were written, 0 already had the same value\n"
    written(file, file.read_text().encode("utf-16"))
    assert run(node, "import", str(file)) == (0, "0 keys were written, 1 already had the same value\n")


def test_the_json_of_etcdctl_is_imported_from_a_pipe(node: NodeProcess) -> None:
    node.start()
    pairs = {b"cfg/\xff": b"\0\xff", b"cfg/empty": b"", b"cfg/port": b"5432"}
    with coord.connect_sync(node.endpoint) as client:
        client.put_many(pairs)
        client.put("cfg/lock", b"", lease=client.lease_grant(600).id)
        get = ["etcdctl", f"--endpoints={node.endpoint}", "--command-timeout=60s", "get", "cfg/", "--prefix", "-wjson"]
        text = subprocess.run(get, capture_output=True, timeout=120, check=True).stdout
        command = [sys.executable, "-m", "coord", "import", "-", "--namespace=team/", f"--endpoints={node.endpoint}"]
        done = subprocess.run(command, input=text, capture_output=True, timeout=120, check=True)
        assert done.stdout.startswith(
            b"3 keys were written, 0 already had the same value\n1 keys with a lease were left out"
        )
        assert {pair.key.removeprefix(b"team/"): pair.value for pair in client.range("team/", prefix=True)} == pairs


def test_a_lease_without_keys_is_imported(node: NodeProcess, tmp_path: Path) -> None:
    """A session that holds no lock at the moment has such a lease."""
    node.start()
    file = etcd_file(tmp_path / "etcd.snapshot", lease=[((7).to_bytes(8, "big"), write("Lease", [7, 600, 0]))])
    written(file, file.read_bytes() + hashlib.sha256(file.read_bytes()).digest())
    with coord.connect_sync(node.endpoint) as client:
        assert run(node, "import", str(file), "--dry-run")[0] == 0
        assert client.leases() == []
        status, output = run(node, "import", str(file))
        assert client.lease_time_to_live(7).granted_ttl_s == 600
        assert (status, "The cluster now has 1 keys, 1 leases, 0 users, 0 roles." in output) == (0, True)


@pytest.mark.nightly
def test_the_cluster_finishes_an_import_whose_command_and_node_were_killed(node: NodeProcess, tmp_path: Path) -> None:
    node.start()
    count = 30_000
    file = written(tmp_path / "many.jsonl", b"".join(b'{"key":"k%d","value":"v"}\n' % key for key in range(count)))
    command = [sys.executable, "-m", "coord", "import", str(file), f"--endpoints={node.endpoint}"]

    def keys() -> int:
        return client.range_response("", prefix=True, count_only=True).count

    with coord.connect_sync(node.endpoint) as client, subprocess.Popen(command) as importing:
        while not keys():
            assert importing.poll() is None or keys()
        importing.kill()
        node.kill()
    node.start()
    with coord.connect_sync(node.endpoint) as client:
        ends = time.monotonic() + 60
        while keys() < count and time.monotonic() < ends:
            time.sleep(0.05)
        assert keys() == count
