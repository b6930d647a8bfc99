"""The search for a name in the history of a simulated cluster."""

import json
import re
from itertools import count

import pytest
import trio

from coord import op
from coord.cli.commands.monitoring.explain.key_history.search import Search, Subject
from coord.cli.commands.monitoring.explain.key_history.sentences import Wording
from coord.client.recipes.runner import run
from coord.client.steps import call
from coord.client.work_keys.records import Due
from coord.errors import Compacted, PermissionDenied
from tests.node.inspect.test_holders import lines, play

NOT_FOUND = (
    "Now: the search found no holder. It looked at a, at /locks/a and below a/. For a partition, ask for its group or "
    "its key."
)


async def ask(client, about, name, *, is_late=False, user="", is_root=None, now_ms=0, **times):
    is_root = not user if is_root is None else is_root
    search = Search(Subject(about, name.encode(), **times), lambda: is_late, user, is_root, now_ms)
    return await run(client._driver, search.steps())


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
                assert now(found).count("holds one of the 2 permits of the lock a") == 2
                await app.lease_revoke(lease)
                assert (await ask(app, "key", f"a/{lease:x}")).ends[0].main.is_waiter

    play(scene)


def now(found, about="lock", name=b"a"):
    return " ".join(Wording(Subject(about, name), b"", found).present())


@pytest.mark.slow
def test_the_present_has_what_coord_locks_knows_and_whether_the_connection_is_open():
    async def scene(cluster):
        async with cluster.client("tool") as tool:
            async with cluster.client("first") as first, cluster.client("second") as second:
                leases = [(await one.lease_grant(900)).id for one in (tool, first, second)]
                fences = [
                    await one.put(f"a/{lease:x}", b"v", lease=lease)
                    for one, lease in zip((tool, first, second), leases, strict=True)
                ]
                turn = (await tool.delete_response(f"a/{leases[0]:x}")).header.revision
                await trio.sleep(100)
                said = now(await ask(tool, "lock", "a"))
                assert re.match(
                    f"Now: first from .* holds the lock a since .*Z, with the fencing token {fences[1]} and", said
                )
                assert re.search("which has (799|800) s of 900 s left", said)
                assert f"had waited in line until revision {turn}." in said
                assert "The connection that asked for the lease is still open." in said
                assert "1 waiter in line" in said
                assert "second from second waits for the lock a, behind first from first (a holder)." in said
            await trio.sleep(1)
            assert "is closed, but the client may have reconnected." in now(await ask(tool, "lock", "a"))
            assert "connection" not in now(await ask(tool, "lock", "a", is_root=False))

    play(scene)


@pytest.mark.slow
@pytest.mark.parametrize("gap", ["a silent member", "a cut list"])
def test_nothing_is_said_of_the_connection_if_the_list_may_lack_it(gap, monkeypatch):
    async def scene(cluster):
        async with cluster.client("app") as app, app.lock("a"), cluster.client("tool") as tool:
            if gap == "a cut list":
                monkeypatch.setattr("coord.node.inspect.connections.LISTED_MAX", 1)
            else:
                leader = await cluster.leader()
                await cluster.kill(next(name for name in cluster.names if name != leader))
            (held,) = (await ask(tool, "lock", "a")).holders
            assert (held.grantee.name, held.is_connected) == ("app", None)

    play(scene, 3)


def test_a_key_that_discovery_ignores_is_shown_and_is_no_instance():
    async def scene(cluster):
        async with cluster.client("script") as client:
            lease = (await client.lease_grant(60)).id
            value = b'{"address": "10.0.0.5:80"}'
            await client.put("a/instance/plain", value)
            await client.put("a/instance/named", value, lease=lease)
            await client.put(f"a/instance/{lease:x}", b"10.0.0.5:80", lease=lease)
            found = await ask(client, "service", "a")
            said = now(found, "service")
            assert (found.holder_count, said.count("script from")) == (0, 3)
            assert "ignores the key a/instance/plain, because it has no lease" in said
            assert "a/instance/named, because its name does not end with the id of its lease" in said
            assert f"a/instance/{lease:x}, because its value is not valid JSON for a service instance" in said
            await client.put(f"a/instance/{lease:x}", value, lease=lease)
            found = await ask(client, "service", "a")
            assert (found.holder_count, found.ignored_count) == (1, 2)

    play(scene)


def test_a_waiter_of_the_past_is_told_by_the_holder_of_that_time_which_has_left_since():
    async def scene(cluster):
        async with cluster.client("app") as app:
            holder, waiter = [(await app.lease_grant(ttl)).id for ttl in (60, 2)]
            for lease in (holder, waiter):
                await app.put(f"a/{lease:x}", b"", lease=lease)
            await trio.sleep(10)
            (expiry,) = (await ask(app, "lock", "a")).ends
            await app.lease_revoke(holder)
            (past,) = (await ask(app, "lock", "a", until_ms=expiry.time_ms + 2000)).ends
            assert past.main.is_waiter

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


@pytest.mark.slow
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


def record(*statuses, **fields):
    row = {"client": "cron", "began_ms": 1000, "took_ms": 0, "is_early": False}
    rows = [
        row
        | {"id": f"r{place}", "fence": 0, "status": status, "error": "exit status 3" * (status == "failed")}
        | fields
        for place, status in enumerate(statuses)
    ]
    return json.dumps(rows).encode()


def test_the_present_has_the_runs_of_a_job():
    async def scene(cluster):
        async with cluster.client("app") as app:

            async def said(value, name="a", **options):
                await app.put("a/once/runs", value)
                return now(await ask(app, "lock", name, **options), name=name.encode())

            newest = "Now: the newest run of the job a (r0, begun by cron at 1970-01-01T00:00:01Z)"
            for name in ("a", "a/once/lock"):
                assert (await said(record("failed", "succeeded"), name)).endswith(f"{newest} failed: exit status 3.")
            assert (await said(record("failed"))).startswith("Now: nobody holds a. ")
            assert (await said(record("running"))).endswith(f"{newest} lost its lock before it had recorded a result.")
            await app.put("a/once/schedule", Due("every 1s", 2000, 3000, 1000).encode())
            assert (await said(record("succeeded", "failed"), now_ms=3000)).endswith(f"{newest} succeeded.")
            assert (await said(record("succeeded"), now_ms=3001)).endswith("succeeded. The next run is overdue.")
            for invalid in (b"?", b"[]", record("failed", began_ms=10**30), record("failed", began_ms=-1)):
                assert await said(invalid) == NOT_FOUND
            lease = (await app.lease_grant(60)).id
            fence = await app.put(f"a/once/lock/{lease:x}", b"", lease=lease)
            assert (await said(record("running", fence=fence))).endswith(f"{newest} is still recorded as running.")
            both = await said(record("running", "failed", "succeeded", fence=fence))
            assert re.search(r"as running\. The last run that ended \(r1, .*\) failed: exit status 3\.$", both)
            assert (await ask(app, "key", "a")).job is None

    play(scene)


@pytest.mark.slow
def test_the_runs_of_a_job_are_read_only_with_the_permission():
    async def scene(cluster):
        async with cluster.client("tool") as root:
            for name in ("root", "ann"):
                await root.user_add(name, "secret")
                await root.role_add(name)
                await root.user_grant(name, name)
            for prefix in ("a/", "b/once/lock/", "c/once/"):
                await root.role_grant("ann", "read", prefix, prefix=True)
                await root.put(f"{prefix[0]}/once/runs", record("failed"))
            for key in ("b/once/lock", "d"):
                await root.role_grant("ann", "read", key)
            await root.role_grant("ann", "read", "/locks/", prefix=True)
            await root.auth_enable(insecure=True)
        async with cluster.client(user="ann", password="secret") as ann:
            for name in ("a", "c/once/lock"):
                assert (await ask(ann, "lock", name, user="ann")).job.is_failing
            for user in ("ann", ""):
                assert (await ask(ann, "lock", "b/once/lock", user=user, is_root=False)).job is None
            assert not lines(cluster, ("client.read.denied",))
            assert (await ask(ann, "lock", "a", is_root=False)).job.is_failing
            assert (await ask(ann, "lock", "d", is_root=False)).job is None
            assert "txn" not in [one.get("operation") for one in lines(cluster, ("client.read.denied",))]

    play(scene)


async def contend(client, name, value=b""):
    lease = (await client.lease_grant(60)).id
    await client.put(f"{name}/{lease:x}", value, lease=lease)
    return f"{name}/{lease:x}"


async def present(client, about, name, **options):
    return now(await ask(client, about, name, **options), about, name.encode())


async def ask_while(client, change, requests_before):
    """Ask about the lock `a`, and call `change` after so many requests. Return None if the search needs no more."""
    steps = Search(Subject("lock", b"a"), lambda: False).steps()
    step = next(steps)
    for _ in range(requests_before):
        try:
            step = steps.send(await run(client._driver, call(step.request)))
        except StopIteration:
            return None
    await change()

    def rest(step):
        while True:
            try:
                try:
                    reply = yield step
                except Compacted as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(reply)
            except StopIteration as end:
                return end.value

    return await run(client._driver, rest(step))


@pytest.mark.slow
def test_a_lock_that_changes_hands_during_the_search_has_one_holder_and_one_waiter():
    async def scene(cluster):
        async with cluster.client("app") as app:
            line = [await contend(app, "a") for _ in range(2)]

            async def hand_over():
                pair = await app.get(line.pop(0))
                await app.delete(pair.key)
                await app.put(pair.key, b"", lease=pair.lease)
                line.append(pair.key)

            for requests_before in count():
                if (found := await ask_while(app, hand_over, requests_before)) is None:
                    break
                ((holder,), ((_, waiter),)) = found.holders, found.waiters
                assert holder.pair.create_revision == holder.request.fence < waiter.fence
                assert all(end.revision < waiter.fence for end in found.all_ends)
            assert requests_before > 5

    play(scene)


def test_a_compaction_at_the_start_of_the_search_hides_no_holder():
    async def scene(cluster):
        async with cluster.client("app") as app:
            key = await contend(app, "a")

            async def compact():
                await app.compact(await app.put("other", b""))
                await app.delete(await contend(app, "a"))

            found = await ask_while(app, compact, 1)
            assert [one.pair.key for one in found.holders] == [key.encode()]
            assert len(found.all_ends) == 1

    play(scene)


def test_no_key_or_holder_is_called_absent_unless_the_search_shows_that(monkeypatch):
    async def scene(cluster):
        async with cluster.client("app") as app:
            for key in ("db", "db/x", "db_pool"):
                await app.put(key, b"")
            await app.delete("db")
            await app.delete("db/x")
            assert await present(app, "key", "db") == "Now: there is no key db, and no key begins with db/."
            await contend(app, "w")
            assert (await present(app, "key", await contend(app, "w"))).startswith("Now: 1 waiter in line")
            await app.delete(await contend(app, "big/read"))
            await contend(app, "big/read")
            for key in ("big/0", "big/1"):
                await app.put(key, b"")
            monkeypatch.setattr("coord.cli.commands.monitoring.explain.key_history.search._PRESENT_KEYS_MAX", 2)
            assert await present(app, "lock", "big") == "Now: the search found no holder for big."
            await contend(app, "w")
            assert "Now: at least 1 waiter in line" in await present(app, "lock", "w")

    play(scene)


@pytest.mark.slow
def test_a_lock_whose_keys_may_not_be_read_is_not_called_free():
    async def scene(cluster):
        async with cluster.client("tool") as root:
            for name in ("root", "ann"):
                await root.user_add(name, "secret")
                await root.role_add(name)
                await root.user_grant(name, name)
            await root.role_grant("ann", "read", "a")
            await root.role_grant("ann", "read", "b", prefix=True)
            await contend(root, "a")
            for key in ("a", "b"):
                await root.put(key, b"", lease=(await root.lease_grant(60)).id)
                await root.delete(key)
            await root.auth_enable(insecure=True)
        async with cluster.client(user="ann", password="secret") as ann:
            assert await present(ann, "lock", "a", user="ann") == "Now: the search found no holder for a."
            assert await present(ann, "lock", "b", user="ann") == "Now: nobody holds b."

    play(scene)


def test_a_client_of_etcd_that_waits_for_a_nested_lock_is_no_holder():
    async def scene(cluster):
        async with cluster.client("app") as app, cluster.client("grpc-go/1.59.0") as etcd:
            await contend(app, "a/sub")
            lease = (await etcd.lease_grant(60)).id
            await etcd.txn(then=[op.put(f"a/{lease:x}", b"", lease=lease)])
            said = await present(app, "lock", "a")
            assert said.startswith("Now: the search found no holder for a. Now: 1 waiter in line")
            assert re.search(r"grpc-go/1.59.0 from \S+ waits for the lock a, behind the older key a/sub/\w+\.$", said)

    play(scene)


def test_only_keys_that_are_known_to_be_instances_are_called_so(monkeypatch):
    async def scene(cluster):
        async with cluster.client("app") as app:
            value = b'{"address": "10.0.0.5:80"}'
            await contend(app, "a/instance/eu", value)
            assert "because it is not directly below a/instance/." in await present(app, "service", "a")
            for _ in range(5):
                await contend(app, "a/instance", value)
                await contend(app, "b/instance", b"?")
            assert "a has 2 more instances." in await present(app, "service", "a")
            await app.put("a/config", b"", lease=(await app.lease_grant(60)).id)
            assert "a has at least 3 more keys." in await present(app, "service", "a")
            monkeypatch.setattr("coord.cli.commands.monitoring.explain.key_history.search._VALUES_READ_MAX", 4)
            said = await present(app, "service", "b")
            assert ("holds the key b/instance/" in said, "ignores at least 1 more key" in said) == (True, True)

    play(scene)


@pytest.mark.parametrize("was_idle", [False, True])
def test_the_permits_of_today_say_nothing_of_the_time_before_a_lock_was_idle(was_idle):
    async def scene(cluster):
        async with cluster.client("app") as app:
            keys = [await contend(app, "a") for _ in range(2 if was_idle else 3)]
            for key in keys[:2]:
                await app.delete(key)
            await contend(app, "a")
            held = (await ask(app, "lock", "a")).ends[0].main
            assert (held.waited_until > 0, held.is_wait_certain) == (True, not was_idle)

    play(scene)
