"""How long a confirmed index has waited for its apply (S43)."""

from __future__ import annotations

import pytest

from coord.node.reads.apply_lag import ApplyLag, LogProgress

STUCK = LogProgress(9, 0, 0, False)


def waiting_for(index: int) -> ApplyLag:
    lag = ApplyLag(pause_s_max=1, lag_s_max=2, confirmed_index=index)
    lag.tick(5, STUCK)
    assert lag.lag_s == 0, "the time before the round does not count"
    return lag


def lags(lag: ApplyLag, progress: LogProgress, ticks: int) -> list[float]:
    found = []
    for _ in range(ticks):
        lag.tick(0.5, progress)
        found.append(lag.lag_s)
    return found


@pytest.mark.parametrize(
    ("progress", "wanted"),
    [
        pytest.param(STUCK, [0.5, 1, 1.5, 2], id="nothing"),
        pytest.param(STUCK._replace(is_leader=True), [0.5, 1, 1.5, 2], id="nothing on a leader"),
        pytest.param(LogProgress(9, 1, 1, False), [0.5, 1, 1.5, 2], id="an entry"),
        pytest.param(LogProgress(9, 1, 0, True), [0, 0, 0.5, 1], id="an entry on a leader"),
        pytest.param(LogProgress(9, 0, 1, False), [0, 0, 0.5, 1], id="a slice"),
        pytest.param(LogProgress(9, 9, 0, False), [0, 0, 0, 0], id="everything"),
    ],
)
def test_only_the_work_of_a_leader_or_on_a_large_entry_excuses_a_pause(
    progress: LogProgress, wanted: list[float]
) -> None:
    assert lags(waiting_for(9), progress, 4) == wanted


def test_the_oldest_index_that_is_not_applied_counts() -> None:
    lag = waiting_for(1)
    for lag.confirmed_index in (2, 3, 4):
        lag.tick(0.5, STUCK)
    assert lag.lag_s == 1.5
    assert lags(lag, STUCK._replace(applied=2), 1) == [1]


def test_a_lag_above_the_limit_stays_above_it_in_bounded_memory() -> None:
    lag = waiting_for(1)
    for lag.confirmed_index in range(2, 50):
        lag.tick(0.5, STUCK)
    assert lag.lag_s == 2.5
    assert len(lag._unapplied) == 6


def test_ticks_without_a_new_index_or_counted_time_take_no_memory() -> None:
    lag = waiting_for(1)
    assert lags(lag, STUCK, 10)[-1] == 5
    assert len(lag._unapplied) == 1
    for lag.confirmed_index in range(2, 50):
        lag.tick(0.5, STUCK._replace(slices=lag.confirmed_index))
    assert len(lag._unapplied) == 2
