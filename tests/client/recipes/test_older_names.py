"""The names that programs for 0.1 and 0.2 call on sessions and locks do what they did then."""

from coord.errors import LeadershipLost, LockLost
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
