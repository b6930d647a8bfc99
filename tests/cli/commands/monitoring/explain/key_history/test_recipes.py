"""Questions about partitions, queues and read-write locks, in a namespace of a simulated cluster."""

import re

import pytest
import trio
from attrs import evolve

from coord.cli.commands.monitoring.explain.key_history.answer import Logged, answer
from coord.cli.commands.monitoring.explain.key_history.search import Found, Search, Subject
from coord.cli.commands.monitoring.explain.key_history.sentences import Wording
from coord.client.admin.locks import LeaseStatus, LockRequest, LockStatus
from coord.client.recipes.runner import run
from tests.cli.commands.monitoring.explain.key_history.test_ends import APP, EXPIRY, GO, TOOL, Store
from tests.cli.commands.monitoring.explain.key_history.test_search import NOT_FOUND, contend, present
from tests.node.inspect.test_holders import lines, play


async def explain(client, name, about="lock", user=""):
    """Return the sentences about the present, and the answer."""
    search = Search(Subject(about, name.encode()), lambda: False, user, not user)
    found = await run(client._driver, search.steps())
    words = Wording(search.subject, b"t/", found)
    return list(words.present()), answer(words, Logged([]), "c")


def test_a_partition_is_found_by_its_key_and_is_not_called_free_by_its_name():
    async def scene(cluster):
        async with cluster.client("app", namespace="t/") as app:
            await app.put("g/partitions/owner/a", b"", lease=(await app.lease_grant(60)).id)
            assert await present(app, "lock", "a") == NOT_FOUND
            for name in ("g", "g/partitions/owner/a"):
                assert "holds the partition a of the group t/g" in (await explain(app, name))[0][0]
            await app.delete("g/partitions/owner/a")
            assert (await explain(app, "g"))[0] == ["Now: nobody holds t/g."]

    play(scene)


def test_the_partitions_of_one_worker_are_not_counted_as_several_holders():
    async def scene(cluster):
        async with cluster.client("app", namespace="t/") as app:
            lease = (await app.lease_grant(60)).id
            for name in "abcde":
                await app.put(f"g/partitions/owner/{name}", b"", lease=lease)
            assert (await explain(app, "g"))[0][3:] == ["Now: t/g has 2 more held keys."]

    play(scene)


def test_the_key_of_a_lock_stands_for_that_lock():
    async def scene(cluster):
        async with cluster.client("app", namespace="t/") as app:
            holder, waiter = [await contend(app, "a") for _ in range(2)]
            await app.delete(waiter)
            for key in (holder, waiter):
                (said,), told = await explain(app, key)
                assert (said, told) == ((await explain(app, "a"))[0][0], (await explain(app, "a"))[1])
                assert ("holds the lock t/a since" in said, told.changes[0].facts.losses[0].role) == (True, "waiter")
            await app.delete(holder)
            assert (await explain(app, holder))[0] == ["Now: nobody holds t/a."]
            await contend(app, "jobs/1")
            await app.put(member := "g/partitions/worker-1", b"", lease=(await app.lease_grant(60)).id)
            assert "holds the lock t/jobs/1 since" in (await explain(app, "jobs/1"))[0][0]
            assert "holds the membership of the group t/g" in (await explain(app, member))[0][0]

    play(scene)


def test_each_waiter_has_what_it_wants_and_what_blocks_it():
    async def scene(cluster):
        for name, side in (("r1", "read"), ("r2", "read"), ("w", "write"), ("r3", "read")):
            async with cluster.client(name, namespace="t/") as client:
                await contend(client, f"x/{side}")
        async with cluster.client("tool", namespace="t/") as tool:
            writer = (
                "Now: w from w waits for the lock t/x for writing, behind r1 from r1 (a holder for reading) and others."
            )
            reader = (
                "Now: r3 from r3 waits for the lock t/x for reading, behind w from w (an earlier request for writing)."
            )
            assert (await explain(tool, "x"))[0][3:] == [writer, reader]
            assert (await explain(tool, "x/write"))[0][2:] == [writer]
            said, _ = await explain(tool, "x/read")
            assert all(re.match(r"Now: r[12] from r. holds the lock t/x for reading", one) for one in said[:2])
            assert said[2:] == ["Now: 1 waiter in line. 'coord locks' lists them.", reader]

    play(scene)


def test_a_plain_lock_with_the_name_of_a_side_keeps_its_name():
    async def scene(cluster):
        async with cluster.client("app", namespace="t/") as app:
            async with app.lock("x/read"):
                assert "holds the lock t/x/read since" in (await explain(app, "x/read"))[0][0]
            assert (await explain(app, "x/read"))[1].changes[0].facts.losses[0].locks == ()

    play(scene)


def test_the_work_on_a_queue_is_no_incident_but_a_deleted_item_is():
    async def scene(cluster):
        async with cluster.client("shop", namespace="t/") as shop:
            for name, count in (("stray", 1), ("mailer", 7)):
                async with cluster.client(name, namespace="t/") as worker, worker.session() as session:
                    for _ in range(count):
                        await shop.queue("mail").put(b"x")
                        async with worker.queue("mail").claim(session):
                            pass
            _, told = await explain(shop, "mail/", "key")
            assert (told.incidents, told.unseen) == ([], ["The history was searched back to its start."])
            assert [one.facts.losses[0].author.name for one in told.changes] == ["stray", "mailer"]
            await shop.queue("mail").put(b"x")
            await shop.delete("mail/", prefix=True)
            assert [one.kind for one in (await explain(shop, "mail/", "key"))[1].incidents] == ["keys_deleted"]

    play(scene)


@pytest.mark.parametrize("by", [APP, TOOL])
def test_the_delete_of_a_whole_queue_is_an_incident_even_while_an_item_is_claimed(by):
    store = Store()
    store.put(b"a/" + b"1" * 16)
    store.put(b"a/held/item-" + b"0" * 16)
    store.put(b"a/held/owner-" + b"0" * 16, 1)
    store.delete(*store.keys, by=by)
    assert [one.kind for one in store.answer().incidents] == ["keys_deleted"]


def test_an_item_that_fails_until_it_is_set_aside_is_no_incident():
    async def scene(cluster):
        async with cluster.client("shop", namespace="t/") as shop, cluster.client("w", namespace="t/") as worker:
            await shop.queue("mail").put(b"x")
            async with worker.session() as session:
                for _ in range(3):
                    with pytest.raises(KeyError):
                        async with worker.queue("mail").claim(session, attempts=3, retry_delays=[0, 1]):
                            raise KeyError
            said, told = await explain(shop, "mail/", "key")
            assert ("1 set aside" in said[-1], told.incidents) == (True, [])

    play(scene)


def test_a_queue_has_its_counts_by_the_leaders_clock():
    async def scene(cluster):
        async with cluster.client("shop", namespace="t/") as shop:
            await trio.sleep(1)
            for delay in (1, 1, 1000):
                await shop.queue("mail").put(b"x", delay=delay)
            await trio.sleep(5)
            for name, about in (("mail", "lock"), ("mail/", "key")):
                said, told = await explain(shop, name, about)
                assert re.fullmatch(
                    r"Now: the queue t/mail has 2 items waiting, 1 delayed, 0 running and 0 set aside\. "
                    r"The oldest has waited for 4\S* s\. 'coord queues' counts them\.",
                    said[-1],
                )
            assert (await explain(shop, "mail", "service"))[0] == ["Now: the service t/mail has no instance."]
            await shop.delete("mail/", prefix=True)
            (said,), told = await explain(shop, "mail")
            assert ("has 0 items waiting" in said, "oldest" in said, told.unseen[1:]) == (True, False, [])

    play(scene)


@pytest.mark.slow
def test_a_restricted_user_is_told_less_and_is_never_refused():
    async def scene(cluster):
        async with cluster.client("tool") as root:
            for name in ("root", "ann"):
                await root.user_add(name, "secret")
                await root.role_add(name)
                await root.user_grant(name, name)
            for prefix in ("t/own/", "t/mail/", "t/x/read/"):
                await root.role_grant("ann", "readwrite", prefix, prefix=True)
            await root.queue("t/mail").put(b"x")
            await contend(root, "t/x/write")
            await contend(root, "t/x/read")
            await root.auth_enable(insecure=True)
        async with cluster.client(user="ann", password="secret", namespace="t/") as ann:
            await ann.queue("own").put(b"x")
            assert "t/own has 1 item waiting" in (await explain(ann, "own", user="ann"))[0][0]
            for name in ("mail", "x/read"):
                (said,), told = await explain(ann, name, user="ann")
                assert said.startswith(f"Now: the search found no holder. It looked below t/{name}/.")
                assert not any("found nothing" in one for one in told.unseen)
            assert not lines(cluster, ("client.read.denied",))

    play(scene)


def test_a_worker_that_loses_its_claim_is_an_incident():
    store = Store()
    store.put(b"a/held/owner-" + b"0" * 16, 1)
    store.delete(*store.keys, by=EXPIRY)
    told = store.answer(about="lock")
    assert ([one.kind for one in told.incidents], told.unseen[1:]) == (["lock_lost"], [])


@pytest.mark.parametrize(("key", "author"), [(b"a/1", EXPIRY), (b"a", GO), (b"a/instance/1", GO)])
def test_a_client_of_etcd_is_the_holder_of_what_it_has_lost_or_could_not_wait_for(key, author):
    store = Store()
    store.put(key, 1, by=GO)
    store.delete(key, by=author)
    told = store.answer(about="lock")
    assert [one.facts.losses[0].role for one in (*told.incidents, *told.changes)] == ["holder"]


def test_a_waiter_is_told_with_no_more_than_the_listing_has():
    first = LockRequest(b"a/1", 1, 0, b"", LeaseStatus(1, 5, 5, None), "")
    second = evolve(first, key=b"a/2", fence=2)
    lock = LockStatus(b"a", "lock", 1, [], [first, second], 0, 2)
    waiters = [(lock, one) for one in (first, second, evolve(first, behind=b"a/b", may_hold=True))]
    assert list(Wording(Subject("key", b"a"), b"", Found(waiter_count=2, waiters=waiters)).present())[1:] == [
        "Now: an unknown client waits for the lock a.",
        "Now: an unknown client waits for the lock a, behind an unknown client (an earlier request).",
        "Now: an unknown client holds or, if it is an etcd client, waits for the lock a, behind the older key a/b.",
    ]


def test_only_a_question_about_a_lock_has_another_side():
    assert [Subject(about, b"x/read/").other_side for about in ("lock", "key")] == [b"x/write/", b""]
