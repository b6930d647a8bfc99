"""A restored node that finds another cluster at its members' addresses says what to do."""

from __future__ import annotations

import pytest
from attrs import evolve

from coord.node.startup.restore_guard import why_waiting
from coord.protocol.cluster_ids import restored_id
from coord.protocol.entries import Member
from coord.protocol.peer.hello import Welcome

OLD = 0x1234_5678_9ABC
OWN = restored_id(OLD, 1000)
MEMBERS = tuple(Member(number, f"n{number}", (), (), incarnation=number) for number in (1, 2, 3))
ALONE = tuple(evolve(member, incarnation=0) if member.id != 2 else member for member in MEMBERS)


@pytest.mark.parametrize(
    ("cluster_id", "members", "told"),
    [
        (OLD, MEMBERS, "the original cluster, from which this one was restored or recovered, is still running on n2"),
        (77, MEMBERS, "n2 started before this restored node"),
        (restored_id(OLD, 1), ALONE, "only one node must be restored from the backup, but this node and n2"),
        (restored_id(OLD, 2000), ALONE, "only one node must be restored from the backup, but this node and n2"),
    ],
)
def test_the_reason_for_waiting_describes_the_other_cluster(
    cluster_id: int, members: tuple[Member, ...], told: str
) -> None:
    assert why_waiting(OWN, {"n2": Welcome(cluster_id, 2, 1, members, 2, 1, 1, 0)}).startswith(told)


@pytest.mark.parametrize(
    ("cluster_id", "members", "condition"),
    [(77, MEMBERS, "you need none of that cluster's data"), (restored_id(OLD, 1), ALONE, "If clients have written")],
)
def test_the_other_cluster_keeps_its_data(cluster_id: int, members: tuple[Member, ...], condition: str) -> None:
    why = why_waiting(OWN, {"n2": Welcome(cluster_id, 2, 1, members, 2, 1, 1, 0)})
    assert condition in why
    assert "move their --data-dir aside" in why
