"""`incidents` tells a user without the role root of its own losses, and names nobody else's."""

import re

import pytest
import trio

from coord import op
from coord.errors import ApiError, LockLost, PermissionDenied, QuotaExceeded
from coord.limits import EXPIRIES_WITH_LOCKS_LOGGED_PER_S
from coord.protocol.ops import Method
from tests.client.core.test_namespace_in_a_cluster import scene

pytestmark = pytest.mark.slow
ONLY_OWN = "You see only"
UNKNOWN = "No lease renewal arrived, and the logs do not show why."


async def abandon(client, *locks, ttl_s=2):
    """Hold locks with a lease that nobody renews."""
    lease = (await client.lease_grant(ttl_s)).id
    await client.put_many({f"{name}/{lease:x}": b"" for name in locks}, lease=lease)


async def told(client, **options):
    """Return the summaries and the answer. `secret` is in the names of all that belongs to others."""
    answer = await client.incidents(evidence=True, **options)
    assert "secret" not in repr(answer)
    # A simulated node numbers lines that it does not keep.
    answer.unseen[:] = [text for text in answer.unseen if not text.startswith("The log of")]
    return [one.summary for one in answer.incidents], answer


@scene("ann")
async def test_a_user_learns_of_the_locks_that_it_may_read(cluster, root, client):
    async with cluster.client("secret-program", user="root", password="old") as other:
        await abandon(other, "secret")
        await abandon(other, "app0secret")
    await abandon(client, "first")
    await abandon(root, "app/second", "secret/too", ttl_s=5)
    await trio.sleep(10)
    (first, second), answer = await told(client)
    assert first.startswith("app (user ann) at app lost the lock app/first: the lease ")
    assert second.startswith("admin at admin lost the lock app/second: "), "the user of another holder is not named"
    assert second.endswith(UNKNOWN)
    assert [text.startswith(ONLY_OWN) for text in answer.unseen] == [True]
    assert all(one.evidence for one in answer.incidents)
    assert not answer.more
    (asked,), _ = await told(client, lock="second")
    assert asked.startswith(second)
    (of_root,) = (await root.incidents(lock="app/second/")).incidents
    assert "app/second and secret/too" in of_root.summary
    assert (await told(client, lock="secret"))[0] == []
    summaries, answer = await told(client, limit=1)
    assert (summaries, answer.more) == ([second], True)
    assert not (await told(client, limit=2))[1].more
    whole = repr(await root.incidents())
    assert ("secret" in whole, ONLY_OWN in whole) == (True, False)
    await root.auth_disable()
    async with cluster.client("anybody") as anybody:
        assert len((await anybody.incidents(lock="secret")).incidents) == 1


@scene("ann")
async def test_an_outage_is_named_as_the_cause(cluster, root, client):
    await abandon(client, "l", ttl_s=10)
    cluster.partition(*([name] for name in cluster.names))
    await trio.sleep(15)
    cluster.heal()
    await trio.sleep(25)
    (summary,), _ = await told(client)
    assert "lost the lock app/l: " in summary
    assert "The cluster was unavailable" in summary


@scene("ann")
async def test_a_broken_lock_of_another_is_not_named(cluster, root, client):
    await abandon(root, "secret", "app/beside", ttl_s=60)
    await abandon(root, "secret2", ttl_s=60)
    await abandon(root, "secret3", "app/own", ttl_s=60)
    for name in ("secret", "secret2", "app/own"):
        await root.break_lock((await root.locks(name)).locks[0].holders[0])
        await trio.sleep(1)
    (summary,), _ = await told(client)
    broken = re.findall(
        r"lost the lock (\S+): admin \(user root\) at admin broke the lock (\(of others\)|[\w/]+)", summary
    )
    assert broken == [("app/beside", "(of others)"), ("app/own", "app/own")]


@scene("ann")
async def test_a_revoke_by_another_user_is_told_once(cluster, root, client):
    for name in ("own", "first", "second", "broken"):
        await abandon(client, name, ttl_s=60)
    await abandon(root, "app/of-root", ttl_s=60)
    holders = {lock.name: lock.holders[0] for lock in (await root.locks()).locks}
    await client.lease_revoke(holders[b"app/own"].lease.id)
    for name in (b"app/first", b"app/of-root", b"app/second"):
        await root.lease_revoke(holders[name].lease.id)
    await trio.sleep(10)
    await root.break_lock(holders[b"app/broken"])
    (revoked, broken), _ = await told(client)
    lost = re.findall(r"app \(user ann\) at app lost the lock (\S+): admin \(user root\) at admin revoked", revoked)
    assert lost == ["app/first", "app/second"]
    assert "broke the lock app/broken" in broken
    assert [one.summary for one in (await root.incidents()).incidents] == [revoked, broken]
    assert (await told(client, lock="own"))[0] == []


@scene("ann")
async def test_a_mass_expiry_names_only_own_locks_and_says_what_the_log_lacks(cluster, root, client):
    async with (
        cluster.client("secret-program", user="root", password="old") as other,
        trio.open_nursery() as nursery,
    ):
        for number in range(2 * EXPIRIES_WITH_LOCKS_LOGGED_PER_S):
            nursery.start_soon(abandon, root, f"secret{number}" if number % 10 else f"app/{number}")
        nursery.start_soon(abandon, other, "secret")
    await trio.sleep(5)
    _, answer = await told(client)
    assert answer.incidents[0].evidence[-1].event == "lease.mass.expired"
    assert " lost the locks app/" in answer.incidents[0].summary
    assert answer.unseen[1:] == ["A lease expiry or a delete removed more locks than its log line lists."]


@scene("ann")
async def test_refusals_are_those_of_the_user(cluster, root, client):
    await root.quota_set("app/", keys_max=1)
    async with cluster.client("secret-program", user="bob", password="old", namespace="app/") as bob:
        for name, one in (("ann", client), ("bob", bob)):
            await root.user_limit(name, leases=1)
            with pytest.raises(QuotaExceeded):
                await one.put("more", b"")
            await one.lease_grant(600)
            with pytest.raises(ApiError, match="leases"):
                await one.lease_grant(600)
    await trio.sleep(90)
    _, answer = await told(client)
    assert [one.kind for one in answer.incidents] == ["quota_exceeded", "user_limited"]
    assert all(one.ended_ms and "bob" not in repr(one) for one in answer.incidents)
    assert (await told(client, lock="k"))[0] == []


@scene("ann")
async def test_an_answer_says_that_the_newest_events_are_not_read_yet(cluster, root, client):
    await told(client)
    for name in cluster.names:
        # On a virtual clock a search takes no time, so the node would make no pause after it.
        incidents = cluster.node(name).dispatcher._handlers[Method.INCIDENTS].__self__
        incidents._next_search_at = incidents.clock() + 20.5
    await abandon(client, "l")
    await trio.sleep(5)
    summaries, answer = await told(client)
    assert summaries == []
    assert answer.unseen[1:] == ["The newest events have not been read yet. An answer in 16 s will cover them."]
    await trio.sleep(16)
    summaries, answer = await told(client)
    assert (len(summaries), answer.unseen[1:]) == (1, [])


@scene("ann")
async def test_a_user_learns_who_deleted_its_keys_and_nothing_of_the_others(cluster, root, client):
    await abandon(root, "app/l", "secret", ttl_s=60)
    await root.put_many({"app/config/a": b"", "secret/a": b"", "secret/b": b""})
    ranges = [op.delete("app/a", range_end="app/z"), op.delete("secret/", prefix=True)]
    await root.txn(then=ranges)
    await trio.sleep(1)
    (summary,), _ = await told(client, key="config/")
    assert "deleted a range that includes app/config/ in a transaction (revision" in summary
    (summary,), _ = await told(client, lock="l")
    assert " lost the lock app/l: admin (user root) at admin deleted " in summary
    async with cluster.client("outside", user="ann", password="old", namespace="") as outside:
        assert (await outside.incidents(key="secret/")).incidents == []


@scene("ann")
async def test_a_holder_whose_renewals_were_refused_learns_that(cluster, root, client):
    await abandon(client, "abandoned", ttl_s=10)
    with pytest.raises(LockLost):  # noqa: PT012
        async with client.lock("l"):
            await root.user_revoke("ann", "app")
            await trio.sleep_forever()
    await trio.sleep(5)
    for asker, name in ((client, "l"), (root, "app/l")):
        (summary,), _ = await told(asker, lock=name)
        assert re.search("lost the lock app/l: .* The renewals were refused", summary)
        assert UNKNOWN not in summary
    (summary,), _ = await told(root, lock="app/abandoned")
    assert UNKNOWN in summary


@scene("ann")
async def test_the_log_names_the_lease_of_a_waiter_that_is_denied(cluster, root, client):
    async def wait():
        with pytest.raises(PermissionDenied):
            async with client.lock("l"):
                pass

    async with trio.open_nursery() as nursery, root.lock("app/l"):
        nursery.start_soon(wait)
        await trio.sleep(1)
        (waiter,) = (await root.locks("app/l")).locks[0].waiters
        await root.user_revoke("ann", "app")
    denied = [line for member in cluster.members.values() for line in member.host.log.of("client.read.denied")]
    assert {line["key_lease"] for line in denied if line["operation"] == "lock_wait"} == {waiter.lease.id}
