"""Clients of two releases share a counter, while its cluster is upgraded, rises from version 6 and loses its leader."""

import json
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from coord.client.updates.aio import Updates
from tests.cli.runners import clean_environ, run_here
from tests.integration.releases import TODAY
from tests.integration.upgrades.test_upgrade import replace, start_with_formats

pytestmark = [pytest.mark.slow, pytest.mark.nightly]
PROGRAM = Path(__file__).with_name("counter_program.py")
TIMEOUT_S = 60.0


def test_each_number_is_given_once_and_none_is_skipped(make_cluster, lowering, last):
    cluster = make_cluster()
    start_with_formats(cluster, "0.9", lowering, last)
    environ = clean_environ(COORD_ENDPOINTS=cluster.endpoints)
    numbers = []

    def draw_and_see_whether_the_cluster_adds():
        numbers.append(client.increment("counter"))
        return client._driver.run(cluster_adds)

    async def cluster_adds(driver):
        return Updates.of(driver).cluster_adds

    with coord.connect_sync(cluster.endpoints, timeout=TIMEOUT_S) as client:
        with last.living(cluster.endpoints, PROGRAM), TODAY.living(cluster.endpoints, PROGRAM):
            assert client.increment("window", ttl=3600) == 1
            for name in cluster.nodes:
                assert not draw_and_see_whether_the_cluster_adds()
                replace(cluster, name, TODAY, is_killed=True)
            until(lambda: run_here(["upgrade", "finish"], environ)[0] == 0, TIMEOUT_S, "the end of the upgrade")
            until(draw_and_see_whether_the_cluster_adds, TIMEOUT_S, "that the running client lets the cluster add")
            replace(cluster, cluster.leader(), TODAY, is_killed=True)
            assert draw_and_see_whether_the_cluster_adds()
        drawn = [json.loads(pair.value) for pair in client.range("drawn/", prefix=True)]
        assert [bool(some) for some in drawn] == [True, True]
        assert sorted([*numbers, *drawn[0], *drawn[1]]) == list(range(1, int(client.get("counter").value) + 1))
        assert client.increment("window", ttl=3600) == 2
        assert client.leases() == [client.get("window").lease]
    cluster.check_agreement()
