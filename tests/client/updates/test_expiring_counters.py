"""`increment` with a `ttl`, which gives a lease to the counters that it creates."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

import pytest
import trio

from coord import DELETE
from coord.client.fence import KeyFence
from coord.client.recipes.jobs.run import Completion
from coord.errors import DeadlineExceeded, FenceLost, OutcomeUnknown
from tests.client.updates.rig import before_write, gather, is_tidy, requests_of, scenario


def before_put_with_lease(client, work):
    """Await `work()` between a client's next grant of a lease and the request after it."""
    made = requests_of(client)
    send = client._driver.send

    async def after_work(request, timeout):
        if made[-1:] == ["lease_grant"] and made.count("lease_grant") == 1:
            await work()
        return await send(request, timeout)

    client._driver.send = after_work


@scenario()
async def test_only_the_call_that_creates_the_key_grants_a_lease(node, network, client):
    assert [await client.increment("n", 2, ttl=ttl) for ttl in (60, 5, None)] == [2, 4, 6]
    assert (node.grants, node.renewals) == (1, [])
    assert node.rig.machine.lease_ttl((await client.get("n")).lease) == 60
    await client.increment("lasting", 0)
    assert await client.increment("lasting", ttl=60) == 1
    assert ((await client.get("lasting")).lease, node.grants) == (0, 1)


@scenario(versions=[7])
async def test_a_window_costs_two_more_requests(node, network, client):
    made = requests_of(client)
    assert [await client.increment("n", ttl=60) for _ in range(3)] == [1, 2, 3]
    assert made == ["status", "add", "lease_grant", "txn", "add", "add"]


@pytest.mark.slow
@scenario(2)
async def test_a_key_that_the_client_last_saw_absent_gets_no_lease_if_it_exists(node, network, client, other):
    await client.update("n", lambda _: DELETE)
    await other.put("n", b"5")
    assert (await client.increment("n", ttl=60), node.grants) == (6, 0)


@scenario(2)
async def test_the_loser_of_a_race_revokes_its_lease(node, network, client, other):
    before_put_with_lease(client, partial(other.increment, "n", 10, ttl=60))
    assert await client.increment("n", ttl=60) == 11
    assert (node.grants, node.leases_left) == (2, [(await client.get("n")).lease])


@scenario()
async def test_the_call_starts_over_if_the_key_or_its_new_lease_expires(node, network, client):
    async def expire():
        node.expire(*node.leases_left)

    await client.increment("n", 10, ttl=60)
    before_write(client, 1, expire)
    before_put_with_lease(client, expire)
    assert await client.increment("n", ttl=60) == 1
    assert (node.grants, node.leases_left) == (3, [(await client.get("n")).lease])


@scenario()
async def test_only_calls_with_equal_ttl_share_a_write(node, network, client):
    await client.put("n", b"0")
    numbers = await gather(*(partial(client.increment, "n", ttl=ttl) for ttl in (None, 5, 60) * 4))
    assert (sorted(numbers), (await client.get("n")).version) == (list(range(1, 13)), 4)
    assert sorted(await gather(*[partial(client.increment, "new", 2**70, ttl=60)] * 2)) == [2**70, 2**71]
    assert (node.grants, (await client.get("new")).version) == (1, 1)
    assert is_tidy(client)


@scenario(2)
async def test_a_lost_fence_leaves_no_lease(node, network, client, other):
    fence = KeyFence(b"lock", await client.put("lock", b""))
    before_put_with_lease(client, partial(other.delete, "lock"))
    with pytest.raises(FenceLost):
        await client.increment("n", ttl=60, fence=fence)
    assert (await client.get("n"), node.leases_left) == (None, [])


@scenario()
async def test_the_key_is_not_created_after_the_timeout(node, network, client):
    send = client._driver.send

    async def grant_slowly(request, timeout):
        answer = await send(request, timeout)
        await trio.sleep(2 * node.grants)
        return answer

    client._driver.send = grant_slowly
    with pytest.raises(DeadlineExceeded):
        await client.increment("n", ttl=60, timeout=1)
    await trio.sleep(1)
    assert (node.keys_below(b"n"), node.grants, node.leases_left) == ([], 1, [])


@scenario()
async def test_the_lease_of_a_creation_in_doubt_is_kept(node, network, client):
    async def fall_silent():
        node.is_silent = True

    before_put_with_lease(client, fall_silent)
    with pytest.raises(OutcomeUnknown):
        await client.increment("n", ttl=60, timeout=0.2)
    await trio.sleep(2)
    assert (node.keys_below(b"n"), len(node.leases_left)) == ([b"n"], 1)


@scenario()
async def test_a_job_counts_an_increment_as_one_acknowledged_write(node, network, client):
    completion = Completion()
    run = SimpleNamespace(key=b"lock", fence=await client.put("lock", b""), check=lambda: None, _completion=completion)
    assert await client.increment("n", ttl=60, fence=run) == 1
    assert (next(completion._sent), next(completion._acknowledged)) == (1, 1)


@scenario()
async def test_a_bad_ttl_is_refused_before_anything_is_sent(node, network, client):
    for ttl, error in ((0, ValueError), (-1, ValueError), (1.5, TypeError), ("60", TypeError)):
        with pytest.raises(error, match=r"(?i)ttl"):
            await client.increment("n", ttl=ttl)
    assert client.counters.calls == 0


@scenario()
async def test_a_put_takes_the_expiry_away_until_the_key_is_deleted(node, network, client):
    await client.increment("n", ttl=60)
    await client.put("n", b"0")
    assert (await client.increment("n", ttl=60), (await client.get("n")).lease) == (1, 0)
    await client.delete("n")
    await client.increment("n", ttl=60)
    assert (await client.get("n")).lease
