"""The search for a name in the history of a simulated cluster."""

import pytest
import trio

from coord.client import op
from coord.client.recipes.runner.aio import run
from coord.errors import PermissionDenied
from coord.tools.blame.search import Revert, Search, Subject
from tests.node.inspect.test_holders import lines, play


async def ask(client, about, name, *, is_late=False, user="", **times):
    return await run(client._driver, Search(Subject(about, name.encode(), **times), lambda: is_late, user).steps())


def losses(found):
    return [end.main.pair.key for end in found.ends if end.main.is_loss]


def test_a_lock_is_found_under_each_clients_key_but_not_under_another_locks():
    async def scene(cluster):
        async with cluster.client("app", namespace="t/") as app, cluster.client("tool") as tool:
            lease = (await app.lease_grant(60)).id
            keys = ["a", "/locks/a", f"a/{lease:x}", f"a/once/lock/{lease:x}", f"a/b/{lease:x}", "ab"]
            for key in keys:
                await app.put(key, b"", lease=lease)
                await tool.delete(f"t/{key}")
            found = await ask(app, "lock", "a")
            assert losses(found) == [key.encode() for key in reversed(keys[:4])]
            assert (found.ends[0].author.name, found.ends[0].main.holder.name) == ("tool", "app")

    play(scene)


def test_the_present_holders_of_a_semaphore_are_told_from_its_waiters():
    async def scene(cluster):
        async with cluster.client("app") as app, app.session() as first, app.session() as second:
            lease = (await app.lease_grant(60)).id
            async with first.semaphore("a", 2), second.semaphore("a", 2):
                await app.put(f"a/{lease:x}", b"", lease=lease)
                found = await ask(app, "lock", "a")
                assert ([one.grantee.name for one in found.holders], found.waiter_count) == (["app", "app"], 1)
                await app.lease_revoke(lease)
                assert (await ask(app, "key", f"a/{lease:x}")).ends[0].main.is_waiter

    play(scene)


def test_a_revert_is_offered_only_if_it_undoes_no_later_write():
    async def scene(cluster):
        async with cluster.client() as client:
            for key in ("c/a", "c/ab", "c/b"):
                await client.put(key, b"")
            deleted = (await client.delete_response("c/", prefix=True)).header.revision
            assert (await ask(client, "key", "c/")).reverts == {deleted: Revert(b"c/", True)}
            assert (await ask(client, "key", "c/a")).reverts == {deleted: Revert(b"c/a", False)}
            await client.put("c/a", b"", lease=(await client.lease_grant(60)).id)
            assert (await ask(client, "key", "c/")).reverts == {deleted: Revert(b"c/ab", False)}
            await client.delete("c/a")
            assert (await ask(client, "key", "c/a")).reverts == {}

    play(scene)


def test_a_revert_skips_puts_of_the_same_value_and_counts_the_puts_that_it_undoes():
    async def scene(cluster):
        async with cluster.client() as client:
            revisions = [await client.put("k", value) for value in (b"good", b"", b"")]
            assert (await ask(client, "key", "k")).reverts == {revisions[1]: Revert(b"k", False)}
            for key in ("c/a", "c/b"):
                await client.put(key, b"")
            await client.txn(then=[op.delete("c/a"), op.delete("c/b"), op.put("c/z", b"")])
            assert list((await ask(client, "key", "c/")).reverts.values()) == [Revert(b"c/", True, 1)]

    play(scene)


def test_the_search_ends_at_its_bound_or_the_compaction_and_until_looks_further(monkeypatch):
    monkeypatch.setattr("coord.mvcc.revisions.newest_writes.PAST_PAGE_ITEMS", 4)

    async def scene(cluster):
        async with cluster.client("app") as app:
            await app.put("a", b"", lease=(await app.lease_grant(2)).id)
            await trio.sleep(10)
            (expiry,) = (await ask(app, "lock", "a")).ends
            lease = (await app.lease_grant(60)).id
            for _ in range(5):
                await app.put("a", b"", lease=lease)
                revision = (await app.delete_response("a")).header.revision
            assert losses(await ask(app, "lock", "a")) == [b"a"]
            assert losses(await ask(app, "lock", "a", since_ms=expiry.time_ms + 2000)) == []
            cut = await ask(app, "lock", "a", is_late=True)
            assert (losses(cut), cut.is_cut, cut.searched_after) == ([], True, revision - 4)
            assert (await ask(app, "lock", "a", is_late=True, until_ms=expiry.time_ms + 2000)).ends == [expiry]
            await app.compact(revision - 1)
            compacted = await ask(app, "lock", "a")
            assert ([end.revision for end in compacted.ends], compacted.searched_after) == ([revision], revision - 1)

    play(scene)


def test_a_user_is_answered_from_the_keys_that_it_may_read_without_a_refusal():
    async def scene(cluster):
        async with cluster.client("tool") as root:
            for name in ("root", "ann"):
                await root.user_add(name, "secret")
                await root.role_add(name)
                await root.user_grant(name, name)
            await root.role_grant("ann", "read", "a/", prefix=True)
            await root.put("a/x", b"", lease=(await root.lease_grant(2)).id)
            await trio.sleep(5)
            await root.auth_enable(insecure=True)
        async with cluster.client(user="ann", password="secret") as ann:
            for about in ("lock", "key"):
                assert losses(await ask(ann, about, "a", user="ann")) == [b"a/x"]
            with pytest.raises(PermissionDenied):
                await ask(ann, "lock", "b", user="ann")
            assert not lines(cluster, ("client.read.denied",))
            assert losses(await ask(ann, "lock", "a")) == [b"a/x"], "a certificate does not tell the user's name"

    play(scene)
