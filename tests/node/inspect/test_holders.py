"""Nodes log each end of a lock or an instance that is not its holder's own, and `incidents` tells it by name."""

from __future__ import annotations

import re
from contextlib import asynccontextmanager, suppress

import orjson
import pytest
import trio
import trio.testing

import coord
from coord.explain.explainer import Explainer
from coord.explain.questions import Question
from coord.limits import LINES_OF_PROGRAM, LINES_OF_SUBJECT
from coord.mvcc.auth.store import Login
from coord.protocol.ops import Method, Op
from coord.testing.cluster import open_cluster
from coord.testing.sim.node import SimClient
from coord.types import Holder

OF_ACTIONS = ("client.lock.", "client.lease.", "client.keys.", "client.change.", "client.history.", "log.rate.")


def play(scene, size=1, **options):
    async def main():
        async with open_cluster(size, founds_newest=True, **options) as cluster:
            await cluster.leader()
            await scene(cluster)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def lines(cluster, events=OF_ACTIONS):
    kept = [line for name in cluster.names for line in cluster.node(name).env.log.recent.lines.values()]
    return [line for line in map(orjson.loads, kept) if line["event"].startswith(events)]


async def told(client, **question):
    await trio.sleep(31)  # a node does not search more often
    return [(one.kind, one.summary) for one in (await client.incidents(**question)).incidents if one.kind != "warning"]


async def hold_job(session, held):
    async def work(run):
        held(run.key)
        await trio.sleep_forever()

    await session.once("a", work, id="monday")


async def hold_partition(session, held):
    async def work(partition):
        held(partition.key)
        await trio.sleep_forever()

    await session.partitions("group", ["a"], work)


def holding(make):
    async def hold(session, held):
        async with make(session) as lock:
            held(lock.key)
            await trio.sleep_forever()

    return hold


async def hold_instance(session, held):
    async with session.register("a", "10.0.0.5:80") as registration:
        await registration.wait_registered()
        held(b"a/instance/%x" % session.lease)
        await trio.sleep_forever()


KINDS = {
    "lock a": holding(lambda session: session.lock("a", value=b"secret")),
    "lock a, read": holding(lambda session: session.read_lock("a")),
    "lock a, shared": holding(lambda session: session.semaphore("a", 2)),
    "election a": holding(lambda session: session.lead("a", b"secret")),
    "job a": hold_job,
    "partition a of the group group": hold_partition,
    "service a": hold_instance,
}
WAYS = {
    "deleted its key": lambda other, key, lease: other.delete(key),
    "deleted its key in a transaction": lambda other, key, lease: other.txn(then=[coord.op.delete(key)]),
    "deleted ": lambda other, key, lease: other.delete(key, prefix=True),
    "revoked the lease": lambda other, key, lease: other.lease_revoke(lease),
}


@asynccontextmanager
async def holder(cluster, hold, name="holder", **options):
    """Yield the key and the lease of something that a program holds until it is lost."""

    async def run(session, task_status):
        with suppress(coord.CoordError):
            await hold(session, task_status.started)

    async with cluster.client(name, **options) as client, client.session() as session, trio.open_nursery() as nursery:
        yield await nursery.start(run, session), session.lease
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.nightly_but(7)
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("kind", KINDS)
def test_an_end_by_another_client_leaves_one_line_and_is_told_by_its_name(kind, way):
    title = kind.partition(",")[0]

    async def scene(cluster):
        async with cluster.client("colleague") as other:
            async with holder(cluster, KINDS[kind]) as (key, lease):
                await WAYS[way](other, key, lease)
            (line,) = [one for one in lines(cluster) if "names" in one]
            assert title in line["names"]
            assert (line["client"], line["holder"], line["lease"]) == ("colleague", "holder", f"{lease:x}")
            assert "secret" not in str(lines(cluster, "client."))
            is_service = kind.startswith("service")
            ((found, summary),) = await told(other, **{"service" if is_service else "lock": "a"})
            assert found == ("service_lost" if is_service else "lock_lost")
            assert way in summary.partition(": colleague at")[2]
            assert title in summary.partition(": ")[0].partition("holder at holder lost")[2]
            assert ("No instance of a was left" in summary) == is_service
            assert await told(other, lock="b") == []

    play(scene)


@pytest.mark.slow
@pytest.mark.nightly_but(2)
@pytest.mark.parametrize("kind", KINDS)
def test_an_expiry_is_told_by_its_name(kind):
    async def scene(cluster):
        async with holder(cluster, KINDS[kind]) as (_, lease):
            cluster.partition(["holder"], ["n1"])
            await trio.sleep(15)
        async with cluster.client("operator") as client:
            for name in ("a", f"{lease:x}"):
                ((_, summary),) = await told(client, lock=name)
                assert kind.partition(",")[0] in summary
                assert "No lease renewal arrived, and the logs do not show why." in summary

    play(scene)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_holder_that_ends_in_order_leaves_no_line(kind):
    async def scene(cluster):
        async with holder(cluster, KINDS[kind]):
            pass
        async with cluster.client("holder") as client:
            async with client.lock("a", "b"), client.lock("c", release_in_background=True):
                await client.put("k", b"")
                await client.delete("k")
            async with client.session() as session:
                await client.put("k", b"", lease=session.lease)
                await client.put(b"a/%x" % session.lease, b"", lease=session.lease)
            assert lines(cluster) == []

    play(scene, 3)


def test_a_waiter_has_lost_no_lock():
    async def scene(cluster):
        async with (
            holder(cluster, KINDS["lock a"]) as (_, lease),
            cluster.client("waiter") as waiter,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(wait, waiter)
            await trio.sleep(1)
            twin = etcd_client(cluster, "holder", cluster.node("n1").machine.lease_holder(lease).address)
            await twin.write(Op.DELETE_RANGE, [b"a/", b"a0"])
            nursery.cancel_scope.cancel()
        found = {one["holder"]: (one["names"], one["awaited"]) for one in lines(cluster, "client.lock.")}
        assert found == {"holder": (["lock a"], []), "waiter": ([], ["a"])}

    async def wait(client):
        with suppress(coord.CoordError):
            async with client.lock("a"):
                await trio.sleep_forever()

    play(scene)


def test_a_holder_that_deletes_a_range_with_its_own_lock_is_logged():
    async def scene(cluster):
        async with cluster.client("holder") as client:
            await client.put("jobs/state", b"")
            with suppress(coord.LockLost):
                async with client.lock("jobs/billing"):
                    await client.delete("jobs/", prefix=True)
            ((_, summary),) = await told(client, lock="jobs/billing")
            assert "deleted 2 keys with the prefix jobs/" in summary

    play(scene)


class NamedClient(SimClient):
    program = ""


def etcd_client(cluster, agent="grpc-go/1.59.0", address="10.0.0.1:1", node="n1"):
    client = NamedClient(cluster.node(node), login=Login("", 0, address.partition(":")[0]))
    client.program = agent
    client.peer = address
    return client


def test_a_client_with_the_holders_name_and_address_is_not_the_holder():
    async def scene(cluster):
        async with holder(cluster, KINDS["lock a"]) as (key, lease):
            twin = etcd_client(cluster, "holder", cluster.node("n1").machine.lease_holder(lease).address)
            await twin.write(Op.DELETE_RANGE, [key])
        assert [one["names"] for one in lines(cluster)] == [["lock a"]]

    play(scene)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("agent", "address", "write", "is_own"),
    [
        ("grpc-go/1.59.0", "10.0.0.1:2", (Op.DELETE_RANGE, [b"a/ff"]), True),
        ("curl/8.5.0", "10.0.0.1:2", (Op.DELETE_RANGE, [b"a/ff", b"a/fg"]), True),
        ("grpc-go/1.59.0", "10.0.0.1:2", (Op.TXN, [[], [[2, [b"a/ff"]]], []]), True),
        ("grpc-go/1.59.0", "10.0.0.1:2", (Op.LEASE_REVOKE, [255]), True),
        ("grpc-go/1.59.0", "10.0.0.2:1", (Op.DELETE_RANGE, [b"a/ff"]), False),
        ("grpc-go/1.59.0", "10.0.0.2:1", (Op.LEASE_REVOKE, [255]), False),
        ("grpc-go/1.59.0", "10.0.0.1:1", (Op.DELETE_RANGE, [b"a/", b"a0"]), False),
        ("grpc-go/1.59.0", "10.0.0.1:1", (Op.TXN, [[], [[2, [b"a/ff"]], [2, [b"a/other"]]], []]), False),
        ("coord del[7]@host", "10.0.0.1:2", (Op.DELETE_RANGE, [b"a/ff"]), False),
    ],
)
def test_a_client_without_an_id_is_the_holder_by_its_user_and_host(agent, address, write, is_own):
    async def scene(cluster):
        first = etcd_client(cluster)
        await first.write(Op.LEASE_GRANT, [60, 255])
        await first.write(Op.PUT, [b"a/ff", b"", 255])
        await first.put(b"a/other", b"")
        await trio.sleep(1)
        # Only a real connection gives a lease its holder.
        cluster.node("n2").machine.locks.leases.holders[255] = Holder(first.program, "", first.peer, 0)
        await etcd_client(cluster, agent, address, "n2").write(*write)
        await trio.sleep(1)
        assert [one["locks"] for one in lines(cluster) if "locks" in one] == ([] if is_own else [["a"]])
        assert not (is_own and lines(cluster))

    play(scene, 3)


def test_a_break_has_one_line_with_the_holder():
    async def scene(cluster):
        async with cluster.client("colleague") as other:
            async with holder(cluster, KINDS["job a"]):
                await other.break_lock(await other.holder("a/once/lock"))
            (line,) = lines(cluster)
            assert (line["event"], line["names"], line["holder"]) == ("client.change.made", ["job a"], "holder")
            ((_, summary),) = await told(other, lock="a")
            assert summary.startswith("holder at holder lost the job a: colleague at colleague broke the lock ")

    play(scene)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["without a renewal", "revoked the lease", "deleted 400 keys", "broke the lock"])
def test_each_of_the_many_locks_of_one_lease_is_named(way):
    names = [f"a/{number:03}" for number in range(400)]

    async def scene(cluster):
        async with cluster.client("holder") as client, cluster.client("colleague") as other:
            await etcd_client(cluster).write(Op.LEASE_GRANT, [10, 255])
            cluster.node("n1").machine.locks.leases.holders[255] = Holder("holder", "", "10.0.0.1:1", 0)
            await client.put_many([(f"{name}/ff", b"") for name in names], lease=255)
            if way == "revoked the lease":
                await other.lease_revoke(255)
            elif way == "deleted 400 keys":
                await other.delete("a/", prefix=True)
            elif way == "broke the lock":
                await other.break_lock(await other.holder(names[0]))
            ((_, of_all),) = await told(other)
            assert way in of_all
            assert sorted(name for line in lines(cluster, "") for name in line.get("locks", ())) == names
            ((_, summary),) = await told(other, lock=names[-1])
            assert way in summary
            assert names[-1] in summary
            assert explained(cluster, "lock", names[-1])[0] == [summary]

    play(scene)


def test_actions_are_changes_and_a_question_for_a_key_finds_its_range():
    async def scene(cluster):
        async with cluster.client("colleague") as client:
            await client.put_many([(f"config/{number}", b"") for number in range(60)])
            revision = await client.put("configure", b"")
            await client.delete("config/", prefix=True)
            await client.compact(revision)
            assert await told(client) == []
            last_values = (
                f"The last values can be read at revision {revision}, unless the history has been compacted since."
            )
            changes = (await etcd_client(cluster).request(Method.INCIDENTS, []))[4]
            assert [(row[0], row[4].partition(" at ")[2].partition(" ")[2]) for row in changes[-2:]] == [
                ("keys_deleted", f"deleted 60 keys with the prefix config/ (revision {revision + 1}). {last_values}"),
                ("action", f"compacted the history (revision: {revision})."),
            ]
            for key in ("conf", "config/", "config/7"):
                answer = await client.incidents(key=key)
                (one,) = answer.incidents
                assert f"(revision {revision + 1})" in one.summary
                assert one.advice == ""
                assert "a later change may be missing" in answer.unseen[-1]
            answer = await client.incidents(key="configure")
            assert not answer.incidents
            assert "No line tells how that key was lost" in answer.unseen[-1]
            with pytest.raises(ValueError, match="only one of"):
                await client.incidents(lock="a", key="a")

    play(scene)


@pytest.mark.slow
def test_a_habit_is_counted_and_silences_nobody():
    async def scene(cluster):
        async with cluster.client("cleaner") as cleaner, cluster.client("colleague") as other:
            for _ in range(120):
                await cleaner.put("tmp/a", b"")
                await cleaner.delete("tmp/", prefix=True)
                await trio.sleep(1)
            assert len(lines(cluster, "client.keys.")) <= LINES_OF_SUBJECT[0] + 2
            for number in range(LINES_OF_PROGRAM[0] + 20):
                await cleaner.put(f"{number}/a", b"")
                await cleaner.delete(f"{number}/", prefix=True)
            assert LINES_OF_PROGRAM[0] - 5 < len(lines(cluster, "client.keys.")) <= LINES_OF_PROGRAM[0] + 5
            await other.put("config/a", b"")
            await other.delete("config/", prefix=True)
            assert len(await told(other, key="config/")) == 1
            assert await told(other) == []
            await trio.sleep(70)
            counted = 120 + LINES_OF_PROGRAM[0] + 21 - len(lines(cluster, "client.keys."))
            assert any(
                f"client.keys.deleted. Log lines suppressed: {counted}." in one
                for one in (await other.incidents()).unseen
            )

    play(scene)


@pytest.mark.slow
def test_keys_that_expire_on_purpose_allege_nothing_and_leave_the_lines_of_locks():
    async def scene(cluster):
        client = etcd_client(cluster)
        for lease in range(1, LINES_OF_PROGRAM[0] + 50):
            await client.write(Op.LEASE_GRANT, [2, lease])
            await client.write(Op.PUT, [b"cache/key-%d" % lease, b"", lease])
            await trio.sleep(0.11)
        await client.write(Op.LEASE_GRANT, [2, 0xABC])
        await client.write(Op.PUT, [b"a/abc", b"", 0xABC])
        async with cluster.client("operator") as operator:
            ((_, summary),) = await told(operator)
            assert "lost the lock a" in summary
            assert len(lines(cluster, "lease.holder.")) <= LINES_OF_PROGRAM[0] + 2
            assert not any("Log lines suppressed" in text for text in (await operator.incidents()).unseen)

    play(scene)


def explained(cluster, about, name):
    explainer = Explainer(question=Question(about, name))
    for line in lines(cluster, ""):
        explainer.feed(line)
    return [one.summary for one in explainer.incidents()], explainer


def test_a_question_uses_the_lines_of_the_audit():
    async def scene(cluster):
        async with cluster.client("colleague") as client:
            await client.put_many({"config/a": b"", "other": b""})
            revision = await client.put("other", b"")
            await client.delete("config/a")
        summaries, explainer = explained(cluster, "key", "config/a")
        assert summaries[-1].endswith(f"changed config/a by delete_range (revision {revision + 1}).")
        assert not any("other" in one for one in summaries)
        assert f"(revision {revision + 1})" in explainer.incidents()[-1].summary

    play(scene, is_audited=True)


def test_the_audit_tells_each_delete_once_and_none_that_found_no_key():
    async def scene(cluster):
        async with cluster.client("colleague") as client:
            await client.put_many({"config/a": b"", "config/b": b"", "config/c/1": b"", "config/c/2": b""})
            for key in ("config/a", "config/b", "config/none"):
                await client.delete(key)
            await client.delete("config/c/", prefix=True)
        summaries, _ = explained(cluster, "key", "config/")
        assert all(re.match(r"(At \S+ )?colleague at", one) for one in summaries)
        deletes = re.findall(r"changed (\S+) by delete|deleted (2 keys with the prefix \S+)", " ".join(summaries))
        assert list(map("".join, deletes)) == ["config/a", "config/b", "2 keys with the prefix config/c/"]

    play(scene, is_audited=True)


@pytest.mark.slow
def test_without_a_line_the_answer_has_the_faults_and_what_the_logs_cannot_know():
    async def scene(cluster):
        cluster.partition(*([name] for name in cluster.names))
        await trio.sleep(15)
        cluster.heal()
        await trio.sleep(5)
        async with holder(cluster, KINDS["lock a"]) as (_, lease), cluster.client("colleague") as other:
            await other.lease_revoke(lease)
        summaries, explainer = explained(cluster, "lock", "b")
        assert summaries
        assert not any("revoked" in one for one in summaries)
        assert any(text.startswith("No line tells how that lock was lost.") for text in explainer.unseen)
        (summary,), explainer = explained(cluster, "lock", "a")
        assert "revoked the lease" in summary
        assert not any(text.startswith("No line") for text in explainer.unseen)

    play(scene, 3)
