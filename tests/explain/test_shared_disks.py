"""Disks that are slow together are one incident, which blames no member."""

from __future__ import annotations

import pytest

from tests.explain.test_doubt import Story
from tests.explain.test_evidence import kinds, read


def slow(**times_s: range) -> Story:
    story = Story(3)
    for name, times in times_s.items():
        for at_s in times:
            story.say(at_s, name, "wal.sync.slow", ms=1500)
    story.go_on(1000)
    return story


def test_slow_disks_of_all_members_are_one_incident() -> None:
    (incident,) = read(slow(n1=range(10, 30, 2), n2=range(11, 30, 2), n3=range(12, 33, 2)).lines)[0]
    assert (incident.kind, incident.node, incident.began_s, incident.ended_s) == ("slow_disk", None, 1008.5, 1032)
    assert incident.summary.startswith("The disks of all members, n1, n2 and n3, were slow at the same time.")
    assert incident.advice.startswith("Check what these disks share")


def test_nothing_is_said_of_the_disk_of_a_member_without_a_log() -> None:
    story = slow(n1=range(10, 30, 2), n2=range(11, 30, 2))
    story.lose_log("n3")
    (incident,) = read(story.lines)[0]
    assert incident.summary.startswith("The disks of n1 and n2 were slow")


@pytest.mark.parametrize("third", [range(0), range(100, 120, 2), range(5, 900, 5)], ids=["fast", "later", "longer"])
def test_disks_keep_their_own_incidents_if_one_differs(third: range) -> None:
    found = kinds(read(slow(n1=range(10, 30, 2), n2=range(11, 30, 2), n3=third).lines)[0])
    assert sorted(found) == [("slow_disk", name) for name in ("n1", "n2", "n3")[: 2 + bool(third)]]
