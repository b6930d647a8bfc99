"""A node can be killed at any moment of a new release's first start. Then either release can continue."""

from __future__ import annotations

import random
import time

import pytest

import coord
from tests.integration.cluster import NodeProcess
from tests.integration.releases import TODAY, Release

pytestmark = pytest.mark.slow

STARTS = 8
WITHIN_S = 0.9
"""About the duration of a start. Each start is killed at another moment of it."""


@pytest.mark.nightly
def test_a_first_start_that_is_killed_leaves_the_data_whole_for_both_releases(node: NodeProcess, last: Release) -> None:
    randomness = random.Random(17)
    last.put_on(node)
    node.start()
    with coord.connect_sync(node.endpoint, timeout=60.0) as client:
        for number in range(200):
            client.put(f"k{number % 40}", b"%d" % number)
        client.delete("k7")
        revision = client.revision
        before = client.hash_kv(revision=revision).hash
        node.kill()
        for start in range(STARTS):
            (TODAY if start % 2 == 0 else last).put_on(node)
            node.spawn()
            time.sleep(randomness.uniform(0, WITHIN_S))
            node.kill()
        for release in (last, TODAY):
            release.put_on(node)
            node.start()
            assert client.hash_kv(revision=revision).hash == before
            assert client.put(release.name, b"") > revision
            node.kill()
