"""`coord del` and `coord txn` delete a range, or every key, only when they are told to."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
from collections.abc import Iterator

import pytest

import coord
from coord.client.sync.client import BlockingClient
from tests.cli import runners

pytestmark = pytest.mark.slow
KEYS = [b"a", b"b", b"c"]


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with runners.node(tmp_path_factory.mktemp("delete") / "node") as server:
        yield server.endpoint


@pytest.fixture
def client(endpoint: str) -> Iterator[BlockingClient]:
    with coord.connect_sync(endpoint, timeout=30) as client:
        client.put_many(dict.fromkeys(KEYS, b""))
        yield client


def keys_of(client: BlockingClient) -> list[bytes]:
    return [key for key in KEYS if client.get(key) is not None]


@pytest.mark.parametrize("place", ["command", "success", "failure"])
@pytest.mark.parametrize(
    ("words", "left", "said"),
    [
        (["a", "c"], KEYS, "add --range"),
        (["a", "c", "--yes"], KEYS, "add --range"),
        (["a", "--range"], KEYS, "--range needs two arguments"),
        (["a", "c", "--range"], [b"c"], ""),
        (["", "--prefix"], KEYS, "matches every key"),
        (["", "--from-key"], KEYS, "add --yes"),
        (["", "--prefix", "--yes"], [], ""),
        (["b", "--from-key"], [b"a"], ""),
    ],
)
def test_a_script_needs_a_flag(words, left, said, place, endpoint, client) -> None:
    operation = " ".join(["del", *(word or '""' for word in words)])
    text = f"\n{operation}\n\n\n" if place == "success" else f'version("a") = "0"\n\n\n{operation}\n\n'
    line = ["del", *words] if place == "command" else ["txn"]
    status, _, errors = runners.run_here([*line, f"--endpoints={endpoint}"], runners.clean_environ(), text.encode())
    assert (keys_of(client), bool(status), bool(errors)) == (left, bool(said), bool(said))
    assert said in errors.decode()


def test_the_flag_of_txn_confirms_its_lines(endpoint, client) -> None:
    line = ["txn", "--yes", f"--endpoints={endpoint}"]
    assert runners.run_here(line, runners.clean_environ(), b'\ndel "" --prefix\n\n\n')[0] == 0
    assert not keys_of(client)


@pytest.mark.parametrize(("answer", "left"), [(b"y\n", []), (b"\n", KEYS)])
@pytest.mark.parametrize(
    ("words", "typed"), [(["del", "", "--prefix"], b""), (["txn"], b'\ndel "" --prefix\n\ndel "" --from-key\n\n')]
)
def test_a_terminal_is_asked_once(words, typed, answer, left, endpoint, client) -> None:
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, typed + answer)
        command = [sys.executable, "-m", "coord", *words, f"--endpoints={endpoint}"]
        done = subprocess.run(
            command, stdin=terminal, capture_output=True, env=runners.clean_environ(), timeout=60, check=False
        )
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert (keys_of(client), done.stderr.count(b"Delete every key?")) == (left, 1)
