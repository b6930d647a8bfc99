"""What a member reports while there is no leader. It names the same missing members to every client."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from attrs import define, field

from coord.node.core.states import State
from coord.node.reads.apply_lag import LogProgress
from coord.node.reads.readiness import Readiness
from coord.observe.log import RecordingLog
from coord.types import Role
from tests.node.fake_context import fake_context


@define
class Rig:
    """Member n1 of three, or of a cluster with these `others`."""

    leader: int = 0
    linked: set[int] = field(factory=set)
    others: dict[int, str] = field(factory=lambda: {2: "n2", 3: "n3"})
    progress: LogProgress = field(factory=lambda: LogProgress(0, 0, 0, False))
    now: float = 50.0
    log: RecordingLog = field(factory=RecordingLog)
    reported: list[str] = field(factory=list)
    raft: SimpleNamespace = field(factory=lambda: SimpleNamespace(term=3, role=Role.FOLLOWER))
    readiness: Readiness = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.readiness = Readiness(
            fake_context(clock=lambda: self.now, log=self.log, raft=self.raft),
            name="n1",
            leader_id=lambda: self.leader,
            others=lambda: self.others,
            is_linked=lambda member: member in self.linked,
            election_s=1.0,
            progress=lambda: self.progress,
            disk=SimpleNamespace(is_log_full=False, is_log_hung=False, problem=str),
            on_leaderless=lambda: self.reported.append(self.readiness.refusal().text),
            rolled_back=frozenset,
            start_read_index=lambda: None,
            why_unheard=str,
            is_outdated=lambda: False,
        )
        self.readiness.life_cycle.follow({State.SUSPENDED: lambda: self.readiness.is_suspended})
        self.readiness.start()

    def tick(self, seconds: float) -> None:
        for _ in range(round(seconds * 10)):
            self.now += 0.1
            self.readiness.tick()


def test_the_no_quorum_error_names_the_missing_members() -> None:
    rig = Rig()
    assert rig.readiness.no_leader().text == "etcdserver: no leader: n1 waits for n2, n3"
    rig.linked = {2}
    rig.raft.role = Role.CANDIDATE
    assert rig.readiness.no_leader().text == "etcdserver: no leader: an election is under way, and n1 cannot reach n3"
    rig.linked = {2, 3}
    assert rig.readiness.no_leader().text == "etcdserver: no leader: an election is under way"
    rig.others = {}
    assert rig.readiness.no_leader().text == "etcdserver: no leader: an election is under way"


def test_only_a_new_term_without_a_leader_is_called_an_election() -> None:
    def why() -> str:
        return rig.readiness.no_leader().text.removeprefix("etcdserver: no leader: ")

    rig = Rig(linked={2})
    rig.raft.role = Role.PRE_CANDIDATE
    assert why() == "n1 has not heard from a leader, and cannot reach n3"
    rig.linked = {2, 3}
    rig.raft.term = 4
    assert why() == "an election is under way"
    rig.tick(1.9)
    assert why() == "an election is under way"
    rig.tick(0.3)
    assert why() == "n1 has not heard from a leader, although it can reach all voters"
    rig.leader = 2
    rig.raft.term = 5
    rig.tick(0.1)
    rig.leader = 0
    assert why() == "n1 has not heard from a leader, although it can reach all voters"


def test_two_of_four_are_no_quorum_and_an_unnamed_member_is_shown_by_id() -> None:
    rig = Rig(others={2: "n2", 3: "n3", 0xBEEF: ""}, linked={2})
    assert rig.readiness.no_leader().text == "etcdserver: no leader: n1 waits for beef, n3"


def test_a_member_is_ready_once_it_has_caught_up_and_while_it_has_a_leader() -> None:
    """S29."""
    rig = Rig()
    assert "no leader" in str(rig.readiness.why_not_ready())
    rig.leader = 2
    assert "n1 has not caught up" in str(rig.readiness.why_not_ready())
    rig.readiness.caught_up()
    assert rig.readiness.why_not_ready() is None
    rig.leader = 0
    assert "no leader" in str(rig.readiness.why_not_ready())
    rig.leader = 3
    assert rig.readiness.why_not_ready() is None


def test_a_missing_leader_is_reported_every_tick_and_logged_once() -> None:
    """S30."""
    rig = Rig()
    rig.tick(0.9)
    assert rig.reported == []
    rig.tick(0.5)
    assert set(rig.reported) == {"etcdserver: no leader: n1 waits for n2, n3"}
    assert len(rig.reported) >= 3
    assert [event["missing"] for event in rig.log.of("cluster.leader.missing")] == [["n2", "n3"]]
    rig.tick(60)
    assert len(rig.log.of("cluster.leader.missing")) > 50
    assert len(rig.log.output.lines) == 1
    rig.leader = 2
    rig.tick(1)
    rig.reported.clear()
    rig.leader = 0
    rig.tick(0.9)
    assert rig.reported == [], "a new time without a leader is counted again"


def test_a_rolled_back_member_makes_no_quorum_and_is_named() -> None:
    """S1: otherwise an operator sees two of three up, and no reason why they have no leader."""
    rig = Rig(linked={3})
    rig.readiness.rolled_back = lambda: {1, 3}
    assert rig.readiness.no_leader().text == (
        "etcdserver: no leader: n1 waits for n2: n3 does not count toward a quorum, "
        "because its disk was rolled back to an older copy"
    )


def test_a_member_without_incoming_links_reports_why() -> None:
    """It may have moved: the others answer its calls, but send their own messages to its old address."""
    rig = Rig()
    rig.readiness.why_unheard = lambda: "the other members cannot reach n1"
    assert rig.readiness.no_leader().text == "etcdserver: no leader: n1 waits for n2, n3"
    rig.linked = {2, 3}
    assert rig.readiness.no_leader().text == "etcdserver: no leader: the other members cannot reach n1"
    rig.tick(2)
    assert [event["reason"] for event in rig.log.of("cluster.leader.missing")] == ["the other members cannot reach n1"]


def test_members_that_lack_committed_entries_wait_for_the_one_that_has_them() -> None:
    rig = Rig(linked={3})
    rig.readiness.is_outdated = lambda: True
    assert (
        rig.readiness.no_leader().text
        == "etcdserver: no leader: n1 waits for n2: its own log is missing committed entries"
    )


@pytest.mark.parametrize(
    ("progress", "cause"),
    [
        pytest.param(lambda tick: LogProgress(10 * tick, max(0, 10 * tick - 50), 0, False), "", id="keeps up"),
        pytest.param(lambda tick: LogProgress(10 * tick, 0, tick // 5, False), "", id="a large entry that spills"),
        pytest.param(lambda tick: LogProgress(10 * tick, tick, 0, True), "", id="an overloaded leader"),
        pytest.param(
            lambda tick: LogProgress(10 * tick, tick, tick, False), "is applying entries too slowly", id="falls behind"
        ),
        pytest.param(lambda tick: LogProgress(10 * tick, 0, min(tick, 9), False), "too slowly", id="stuck in an entry"),
        pytest.param(lambda tick: LogProgress(10 * tick, 1, 0, True), "too slowly", id="a stuck leader"),
        pytest.param(
            lambda tick: LogProgress(0, 0, 0, False), "is waiting for the leader to send the rest", id="gets nothing"
        ),
    ],
)
def test_a_confirmed_round_counts_only_if_it_is_applied_or_worked_on(progress, cause: str) -> None:
    """S43."""
    rig = Rig(leader=2)
    rig.readiness.caught_up()
    for tick in range(1, 300):
        rig.progress = progress(tick)
        rig.readiness.confirmed(rig.now, 10 * tick)
        rig.tick(0.1)
    why = rig.readiness.why_not_ready()
    assert cause in why.text if cause else why is None
    assert bool(rig.reported) == bool(cause) == ("node.service.suspended" in rig.log.names)
    assert len(rig.readiness._lag._unapplied) < 30
    rig.progress = LogProgress(3000, 3000, 0, False)
    rig.tick(0.1)
    assert rig.readiness.why_not_ready() is None
