"""When a leader hands over for its disk (S48). A heartbeat is an eighth of a second here, so that times are exact."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coord import errors
from coord.node.handover.disk_handover import DiskHandover
from coord.node.inspect.report import Report
from coord.node.peers.fan_out import Answer
from tests.node.fake_context import fake_context
from tests.raft.rig import voters

STEP_S = 0.125


class Rig:
    """Member 1 leads. Members 2 and 3 sync each entry in `others_s`, and 4 is a learner."""

    def __init__(self) -> None:
        self.now = 1200.0
        self.others_s = 0.0
        self.is_heard = True
        self.appended_at: list[float] = []
        self.handovers: list[tuple[float, int]] = []
        self.events = []
        self.asked = []
        self.wakes = []
        self.may_hand_over = self.may_propose = True
        self.writer = SimpleNamespace(writing_for_s=0.0)
        self.flush = SimpleNamespace(busy_for_s=0.0)
        self.readiness = SimpleNamespace(is_behind=True)
        self.raft = SimpleNamespace(
            configuration=voters(1, 2, 3, learners=[4]), log=SimpleNamespace(last_index=0), progress=self.progress
        )
        self.part = DiskHandover(
            fake_context(),
            SimpleNamespace(log_writer=lambda: self.writer, flush_worker=self.flush),
            self.readiness,
            SimpleNamespace(ask=lambda login, method, arguments, done: self.asked.append(done)),
            SimpleNamespace(hand_over=self.hand_over),
        )
        part = self.part
        part.raft = self.raft
        part.leadership.propose = self.append
        part.member_id = 1
        part.clock = lambda: self.now
        part.options = SimpleNamespace(heartbeat_s=STEP_S, election_s=1.0)
        part.log = lambda event, ms: self.events.append((event, ms))
        part.wake = lambda: self.wakes.append(1)
        part.turn()

    def progress(self) -> dict:
        match = sum(at + self.others_s <= self.now for at in self.appended_at)
        return {2: (match, True, ""), 3: (match, self.is_heard, "")}

    def append(self, _: bytes = b"") -> bool:
        if self.may_propose:
            self.appended_at.append(self.now)
        return self.may_propose

    def hand_over(self, to: int) -> bool:
        self.handovers.append((self.writer.writing_for_s or self.flush.busy_for_s, to))
        return self.may_hand_over

    def run(self, seconds: float, *, log: bool = False, store: bool = False, step_s: float = STEP_S) -> None:
        """Let time pass, in which the leader's log or store hangs."""
        for _ in range(round(seconds / step_s)):
            self.now += step_s
            self.raft.log.last_index = len(self.appended_at)
            self.writer.writing_for_s = self.writer.writing_for_s + step_s if log else 0.0
            self.flush.busy_for_s = self.flush.busy_for_s + step_s if store else 0.0
            assert self.part.turn() is False

    def others_take(self, seconds: float) -> None:
        self.others_s = seconds
        self.append()
        self.run(seconds + 0.5)
        self.others_s = 0.0


def test_it_hands_over_after_an_election_timeout_and_tries_again_after_each() -> None:
    rig = Rig()
    rig.run(2.5, log=True)
    assert rig.handovers == [(1.0, 0), (2.0, 0)]
    assert rig.events == [("raft.leader.stuck", 1000), ("raft.leader.stuck", 2000)]
    assert (len(rig.appended_at), len(rig.wakes), rig.asked) == (4, 2, [])


def test_nothing_is_logged_if_no_transfer_starts() -> None:
    rig = Rig()
    rig.may_hand_over = False
    rig.run(1, log=True)
    assert (len(rig.handovers), rig.events) == (1, [])


def test_writes_of_clients_are_evidence_too_and_each_write_needs_its_own() -> None:
    rig = Rig()
    rig.may_propose = False
    rig.run(2, log=True)
    assert not rig.handovers
    for _ in range(4):
        assert not rig.handovers
        rig.appended_at.append(rig.now)
        rig.run(0.25, log=True)
    assert len(rig.handovers) == 1
    rig.run(STEP_S)
    rig.run(3, log=True)
    assert len(rig.handovers) == 1


@pytest.mark.parametrize(("others_s", "quiet_s", "at_s"), [(1.125, 0, 3.375), (20, 0, 9.375), (1.125, 120, 1.0)])
def test_the_others_slowest_recent_sync_delays_it(others_s: float, quiet_s: float, at_s: float) -> None:
    rig = Rig()
    rig.others_take(others_s)
    rig.run(quiet_s)
    rig.run(10, log=True)
    assert rig.handovers[0][0] == pytest.approx(at_s, abs=STEP_S)


def test_quick_syncs_of_clients_writes_do_not_shorten_that_delay() -> None:
    rig = Rig()
    rig.part.options.election_s = 2.0
    rig.others_take(20)
    for _ in range(150):
        rig.append()
        rig.run(STEP_S, log=True)
    assert rig.handovers[0][0] == 18.0


def test_a_busy_loop_compares_no_more_often() -> None:
    rig = Rig()
    rig.run(0.25, log=True)
    rig.raft.progress = lambda: pytest.fail("it has looked again")
    rig.run(3 / 64, log=True, step_s=1 / 64)


def test_others_that_are_as_slow_get_no_empty_entries() -> None:
    rig = Rig()
    rig.others_s = 2.0
    rig.append()
    rig.run(4, log=True)
    assert (len(rig.appended_at), rig.handovers) == (1, [])


def test_neither_an_absent_member_nor_a_stall_of_the_leader_makes_the_others_look_slow() -> None:
    rig = Rig()
    rig.is_heard = False
    rig.run(5, log=True)
    assert (rig.appended_at, rig.handovers) == ([], [])
    rig.is_heard = True
    rig.append()
    rig.run(10, step_s=5)
    rig.run(1.5, log=True)
    assert rig.handovers


def report(member: int, flush_ms: int, problem: str = "") -> Answer:
    items = list(Report("follower", 1, 1, 1, 1, problem, "1.0", 0, 0, 0, [], [], [], 0, 0, [], 0, flush_ms, []))
    return Answer(member, "", items)


@pytest.mark.parametrize(
    ("answers", "to"),
    [
        ([report(2, 500), report(3, 0)], [2]),
        ([report(2, 501), report(3, 0)], [3]),
        ([report(2, 0, "it is behind"), Answer(3, "", None, "no answer")], []),
        ([report(1, 0), report(4, 0), report(5, 0)], []),
    ],
    ids=["fast", "too slow", "not ready", "cannot lead"],
)
def test_a_stuck_store_needs_a_voter_with_a_faster_one(answers: list[Answer], to: list[int]) -> None:
    rig = Rig()
    rig.run(0.875, store=True)
    assert not rig.asked
    rig.run(0.625, store=True)
    rig.raft.configuration = voters(1, 2, 3, 5, learners=[4], blank=[5])
    (done,) = rig.asked
    done(answers)
    assert rig.handovers == [(1.5, member) for member in to]


def test_a_store_counts_only_while_apply_waits_for_it() -> None:
    rig = Rig()
    rig.run(1, store=True)
    rig.readiness.is_behind = False
    rig.run(3, store=True)
    (done,) = rig.asked
    done([report(2, 0)])
    assert not rig.handovers


def test_too_many_questions_of_clients_do_not_end_the_node() -> None:
    def refuse(*_: object) -> None:
        rig.asked.append(None)
        raise errors.too_many_requests()

    rig = Rig()
    rig.part.fan_out.ask = refuse
    rig.run(2, store=True)
    assert len(rig.asked) == 2
