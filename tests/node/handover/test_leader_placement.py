"""When a leader hands over because it is far from its quorum (S48)."""

from __future__ import annotations

import re
from itertools import permutations
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from coord.cli.output.top import Part, View, layout
from coord.node.handover.leader_placement import LeaderPlacement
from coord.node.inspect.report import Report
from coord.node.peers.fan_out import Answer
from coord.node.peers.round_trips import Distance
from coord.testing import open_cluster, run_seeded
from coord.testing.sim.network import Endpoint
from coord.transport.link import Link
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster
from tests.node.fake_context import fake_context
from tests.raft.rig import voters

HEALTHY = Report("follower", 1, 1, 9, 9, "", "", 0, 0, 0, [], [], [], 0, 500, [], 0, 0, [])


class Rig:
    """Member 1 leads, and stays the leader. It is `own_ms` from 2 and 3, which are `others_ms` from each other."""

    def __init__(self, own_ms: int = 80, others_ms: int = 1) -> None:
        self.ms = {pair: own_ms if 1 in pair else others_ms for pair in permutations((1, 2, 3), 2)}
        self.now = 0
        self.asked = 0
        self.moves: list[int] = []
        self.others: dict[str, Any] = {}
        self.items = len(HEALTHY)
        peers = SimpleNamespace(
            round_trips_s=lambda: {to: us / 1e6 for to, us in self.measured(1)},
            replicators={2: SimpleNamespace(boot=1)},
        )
        election = SimpleNamespace(hand_over=lambda to: True)
        part = self.part = LeaderPlacement(fake_context(), peers, self, election)
        part.raft = SimpleNamespace(
            configuration=voters(1, 2, 3), term=1, is_pinned=False, log=HEALTHY, match_of=lambda member: 9
        )
        part.member_id = 1
        part.leadership.is_leading = True
        part.clock = lambda: self.now
        part.options = SimpleNamespace(heartbeat_s=0.1, election_s=1.0)
        part.schedule = SimpleNamespace(late_s=0.0)
        part.log = lambda event, **fields: self.moves.append(self.now)
        part.wake = list

    def measured(self, member: int) -> list[list[int]]:
        return [[to, 1000 * ms] for (sender, to), ms in self.ms.items() if sender == member]

    def ask(self, login: Any, method: Any, arguments: Any, done: Any, timeout_s: float) -> None:
        self.asked += 1
        own, *others = (HEALTHY._replace(round_trips_us=self.measured(member)) for member in (1, 2, 3))
        reports = [own, *(one._replace(**self.others)[: self.items] for one in others)]
        done([Answer(member, "", list(report)) for member, report in enumerate(reports, 1)])

    def run(self, seconds: int = 30) -> list[int]:
        for _ in range(seconds):
            self.part.note_stall()
            self.part.check()
            self.now += 1
        return self.moves


@pytest.mark.parametrize(("own_ms", "others_ms", "moves"), [(80, 40, [15]), (80, 41, []), (8, 1, [15]), (9, 4, [])])
def test_another_voter_must_need_half_the_time_and_6_ms_less(own_ms: int, others_ms: int, moves: list[int]) -> None:
    assert Rig(own_ms, others_ms).run() == moves


def test_a_leader_with_a_near_quorum_asks_nobody() -> None:
    rig = Rig()
    rig.ms[1, 2] = 5
    assert (rig.run(), rig.asked) == ([], 0)


@pytest.mark.parametrize(("late_s", "moves"), [(0.04, []), (0.01, [15])])
def test_the_leaders_own_load_is_no_distance(late_s: float, moves: list[int]) -> None:
    rig = Rig()
    rig.part.schedule.late_s = late_s
    assert rig.run() == moves


def test_a_queue_on_the_leaders_links_is_no_distance() -> None:
    rig = Rig()
    rig.ms[2, 1] = 1
    assert rig.run() == []


@pytest.mark.parametrize("pair", [(1, 2), (2, 1), None])
def test_one_good_comparison_or_a_new_term_begins_the_wait_anew(pair: tuple[int, int] | None) -> None:
    rig = Rig()
    rig.run(15)
    if pair:
        rig.ms[pair] = 1
        rig.run(5)
        rig.ms[pair] = 80
    else:
        rig.part.raft.term += 1
    assert rig.run() == [35 if pair else 30]


@pytest.mark.parametrize(
    "others", [{"problem": "no space"}, {"sync_us": 200_000}, {"alarms": [[2, 1], [3, 1]]}, {"term": "malformed"}]
)
def test_a_member_in_trouble_is_no_better_place(others: dict[str, Any]) -> None:
    rig = Rig()
    rig.others = others
    assert rig.run() == []


@pytest.mark.parametrize(
    "raft", [{"is_pinned": True}, {"match_of": lambda member: 8}, {"configuration": voters(1, 2, learners=[3])}]
)
def test_a_pin_a_lag_or_a_missing_vote_keeps_the_leader(raft: dict[str, Any]) -> None:
    rig = Rig()
    vars(rig.part.raft).update(raft)
    assert rig.run() == []


def test_the_move_avoids_an_alarm_and_logs_both_round_trips() -> None:
    rig = Rig()
    rig.others = {"alarms": [[2, 1]]}
    rig.part.log = lambda event, **fields: rig.moves.append(fields)
    assert rig.run() == [{"to": 3, "ms": 80, "to_ms": 1}]


def test_a_leader_that_has_measured_nothing_stays() -> None:
    rig = Rig()
    del rig.ms[1, 2], rig.ms[1, 3]
    assert rig.run() == []


def test_members_of_release_0_5_give_no_evidence() -> None:
    rig = Rig()
    rig.items = Report._fields.index("round_trips_us")
    assert rig.run() == []


def test_each_move_doubles_the_wait_until_a_member_restarts_or_an_hour_has_passed() -> None:
    rig = Rig()
    assert rig.run(140) == [15, 55, 135]
    rig.part.peers.replicators[2].boot += 1
    assert rig.run(20)[3:] == [155]
    rig.now += 3600
    assert rig.run(20)[4:] == [3775]


def test_a_distance_is_the_least_of_four_samples_and_is_logged_when_it_changes() -> None:
    distance = Distance()
    logged = [distance.add(ms / 1000) for ms in (500, 1, 200, 210, 220, 230, 175, 1)]
    assert logged == [None, None, None, None, None, 0.2, None, 0.001]


@pytest.mark.slow
def test_a_far_leader_hands_over_unless_an_operator_has_chosen_it() -> None:
    async def scene() -> None:
        async with open_cluster(3, seed=1) as cluster, cluster.client() as client:
            far = await cluster.leader()
            for pair in permutations(cluster.names, 2):
                cluster.slow(*pair, 0.04 * (far in pair))
            await trio.sleep(45)
            near = await cluster.leader()
            assert near != far
            seen = await client.overview()
            rows = {one.name: one for one in seen.members}
            assert rows[near].quorum_round_trip_us < 10_000 < 80_000 < rows[near].round_trips_us[far] < 90_000
            assert any(re.match(rf"{far} .* 8\d\.\d ms", text) for text, _ in layout(View(Part(seen)), 80))
            await client.move_leader(rows[near].id)
            assert cluster.node(near).raft.is_pinned
            await client.move_leader(rows[far].id)
            await trio.sleep(50)
            assert await cluster.leader() == far
            assert cluster.happened["raft.leader.far"] == 1

    run_seeded(1, scene)


@pytest.mark.slow
def test_a_refusal_from_far_away_still_proves_a_death(monkeypatch: pytest.MonkeyPatch) -> None:
    dial = Endpoint.dial

    async def dial_far(endpoint: Endpoint, url: str) -> Link:
        await trio.sleep(0.32)
        return await dial(endpoint, url)

    async def scenario(cluster: ClusterRig) -> None:
        for pair in permutations(NAMES, 2):
            cluster.network.slow(*pair, 0.125)
        await cluster.start(*NAMES)
        await cluster.joined()
        await cluster.kill(await cluster.leader())
        # The break takes one way, and the refusal the slow dial and a round trip. No timeout has passed by then.
        await trio.sleep(0.125 + 0.32 + 0.25 + 0.05)
        assert not any(node.raft.leader_id for node in cluster.nodes.values())

    monkeypatch.setattr(Endpoint, "dial", dial_far)
    play_on_cluster(scenario, start=())
