"""The programs for moving to coord: each old one runs with its real library, and the new one prints the same."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from socketserver import BaseServer
from threading import Thread

import pytest
from fakeredis import TcpFakeServer

from tests.docs.small_consul import SmallConsul
from tests.docs.small_zookeeper import SmallZooKeeper
from tests.docs.test_examples import BLOCK, ROOT, Access, run

PAGE = (ROOT / "docs" / "migrate.md").read_text(encoding="utf-8")
SECTIONS = {part.partition("\n")[0]: part for part in re.split("^## ", PAGE, flags=re.MULTILINE) if BLOCK.search(part)}
SERVERS: dict[str, tuple[str, Callable[[tuple[str, int]], BaseServer]]] = {
    "kazoo": ("2181", SmallZooKeeper),
    "redis-py": ("6379", TcpFakeServer),
    "py-consul": ("8500", SmallConsul),
}
"""The port on the page, and what stands in for the server there. python-etcd3 talks to coord."""
ETCD_PORT = "2379"
HOST = "127.0.0.1"
CALL = re.compile(r"\b(?:client|consul|coord|lease|lock|session|store|zk)\.[a-z_.]+\w+", re.IGNORECASE)
BEFORE = {
    "kazoo": "import kazoo.client; zk = kazoo.client.KazooClient()",
    "redis-py": "import redis.lock; store, lock = redis.Redis, redis.lock.Lock",
    "python-etcd3": "import etcd3; client, lease = etcd3.Etcd3Client, etcd3.Lease",
    "py-consul": "import consul; client = consul.Consul()",
}
NOW = "import coord; client, session, lock = coord.BlockingClient, coord.BlockingSession, coord.BlockingLock"
"""What the names in the tables stand for."""


@pytest.fixture(autouse=True)
def _old_protobuf(monkeypatch: pytest.MonkeyPatch) -> None:
    """`etcd3` is older than today's protobuf."""
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")


@contextmanager
def serving(server: BaseServer) -> Iterator[str]:
    """Run a server, and yield its port."""
    with server:
        thread = Thread(target=server.serve_forever)
        thread.start()
        try:
            yield str(server.server_address[1])
        finally:
            server.shutdown()
            thread.join()


def printed_before(library: str, code: str, endpoint: str) -> str:
    """Run an old program. Warnings and messages of its library do not matter."""
    port, make = SERVERS.get(library, (ETCD_PORT, None))
    with serving(make((HOST, 0))) if make else nullcontext(endpoint.rpartition(":")[2]) as real_port:
        ended = run([sys.executable, "-W", "ignore", "-c", code.replace(port, real_port)], {})
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def test_each_library_has_a_section() -> None:
    assert SECTIONS.keys() == BEFORE.keys()


@pytest.mark.slow
@pytest.mark.parametrize("library", SECTIONS)
def test_both_programs_print_the_same(library: str, endpoint: str, access: Access) -> None:
    before, after, *_ = (match["code"] for match in BLOCK.finditer(SECTIONS[library]))
    expected = printed_before(library, before, endpoint)
    assert expected
    ended = run([sys.executable, "-c", after], access)
    assert (ended.returncode, ended.stderr, ended.stdout) == (0, "", expected)


@pytest.mark.slow
@pytest.mark.parametrize(("library", "printed"), [("kazoo", "['db', 'port']\n"), ("redis-py", "working\n")])
def test_a_recipe_runs_unchanged(library: str, printed: str, access: Access) -> None:
    _, _, recipe = (match["code"] for match in BLOCK.finditer(SECTIONS[library]))
    ended = run([sys.executable, "-c", recipe], access)
    assert (ended.returncode, ended.stderr, ended.stdout) == (0, "", printed)


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize("library", SECTIONS)
def test_the_calls_in_each_table_exist(library: str) -> None:
    rows = re.findall(r"^\| (.+?) \| (.+) \|$", re.sub(r"\]\(.*?\)", "]", SECTIONS[library]), re.MULTILINE)[2:]
    before, now = ([call for row in rows for call in CALL.findall(row[column])] for column in (0, 1))
    assert before
    assert now
    ended = run([sys.executable, "-W", "ignore", "-c", "\n".join([BEFORE[library], *before, NOW, *now])], {})
    assert ended.returncode == 0, ended.stderr
