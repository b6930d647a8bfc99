"""A semaphore obeys the lowest permits among the holders and the waiters ahead, in grants, listings and log lines."""

import random
from contextlib import AsyncExitStack

import pytest
import trio

from coord import LockTaken
from coord.mvcc.slicing import SliceBudget
from coord.node.core.permits import as_granted
from coord.node.locks import queue
from coord.protocol.entries import encode_version
from coord.protocol.features import NEWEST
from coord.protocol.locks import LockWait
from coord.protocol.ops import Op, Resolved
from tests.client.recipes.lock.test_client_locks import hold
from tests.mvcc.rig import run
from tests.node.locks.test_lists import logged, play, who
from tests.node.locks.test_waits import OWNED, QUEUED, Member


def member_with(*numbers):
    member = Member()
    member.apply(encode_version(NEWEST))
    for lease, permits in enumerate(numbers, 1):
        contend(member, lease, permits)
    return member


def contend(member, lease, permits, name=b"a"):
    """Queue as a client does. The node notes no permits for a semaphore of one."""
    key = b"%s/%x" % (name, lease)
    member.write(Op.LEASE_GRANT, 60, lease)
    member.entry(
        [0, Op.PUT, None, [key, b"", lease]], resolved={0: (Resolved.PERMITS, permits)} if permits > 1 else None
    )
    member.asked[lease] = LockWait(key, member.machine.revision, 0, permits)
    member.waits.add(member, lease, member.asked[lease])


def stored_queue(member, name=b"a"):
    return run(member.machine.locks.queue((name, False), SliceBudget()))


@pytest.mark.parametrize("seed", range(6))
def test_exactly_those_hold_whom_nobody_ahead_forbids_it(seed, monkeypatch):
    monkeypatch.setattr(queue, "SCAN_SLICE_KEYS", 2)
    randomness = random.Random(seed)
    member = member_with()
    present = {}
    for lease in range(1, 60):
        present[lease] = randomness.choice((1, 2, 3, 3, 5, 5, 5, 9, 9))
        contend(member, lease, present[lease])
        while len(present) > 1 and randomness.random() < 0.45:
            member.leave(gone := randomness.choice((min(present), *present)))
            del present[gone]
        if randomness.random() < 0.1:  # as after a restart or a snapshot
            member.machine.flush_rows()
            run(member.machine.reload())
            member.waits.restart()
        numbers = list(present.values())
        holders = [one for place, one in enumerate(present) if place < min(numbers[: place + 1])]
        member.settled()
        assert [member.states[one] for one in present] == [OWNED if one in holders else QUEUED for one in present]
        listed = as_granted(stored_queue(member))
        assert (listed.held, listed.permits) == (len(holders), min(numbers[: len(holders)]))


@pytest.mark.parametrize(("name", "states"), [(b"a/read", [OWNED, OWNED]), (b"a/other", [OWNED, QUEUED])])
def test_a_key_without_permits_allows_one_holder_unless_it_may_be_of_a_read_write_lock(name, states):
    member = member_with()
    contend(member, 1, 1, name)
    contend(member, 2, 2, name)
    assert member.settled() == states
    assert as_granted(stored_queue(member, name)).held == states.count(OWNED)


def test_a_release_in_a_long_queue_examines_only_the_next_holder():
    member = member_with(*100 * [2, 5])
    assert member.settled().count(OWNED) == 2
    for lease in range(1, 198):
        member.leave(lease)
        assert [waiter.request_id for waiter in member.waits.due] == [lease + 2]
        member.settled()


def test_a_compaction_stores_what_earlier_releases_store():
    """S15: they judge each key by its own permits."""
    member = member_with(2, 2, 5)
    assert member.settled() == [OWNED, OWNED, QUEUED]
    member.machine.locks.time_ms = lambda revision: 1_000 + revision
    member.write(Op.COMPACT, member.put(b"later") and member.machine.revision)
    notes = [member.machine.locks.leases.notes_of(lease)[b"a/%x" % lease] for lease in (1, 2, 3)]
    assert [note.is_held for note in notes] == [True, True, True]
    assert as_granted(stored_queue(member)).held == 2


@pytest.mark.slow
def test_every_member_knows_the_lower_number_also_after_its_restart():
    async def scenario(cluster, ann, bob):
        async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
            for _ in range(2):
                session = await stack.enter_async_context(ann.session(60))
                await stack.enter_async_context(session.semaphore("pool", 2))
            nursery.start_soon(hold, bob.semaphore("pool", 5, ttl=60), 0)
            for name in cluster.names:
                await cluster.stop(name)
                await cluster.start(name)
                await cluster.leader()
                async with cluster.client(endpoints=[name]) as client:
                    with pytest.raises(LockTaken, match=r"allows fewer than 5 permits, .* its holder is ann"):
                        await hold(client.semaphore("pool", 5, wait=0), 0)
                    [lock] = (await client.locks()).locks
                    assert (lock.permits, *who(lock)) == (2, ["ann", "ann"], ["bob"])

    play(scenario, 3)


@pytest.mark.slow
@pytest.mark.parametrize("event", ["client.lock.deleted", "lease.holder.expired"])
def test_the_log_calls_a_key_behind_a_lower_number_a_waiter(event):
    async def scenario(cluster, ann, bob):
        async def wait():
            async with cluster.client() as client:
                await hold(client.semaphore("pool", 5, ttl=5), 0)

        async with ann.semaphore("pool", 2), bob.semaphore("pool", 2):
            cluster.launch("waits", wait)
            await cluster.advance(1)
            await cluster.kill("waits")
            if event == "client.lock.deleted":
                await ann.delete((await ann.locks()).locks[0].waiters[0].key)
            await cluster.advance(10)
        [line] = logged(cluster, event)
        assert line["awaited"] == ["pool"]

    play(scenario)
