"""The tasks of real nodes are those in the picture that begins docs/architecture.md."""

from __future__ import annotations

import re
import signal
from pathlib import Path

import grpc
import pytest

from coord import connect_sync
from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster, until

pytestmark = pytest.mark.slow

PICTURE = (Path(__file__).parents[3] / "docs/architecture.md").read_text().split("```")[1].strip()
OF_LEADER = {("election", "leader"), ("leader", "lease reaper")}


def pictured() -> tuple[set[tuple[str, str]], set[tuple[str, str]]]:
    """Return (parent, name) of the tasks that always run, and of the others."""
    always = set()
    sometimes = set()
    path = [""]
    for line in PICTURE.splitlines():
        indent, name, star = re.match(r"([│├└ ]*)(\w+(?: \w+)*)( \*)?", line).groups()
        path[len(indent) // 2 + 1 :] = [name]
        (sometimes if star else always).add((path[-2], name))
    return always, sometimes


def listed(node: NodeProcess) -> set[tuple[str, str]]:
    before = len(node.events("node.tasks.listed"))
    node.send(signal.SIGUSR1)
    until(lambda: node.events("node.tasks.listed")[before:], 20, "the node lists its tasks")
    node.http("/livez")  # answered after the last line
    lines = node.events("node.tasks.listed")[before:]
    assert sum(line["count"] for line in lines if line["name"] == "replicator") == 2
    assert next(line["waits"] for line in lines if line["name"] == "election").startswith("Election.run:")
    assert [line["name"] for line in lines if not line["parent"]] == ["process"], "a task is outside the tree"
    parents = {parent for parent, _ in set.union(*pictured())}
    return {(line["parent"], line["name"]) for line in lines if line["parent"] in parents}


def test_a_task_of_the_gateway_is_a_child_of_its_connection(shared: ProcessCluster) -> None:
    node = shared[shared.leader()]
    with grpc.insecure_channel(node.endpoint) as channel:
        channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=120)
        assert ("connection", "deadlines") in listed(node)


def test_the_trees_of_leader_and_follower_match_the_picture_also_after_a_transfer(shared: ProcessCluster) -> None:
    always, sometimes = pictured()
    for _ in range(2):
        leader = shared.leader()
        with connect_sync(shared[leader].endpoint, timeout=30) as client:
            client.put("key", b"")
            for name, node in shared.nodes.items():
                assert listed(node) - sometimes == (always if name == leader else always - OF_LEADER), name
            client.move_leader()
        shared.leader(besides=leader)
