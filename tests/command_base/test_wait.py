"""The one way in which commands wait (S45)."""

from __future__ import annotations

import pytest

from coord.command_base.wait import Wait
from coord.errors import ConnectionFailed, SessionLost, lease_not_found, no_leader, no_space
from tests.cli.commands.keys.test_lease import Clock


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    monkeypatch.setattr("coord.command_base.wait.time", clock := Clock())
    return clock


def test_what_is_done_costs_no_pause(clock: Clock) -> None:
    assert Wait(0).until(lambda: True)
    assert not Wait(0).until(lambda: False)
    assert clock.slept == []


def test_pauses_grow_to_their_limit_and_the_last_try_is_after_the_deadline(clock: Clock) -> None:
    wait = Wait(10)
    assert not wait.until(lambda: False)
    assert clock.slept[:2] == pytest.approx([0.1, 0.125])
    assert clock.slept[-1] == max(clock.slept) == 0.5
    assert 10 <= wait.waited_s < 10.5
    assert Wait(10).until(lambda: clock.now >= 120)


def test_progress_renews_the_limit(clock: Clock) -> None:
    wait = Wait(10)
    clock.now += 9
    wait.note_progress()
    clock.now += 9
    assert not wait.is_over
    clock.now += 1
    assert wait.is_over
    assert wait.waited_s == 19


def test_only_errors_that_may_pass_are_outlasted(clock: Clock) -> None:
    wait = Wait(10)
    assert all(map(wait.outlasts, (no_leader(), no_space(), ConnectionFailed("gone"), SessionLost("gone"))))
    assert not any(map(wait.outlasts, (lease_not_found(), ConnectionFailed("wrong CA", may_pass=False))))
    clock.now += 10
    assert not wait.outlasts(no_leader())
