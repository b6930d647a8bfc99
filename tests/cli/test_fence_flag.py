"""`--fence` of `put`, `del`, `increment` and `queue put`, against a real node."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator

import pytest

from coord import BlockingClient, connect_sync
from coord.testing.local_node import local_node
from tests.cli.runners import RUN_WAIT_S, SOURCE, clean_environ
from tests.cli.test_command import coord

pytestmark = pytest.mark.slow
WRITES = [
    "put k 1",
    "put k 1 --ttl=1h",
    "del old",
    "del o --prefix",
    "increment n",
    "increment n --ttl=1h",
    "queue put q a",
    "queue put q a --delay=1h",
]
PATIENT = {"COORD_COMMAND_TIMEOUT": "60s", "COORD_DIAL_TIMEOUT": "60s", "COORD_NAMESPACE": "shop/"}


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with local_node() as endpoint:
        yield endpoint


@pytest.fixture
def client(endpoint: str) -> Iterator[BlockingClient]:
    with connect_sync(endpoint, timeout=60, namespace="shop/") as client:
        client.delete("", prefix=True)
        client.queue("q").put(b"first")
        yield client


def revision(client: BlockingClient) -> int:
    return client.range_response("old").header.revision


@pytest.mark.parametrize("line", WRITES)
def test_a_write_needs_its_lock(endpoint: str, client: BlockingClient, line: str) -> None:
    with client.lock(b"caf\xe9", ttl=60) as lock:
        environ = PATIENT | {
            "COORD_ENDPOINTS": endpoint,
            "COORD_LOCK_KEY": lock.key.decode(errors="surrogateescape"),
            "COORD_LOCK_REV": str(lock.fence),
        }
        before = client.put("old", b"")
        assert coord(f"{line} --fence", **environ)[::2] == (0, "")
        assert revision(client) == before + 1
    client.delete("n")
    before = client.put("old", b"")
    status, stdout, stderr = coord(f"{line} --fence", **environ)
    assert (status, stdout, revision(client)) == (1, "", before)
    assert "fence lost" in stderr
    assert "another namespace" in stderr
    assert (coord(line, **environ)[0], revision(client)) == (0, before + 1), "without the flag there is no fence"


@pytest.mark.parametrize("line", ["put k", "del old", "increment n", "queue put q"])
@pytest.mark.parametrize(
    ("key", "token"), [(None, None), ("a", None), ("", "5"), *(("a", token) for token in ("0", "-1", "5x", 2**63))]
)
def test_without_a_lock_the_flag_is_a_usage_error(line: str, key: str | None, token: object) -> None:
    variables = {"COORD_LOCK_KEY": key, "COORD_LOCK_REV": token}
    status, _, stderr = coord(
        f"{line} --fence", **{name: str(one) for name, one in variables.items() if one is not None}
    )
    assert status == 128
    assert stderr.startswith("Error: --fence needs a lock")


def test_a_token_may_be_as_large_as_after_a_restore(endpoint: str) -> None:
    variables = {"COORD_ENDPOINTS": endpoint, "COORD_LOCK_KEY": "a", "COORD_LOCK_REV": str(2**63 - 1)}
    status, _, stderr = coord("put k 1 --fence", **variables, **PATIENT)
    assert (status, "fence lost" in stderr) == (1, True)


def test_another_refusal_does_not_blame_the_lock(endpoint: str) -> None:
    status, _, stderr = coord("put k 1 --lease=7", COORD_ENDPOINTS=endpoint, **PATIENT)
    assert (status, "lease not found" in stderr, "its lock" in stderr) == (1, True, False)


@pytest.mark.parametrize("line", ["put k 1", "del old"])
def test_an_operation_of_a_transaction_has_no_such_flag(endpoint: str, client: BlockingClient, line: str) -> None:
    before = client.put("old", b"")
    status, _, stderr = coord("txn", f"\n{line} --fence\n\n\n".encode(), COORD_ENDPOINTS=endpoint, **PATIENT)
    assert (status > 0, "--fence" in stderr, revision(client)) == (True, True, before)


@pytest.mark.nightly_but(2)
@pytest.mark.parametrize(
    "holder", ["lock caf\udce9", "lock a --shared", "elect a me", "once a --id=1", "queue work q --attempts=1"]
)
def test_each_command_that_holds_a_lock_passes_its_fence_on(endpoint: str, client: BlockingClient, holder: str) -> None:
    program = [sys.executable, "-m", "coord"]
    words = [*program, *holder.split(), "--ttl=60", "--", *program, "put", "k", "fenced", "--fence"]
    environ = clean_environ(PYTHONPATH=str(SOURCE), COORD_ENDPOINTS=endpoint, **PATIENT)
    with subprocess.Popen(words, env=environ, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == b"OK\n"
        finally:
            if holder.startswith("queue"):
                process.terminate()
            process.wait(RUN_WAIT_S)
    assert client.get("k").value == b"fenced"
