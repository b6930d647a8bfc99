"""`put_if_absent`, and what becomes of the lease for its TTL."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from coord.client.fence import KeyFence
from coord.errors import DeadlineExceeded, FenceLost, OutcomeUnknown, QuotaExceeded
from tests.client.updates.rig import before_write, gather, scenario


@scenario()
async def test_only_the_first_call_creates_the_key(node, network, client):
    lease = (await client.lease_grant(60)).id
    assert await client.put_if_absent("k", b"1", lease=lease) is True
    assert await client.put_if_absent("k", b"2") is False
    assert await client.put_if_absent("k", b"3", ttl=5) is False
    pair = await client.get("k")
    assert (pair.value, pair.lease, node.grants) == (b"1", lease, 1)


@scenario()
async def test_a_plain_put_with_a_ttl_also_attaches_its_new_lease(node, network, client):
    await client.put("k", b"", ttl=60)
    assert node.leases_left == [(await client.get("k")).lease]


@scenario()
async def test_the_losers_of_a_race_revoke_their_leases(node, network, client):
    outcomes = await gather(*[partial(client.put_if_absent, "k", b"", ttl=60)] * 5)
    assert (sorted(outcomes), node.grants) == ([False] * 4 + [True], 5)
    assert node.leases_left == [(await client.get("k")).lease]


@scenario()
async def test_a_clear_refusal_revokes_the_lease(node, network, client):
    async def refuse():
        node.refusals.append(QuotaExceeded("coord: quota exceeded"))

    before_write(client, 2, refuse)
    with pytest.raises(QuotaExceeded):
        await client.put_if_absent("k", b"", ttl=60)
    before_write(client, 1, partial(trio.sleep, 6))
    with pytest.raises(DeadlineExceeded):
        await client.put_if_absent("k", b"", ttl=60)
    assert (node.grants, node.leases_left, await client.get("k")) == (2, [], None)


@scenario()
async def test_a_write_that_may_be_applied_keeps_its_lease(node, network, client):
    async def fall_silent():
        node.is_silent = True

    before_write(client, 2, fall_silent)
    with trio.move_on_after(0.1):
        await client.put_if_absent("cancelled", b"", ttl=60)
    node.is_silent = False
    before_write(client, 2, fall_silent)
    with pytest.raises(OutcomeUnknown):
        await client.put_if_absent("unanswered", b"", ttl=60, timeout=0.2)
    node.is_silent = False
    await trio.sleep(2)
    assert node.keys_below(b"") == [b"cancelled", b"unanswered"]


@scenario(2)
async def test_a_lost_fence_raises_whether_or_not_the_key_exists(node, network, client, other):
    fence = KeyFence(b"lock", await client.put("lock", b""))
    assert await client.put_if_absent("k", b"", ttl=60, fence=fence)
    before_write(client, 3, partial(other.delete, "lock"))
    for key, ttl in (("new", 60), ("new", None), ("k", 60), ("k", None)):
        with pytest.raises(FenceLost):
            await client.put_if_absent(key, b"", ttl=ttl, fence=fence)
    assert (node.grants, len(node.leases_left), await client.get("new")) == (2, 1, None)


@scenario()
async def test_wrong_arguments_are_refused_before_anything_is_sent(node, network, client):
    for value, options in (("text", {"ttl": 5}), (b"", {"ttl": 0}), (b"", {"ttl": 1.5}), (b"", {"ttl": 5, "lease": 7})):
        with pytest.raises((TypeError, ValueError), match=r"bytes|TTL|ttl"):
            await client.put_if_absent("k", value, **options)
    assert node.frames == []
