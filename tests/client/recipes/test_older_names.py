"""The names that programs for earlier releases call on sessions, locks and test clusters do what they did then."""

from coord.errors import LeadershipLost, LockLost
from coord.testing import open_cluster, run_seeded
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.blocking_rig import a_client, served


def test_a_session_that_has_ended_makes_another_one():
    async def scenario(node, network, clients):
        async with clients[0].session(7) as first:
            assert not first.was_ended
        async with first.again() as second, second.lock("job") as lock:
            assert (first.was_ended, second.was_ended, second.ttl_s) == (True, False, 7)
        assert isinstance(lock.loss(), LockLost)

    run_scenario(scenario)


def test_a_blocking_session_that_has_ended_makes_another_one():
    with served() as (_, listener), a_client(listener) as client:
        with client.session(7) as first:
            assert not first.was_ended
        with first.again() as second, second.lead("job") as leadership:
            assert (first.was_ended, second.was_ended, second.ttl_s) == (True, False, 7)
        assert isinstance(leadership.loss(), LeadershipLost)


def test_a_node_of_a_test_cluster_tells_its_state():
    async def scenario():
        async with open_cluster(1) as cluster:
            node = cluster.node(await cluster.leader())
            await node.caught_up.wait()
            assert node.status()["leader"] == node.member_id
            assert not any(node.health().values())
            assert (node.has_leader, node.is_auth_on, node.alarm_names) == (True, False, set())
            assert cluster.chance is cluster.randomness

    run_seeded(0, scenario)
