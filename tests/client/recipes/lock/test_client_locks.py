"""The locks of the async client itself."""

from contextlib import nullcontext

import pytest
import trio

from coord.client.recipes.lock.sharers import IDLE_CHECK_S
from coord.errors import ClientClosed, LockLost, LockTimeout, LockUnreachable
from tests.client.recipes.async_rig import ONE, run_scenario

KINDS = {
    "lock": lambda client, **options: client.lock("a", **options),
    "several": lambda client, **options: client.lock("b", "a", **options),
    "read": lambda client, **options: client.read_lock("a", **options),
    "write": lambda client, **options: client.write_lock("a", **options),
    "semaphore": lambda client, **options: client.semaphore("a", 3, **options),
}


def with_two_clients(test):
    def with_kind(kind):
        run_scenario(lambda node, _, opened: test(node, *opened, kind), 2)

    def without_kind():
        run_scenario(lambda node, _, opened: test(node, *opened), 2)

    return with_kind if test.__code__.co_argcount > 3 else without_kind


async def hold(lock, seconds, log=None, who=None):
    async with lock as held:
        if log is not None:
            log.append(who or held.fences["a"])
        await trio.sleep(seconds)


@pytest.mark.parametrize("kind", ["lock", "several", "write", "lock of a session", "write of a session"])
@with_two_clients
async def test_tasks_take_turns_each_with_a_new_token(node, client, other, kind):
    tokens = []
    began = trio.current_time()
    async with client.session() if "session" in kind else nullcontext(client) as source:
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(hold, KINDS[kind.split()[0]](source), 1, tokens)
        assert len(node.leases_left) == 1
    assert trio.current_time() - began >= 5
    assert tokens == sorted(set(tokens))
    assert not node.keys_below(b"")


@with_two_clients
async def test_a_busy_client_starves_no_other(node, busy, other):
    order = []
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(hold, busy.lock("a"), 1, order, "busy")
        await trio.sleep(0.5)
        await hold(other.lock("a"), 1, order, "other")
    assert order.index("other") == 1


@pytest.mark.parametrize("kind", [("read", 1, 9), ("semaphore", 3, 3)], ids=str)
@with_two_clients
async def test_sharers_hold_together_and_their_sessions_end(node, client, other, kind):
    name, seconds, leases = kind
    shared = KINDS[name](client)
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for _ in range(9):
            nursery.start_soon(hold, shared, 1)
    assert trio.current_time() - began == pytest.approx(seconds, abs=0.5)
    assert len(node.leases_left) == leases
    await trio.sleep(2 * IDLE_CHECK_S)
    assert len(node.leases_left) == len(client._sessions._sessions) == 1
    assert not client._sessions.sharers


@with_two_clients
async def test_a_further_session_stays_while_it_is_used(node, client, other):
    shared = client.read_lock("a")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hold, shared, 1)
        await trio.sleep(0.5)
        async with shared as lock:
            await trio.sleep(3 * IDLE_CHECK_S)
            assert node.keys_below(b"a/") == [lock.key]


@pytest.mark.parametrize("kind", ["lock lock", "lock several", "read read", "read write", "semaphore semaphore"])
@with_two_clients
async def test_a_task_that_asks_for_what_it_holds_is_refused_at_once(node, client, other, kind):
    outer, inner = kind.split()
    async with KINDS[outer](client) as lock:
        for ttl in (10, 20):
            with pytest.raises(ValueError, match="already holds"):
                await hold(KINDS[inner](client, wait=1, ttl=ttl), 0)
        assert node.keys_below(b"") == [lock.key]


@with_two_clients
async def test_wait_covers_the_turn_and_all_names(node, client, other):
    async with trio.open_nursery() as nursery, other.lock("b") as blocker:
        nursery.start_soon(hold, client.lock("a"), 3)
        await trio.sleep(1)
        began = trio.current_time()
        with pytest.raises(LockTimeout, match="lock 'b' was not acquired within 4 s"):
            await hold(client.lock("a", "b", "c", wait=4), 0)
        assert trio.current_time() - began == pytest.approx(4, abs=0.1)
        assert node.keys_below(b"") == [blocker.key]
        with trio.move_on_after(1):
            await hold(client.lock("a", "b"), 0)
        assert node.keys_below(b"") == [blocker.key]
    assert not client._sessions.sharers
    reservations = client._sessions.session(10, 0).session.keys.reservations
    assert not reservations
    assert not reservations._by_task


@with_two_clients
async def test_a_wait_for_a_permit_in_this_client_ends(node, client, other):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hold, client.semaphore("a", 1), 5)
        await trio.sleep(1)
        for wait in (0, 1):
            with pytest.raises(LockTimeout, match="another task or thread of this process"):
                await hold(client.semaphore("a", 1, wait=wait), 0)
    assert not client._sessions.sharers


@with_two_clients
async def test_opposite_orders_do_not_deadlock(node, one, other):
    tokens = []
    async with trio.open_nursery() as nursery:
        for client in (one, other) * 3:
            nursery.start_soon(hold, client.lock("a", "b", wait=60), 1, tokens)
            nursery.start_soon(hold, client.lock(b"b", "a", "a", wait=60), 1, tokens)
    assert tokens == sorted(set(tokens))


@with_two_clients
async def test_a_waiter_for_the_first_name_in_byte_order_leaves_the_later_ones_free(node, client, other):
    async with trio.open_nursery() as nursery, other.lock("a"):
        nursery.start_soon(hold, client.lock("a-b", "a"), 0)
        await trio.sleep(1)
        async with client.lock("a-b", wait=0) as lock:
            assert node.keys_below(b"a-b") == [lock.key]


@pytest.mark.parametrize("kind", KINDS)
@with_two_clients
async def test_free_names_cost_two_writes(node, client, other, kind):
    await hold(KINDS[kind](client), 0)
    before = node.rig.machine.applied_index
    await hold(KINDS[kind](client), 0)
    assert node.rig.machine.applied_index == before + 2


@with_two_clients
async def test_a_block_is_lost_with_its_session_and_waiters_get_a_new_one(node, client, other):
    tokens = []

    async def lose(nursery):
        async with client.lock("a"):
            nursery.start_soon(hold, client.lock("a"), 0, tokens)
            await trio.sleep(1)
            node.expire(*node.leases_left)
            await trio.sleep(60)

    async with trio.open_nursery() as nursery:
        with pytest.raises(LockLost):
            await lose(nursery)
    node.expire(*node.leases_left)
    await hold(client.lock("a", wait=0), 0, tokens)
    assert len(tokens) == 2


@pytest.mark.parametrize("kind", ["a/", "b/"])
@with_two_clients
async def test_the_loss_of_any_name_ends_the_block(node, client, other, kind):
    async def lose():
        async with client.lock("a", "b"):
            await other.delete(kind, prefix=True)
            await trio.sleep(60)

    with pytest.raises(LockLost, match="lock 'a' and lock 'b' are lost: its key was deleted"):
        await lose()
    assert not node.keys_below(b"")


@with_two_clients
async def test_a_put_without_the_lease_ends_the_block(node, client, other):
    async def lose():
        async with client.lock("a") as lock:
            await other.put(lock.key, b"by hand")
            await trio.sleep(60)

    with pytest.raises(LockLost, match="its key was overwritten by a put without its lease"):
        await lose()
    assert not node.keys_below(b"")


@with_two_clients
async def test_a_name_that_was_lost_during_the_wait_is_taken_again(node, client, other):
    async def take():
        async with client.lock("a", "b"):
            assert node.keys_below(b"a/")

    async with trio.open_nursery() as nursery, other.lock("b"):
        nursery.start_soon(take)
        await trio.sleep(1)
        assert await other.delete("a/", prefix=True)


@with_two_clients
async def test_several_names_have_no_single_token(node, client, other):
    async with client.lock("a", "b", release_in_background=True) as lock:
        with pytest.raises(AttributeError, match=r"lock.fences\[name\]"):
            _ = lock.fence
    await trio.sleep(1)
    assert not node.keys_below(b"")
    with pytest.raises(ValueError, match="at most 64 names"):
        client.lock(*map(str, range(65)))


@pytest.mark.parametrize("kind", ["read", "semaphore"])
@with_two_clients
async def test_at_the_limit_of_leases_sharers_take_turns_for_the_open_sessions(node, client, other, kind):
    node.leases_max = 2
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(hold, KINDS[kind](client), 0.7)
    assert trio.current_time() - began == pytest.approx(5 * 0.7, abs=0.1)
    assert not client._sessions.sharers


@with_two_clients
async def test_refused_readers_ask_seldom_and_go_on_when_the_limit_is_raised(node, client, other):
    node.leases_max = 1
    async with client.read_lock("a"), trio.open_nursery() as nursery:
        for _ in range(30):
            nursery.start_soon(hold, client.read_lock("a", wait=30), 0)
        await trio.sleep(10)
        assert node.grants < 100
        node.leases_max = None


@with_two_clients
async def test_a_refused_reader_takes_an_open_session_that_its_name_does_not_use(node, client, other):
    await client._sessions.session(20, 1).opened.wait()
    pooled = client._sessions.session(10, 2)
    await pooled.opened.wait()
    node.leases_max = 2
    async with client.read_lock("a", wait=0.1) as lock:
        assert lock.key == b"a/read/%x" % pooled.session.lease
    assert node.grants == 3


def test_an_outage_is_named_by_a_timeout_and_outlasted_without_one():
    async def scenario(node, network, opened):
        (client,) = opened
        await hold(client.lock("a"), 0)
        network.cut(ONE)
        # The first waits for the cluster, the second for the first one's key, and the third for a new session.
        for wait in (1, 1, 20):
            with pytest.raises(LockUnreachable, match=r"no endpoint.*refused"):
                await hold(client.lock("a", wait=wait), 0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hold, client.lock("b"), 0)
            await trio.sleep(60)
            network.down.clear()

    run_scenario(scenario)


@with_two_clients
async def test_a_lock_says_how_it_is_entered(node, client, other):
    with pytest.raises(TypeError, match=r"async with client\.lock"), client.lock("a"):
        pass
    with pytest.raises(TypeError, match=r"async with client\.lock"):
        await client.lock("a")


@with_two_clients
async def test_a_wait_ends_at_the_limit_of_leases(node, client, other):
    node.leases_max = 0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hold, client.semaphore("a", 1), 0)
        await trio.sleep(0.1)
        with pytest.raises(LockUnreachable, match="another task"):
            await hold(client.semaphore("a", 1, wait=1), 0)
        for wait in (0, 1.2):
            with pytest.raises(LockUnreachable, match="limit of leases"):
                await hold(client.lock("b", wait=wait), 0)
        node.leases_max = None


@with_two_clients
async def test_a_lock_of_the_most_names_fences_a_write(node, client, other):
    async with client.lock(*map(str, range(64))) as lock:
        await client.put("k", b"", fence=lock)
    assert node.keys_below(b"") == [b"k"]
    with pytest.raises(TypeError, match="each of names"):
        client.lock("a", 5)


@with_two_clients
async def test_a_closing_client_opens_no_session(node, client, other):
    await client._sessions.close()
    with pytest.raises(ClientClosed):
        await hold(client.lock("a"), 0)
