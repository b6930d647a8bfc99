"""The page about the move from etcd: its commands for files move the data of an etcd to coord and back.

Without etcd, its programs have stand-ins: one hands out a file that a real etcd has made, the other checks coord's.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docs.test_walkthrough import BLOCK, Shell
from tests.etcd.files.files import real, written

PAGE = Path(__file__).parents[3] / "docs" / "from-etcd.md"
ETCDCTL = '#!/bin/sh\n[ "$*" = "--endpoints=127.0.0.1:2379 snapshot save etcd.snapshot" ] && cp made.snapshot "$4"\n'
ETCDUTL = '#!/bin/sh\n[ "$1 $2 $4" = "snapshot restore --data-dir=etcd.data" ] && coord snapshot verify "$3"\n'


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path)
    written(tmp_path / "made.snapshot", real("3.6"))
    for name, script in (("etcdctl", ETCDCTL), ("etcdutl", ETCDUTL)):
        written(tmp_path / "bin" / name, script.encode()).chmod(0o755)
    client = "http://127.0.0.1:7379"
    peer = "http://127.0.0.1:7380"
    shell.run(f"export COORD_LISTEN_CLIENT_URLS={client} COORD_ADVERTISE_CLIENT_URLS={client}")
    shell.run(f"export COORD_LISTEN_PEER_URLS={peer} COORD_INITIAL_ADVERTISE_PEER_URLS={peer}")
    shell.run("export COORD_ENDPOINTS=127.0.0.1:7379")
    try:
        yield shell
    finally:
        shell.run("kill $(jobs -p); wait")
        shell.close()


@pytest.mark.slow
def test_the_page_moves_the_data_of_an_etcd_and_takes_it_back(shell: Shell) -> None:
    start, serve, bring, _, _, back, *_ = BLOCK.findall(PAGE.read_text(encoding="utf-8"))
    everything = "1 leases, 3 users, 1 roles"
    assert f"The restored data has everything that the etcd snapshot has: 506 changes, {everything}." in shell.run(
        start
    )
    ready = "until coord get app/color $LOGIN > got.txt 2>&1; do sleep 0.2; done"
    shell.run(f"LOGIN=--user=alice:alice-password\n{serve.strip()} 2> node.log &\n{ready}")
    assert "user name is empty" in shell.run("coord get app/color")
    assert shell.run("cat got.txt") == "app/color\ngreen\n", "her password came along"
    shell.run("kill %1; wait")
    shutil.rmtree(shell.directory / "coord.data")
    shell.run(f"LOGIN=\n{serve.strip()} 2> node.log &\n{ready}")
    assert "add --insecure" in shell.run(f"{bring.strip()} || true"), "that etcd had authentication"
    shell.run("coord user add root:top && coord auth enable && export COORD_USER=root:top")
    would, done = shell.run(bring).split("would be written")
    assert "new, app/color\n" in would
    assert "The cluster now has 503 keys, 1 leases, 3 users, 1 roles." in done
    assert everything in (output := shell.run(back))
    assert "coord.snapshot is good: revision" in output
