"""Backups as operators make them: from any node, through pipes, with the progress on a terminal, in little memory."""

from __future__ import annotations

import gzip
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import coord
from coord.limits import MIB
from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow

SIZE_MIB = 16


def command(*words: str) -> list[str]:
    return [sys.executable, "-m", "coord", *words]


def run(*words: str, stdin: bytes | None = None) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(command(*words), input=stdin, capture_output=True, timeout=120, check=False)


@pytest.fixture(scope="module")
def filled(made_once: ProcessCluster) -> ProcessCluster:
    """A cluster whose backup is much larger than what a program takes anyway."""
    made_once.restore()
    with coord.connect_sync(made_once.endpoints) as client:
        for number in range(SIZE_MIB):
            client.put(f"key/{number}", os.urandom(MIB))
    return made_once


def test_any_node_gives_a_verified_backup(filled: ProcessCluster, tmp_path: Path) -> None:
    found = set()
    for name, node in filled.nodes.items():
        saved = run("snapshot", "save", str(tmp_path / name), f"--endpoints={node.endpoint}")
        pattern = rf"Snapshot saved at .*{name}: (revision \d+, \d+ keys, .* MB), [\d.]+ s\n"
        match = re.fullmatch(pattern, saved.stdout.decode())
        assert match, saved
        found.add(match[1])
        assert match[1] in run("snapshot", "verify", str(tmp_path / name)).stdout.decode()
    assert len(found) == 1


@pytest.mark.nightly
def test_a_backup_goes_through_pipes_and_back(filled: ProcessCluster, tmp_path: Path) -> None:
    saved = run("snapshot", "save", "-", f"--endpoints={filled.endpoints}")
    assert saved.stderr.startswith(b"Snapshot written: revision ")
    packed = gzip.compress(saved.stdout, 1)
    assert run("snapshot", "verify", "-", stdin=gzip.decompress(packed)).stdout.startswith(b"standard input is good")
    restored = run("snapshot", "restore", "-", f"--data-dir={tmp_path / 'data'}", stdin=gzip.decompress(packed))
    assert restored.stdout.startswith(b"Restored 16 keys"), restored
    assert b"wait for the longest TTL" in restored.stdout


def test_a_backup_into_a_broken_pipe_does_not_look_complete(filled: ProcessCluster, tmp_path: Path) -> None:
    words = command("snapshot", "save", "-", f"--endpoints={filled.endpoints}")
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        (tmp_path / "cut").write_bytes(process.stdout.read(3 * MIB))
        process.stdout.close()
        assert b"written" not in process.stderr.read()
    assert process.returncode != 0
    checked = run("snapshot", "verify", str(tmp_path / "cut"))
    assert checked.returncode != 0
    assert re.search(
        rb"cut is not a complete snapshot: it is truncated in the middle of the chunk at offset \d+", checked.stderr
    ), checked


def memory_mib(*words: str) -> float:
    """Return the most memory that a command takes."""
    process = subprocess.Popen(command(*words), stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == 0
    return usage.ru_maxrss / (MIB if sys.platform == "darwin" else 1024)


@pytest.mark.nightly
def test_memory_does_not_grow_with_the_backup(filled: ProcessCluster, tmp_path: Path) -> None:
    file = str(tmp_path / "file")
    usual = memory_mib("get", "nothing", f"--endpoints={filled.endpoints}")
    assert memory_mib("snapshot", "save", file, f"--endpoints={filled.endpoints}") < usual + SIZE_MIB / 2
    assert memory_mib("snapshot", "verify", file) < usual + SIZE_MIB / 2


def test_a_node_makes_backups_by_itself(node: NodeProcess, tmp_path: Path) -> None:
    directory = tmp_path / "backups"
    node.start("--backup-keep=1", environ={"COORD_BACKUP_DIR": str(directory), "COORD_BACKUP_INTERVAL": "1m"})
    assert "mount or create it" in node.wait_for_event("backup.file.failed")["error"]
    assert "\ncoord_backup_missed 1\n" in node.http("/metrics")[1]
    assert b"there is no backup: " in run("endpoint", "status", f"--endpoints={node.endpoint}").stdout
    assert node.terminate() == 0
    directory.mkdir()
    node.start(f"--backup-dir={directory}")
    made = node.wait_for_event("backup.file.finished")
    assert b" is good: " in run("snapshot", "verify", str(directory / made["file"])).stdout
    assert "\ncoord_backup_missed 0\n" in node.http("/metrics")[1]
    status = run("endpoint", "status", "-w", "jsonl", f"--endpoints={node.endpoint}").stdout
    assert 0 <= json.loads(status)["backup_age_s"] < 60
