"""When a member measures another's clock, and what it logs. The test sets the clocks and gives the answers."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from coord.errors import too_many_requests
from coord.node.inspect.clocks import ClockMonitor
from coord.node.inspect.report import Report
from coord.node.peers.fan_out import Answer

MEASURED, SKEWED = "peer.clock.measured", "peer.clock.skewed"


class Member:
    """A monitor with one peer, n2. The own clock is right until `jump_s` is set."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.jump_s = 0.0
        self.lines: list[tuple[str, int, int]] = []
        env = SimpleNamespace(
            clock=lambda: self.now_s, wall_clock=lambda: 1000 + self.now_s + self.jump_s, log=self.log
        )
        self.ages_ms: list[int | None] = []
        self.raft = SimpleNamespace(term=1)
        self.peers = Mock(replicators={2: SimpleNamespace(name="n2", link=object())})
        self.ask = Mock()
        self.monitor = ClockMonitor(Mock(env=env, raft=self.raft), self.peers, Mock(ask=self.ask))

    def log(self, event: str, /, **fields: Any) -> None:
        self.lines.append((event, fields["least_ms"], fields["most_ms"]))
        self.ages_ms.append(fields["age_ms"])

    def asks_at(self, at_s: float) -> bool:
        self.now_s = at_s
        before = self.ask.call_count
        self.monitor.check()
        return self.ask.call_count > before

    def reply(self, result: Any) -> None:
        self.ask.call_args.args[3]([Answer(2, "n2", result)])

    def answer(self, ahead_ms: int, after_s: float = 0) -> None:
        """Answer the newest request with the time that n2's clock shows now."""
        now_ms = int(1000 * (1000 + self.now_s)) + ahead_ms
        self.now_s += after_s
        self.reply(list(Report("follower", 1, 1, 0, 0, "", "2.0.0", 0, 0, 0, [], [], [], 0, 0, [], now_ms, 0, [])))

    def measure(self, at_s: float, ahead_ms: int, after_s: float = 0) -> list[tuple[str, int, int]]:
        """Return the lines that a measurement causes, which must be due."""
        self.lines.clear()
        assert self.asks_at(at_s)
        self.answer(ahead_ms, after_s)
        return self.lines


def test_a_silent_member_is_asked_ever_less_often_but_each_minute() -> None:
    member = Member()
    asked = [at / 2 for at in range(400) if member.asks_at(at / 2)]
    assert asked == [0, 0.5, 1.5, 3.5, 7.5, 15.5, 31.5, 63.5, 123.5, 183.5]
    member.measure(250, 0)
    assert [at / 2 for at in range(500, 624) if member.asks_at(at / 2)] == [310, 310.5, 311.5]


@pytest.mark.parametrize("is_own_link", [True, False])
def test_a_member_is_asked_only_once_both_links_are_open(is_own_link: bool) -> None:
    member = Member()
    if is_own_link:
        member.peers.replicators[2].link = None
    else:
        member.peers.is_dialed_by.return_value = False
    assert not member.asks_at(0)


def test_a_refusal_or_a_missing_answer_is_no_figure_and_is_tried_again() -> None:
    member = Member()
    member.ask.side_effect = [too_many_requests(), None, None]
    assert [member.asks_at(0), member.asks_at(0.5)] == [True, True]
    member.reply(None)
    assert member.lines == []
    assert member.measure(1.5, 0) == [(MEASURED, 0, 0)]


@pytest.mark.parametrize(("ahead_ms", "lines"), [(0, []), (9000, [(SKEWED, 8000, 9000)])])
def test_a_slow_answer_counts_only_as_a_warning_and_a_quick_one_follows(ahead_ms: int, lines: list[Any]) -> None:
    member = Member()
    assert member.measure(0, ahead_ms, after_s=1) == lines
    assert member.measure(1, ahead_ms) == [(SKEWED if ahead_ms else MEASURED, ahead_ms, ahead_ms)]


def test_slow_answers_do_not_repeat_a_warning() -> None:
    member = Member()
    assert [len(member.measure(at_s, 9000, after_s=1)) for at_s in (0, 1)] == [1, 0]


@pytest.mark.parametrize(
    ("first_ms", "second_ms", "after_s", "is_logged"),
    [
        *((100, second_ms, 0, False) for second_ms in (349, -149)),
        *((100, second_ms, 0, True) for second_ms in (350, -150)),
        (400, 400, 0.5, False),
        (499, 500, 0, True),
    ],
)
def test_only_a_proven_change_or_a_new_warning_is_logged(
    first_ms: int, second_ms: int, after_s: float, is_logged: bool
) -> None:
    member = Member()
    member.measure(0, first_ms)
    assert bool(member.measure(60, second_ms, after_s)) == is_logged


@pytest.mark.parametrize(("ahead_ms", "minutes"), [(499, [0]), (500, [0, 10, 20])])
def test_only_a_warning_is_repeated_every_ten_minutes(ahead_ms: int, minutes: list[int]) -> None:
    member = Member()
    assert [minute for minute in range(22) if member.measure(60 * minute, ahead_ms)] == minutes


@pytest.mark.parametrize(("jump_s", "is_asked"), [(0.5, True), (-0.5, True), (0.375, False)])
def test_a_jump_of_the_own_clock_starts_a_measurement(jump_s: float, is_asked: bool) -> None:
    member = Member()
    member.measure(0, 0)
    member.jump_s = jump_s
    assert member.asks_at(1) == is_asked


def test_an_answer_from_before_a_jump_of_the_own_clock_is_no_figure() -> None:
    member = Member()
    assert member.asks_at(0)
    member.jump_s = -40
    member.answer(0)
    assert member.lines == []
    assert member.measure(0, 0) == [(SKEWED, 40_000, 40_000)]


@pytest.mark.parametrize(("at_s", "count"), [(129, 2), (130, 1)])
def test_an_election_repeats_a_recent_figure_once(at_s: float, count: int) -> None:
    member = Member()
    member.measure(10, 700)
    member.raft.term += 1
    for _ in range(2):
        member.asks_at(at_s)
    assert member.lines == [(SKEWED, 700, 700)] * count
    assert member.ages_ms == [None, 119_000][:count]


def test_an_election_before_the_first_answer_logs_nothing() -> None:
    member = Member()
    assert member.asks_at(0)
    member.raft.term += 1
    assert (member.asks_at(1), member.lines) == (True, [])


def test_a_new_link_starts_a_measurement_which_is_logged() -> None:
    member = Member()
    member.measure(0, 0)
    member.peers.replicators[2].link = object()
    assert member.measure(1, 0) == [(MEASURED, 0, 0)]


def test_a_removed_member_is_forgotten_even_if_it_still_answers() -> None:
    member = Member()
    assert member.asks_at(0)
    member.peers.replicators.clear()
    member.answer(0)
    assert (member.asks_at(60), member.lines, member.monitor._clocks) == (False, [], {})
