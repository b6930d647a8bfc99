"""Programs that use Python's clients for etcd, as their users write them, on one node and on each of three."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.clients.tools import run_through_failovers
from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster
from tests.integration.secured import SecuredCluster

pytestmark = pytest.mark.slow

PROGRAMS = Path(__file__).parents[2] / "clients"
TIMEOUT_S = 300


@pytest.fixture(autouse=True)
def _old_protobuf(monkeypatch: pytest.MonkeyPatch) -> None:
    """`etcd3` is older than today's protobuf, whose error message recommends this setting."""
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")


def run(program: str, node: NodeProcess) -> None:
    command = [sys.executable, str(PROGRAMS / program), node.endpoint]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("program", ["with_etcd3.py", "with_aetcd.py"])
def test_on_one_node(program: str, node: NodeProcess) -> None:
    node.start()
    run(program, node)


@pytest.mark.nightly
@pytest.mark.parametrize("program", ["with_etcd3.py", "with_aetcd.py"])
def test_on_each_of_three_nodes(program: str, shared: ProcessCluster) -> None:
    for node in shared.nodes.values():
        run(program, node)


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("program", ["with_etcd3.py", "with_aetcd.py"])
def test_while_nodes_are_killed(program: str, shared: ProcessCluster) -> None:
    run_through_failovers(shared, sys.executable, str(PROGRAMS / program))


def test_with_certificates_and_a_user(tmp_path: Path) -> None:
    """Whenever the program connects to another node, its last token has expired."""
    cluster = SecuredCluster(tmp_path)
    try:
        cluster.start()
        run_through_failovers(cluster, sys.executable, str(PROGRAMS / "with_etcd3.py"))
    finally:
        cluster.cleanup()
