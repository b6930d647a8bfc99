"""One node tells the incidents of all members, without a quorum, and fetches each event once."""

from __future__ import annotations

from itertools import count

import pytest
import trio
import trio.testing

from coord.errors import PermissionDenied
from coord.node.inspect.incidents import Incidents
from coord.node.peers.fan_out import NO_LINK
from coord.protocol.ops import Method
from coord.testing.cluster import open_cluster


@pytest.mark.slow
def test_a_dead_member_is_explained_and_a_second_request_searches_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    searches = []
    find = Incidents._find
    monkeypatch.setattr(Incidents, "_find", lambda self: searches.append(1) or find(self))

    async def main() -> None:
        async with open_cluster(3) as cluster:
            await cluster.leader()
            await trio.sleep(15)
            async with cluster.client(endpoints=["n3"]) as client:
                assert (await client.incidents()).incidents == []
                await trio.sleep(1)
                await client.incidents()
                assert len(searches) == 1

                for name in ("n1", "n2"):
                    await cluster.kill(name, power=False)
                    await trio.sleep(5)
                answer = await client.incidents(evidence=True)
                assert answer.silent == {"n1": NO_LINK, "n2": NO_LINK}
                first = answer.incidents[0]
                assert (first.kind, first.node, first.ended_ms) == ("member_died", "n1", None)
                assert "n3" in {event.node for event in first.evidence}
                newest = await client.incidents(limit=1)
                assert [(one.summary, one.evidence) for one in newest.incidents] == [(answer.incidents[-1].summary, [])]
                assert newest.more

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.slow
def test_a_reused_analysis_tells_its_age_and_ends_when_a_member_goes_or_returns() -> None:
    async def main() -> None:
        async with open_cluster(3) as cluster, cluster.client(endpoints=["n3"]) as client:
            await cluster.leader()
            leader_id = (await client.status()).leader_id
            incidents = cluster.node("n3").dispatcher._handlers[Method.INCIDENTS].__self__

            async def told() -> tuple[bool, list[str]]:
                await trio.sleep(5)
                answer = await client.incidents()
                # On a virtual clock a search takes no time, so the node would make no pause after it.
                incidents._next_search_at = incidents.clock() + 29.5
                is_lost = any(one.kind == "quorum_lost" and one.ended_ms is None for one in answer.incidents)
                return is_lost, [text for text in answer.unseen if text.startswith("This analysis")]

            assert await told() == (False, [])
            members = (await client.member_list()).members
            await client.move_leader(next(one.id for one in members if one.id != leader_id))
            assert await told() == (False, ["This analysis is 5 s old."])
            await cluster.kill("n1", power=False)
            assert await told() == (False, [])
            await cluster.kill("n2", power=False)
            assert await told() == (True, [])
            await cluster.start("n1")
            assert await told() == (False, [])

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.slow
def test_only_root_may_read_events() -> None:
    async def main() -> None:
        async with open_cluster(1) as cluster:
            async with cluster.client() as client:
                await client.set_cluster_version()
                for user in ("root", "ann"):
                    await client.user_add(user, "secret")
                await client.user_grant("root", "root")
                await client.auth_enable(insecure=True)
            async with cluster.client(user="root", password="secret") as client:
                assert (await client.incidents()).silent == {}
            async with cluster.client(user="ann", password="secret") as client:
                assert (await client.incidents()).silent == {}
                with pytest.raises(PermissionDenied):
                    await client.events()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_searches_do_not_pause_in_the_first_seconds_after_a_death(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with open_cluster(3) as cluster, cluster.client(endpoints=["n3"]) as client:
            await cluster.leader()
            incidents = cluster.node("n3").dispatcher._handlers[Method.INCIDENTS].__self__
            # On a virtual clock a search takes no time, so let each reading of the clock take a millisecond.
            ticks = count()
            monkeypatch.setattr(incidents, "clock", lambda clock=incidents.clock: clock() + next(ticks) / 1000)

            async def pauses_after(seconds: float) -> bool:
                await trio.sleep(seconds)
                incidents._has_news = True
                await client.incidents()
                return incidents._next_search_at > incidents.clock()

            assert await pauses_after(0)
            await cluster.kill("n1", power=False)
            assert [await pauses_after(seconds) for seconds in (2, 2, 6)] == [False, False, True]

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
