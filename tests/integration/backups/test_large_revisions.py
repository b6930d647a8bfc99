"""S55: after a restore, revisions can have 16 digits. Everything that carries one keeps it exact."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import coord
from bench.launcher import START_TIMEOUT_S, Server
from coord.cli.main import main
from coord.disk import ReadOnlyDisk
from coord.mvcc.records import decode_record
from coord.protocol.features import OLDEST
from coord.store.offline.reader import open_member
from tests.integration.etcd.test_etcd_runbooks import posted
from tests.store.offline.test_restore import make_snapshot


@pytest.fixture
def restored(tmp_path: Path) -> Server:
    node = Server(tmp_path)
    file, _ = make_snapshot(tmp_path, OLDEST)
    own = f"--name={node.name}", f"--initial-advertise-peer-urls={node.peer_url}"
    assert main(["snapshot", "restore", str(file), f"--data-dir={node.data}", "--long-revisions", *own]) == 0
    return node


def write_watch_and_compact(client: coord.BlockingClient) -> list[int]:
    revisions = [client.put("kept", value) for value in (b"a", b"b", b"c")]
    assert 10**15 < revisions[0] == revisions[2] - 2 < 2**53
    client.compact(revisions[1], physical=True)
    assert [pair.value for pair in client.range("kept", revision=revisions[1])] == [b"b"]
    with client.watch("kept", since=revisions[2]) as watch:
        assert watch.next(START_TIMEOUT_S).revision == revisions[2]
    return revisions


def test_history_json_metrics_and_etcds_file(restored: Server, tmp_path: Path) -> None:
    with restored as node, coord.connect_sync(node.endpoint, timeout=START_TIMEOUT_S) as client:
        _, compacted, last = write_watch_and_compact(client)
        assert [one.revision for one in client.history("kept").versions] == [last, compacted]
        assert posted(node, "kv/range", {"key": "a2VwdA=="})["kvs"][0]["mod_revision"] == str(last)
        assert f"\ncoord_mvcc_compact_revision {compacted}\n" in node.http("/metrics")[1]
        export = ["export", f"--etcd={tmp_path / 'etcd.db'}", f"--endpoints={node.endpoint}", "--dial-timeout=60s"]
        subprocess.run([sys.executable, "-m", "coord", *export, "--command-timeout=60s"], check=True)
    assert main(["snapshot", "restore", str(tmp_path / "etcd.db"), f"--data-dir={tmp_path / 'again'}"]) == 0
    with open_member(ReadOnlyDisk(), tmp_path / "again") as stored:
        assert decode_record(stored.machine.get(b"kept") or b"")[2] == last < stored.machine.revision
