"""The first programs that people write: a lock around some work, and what they miss in etcd's client for Python.

They complain that it takes only one server, and that they cannot choose the prefix. Its keys have no unique suffix, so
waiting clients are not visible. It hardly supports keep-alives, and it has no types; `tests/docs/pages/test_types.py`
covers types.
"""

from __future__ import annotations

import time
from random import Random

import pytest

import coord
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow

TTL_S = 3


def test_any_of_several_endpoints_is_enough(shared: ProcessCluster) -> None:
    shared.put("some_key", b"some_value")
    shared[shared.leader()].kill()
    for seed in range(6):
        with coord.connect_sync(shared.endpoints, random=Random(seed)) as client:
            pair = client.get("some_key")
            assert pair is not None
            assert pair.value == b"some_value"


def test_the_key_is_below_the_name_and_names_its_session(shared: ProcessCluster) -> None:
    with (
        coord.connect_sync(shared.endpoints) as client,
        client.session(ttl=TTL_S) as session,
        session.lock("resource/1", value=b"me") as lock,
    ):
        assert lock.key == b"resource/1/%x" % session.lease
        found = client.range_response("", prefix=True, keys_only=True).kvs
        assert [pair.key for pair in found if pair.lease == session.lease] == [lock.key]
        held = client.get(lock.key)
        assert held is not None
        assert (held.value, held.create_revision) == (b"me", lock.fence)


@pytest.mark.nightly
def test_a_lock_is_kept_alive_during_long_work_and_a_leader_failure(shared: ProcessCluster) -> None:
    leader = shared.leader()
    with (
        coord.connect_sync(shared.endpoints) as client,
        client.session(ttl=TTL_S) as session,
        session.lock("resource/1") as lock,
    ):
        shared[leader].kill()
        # The program makes no calls during this time.
        time.sleep(2 * TTL_S)
        client.put("done", b"yes", fence=lock)
