"""`coord snapshot diff`, on files of coord and etcd and on a running node."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

import coord
from coord.cli.main import main
from tests.cli.runners import node
from tests.etcd.files.files import real, written

Printed = pytest.CaptureFixture[bytes]


def diff(*words: str) -> int:
    return main(["snapshot", "diff", *words])


@pytest.mark.slow
def test_it_names_the_keys_that_differ(tmp_path: Path, capfdbinary: Printed) -> None:
    old = str(tmp_path / "old")
    new = str(tmp_path / "new")
    with node(tmp_path / "node") as server, coord.connect_sync(server.endpoint) as client:
        at = f"--endpoints={server.endpoint}"
        client.put_many({"a/changed": b"1", "a/gone": b"1", "same": b"1", "a/twice": b"1"})
        assert main(["snapshot", "save", old, at]) == 0
        client.put_many({"a/changed": b"2", "added": b"1", "a/brief": b"1"})
        client.delete("a/gone")
        client.delete("a/brief")
        client.put("a/twice", b"2")
        client.put("a/twice", b"1")
        assert main(["snapshot", "save", new, at]) == 0
        capfdbinary.readouterr()
        assert diff(old, new) == 1
        output = capfdbinary.readouterr().out
        assert output == b"changed, a/changed\nremoved, a/gone\nadded, added\n1 added, 1 removed, 1 changed, 2 same\n"
        assert diff(old, "--prefix=a/", "-w", "json", at) == 1, "with the running node"
        found = json.loads(capfdbinary.readouterr().out)
        assert found["keys"] == [{"change": "changed", "key": "a/changed"}, {"change": "removed", "key": "a/gone"}]
        assert diff(new, at) == 0


def test_files_of_etcd_are_compared_too(tmp_path: Path, capfdbinary: Printed) -> None:
    files = [str(written(tmp_path / release, real(release))) for release in ("3.4", "3.7")]
    assert diff(*files) == 0
    assert capfdbinary.readouterr().out == b"0 added, 0 removed, 0 changed, 503 same\n"


def test_an_error_has_its_own_exit_status(tmp_path: Path, capfdbinary: Printed) -> None:
    assert diff(str(tmp_path / "missing")) == 2
    assert b"missing: No such file" in capfdbinary.readouterr().err
    assert diff() == 2
