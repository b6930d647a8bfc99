"""A member whose disk differs from the others' is detected automatically, named, and replaced."""

from __future__ import annotations

import resource
from collections.abc import Callable
from pathlib import Path

import pytest

import coord
from bench.launcher import STOP_TIMEOUT_S, until
from coord.disk import RealDisk
from coord.errors import CoordError
from coord.limits import MIB
from coord.mvcc.records import decode_record, encode_record
from coord.store.lmdb.engine import open_engine
from coord.store.overlay import Segment
from tests.integration.cluster import NodeProcess
from tests.integration.nodes.test_membership import members, votes
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow

TIMEOUT_S = 120.0


def change_last_value(node: NodeProcess, value: bytes) -> None:
    """Change the last write in a stopped node's store, and its checksum to match."""
    engine = open_engine(RealDisk(), node.data / "store")
    index, term = engine.applied()
    *_, (mod, sub, record) = engine.scan(0, (1 << 96) - 2)
    key, create, _, version, lease, old = decode_record(record)
    assert old != value
    place = mod << 32 | sub
    engine.commit([Segment(removals=[place], index=index, term=term)])
    changed = encode_record(key, create, mod, version, lease, value)
    engine.commit([Segment(records={place: changed}, size_bytes=len(changed), index=index, term=term)])
    engine.sync()
    engine.close()


def resident_file_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[2]) * resource.getpagesize()


def test_a_member_with_another_value_is_named_and_replaced(make_cluster: Callable[..., ProcessCluster]) -> None:
    cluster = make_cluster(3, "--corrupt-check-time=2s")
    cluster.start()
    cluster.put("a", b"right")
    leader = cluster.leader()
    name = cluster.followers()[0]
    cluster[leader].wait_for_event("state.check.passed", silent=[])
    ids = {name: f"{member.id:x}" for name, member in members(cluster).items()}
    node = cluster[name]
    assert node.terminate() == 0
    change_last_value(node, b"wrong")
    node.spawn()

    event = cluster[leader].wait_for_event("state.check.failed")
    assert event["members"] == [ids[name]]
    remedy = f"{name} has different data than the other members: replace it, then run 'coord alarm disarm'"
    until(lambda: remedy in cluster[leader].http("/readyz")[1], TIMEOUT_S, "the way out is told")
    with coord.connect_sync(cluster[leader].endpoint, timeout=TIMEOUT_S) as client:
        with pytest.raises(CoordError, match="corrupt cluster"):
            client.put("a", b"2")
        client.member_remove(int(ids[name], 16))
        assert node.process is not None
        assert node.process.wait(STOP_TIMEOUT_S) == 0
        cluster.wipe(name, is_planned=True)
        client.member_add([node.peer_url])
    node.spawn("--initial-cluster-state=existing")
    until(lambda: votes(cluster, name), TIMEOUT_S, f"{name} votes")

    with coord.connect_sync(cluster.endpoints, timeout=TIMEOUT_S) as client:
        assert [alarm.member_id for alarm in client.alarm_disarm().alarms] == [int(ids[name], 16)]
        client.put("a", b"2")
        passed = len(cluster[leader].events("state.check.passed"))
        until(lambda: len(cluster[leader].events("state.check.passed")) > passed + 1, TIMEOUT_S, "two more checks")
        assert client.alarms().alarms == []
    assert cluster[leader].events("state.check.passed")[-1]["silent"] == []
    node.wait_ready()
    cluster.check_agreement()


@pytest.mark.nightly
def test_a_check_does_not_leave_the_store_in_memory(make_cluster: Callable[..., ProcessCluster]) -> None:
    cluster = make_cluster(2, "--corrupt-check-time=1s")
    cluster.start()
    leader = cluster[cluster.leader()]
    before = resident_file_bytes(leader.pid)
    with coord.connect_sync(leader.endpoint, timeout=TIMEOUT_S) as client:
        client.put_many((str(number), bytes(4_000)) for number in range(8_000))
    passed = len(leader.events("state.check.passed"))
    until(lambda: len(leader.events("state.check.passed")) > passed + 2, TIMEOUT_S, "checks of the full store")
    assert resident_file_bytes(leader.pid) - before < 16 * MIB
