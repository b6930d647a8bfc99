"""The timer wheel, by which the lessor checks leases."""

from __future__ import annotations

from random import Random

from coord.node.leases.timer_wheel import TimerWheel


def test_nothing_is_due_early_and_all_within_a_tick() -> None:
    rng = Random(1)
    wheel = TimerWheel(0.1)
    wheel.reset(1000.0)
    due = {lease: 1000.0 + rng.uniform(0, 20) for lease in range(500)}
    for lease, at in due.items():
        wheel.set(lease, at)
    for lease in range(0, 500, 5):
        wheel.discard(lease)
        del due[lease]
    for lease in range(1, 500, 5):
        due[lease] += 1
        wheel.set(lease, due[lease])
    taken: dict[int, float] = {}
    for tick in range(250):
        now = 1000.0 + tick / 10
        taken.update((lease, now) for lease in wheel.pop_due(now, 1000))
    assert taken.keys() == due.keys()
    assert all(-1e-9 <= taken[lease] - at <= 0.2 for lease, at in due.items())
    assert len(wheel) == 0
    assert not wheel._buckets


def test_overdue_and_excess_timers_are_due_at_the_next_call() -> None:
    wheel = TimerWheel(0.1)
    wheel.reset(50.0)
    for lease in range(10):
        wheel.set(lease, 50.5)
    wheel.set(10, 3.0)
    assert wheel.pop_due(50.0, 4) == [10]
    assert wheel.pop_due(50.4, 4) == []
    first = wheel.pop_due(60.0, 4)
    assert len(first) == 4
    wheel.set(first[0], 3.0)
    rest = [wheel.pop_due(60.0, 4), wheel.pop_due(60.0, 4), wheel.pop_due(60.0, 4)]
    assert [len(taken) for taken in rest] == [4, 3, 0]
    assert sorted([*first[1:], *rest[0], *rest[1]]) == list(range(10))


def test_reset_drops_all_timers() -> None:
    wheel = TimerWheel(0.1)
    wheel.reset(50.0)
    wheel.set(1, 51.0)
    wheel.reset(7.0)
    assert wheel.pop_due(52.0, 9) == []
    wheel.reset(7.0)
    wheel.set(2, 8.0)
    assert wheel.pop_due(8.1, 9) == [2]
