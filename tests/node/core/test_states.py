"""A member does what the table says for its state, and reports that state."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from coord.errors import ApiError
from coord.node import effects
from coord.node.conditions import conditions_of
from coord.node.core.states import TABLE, LifeCycle, Serves, State, Votes
from coord.node.node import Node
from coord.observe.log import RecordingLog
from coord.protocol.ops import Method
from coord.testing.sim.node import peer_url
from coord.types import Role
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster, until

OF_A_START = list(State)[:5]


def running_in(*states: State) -> LifeCycle:
    life_cycle = LifeCycle(RecordingLog())
    life_cycle.follow({state: lambda state=state: state in states for state in list(State)[5:-1]})
    life_cycle.enter(State.SERVING)
    return life_cycle


@pytest.mark.parametrize("state", OF_A_START)
def test_a_start_takes_no_clients_and_runs_raft_only_at_its_end(state: State) -> None:
    life_cycle = LifeCycle(RecordingLog())
    life_cycle.follow({State.JOINING: lambda: True})
    life_cycle.enter(state)
    assert life_cycle.state is state
    assert life_cycle.may_run_raft.is_set() == (state is State.PROBING)
    assert not life_cycle.may_take_clients.is_set()


@pytest.mark.parametrize("state", list(State)[5:])
def test_the_limits_of_a_running_member(state: State) -> None:
    life_cycle = running_in(state)
    assert life_cycle.state is state
    assert life_cycle.may_take_clients.is_set()
    assert life_cycle.is_blank() == (state in ("joining", "rejoining"))
    assert life_cycle.is_no_voter() == (state in ("removed", "learner"))
    assert life_cycle.holds_requests() == (state == "replaying")
    assert life_cycle.sends_clients_away() == (state == "suspended")
    assert life_cycle.refuses_writes() == (state == "below-floor")
    assert bool(life_cycle.failed_checks()) == (state != "serving")


def test_the_limits_of_all_states_apply_and_the_first_gives_the_name() -> None:
    life_cycle = running_in(State.SUSPENDED, State.REPLAYING, State.JOINING)
    assert life_cycle.state is State.JOINING
    assert life_cycle.is_blank()
    assert life_cycle.holds_requests()
    assert life_cycle.sends_clients_away()
    assert life_cycle.failed_checks() == {"joined": State.JOINING, "linearizable_read": State.REPLAYING}


def test_a_read_asks_its_condition_directly() -> None:
    life_cycle = LifeCycle(RecordingLog())
    life_cycle.follow({State.REPLAYING: (condition := lambda: False)})
    assert life_cycle.holds_requests is condition


@pytest.mark.parametrize(
    ("facts", "states"),
    [
        ("", ""),
        ("new", "joining unconfirmed no-cluster"),
        ("new published", "unconfirmed no-cluster"),
        ("rolled-back blank", "rejoining unconfirmed"),
        ("rolled-back", "unconfirmed"),
        ("blank published", ""),
        ("new joined blank", "rejoining unconfirmed no-cluster"),
        ("corrupt", "corrupt"),
        ("removed", "removed"),
    ],
)
def test_the_states_of_rare_moments(facts: str, states: str) -> None:
    node = SimpleNamespace(
        member_id=1,
        cluster_id=int("new" not in facts),
        machine=SimpleNamespace(cluster_id=0, is_corrupt="corrupt" in facts),
        options=SimpleNamespace(initial_configuration=None if "new" in facts else SimpleNamespace(blank=())),
        publication=SimpleNamespace(is_known="published" in facts, has_joined="joined" in facts),
        rejoin=SimpleNamespace(is_rejoining="rolled-back" in facts, blank=lambda: {1} if "blank" in facts else {2}),
        readiness=SimpleNamespace(why_not_ready=lambda: None, is_suspended=False),
        removed=SimpleNamespace(is_set=lambda: "removed" in facts),
        raft=SimpleNamespace(role=Role.FOLLOWER),
        replay=SimpleNamespace(is_active=False),
        revision_floor=SimpleNamespace(is_due=False),
    )
    assert [state for state, holds in conditions_of(node).items() if holds()] == states.split()


async def reaches(node: Node, state: State) -> None:
    await until(lambda: node.service.state == state, each_s=0.002)
    configuration = node.raft.configuration
    assert node.service.status()["state"] == state
    assert (node.member_id in configuration.all_voters - configuration.blank) == (TABLE[state].votes is Votes.YES)
    assert any(node.service.health().values()) == (TABLE[state].serves is not Serves.YES)


@pytest.mark.slow
def test_raft_and_the_health_checks_agree_with_the_table() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        name, other = cluster.followers()
        await reaches(cluster.nodes[name], State.SERVING)
        await trio.sleep(2)
        copy = cluster.hosts[name].image()
        for to in (leader, other):
            cluster.network.cut(name, to)
        await reaches(cluster.nodes[name], State.UNCONFIRMED)
        cluster.network.heal()
        await cluster.client(leader).put(b"key", b"value")
        await trio.sleep(2)

        await cluster.kill(name)
        cluster.hosts[name].roll_back(copy)
        cluster.network.slow(other, leader, 0.1)
        await cluster.start(name)
        await reaches(cluster.nodes[name], State.REJOINING)
        await reaches(cluster.nodes[name], State.SERVING)

        await cluster.client(leader).request(Method.MEMBER_ADD, [[peer_url("n4")], True])
        cluster.add_host("n4", (*NAMES, "n4"), is_existing=True)
        await cluster.start("n4")
        await reaches(cluster.nodes["n4"], State.JOINING)
        await reaches(cluster.nodes["n4"], State.LEARNER)

    play_on_cluster(scenario)


def test_a_healthy_node_fails_the_check_of_any_state_that_it_is_put_in() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        node = cluster.nodes[await cluster.leader()]
        await reaches(node, State.SERVING)
        for state in conditions_of(node):
            node.life_cycle.follow({state: lambda: True})
            failed = [check for check, error in node.service.health().items() if error]
            assert failed == [TABLE[state].fails]
        node.life_cycle.follow(conditions_of(node))

    play_on_cluster(scenario)


def test_only_the_table_fails_a_check() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        node = cluster.nodes[await cluster.leader()]
        await reaches(node, State.SERVING)
        node.machine._cluster.cluster_id = 0
        assert node.service.state == "unconfirmed"
        assert [check for check, error in node.service.health().items() if error] == ["linearizable_read", "joined"]
        node.life_cycle.follow({})
        assert not any(node.service.health().values())

    play_on_cluster(scenario)


async def takes_the_lead(cluster: ClusterRig, name: str) -> bool:
    node = cluster.nodes[name]
    with suppress(ApiError):
        await cluster.client(await cluster.leader()).request(Method.MOVE_LEADER, [node.member_id])
    await trio.sleep(0.5)
    return node.raft.role is Role.LEADER


@pytest.mark.slow
@pytest.mark.parametrize("state", list(State)[5:])
def test_a_voter_leads_only_if_the_row_of_its_state_gives_it_a_vote(state: State) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.joined()
        name = cluster.followers()[0]
        cluster.nodes[name].life_cycle.follow({state: lambda: True})
        effects.on_members(cluster.nodes[name])
        assert await takes_the_lead(cluster, name) == (TABLE[state].votes is Votes.YES)

    play_on_cluster(scenario)


def test_a_member_that_is_told_of_its_removal_does_not_lead_though_its_log_has_it_as_a_voter() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.joined()
        name = cluster.followers()[0]
        effects.end_membership(cluster.nodes[name])
        assert not await takes_the_lead(cluster, name)

    play_on_cluster(scenario)


@pytest.mark.slow
def test_a_learner_can_lead_after_its_promotion() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.joined()
        client = cluster.client(await cluster.leader())
        await client.request(Method.MEMBER_ADD, [[peer_url("n4")], True])
        cluster.add_host("n4", (*NAMES, "n4"), is_existing=True)
        await cluster.start("n4")
        await reaches(cluster.nodes["n4"], State.LEARNER)
        await trio.sleep(2)
        await client.request(Method.MEMBER_PROMOTE, [cluster.nodes["n4"].member_id])
        await reaches(cluster.nodes["n4"], State.SERVING)
        assert await takes_the_lead(cluster, "n4")

    play_on_cluster(scenario)


def test_the_table_ends_the_watches_of_a_member() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        node = cluster.nodes[await cluster.leader()]
        await reaches(node, State.SERVING)
        ended = trio.Event()
        node.readiness.on_leaderless = ended.set
        node.life_cycle.follow({State.SUSPENDED: lambda: True})
        await until(ended.is_set)

    play_on_cluster(scenario)


def test_the_manual_has_the_table() -> None:
    rows = (f"| `{state}` | {row.votes.value} | {row.serves.value} | {row.until} |" for state, row in TABLE.items())
    assert "\n".join(rows) in (Path(__file__).parents[3] / "docs/reference/operators.md").read_text()
    assert list(TABLE) == list(State)
