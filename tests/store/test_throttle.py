"""Background work pauses after each slice, so that other work gets its share of the CPU."""

from __future__ import annotations

import pytest
from attrs import define, evolve, field

from coord.store.throttle import BUSY_S, PAUSE_S_MAX, Throttle


@define
class FakeClock:
    """A clock that only the test moves."""

    now: float = 0.0
    used: float = 0.0
    pauses: list[float] = field(factory=list)

    def throttle(self, share: float = 1.0) -> Throttle:
        return Throttle(share, lambda: self.now, lambda: self.used, self.sleep)

    def sleep(self, seconds: float) -> None:
        self.pauses.append(round(seconds, 6))
        self.now += seconds

    def work(self, seconds: float, share: float) -> None:
        """Work for so much CPU time, while getting only a share of a CPU."""
        self.now += seconds / share
        self.used += seconds


def test_work_with_a_full_share_and_its_own_cpu_never_pauses() -> None:
    machine = FakeClock()
    throttle = machine.throttle()
    for _ in range(10):
        throttle.pause()
        machine.work(0.005, share=1.0)
    assert not machine.pauses


@pytest.mark.parametrize(
    ("share", "cpu", "pause"),
    [
        pytest.param(1.0, 0.5, 0.005, id="as long as others kept it waiting"),
        pytest.param(1 / 2, 0.1, 0.015, id="no longer, however much others have to do"),
        pytest.param(1 / 4, 1.0, 0.015, id="alone on its CPU, for its share"),
    ],
)
def test_the_pause_follows_the_share_and_the_time_waited(share: float, cpu: float, pause: float) -> None:
    machine = FakeClock()
    throttle = machine.throttle(share)
    for _ in range(4):
        throttle.pause()
        machine.work(0.005, cpu)
    # A pause is not work, so no further pause follows from it.
    assert machine.pauses == [pause] * 3


def test_a_pause_is_bounded() -> None:
    machine = FakeClock()
    throttle = machine.throttle()
    throttle.pause()
    machine.work(1.0, share=0.01)
    throttle.pause()
    assert machine.pauses == [PAUSE_S_MAX]


def test_time_before_the_first_slice_causes_no_pause() -> None:
    machine = FakeClock(now=1_000.0)
    machine.throttle().pause()
    assert not machine.pauses


def test_low_priority_work_pauses_long_only_while_others_make_progress() -> None:
    machine = FakeClock()
    written = 0
    throttle = evolve(machine.throttle(1 / 2), busy_share=1 / 20, progress=lambda: written)
    throttle.pause()
    for writes, later_s in ((0, 0), (3, 0), (0, 0), (0, BUSY_S)):
        written += writes
        machine.now += later_s
        machine.work(0.001, share=1.0)
        throttle.pause()
    assert machine.pauses == [0.001, 0.019, 0.019, 0.003]
