"""The remaining time of leases across leader changes (S23), in virtual time."""

from __future__ import annotations

import math
from itertools import cycle, pairwise

import pytest
import trio

from coord.limits import LEASES_CHECKPOINTED_PER_ENTRY, LEASES_PER_TICK
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play
from tests.node.lease_rig import LessorRig


def leading(ttl_s: int = 20, count: int = 1) -> LessorRig:
    """Return the lessor of a new leader with leases 8, 9 …, and lease 7, which stays fresh throughout a test."""
    rig = LessorRig(ttl_s=10_000)
    rig.grant(8, ttl_s, count)
    rig.promote()
    return rig


def next_leader(rig: LessorRig) -> None:
    """Make another member the leader. It has applied all committed entries; proposed entries are lost."""
    rig.proposed.clear()
    rig.lessor.demote()
    rig.term += 1
    rig.promote()


def left_ms(rig: LessorRig, lease: int) -> list[int]:
    """Return the remaining times that the proposed checkpoints give for a lease."""
    return [left for entry in rig.checkpointed() for one, left in entry if one == lease]


def test_only_a_lease_that_missed_a_renewal_is_checkpointed_and_then_periodically() -> None:
    """S23: the first checkpoint comes below half of the TTL, and the next ones every max(TTL/8, 1 s)."""
    rig = leading(ttl_s=20)
    rig.grant(9, 5)
    rig.wait(9.9)
    assert left_ms(rig, 8) == []
    rig.wait(9.9)
    taken = left_ms(rig, 8)
    assert len(taken) == 4
    assert 9800 <= taken[0] < 10_000
    assert all(2400 <= before - after <= 2700 for before, after in pairwise(taken))
    assert [left // 1000 for left in left_ms(rig, 9)] == [2, 1, 0]


def test_a_new_leader_uses_the_checkpointed_time_or_else_the_full_ttl() -> None:
    rig = leading(ttl_s=20)
    rig.wait(13)
    rig.commit()
    left_s = rig.machine.lease_remaining_ms(8) / 1000
    assert 7 < left_s < 10
    rig.grant(9, 20)
    rig.wait(3)
    next_leader(rig)
    assert rig.lessor.remaining_s(8) == int(left_s)
    assert rig.lessor.remaining_s(9) == 20
    rig.wait(left_s - 0.2)
    assert rig.rounds == []
    rig.wait(0.5)
    rig.rounds[-1]()
    assert rig.expired() == [[8]]


def lifetime_s(ttl_s: int, terms_s: list[float], tick_s: float = 0.1, *, restarts: bool = False) -> float:
    """Return how long a lease lasts that nobody renews, if the terms have these lengths in turn."""
    rig = LessorRig(ttl_s)
    rig.start(tick_s)
    began = rig.now
    for term_s in cycle(terms_s):
        if restarts:
            rig.start(tick_s)
        next_leader(rig)
        for _ in range(round(term_s / tick_s)):
            rig.now += tick_s
            rig.reaper.tick()
            while rig.rounds:
                rig.rounds.pop()()
            rig.commit()
            if not rig.machine.lease_ttl(7) or rig.now - began > 5 * ttl_s:
                return rig.now - began
    raise AssertionError


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("terms_s", [[0.2], [1], [2.4], [7.3], [9.9], [10.2], [9.9, 6.9, 0.5], [11, *[2] * 50]])
def test_a_dead_holders_lease_ends_however_often_the_leader_changes(terms_s: list[float], restarts: bool) -> None:
    assert 20 <= lifetime_s(20, terms_s, restarts=restarts) <= 45


def test_a_change_of_leaders_adds_at_most_an_hour_to_a_long_lease() -> None:
    day_s = 86_400
    assert 7 * day_s <= lifetime_s(7 * day_s, [2 * day_s], tick_s=100) <= 7 * day_s + 3 * 3_600


def test_living_sessions_cost_no_entries_if_each_leader_hears_them() -> None:
    rig = LessorRig(ttl_s=30)
    for second in range(200):
        if second % 12 == 0:
            next_leader(rig)
        if second % 10 == 0:
            rig.lessor.renew([7])
        rig.wait(1)
    assert rig.lessor.checkpointed == 0


def test_a_renewal_clears_an_early_checkpoint_and_no_other_follows() -> None:
    rig = LessorRig(ttl_s=30)
    for _ in range(2):
        next_leader(rig)
        rig.wait(1)
    assert rig.lessor.clear_checkpoints([7]) == 7
    rig.lessor.turn()
    rig.commit()
    rig.wait(14)
    assert (rig.proposed, rig.machine.lease_remaining_ms(7)) == ([], 0)


def test_a_renewal_waits_for_the_entry_that_clears_a_checkpoint() -> None:
    """It also waits if the checkpoint is only proposed, because the next leader may apply it."""
    for is_applied in (True, False):
        rig = leading(ttl_s=20)
        rig.wait(11)
        if is_applied:
            rig.commit()
            assert rig.machine.lease_remaining_ms(8)
        else:
            assert left_ms(rig, 8)
        assert rig.lessor.clear_checkpoints([9, 8]) == 8
        assert rig.lessor.is_clearing(8)
        assert rig.lessor.clear_checkpoints([8]) == 8, "whoever asks meanwhile waits too"
        rig.lessor.turn()
        assert rig.lessor.clear_checkpoints([8]) == 8
        rig.lessor.turn()
        assert left_ms(rig, 8)[-1] == 0
        assert left_ms(rig, 8).count(0) == 1
        rig.commit()
        assert not rig.lessor.is_clearing(8)
        assert rig.lessor.clear_checkpoints([8]) == 0
        assert rig.machine.lease_remaining_ms(8) == 0
        assert rig.lessor.renew([8]) == [[8, 20]]
        next_leader(rig)
        assert rig.lessor.remaining_s(8) == 20


def test_a_renewal_extends_the_lease_while_its_checkpoint_is_being_cleared() -> None:
    """A renewal that came in time must not fail because its entry takes long."""
    rig = leading(ttl_s=20)
    rig.wait(19.5)
    rig.commit()
    rig.lessor.clear_checkpoints([8])
    rig.lessor.turn()
    rig.proposed.clear()
    rig.rounds.clear()
    rig.wait(19.5)
    assert rig.rounds == []
    assert left_ms(rig, 8) == [], "a checkpoint behind the clearing would stand when the renewal is acknowledged"


def test_a_reelected_leader_sees_a_checkpoint_that_was_not_cleared() -> None:
    """Its earlier requests to clear the checkpoint ended with its term. Callers that still wait make it ask again."""
    rig = leading(ttl_s=20)
    rig.wait(11)
    rig.commit()
    rig.lessor.clear_checkpoints([8])
    rig.lessor.turn()
    (stale,) = rig.proposed
    next_leader(rig)
    assert not rig.lessor.is_clearing(8)
    assert rig.lessor.remaining_s(8) < 10, "nobody was told of that renewal"
    rig.apply(stale)
    assert rig.machine.lease_remaining_ms(8), "the entry is of another term"
    assert rig.lessor.clear_checkpoints([8]) == 8
    rig.lessor.turn()
    rig.commit()
    assert rig.machine.lease_remaining_ms(8) == 0


def test_a_full_proposal_queue_only_delays_checkpoints() -> None:
    rig = leading(ttl_s=20)
    rig.wait(9)
    rig.has_capacity = False
    rig.wait(2)
    rig.has_capacity = True
    rig.wait(0.1)
    assert [8800 < left < 9100 for left in left_ms(rig, 8)] == [True]
    rig.commit()
    rig.has_capacity = False
    rig.lessor.clear_checkpoints([8])
    rig.lessor.turn()
    assert rig.lessor.is_clearing(8)
    rig.has_capacity = True
    rig.lessor.turn()
    assert left_ms(rig, 8) == [0]


def test_a_lease_revoked_during_its_checkpoint_leaves_no_state() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        for _ in range(3):
            await client.write(Op.LEASE_GRANT, [4, 7])
            await trio.sleep(2.2)
            node.leases.clear_checkpoints([7])
            await client.write(Op.LEASE_REVOKE, [7])
        await client.write(Op.LEASE_GRANT, [4, 7])
        assert await client.request(Method.LEASE_KEEP_ALIVE, [[7]]) == [[7, 4]]
        assert node.machine.lease_remaining_ms(7) == 0
        lessor = node.leases
        assert not any((lessor._with_checkpoint, lessor._clearing, lessor.to_clear, lessor._overdue, lessor._expiring))

    play(scenario)


def test_the_remaining_time_is_rounded_up() -> None:
    """Even by a fraction of a millisecond, a lease must not expire early."""
    rig = leading(ttl_s=20)
    rig.now = 100.0004
    rig.grant(9, 20)
    rig.now = 100.0399
    rig.wait(10.1)
    assert left_ms(rig, 9) == [math.ceil((120.0004 - rig.now) * 1000)] == [9861]


def test_nothing_is_cleared_for_a_lease_that_was_revoked_meanwhile() -> None:
    rig = leading(ttl_s=20)
    rig.wait(11)
    rig.commit()
    rig.lessor.clear_checkpoints([8])
    rig.revoke(8)
    rig.lessor.turn()
    assert rig.proposed == []


def test_a_lease_renewed_after_its_deadline_is_checkpointed_as_before() -> None:
    """Its ReadIndex finds it renewed, and no second one begins. The next missed renewal gets a checkpoint."""
    rig = leading(ttl_s=20)
    rig.wait(20.2)
    (resume,) = rig.rounds
    rig.commit()
    rig.lessor.clear_checkpoints([8])
    rig.lessor.turn()
    rig.commit()
    rig.lessor.renew([8])
    resume()
    assert rig.expired() == []
    rig.wait(9.8)
    assert len(rig.rounds) == 1
    assert left_ms(rig, 8) == []
    rig.wait(0.5)
    assert len(left_ms(rig, 8)) == 1


def test_a_leader_stall_is_not_deducted_from_the_checkpointed_time() -> None:
    """S22: the leader adds its own stalls to every deadline, and so to the time in each checkpoint."""
    rig = leading(ttl_s=20)
    rig.wait(9)
    rig.now += 60
    rig.wait(1.3)
    assert [9700 <= left < 10_000 for left in left_ms(rig, 8)] == [True]


@pytest.mark.slow
def test_sessions_that_renew_in_time_cost_no_entries() -> None:
    """10 000 leases, renewed three times per TTL, cause no entry, and little more than one check per renewal."""
    rig = leading(ttl_s=9, count=10_000)
    leases = list(range(8, 10_008))
    checks = 0
    take = rig.lessor._timers.pop_due

    class Counting:
        def __getattr__(self, name: str) -> object:
            return getattr(counted, name)

        def pop_due(self, now: float, most: int) -> list[int]:
            nonlocal checks
            taken = take(now, most)
            checks += len(taken)
            assert len(taken) <= LEASES_PER_TICK
            return taken

    counted, rig.lessor._timers = rig.lessor._timers, Counting()  # type: ignore[assignment]
    for _ in range(30):
        rig.wait(3)
        assert rig.lessor.clear_checkpoints(leases) == 0
        assert rig.lessor.renew(leases)[0] == [8, 9]
    assert rig.proposed == []
    assert rig.rounds == []
    assert checks < 31 * 10_000


@pytest.mark.slow
def test_checkpoints_of_ten_thousand_leases_are_batched() -> None:
    rig = leading(ttl_s=9, count=10_000)
    rig.wait(5)
    entries = rig.checkpointed()
    assert len(entries) == 10_000 / LEASES_CHECKPOINTED_PER_ENTRY
    assert all(len(entry) <= LEASES_CHECKPOINTED_PER_ENTRY for entry in entries)
    rig.commit()
    leases = list(range(8, 10_008))
    for lease in leases:
        rig.lessor.clear_checkpoints([lease])
    rig.lessor.turn()
    assert len(rig.proposed) == len(entries), "as many keep-alives of one pass share few entries"
    rig.commit()
    assert rig.lessor.clear_checkpoints(leases) == 0


def test_a_late_keep_alive_is_answered_after_its_checkpoint_is_cleared() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        lease, _ = await client.write(Op.LEASE_GRANT, [8])
        await trio.sleep(4.5)
        assert node.machine.lease_remaining_ms(lease)
        index = node.machine.applied_index
        assert await client.request(Method.LEASE_KEEP_ALIVE, [[lease]]) == [[lease, 8]]
        assert node.machine.applied_index == index + 1
        assert node.machine.lease_remaining_ms(lease) == 0
        assert host.log.of("lease.checkpoint.proposed")
        assert host.log.of("lease.checkpoint.cleared")

    play(scenario)


def test_a_restart_resumes_the_ttl_from_a_checkpoint() -> None:
    leases: list[int] = []

    async def before(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        for ttl_s in (10, 60):
            leases.append((await client.write(Op.LEASE_GRANT, [ttl_s]))[0])
        await trio.sleep(8.2)

    async def after(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await trio.sleep(1.7)
        assert await client.request(Method.LEASE_LEASES, []) == leases, "not before its time"
        await trio.sleep(1.3)
        assert await client.request(Method.LEASE_LEASES, []) == leases[1:]
        assert host.log.of("lease.clock.started")[-1]["checkpointed"] == 1

    play(after, play(before))
