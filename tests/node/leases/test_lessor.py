"""What the lessor guarantees, in virtual time."""

from __future__ import annotations

from typing import Any

import trio

from coord.codec import encode
from coord.node.node import Node
from coord.protocol.entries import decode_entry, encode_entry
from coord.protocol.ops import AlarmAction, EntryKind, Method, Op
from coord.testing.sim.node import SimClient, SimHost
from coord.types import AlarmType
from tests.node.conftest import play
from tests.node.lease_rig import LessorRig


async def grant(client: SimClient, ttl_s: int) -> int:
    lease, granted_s = await client.write(Op.LEASE_GRANT, [ttl_s])
    assert granted_s == max(ttl_s, 2)
    return int(lease)


def test_a_lease_expires_after_its_ttl_and_takes_its_keys_in_one_revision() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        lease = await grant(client, 5)
        await client.put(b"b", b"1", lease)
        await client.put(b"a", b"1", lease)
        revision = node.revision

        await trio.sleep(4.9)
        assert await client.get(b"a") == b"1"
        await trio.sleep(0.5)

        assert await client.get(b"a") is None
        assert await client.get(b"b") is None
        assert node.revision == revision + 1
        assert await client.request(Method.LEASE_LEASES, []) == []

    play(scenario)


def test_ttl_has_etcds_minimum() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        await grant(SimClient(node), 1)

    play(scenario)


def test_keep_alive_renews_and_an_unknown_lease_answers_zero() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        lease = await grant(client, 5)
        await client.put(b"a", b"1", lease)
        for _ in range(10):
            await trio.sleep(2)
            assert await client.request(Method.LEASE_KEEP_ALIVE, [[lease, 7]]) == [[lease, 5], [7, 0]]
        assert await client.get(b"a") == b"1"
        index = node.machine.applied_index
        await client.request(Method.LEASE_KEEP_ALIVE, [[lease]])
        assert node.machine.applied_index == index, "a renewal costs no entry"

    play(scenario)


def test_a_renewal_during_a_proposed_expiry_waits_and_fails() -> None:
    """S22: a renewal is never acknowledged while an expiry of the lease is in the log."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        lease = await grant(client, 2)
        proposed = trio.Event()
        propose = node.leadership.propose

        def record(entry: bytes) -> bool:
            if decode_entry(entry)[0] == EntryKind.EXPIRY:
                proposed.set()
            return propose(entry)

        node.leadership.propose = record
        await proposed.wait()
        assert node.machine.lease_ttl(lease) == 2

        assert await client.request(Method.LEASE_KEEP_ALIVE, [[lease]]) == [[lease, 0]]

    play(scenario)


def test_time_to_live_counts_down_and_is_minus_one_for_an_unknown_lease() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        lease = await grant(client, 10)
        await client.put(b"a", b"", lease)
        await trio.sleep(4.5)
        assert await client.request(Method.LEASE_TIME_TO_LIVE, [lease, True]) == [lease, 5, 10, [b"a"]]
        assert await client.request(Method.LEASE_TIME_TO_LIVE, [lease]) == [lease, 5, 10, []]
        assert await client.request(Method.LEASE_TIME_TO_LIVE, [99]) == [99, -1, 0, []]

    play(scenario)


def test_a_restart_never_shortens_a_lease() -> None:
    """S23: no renewal was missed, so the new leader counts the full TTL from its own first entry."""
    leases: list[int] = []

    async def before(host: SimHost, node: Node) -> None:
        leases.append(await grant(SimClient(node), 10))
        await trio.sleep(4.9)

    async def after(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await trio.sleep(9.5)
        assert await client.request(Method.LEASE_LEASES, []) == leases
        await trio.sleep(1)
        assert await client.request(Method.LEASE_LEASES, []) == []

    play(after, play(before))


def test_a_stall_of_the_node_does_not_count_against_leases() -> None:
    """S22: the lessor adds its own stalls to every deadline."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        lease = await grant(client, 2)
        shift = 0.0
        clock = node.leases.clock

        def stalled() -> float:
            return clock() + shift

        node.leases.clock = node.election._term.duties.reaper.clock = stalled
        await trio.sleep(1)
        shift = 60.0
        await trio.sleep(0.5)
        assert await client.request(Method.LEASE_KEEP_ALIVE, [[lease]]) == [[lease, 2]]
        assert host.log.of("lease.clock.delayed")

    play(scenario)


def test_many_leases_expire_in_bounded_entries() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.write_many([[0, int(Op.LEASE_GRANT), None, [2]] for _ in range(1200)])
        index = node.machine.applied_index
        await trio.sleep(4)
        assert await client.request(Method.LEASE_LEASES, []) == []
        assert node.machine.applied_index - index == 1 + 2 + 3, "a probe, checkpoints, then expiries"

    play(scenario)


def test_leases_are_listed_by_expiry() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        long, short, middle = [await grant(client, ttl) for ttl in (30, 5, 10)]
        assert await client.request(Method.LEASE_LEASES, []) == [short, middle, long]

    play(scenario)


def test_granted_and_revoked_leases_leave_no_state() -> None:
    """Jobs may each take a lock on a lease of one day. A revoked lease must not use memory until that day is over."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        stays = await grant(client, 5)
        for _ in range(40):
            await client.write_many([[0, int(Op.LEASE_GRANT), None, [86_400, lease]] for lease in range(1, 101)])
            await client.write_many([[0, int(Op.LEASE_REVOKE), None, [lease]] for lease in range(1, 101)])
        assert len(node.leases._timers) == 1
        assert node.leases.active == 1
        await trio.sleep(6)
        assert await client.request(Method.LEASE_LEASES, []) == []
        assert node.machine.lease_ttl(stays) == 0

    play(scenario)


def test_a_lease_that_one_entry_revokes_and_grants_again_is_counted() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.write(Op.LEASE_GRANT, [60, 7])
        await client.write_many([[0, int(Op.LEASE_REVOKE), None, [7]], [0, int(Op.LEASE_GRANT), None, [3, 7]]])
        await client.write_many([[0, int(Op.LEASE_GRANT), None, [3, 8]], [0, int(Op.LEASE_REVOKE), None, [8]]])
        assert node.leases.active == 1
        await trio.sleep(3.5)
        assert await client.request(Method.LEASE_LEASES, []) == []

    play(scenario)


def test_a_lease_granted_again_expires_once_and_at_its_new_deadline() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        for ttl_s in (10, 3, 6):
            await client.write(Op.LEASE_GRANT, [ttl_s, 7])
            await client.write(Op.LEASE_REVOKE, [7])
        await client.write(Op.LEASE_GRANT, [10, 7])
        await trio.sleep(9.5)
        assert await client.request(Method.LEASE_LEASES, []) == [7]
        await trio.sleep(1)
        assert await client.request(Method.LEASE_LEASES, []) == []
        assert node.leases.expired == 1

    play(scenario)


def test_a_large_clock_value_at_start_is_not_logged_as_a_stall() -> None:
    rig = LessorRig()
    rig.now = 5_000_000.0
    rig.promote()
    rig.wait(0.1)
    assert not rig.lessor.log.of("lease.clock.delayed")


def test_a_lessor_that_no_longer_leads_proposes_and_counts_nothing() -> None:
    """S9, S22: a ReadIndex of its former term that is confirmed late has no effect either."""
    rig = LessorRig()
    rig.promote()
    assert rig.lessor.is_leading
    rig.wait(5.2)
    (late,) = rig.rounds
    rig.lessor.demote()
    assert not rig.lessor.is_leading
    late()
    rig.wait(20)
    assert rig.expired() == []
    assert len(rig.rounds) == 1

    rig.term = 4
    rig.promote()
    late()
    assert rig.expired() == []
    rig.wait(4.8)
    assert len(rig.rounds) == 1, "the whole TTL from the new beginning (S23)"
    rig.wait(0.5)
    # Raft has seen a higher term, but has not notified the lessor yet.
    rig.term = 5
    rig.rounds[1]()
    assert rig.expired() == []
    rig.term = 4
    rig.rounds[1]()
    assert rig.expired() == [[7]]


def test_a_lease_that_falls_due_during_a_read_index_waits_for_the_next() -> None:
    """S22: only a round that begins after the deadline shows that no keep-alive came in time."""
    rig = LessorRig()
    rig.promote()
    rig.wait(1)
    rig.grant(8, 5)
    rig.wait(4.1)
    (begun_early,) = rig.rounds
    rig.wait(1)
    begun_early()
    assert rig.expired() == [[7]]
    rig.wait(0.1)
    rig.rounds[1]()
    assert rig.expired() == [[7], [8]]


def test_a_keep_alive_is_retried_if_its_leader_is_deposed_before_serving_it() -> None:
    """S9: a deposed leader's view of the leases does not count, even if its last ReadIndex succeeded."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        lease = await grant(client, 5)
        answers: list[Any] = []

        async def ask() -> None:
            answers.append(await client.request(Method.LEASE_KEEP_ALIVE, [[lease]]))
            answers.append(await client.request(Method.LEASE_TIME_TO_LIVE, [lease]))

        node.leases.demote()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await trio.sleep(1)
            assert answers == []
            assert node.leases.renewed == 0
            node.leases.promote()
        assert answers == [[[lease, 5]], [lease, 5, 5, []]]

    play(scenario)


def test_an_expiry_blocked_by_an_alarm_happens_after_the_alarm() -> None:
    """Its expiry was proposed before the CORRUPT alarm was raised, and applied after it."""
    rig = LessorRig()
    rig.promote()
    rig.wait(6)
    rig.rounds.pop()()
    assert rig.expired() == [[7]]
    rig.apply(encode_entry(EntryKind.ALARM, None, encode([int(AlarmAction.ACTIVATE), 1, int(AlarmType.CORRUPT)])))
    rig.commit()
    assert rig.machine.lease_ttl(7)
    rig.wait(6)
    assert not rig.rounds, "it would be refused again"
    rig.apply(encode_entry(EntryKind.ALARM, None, encode([int(AlarmAction.DEACTIVATE), 0, int(AlarmType.NONE)])))
    rig.wait(0.1)
    rig.rounds.pop()()
    rig.commit()
    assert not rig.machine.lease_ttl(7)
