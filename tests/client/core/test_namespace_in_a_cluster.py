"""A client in the namespace `app/` of a simulated cluster, between the keys of others."""

from functools import wraps

import pytest
import trio

import coord
from coord import op
from coord.client.fence import KeyFence
from coord.client.recipes.runner import run
from coord.client.work_keys import catalog
from coord.errors import FenceLost, InvalidArgument, PermissionDenied
from tests.client.connection.test_auth_changes import play

pytestmark = pytest.mark.slow
OTHERS = [b"a", b"app", b"app/", b"app0", b"z"]


def scene(user):
    """Play a test with `root`, which has no namespace, and a `client` of this user. The keys of others must stay."""

    def decorate(test):
        async def scenario(cluster, root):
            await root.auth_enable(insecure=True)
            await root.put_many(dict.fromkeys(OTHERS, b"other"))
            async with cluster.client("app", user=user, password="old", namespace="app/") as client:
                with trio.fail_after(120):
                    await test(cluster, root, client)
            outside = [kv async for kv in root.range("", prefix=True) if not b"app/" < kv.key < b"app0"]
            assert [(kv.key, kv.version) for kv in outside] == [(key, 1) for key in OTHERS]

        played = wraps(test)(lambda: play(scenario))
        del played.__wrapped__
        return played

    return decorate


def keys(pairs):
    return [kv.key for kv in pairs]


@scene("root")
async def test_counters_and_put_if_absent(cluster, root, client):
    assert [await client.increment("n", 2), await client.increment("n")] == [2, 3]
    assert [await client.put_if_absent("once", b"1", ttl=60) for _ in range(2)] == [True, False]
    assert [(await root.get(key)).value for key in ("app/n", "app/once")] == [b"3", b"1"]


@scene("ann")
async def test_a_put_into_a_queue_with_a_condition(cluster, root, client):
    queue = client.queue("q")
    parts = {"when": [coord.version("cursor") == 0], "then": [op.put("cursor", b"1")]}
    async with client.lock("a") as one, client.lock("b") as other:
        assert [await queue.put(b"order", fence=[one, other], **parts) for _ in range(2)] == [True, False]
        fences = [one.export(), other.export()]
    with pytest.raises(FenceLost):
        await queue.put(b"late", fence=fences, **parts)
    (item,) = (await root.range_response("app/q/", prefix=True)).kvs
    assert (item.value, item.mod_revision) == (b"order", (await root.get("app/cursor")).mod_revision)


@scene("root")
async def test_keys_ranges_and_transactions(cluster, root, client):
    await client.put_many({"a": b"1", "b": b"2", b"\xff": b"3"})
    assert (await root.get("app/a")).value == b"1"
    assert (await client.get("a")).key == (await client.put_response("a", b"1", prev_kv=True)).prev_kv.key == b"a"
    assert [kv.key async for kv in client.range("", prefix=True, page=1)] == [b"a", b"b", b"\xff"]
    assert keys((await client.range_response("b", range_end=b"\0")).kvs) == [b"b", b"\xff"]
    assert keys((await client.range_response(b"\xff", prefix=True)).kvs) == [b"\xff"]
    assert keys((await client.range_response("a", range_end="b")).kvs) == [b"a"]
    assert keys((await client.txn(then=[op.get("b")])).responses[0].kvs) == [b"b"]
    when = [coord.value("b") == b"2", coord.value("b", range_end=b"\0") != b"other"]
    inner = op.txn(when=[coord.version("z") > 0], orelse=[op.put("a", b"4", prev_kv=True), op.get("", prefix=True)])
    for _ in range(2):  # the caller's operations stay as they are
        put, got = (await client.txn(when=when, then=[inner])).responses[0].responses
        assert (put.prev_kv.key, keys(got.kvs)) == (b"a", [b"a", b"b", b"\xff"])
    for call in (client.put("", b""), client.get(""), client.delete("", range_end="b")):
        with pytest.raises(InvalidArgument, match="key is not provided"):
            await call
    assert keys((await client.delete_response("", prefix=True, prev_kv=True)).prev_kvs) == [b"a", b"b", b"\xff"]

    lease = (await client.lease_grant(60)).id
    await client.put("leased", b"", lease=lease)
    await root.put("beside", b"", lease=lease)
    assert (await client.lease_time_to_live(lease, keys=True)).keys == [b"leased"]
    await client.lease_revoke(lease)


@scene("ann")
async def test_a_watch_and_writes_go_on_at_another_node(cluster, root, client):
    async with client.watch("", prefix=True, prev_kv=True) as watch:
        for name in ("", *cluster.names):
            if name:
                await cluster.kill(name)
            await client.put("k", b"", timeout=30)
            (event,) = (await anext(watch)).events
            assert (event.kv.key, event.prev_kv and event.prev_kv.key) == (b"k", b"k" if name else None)
            if name:
                await cluster.start(name)
                await trio.sleep(1)


@scene("ann")
async def test_a_late_answer_has_no_namespace(cluster, root, client):
    await client.put("k", b"")
    await trio.sleep(1)
    for name in cluster.names:
        cluster.slow(name, "app", 1.5)
    assert (await client.get("k")).key == b"k"


@scene("ann")
async def test_a_session_has_its_margin(cluster, root, client):
    async with client.session(5, margin=20) as session, session.lead("primary") as leadership:
        await trio.sleep(30)
        assert 0 < leadership.remaining_s < session.ttl_s == 5
        assert (await root.lease_time_to_live(session.lease)).granted_ttl_s == 25


@scene("root")
async def test_the_past_and_the_lists(cluster, root, client):
    first = await client.put("d/a", b"1")
    await client.put("d/a", b"2")
    last = await client.put("e", b"3")
    assert [one.value for one in (await client.history("d/a")).versions] == [b"2", b"1"]
    changes = (await client.diff("", first)).changes
    assert [(one.key, one.after.key) for one in changes] == [(b"d/a", b"d/a"), (b"e", b"e")]
    page = await client.key_list(limit=1)
    assert ([one.name for one in page.items], page.next) == ([b"d/"], b"e")
    assert [one.name for one in (await client.key_list(start=page.next)).items] == [b"e"]
    usage = await client.disk_usage("d/")
    assert (usage.total.name, [row.name for row in usage.rows]) == (b"d/", [b"d/a"])
    await client.revert("", {b"d/a": b"1", b"e": None}, unchanged_since=last)
    assert [(kv.key, kv.value) async for kv in client.range("", prefix=True)] == [(b"d/a", b"1")]


@scene("ann")
async def test_locks_and_services_are_those_with_the_whole_name(cluster, root, client):
    async with root.session() as theirs, client.session() as session, theirs.lock("other"), theirs.register("x", "h:1"):
        async with trio.open_nursery() as nursery, theirs.lock("app/l"):

            async def wait():
                async with session.lock("l") as lock:
                    await client.put("fenced", b"", fence=lock)

            nursery.start_soon(wait)
            await trio.sleep(1)
            (listed,) = (await client.locks()).locks
            assert listed.name == b"l"
            assert keys([*listed.holders, *listed.waiters]) == [b"l/%x" % one.lease for one in (theirs, session)]
        assert await root.get("app/fenced")
        with pytest.raises(FenceLost) as lost:
            await client.put("fenced", b"", fence=KeyFence(b"l/1", 1))
        assert lost.value.details == (b"l/1", 1)
        async with session.register("api", "h:2"), root.discover("app/api") as found:
            assert [one.address for one in found] == ["h:2"]
            assert [one.name for one in (await client.services()).services] == [b"api"]


@scene("ann")
async def test_a_queue_is_declared_as_without_a_namespace(cluster, root, client):
    await client.queue("q").put(b"1")
    async with client.session() as session, client.queue("q").claim(session) as item:
        assert item.value == b"1"
    assert list((await run(client._driver, catalog.read())).markers) == [b"q~coord-queue"]
    assert (await run(root._driver, catalog.read())).names(catalog.QUEUE) == [b"app/q"]


@scene("root")
async def test_permissions_are_those_within_the_namespace(cluster, root, client):
    async def granted(by):
        return [(one.key, one.range_end) for one in (await by.role_get("app")).permissions]

    await client.role_grant("app", "read", "k")
    await client.role_grant("app", "read", "p/", prefix=True)
    await root.role_grant("app", "read", "z", range_end=b"\0")
    await root.role_grant("app", "read", "a")
    assert await granted(client) == [(b"\0", b"\0"), (b"k", b""), (b"p/", b"p0")]
    await client.role_revoke("app", "", prefix=True)
    assert await granted(root) == [(b"a", b""), (b"app/k", b""), (b"app/p/", b"app/p0"), (b"z", b"\0")]


@scene("ann")
async def test_a_refusal_names_the_whole_key_and_the_namespace(cluster, root, client):
    async with client.watch("k") as watch:
        await root.user_revoke("ann", "app")
        for call in (client.put("k", b""), anext(watch)):
            with pytest.raises(PermissionDenied, match=r"app/k.* \(the client's namespace is 'app/'\)$"):
                await call
