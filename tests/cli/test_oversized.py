"""Input that is too large, too deep, endless or damaged gets one clear refusal, in little memory."""

from __future__ import annotations

import hashlib
import random
import shlex
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from crc32c import crc32c

from coord.codec import decode, encode
from coord.disk import RealDisk
from coord.etcd.files.to_etcd import write_etcd
from coord.limits import GIB, MIB
from coord.store.snapshot.contents import inspect
from coord.store.snapshot.file import MAGIC
from tests.cli.runners import clean_environ, run_here
from tests.etcd.files.files import real
from tests.mvcc.rig import Rig
from tests.store.offline.directories import make_directory
from tests.store.offline.test_replay import backup
from tests.store.offline.test_restore import make_snapshot

MEMORY_KIB = 700_000
SEEDS = 400
LINE = b'{"key":"a","value":"b"}\n'


def sparse(path: Path, start: bytes) -> None:
    with path.open("wb") as file:
        file.write(start)
        file.truncate(3 * GIB)


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("files")
    sparse(path / "sparse", LINE)
    sparse(path / "long.snapshot", MAGIC + b"\xff" * 8)
    (path / "etcd.snapshot").write_bytes(real("3.4"))
    (path / "deep.toml").write_text("name = " + "[" * 5000 + "]" * 5000)
    (path / "dotted.toml").write_text("a." * 100_000 + "a = 1")
    (path / "deep.jsonl").write_text('{"a":' * 100_000)
    for name, damaged in (("identity", "identity"), ("log", "wal/*.wal")):
        make_directory(path / name)
        file = next((path / name).glob(damaged))
        sparse(file, file.read_bytes())
    return path


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("coord import sparse", "sparse, line 2 is not valid JSON"),
        ("coord import deep.jsonl", "line 1 is not valid JSON"),
        ("coord import /dev/zero", "is not a text file"),
        ("""(printf '{"key":"a","value":"'; tr '\\0' x </dev/zero) | coord import -""", "larger than any node accepts"),
        ("""(printf '{"key":['; yes '[],') | coord import -""", "is not valid JSON"),
        ("coord put k </dev/zero", "standard input is larger than the limit of 16 MiB"),
        ("coord txn </dev/zero", "standard input is larger than the limit of 32 MiB"),
        ("yes '' | coord txn", "standard input is larger than the limit of 32 MiB"),
        ("(echo; yes 'put k v') | coord txn", "has more than 10000 lines"),
        ("""(printf 'mod("'; head -c 20000000 /dev/zero; echo) | coord txn""", "malformed comparison"),
        ("coord watch -i </dev/zero", "a line of standard input is larger than the limit of 32 MiB"),
        (
            "coord user add ann --interactive=false </dev/zero",
            "a line of standard input is larger than the limit of 64 KiB",
        ),
        ("coord serve --config-file=/dev/zero", "the file is larger than 256 KiB"),
        ("coord serve --config-file=deep.toml", "too many nested lists, tables or dotted names"),
        ("coord recover --show --config-file=dotted.toml", "too many nested lists, tables or dotted names"),
        ("coord get k --cacert=/dev/zero", "/dev/zero: the file is larger than 16 MiB"),
        ("coord get k --cert=sparse --key=sparse", "sparse: the file is larger than 16 MiB"),
        ("coord cert show sparse >&2", "the file is larger than 16 MiB"),
        ("coord snapshot verify long.snapshot", "is too long"),
        ("cat etcd.snapshot /dev/zero | coord snapshot verify -", "much longer than the database size in its header"),
        ("coord recover --show identity", "identity is corrupt"),
        ("coord recover --show log", "the file has 3221225472 bytes"),
    ],
)
def test_oversized_input_is_refused_in_one_sentence(files: Path, line: str, message: str) -> None:
    script = f'ulimit -v {MEMORY_KIB}; coord() {{ {shlex.quote(sys.executable)} -m coord "$@"; }}; {line}'
    # The files for TLS are read once a connection is established.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        environ = clean_environ(COORD_ENDPOINTS=f"127.0.0.1:{silent.getsockname()[1]}")
        done = subprocess.run(script, shell=True, cwd=files, env=environ, capture_output=True, timeout=120, check=False)
    assert (done.returncode > 0, done.stdout) == (True, b"")
    assert b"Traceback" not in done.stderr
    assert message.encode() in done.stderr
    assert len(done.stderr) < 5000


def test_a_command_without_memory_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.cli.commands.backups.import_export.import_.read_pairs", lambda *_: bytearray(1 << 62))
    status, _, stderr = run_here(["import", "-"], clean_environ())
    assert (status, stderr.splitlines()[0]) == (1, b"Error: the command has run out of memory")


def test_a_snapshot_takes_the_largest_value(tmp_path: Path) -> None:
    rig = Rig()
    rig.put(b"k", bytes(7 * MIB))
    with backup(rig.entries, tmp_path).open("rb") as file:
        assert inspect(file.read, "the backup").keys == 1


def chunks_of(data: bytes) -> Iterator[list[Any]]:
    at = len(MAGIC)
    while at < len(data):
        (length,) = struct.unpack_from(">I", data, at)
        yield decode(data[at + 8 : at + 8 + length])
        at += 8 + length


def changed(data: bytes, randomness: random.Random, start: int = 0) -> bytes:
    at = randomness.randrange(start, len(data))
    new = randomness.choice((b"\xff", b"\xff" * 4, b"\0", b"\x80" * 12, randomness.randbytes(1)))
    return data[:at] + new + data[at + len(new) :]


def damaged_within_chunks(data: bytes, randomness: random.Random) -> bytes:
    """Return a snapshot with one wrong item, in a chunk whose checksum is right."""
    chunks = list(chunks_of(data))
    chunk = randomness.choice(chunks)
    at = randomness.randrange(len(chunk))
    is_bytes = isinstance(chunk[at], bytes) and chunk[at] and randomness.random() < 0.8
    chunk[at] = (
        changed(chunk[at], randomness) if is_bytes else randomness.choice((None, -1, b"abc", "x", [], {}, 2**64 - 1))
    )
    return MAGIC + b"".join(struct.pack(">II", len(one), crc32c(one)) + one for one in map(encode, chunks))


@pytest.mark.slow
@pytest.mark.parametrize("is_of_etcd", [False, True])
def test_no_damage_of_a_snapshot_gives_a_traceback(tmp_path: Path, is_of_etcd: bool) -> None:
    file = make_snapshot(tmp_path)[0]
    whole = file.read_bytes()
    if is_of_etcd:
        with file.open("rb") as opened:
            write_etcd(opened.read, "file", RealDisk().create(tmp_path / "etcd"))
        whole = (tmp_path / "etcd").read_bytes()[:-32]
    used = [at for at in range(len(whole) - 8) if whole[at]]
    for seed in range(SEEDS):
        randomness = random.Random(seed)
        if is_of_etcd:
            at = randomness.choice(used)
            data = whole[:at] + changed(whole[at : at + 8], randomness)[:8] + whole[at + 8 :]
            data += hashlib.sha256(data).digest()
        else:
            data = damaged_within_chunks(whole, randomness)
        status, _, stderr = run_here(["snapshot", "diff", "-", str(file)], {}, data)
        assert status < 2 or stderr.startswith(b"Error: standard input"), seed
