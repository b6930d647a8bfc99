"""`coord increment` against a real node. `tests/integration/programs/test_increment_command.py` has the failover."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from coord import BlockingClient, connect_sync
from coord.testing.local_node import local_node
from tests.cli.runners import clean_environ, run_here
from tests.cli.test_command import coord

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with local_node() as endpoint:
        yield endpoint


@pytest.fixture
def client(endpoint: str) -> Iterator[BlockingClient]:
    with connect_sync(endpoint, timeout=60) as client:
        client.delete("", prefix=True)
        yield client


def increment(endpoint: str, line: str) -> tuple[int, str, str]:
    return coord(f"increment {line}", COORD_ENDPOINTS=endpoint, COORD_COMMAND_TIMEOUT="60s", COORD_DIAL_TIMEOUT="60s")


def test_it_prints_the_new_value_of_the_counter_that_python_uses(endpoint: str, client: BlockingClient) -> None:
    for flags, number in {"": 1, "--by 010": 11, "--by -20": -9, "--by=0": -9, "--by=+2": -7, "-w json": -6}.items():
        assert increment(endpoint, f"n {flags}") == (0, f"{number}\n", "")
    assert client.increment("n") == -5
    assert client.get("n").lease == 0


def test_a_counter_grows_beyond_64_bits(endpoint: str, client: BlockingClient) -> None:
    client.increment("n", 2**63 - 1)
    assert increment(endpoint, "n") == (0, f"{2**63}\n", "")


def test_the_key_is_bytes_in_the_namespace(endpoint: str, client: BlockingClient) -> None:
    assert increment(endpoint, "caf\udce9 --namespace=shop/") == (0, "1\n", "")
    assert [pair.key for pair in client.range("", prefix=True)] == [b"shop/caf\xe9"]


def test_the_ttl_applies_only_to_a_new_counter(endpoint: str, client: BlockingClient) -> None:
    assert increment(endpoint, "new --ttl=1h")[1] == "1\n"
    lease = client.get("new").lease
    assert client.lease_time_to_live(lease).granted_ttl_s == 3600
    assert increment(endpoint, "new --ttl=2h")[1] == "2\n"
    assert client.get("new").lease == lease
    client.increment("old")
    assert increment(endpoint, "old --ttl=1h")[1] == "2\n"
    assert client.get("old").lease == 0


@pytest.mark.parametrize(
    ("line", "status", "why"),
    [
        ("", 128, "needs a key"),
        ("n 5", 128, "the amount with --by"),
        ("n --by=1.5", 1, '"--by"'),
        ("n --by=", 1, '"--by"'),
        ("n --ttl=0", 128, "at least 1 second"),
        ("n -w yaml", 4, "unsupported output format"),
        ("word", 128, "is not a counter"),
        ("word --ttl=1h", 128, "is not a counter"),
    ],
)
def test_wrong_input_changes_nothing(endpoint: str, client: BlockingClient, line: str, status: int, why: str) -> None:
    client.put("word", b"seven")
    ended, stdout, stderr = increment(endpoint, line)
    assert (ended, stdout) == (status, "")
    assert why in stderr
    assert [(pair.key, pair.value) for pair in client.range("", prefix=True)] == [(b"word", b"seven")]


def test_an_unset_variable_is_no_key(endpoint: str) -> None:
    status, _, stderr = run_here(["increment", ""], clean_environ(COORD_ENDPOINTS=endpoint))
    assert (status, b"not empty" in stderr) == (128, True)
