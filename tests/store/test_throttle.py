"""Background work pauses after each piece, so that other work gets its share of the processor."""

from __future__ import annotations

import pytest
from attrs import define, evolve, field

from coord.store.throttle import BUSY_S, PAUSE_S_MAX, Throttle


@define
class Machine:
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
        """Work for so much processor time, while getting only a share of a processor."""
        self.now += seconds / share
        self.used += seconds


def test_alone_on_its_processor_it_never_rests() -> None:
    machine = Machine()
    throttle = machine.throttle()
    for _ in range(10):
        throttle.pause()
        machine.work(0.005, share=1.0)
    assert not machine.pauses


@pytest.mark.parametrize(
    ("share", "processor", "pause"),
    [
        pytest.param(1.0, 0.5, 0.005, id="as long as others kept it waiting"),
        pytest.param(1 / 2, 0.1, 0.015, id="no longer, however much others have to do"),
        pytest.param(1 / 4, 1.0, 0.015, id="alone on its processor, for its share"),
    ],
)
def test_it_rests(share: float, processor: float, pause: float) -> None:
    machine = Machine()
    throttle = machine.throttle(share)
    for _ in range(4):
        throttle.pause()
        machine.work(0.005, processor)
    # A pause is not work, so no further pause follows from it.
    assert machine.pauses == [pause] * 3


def test_a_rest_is_bounded() -> None:
    machine = Machine()
    throttle = machine.throttle()
    throttle.pause()
    machine.work(1.0, share=0.01)
    throttle.pause()
    assert machine.pauses == [PAUSE_S_MAX]


def test_what_came_before_the_first_piece_owes_nothing() -> None:
    machine = Machine(now=1_000.0)
    machine.throttle().pause()
    assert not machine.pauses


def test_work_in_no_hurry_rests_long_only_while_others_get_on() -> None:
    machine, written = Machine(), 0
    throttle = evolve(machine.throttle(1 / 2), busy_share=1 / 20, progress=lambda: written)
    throttle.pause()
    for writes, later_s in ((0, 0), (3, 0), (0, 0), (0, BUSY_S)):
        written += writes
        machine.now += later_s
        machine.work(0.001, share=1.0)
        throttle.pause()
    assert machine.pauses == [0.001, 0.019, 0.019, 0.003]
