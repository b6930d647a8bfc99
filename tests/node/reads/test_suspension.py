"""When exactly a member is not ready, when it sends its clients away, and which cause it names (S41, S43)."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coord.node.reads.apply_lag import LogProgress
from tests.node.reads.test_readiness import Rig

NOT_CURRENT = "etcdserver: member is not current: "


def ready(*, is_leader: bool = False) -> Rig:
    rig = Rig(leader=1 if is_leader else 2, linked={2, 3}, progress=LogProgress(0, 0, 0, is_leader))
    rig.readiness.caught_up()
    run(rig, 0.125, confirms=0)
    return rig


def run(rig: Rig, seconds: float, confirms: int | None = None) -> None:
    """Tick in eighths of a second, which floats add exactly."""
    for _ in range(round(seconds * 8)):
        rig.now += 0.125
        if confirms is not None:
            rig.readiness.confirmed(rig.now, confirms)
        rig.readiness.tick()


def break_disk(rig: Rig, fault: str = "") -> None:
    disk = rig.readiness.disk
    disk.is_log_full = fault == "full"
    disk.is_log_hung = fault == "hung"
    disk.problem = lambda: "a bad disk"
    disk.is_log_outrun = True


def test_a_member_that_does_not_apply_is_first_not_ready_and_then_suspended() -> None:
    rig = ready()
    rig.progress = LogProgress(7, 3, 0, False)
    run(rig, 1.125, confirms=9)
    assert rig.readiness.why_not_ready() is None
    run(rig, 0.125, confirms=9)
    reason = "n1 has applied only 3 of 9 log entries: it is applying entries too slowly"
    assert rig.readiness.why_not_ready().text == NOT_CURRENT + reason
    run(rig, 0.875, confirms=9)
    assert rig.reported == []
    run(rig, 0.125, confirms=9)
    assert rig.reported == [NOT_CURRENT + reason]
    assert [event["reason"] for event in rig.log.of("node.service.suspended")] == [reason]
    assert not rig.log.of("cluster.leader.missing")
    break_disk(rig)
    assert rig.readiness.refusal().text.endswith("of 9 log entries: a bad disk")


@pytest.mark.parametrize(
    ("is_leader", "fault", "is_ready", "is_suspended"),
    [
        (False, "full", False, True),
        (False, "hung", False, True),
        (True, "full", True, False),
        (True, "hung", False, False),
    ],
)
def test_a_log_that_takes_no_writes_suspends_only_a_follower(is_leader, fault, is_ready, is_suspended) -> None:
    rig = ready(is_leader=is_leader)
    break_disk(rig, fault)
    why = rig.readiness.why_not_ready()
    assert why is None if is_ready else why.text == f"{NOT_CURRENT}n1 cannot write its Raft log: a bad disk"
    assert rig.readiness.is_suspended == is_suspended


def test_a_member_that_starts_with_a_full_log_is_suspended_before_its_first_tick() -> None:
    rig = Rig(leader=2)
    break_disk(rig, "full")
    assert rig.readiness.is_suspended


def test_a_round_that_is_confirmed_late_does_not_outdate_a_newer_one() -> None:
    rig = ready()
    rig.readiness.confirmed(rig.now - 10, 0)
    assert rig.readiness.why_not_ready() is None


def test_a_missing_quorum_is_named_before_a_bad_disk() -> None:
    rig = ready()
    run(rig, 2.75)
    assert not rig.readiness.is_suspended
    run(rig, 0.125)
    assert rig.readiness.is_suspended
    break_disk(rig, "hung")
    assert "no quorum has confirmed a linearizable read on n1 for 3 s" in rig.readiness.refusal().text
    rig = ready()
    break_disk(rig, "hung")
    rig.leader = 0
    rig.linked = set()
    assert rig.readiness.refusal().text == "etcdserver: no leader: n1 waits for n2, n3"


@pytest.mark.parametrize("awaits_peers", [False, True])
def test_the_schedule_starts_and_ticks_it_unless_the_member_waits_for_its_peers(awaits_peers: bool) -> None:
    rig = Rig(leader=2)
    rig.readiness.raft = SimpleNamespace(term=1, is_awaiting_peers=awaits_peers)
    rig.readiness.caught_up()
    rig.now += 100
    rig.readiness.schedule.start.fire()
    assert rig.readiness.why_not_ready() is None
    rig.leader = 0
    for _ in range(3):
        rig.now += 1
        rig.readiness.schedule.tick.fire()
    assert bool(rig.reported) != awaits_peers
