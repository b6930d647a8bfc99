"""How writes reach the log (S13, S14): which are rejected, resent or unknown, and in which order."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from attrs import define, field

from coord import errors
from coord.codec import decode
from coord.node.core.outbox import Outbox
from coord.node.core.slow_requests import SlowRequests
from coord.node.writes.forwarder import Forwarder
from coord.node.writes.waiters import ProposalTotals, Waiter, Waiters
from coord.protocol.entries import NOTHING, Frame, decode_entry
from coord.protocol.ops import Op
from coord.protocol.peer.messages import PeerMessage, Propose, Proposed
from coord.types import Role
from tests.node.fake_context import fake_context

OWN = 1
LEADER = 2
OTHER = 3
PUT = int(Op.PUT)
REGISTER = int(Op.REGISTER)


@define
class FakeRaft:
    """The part of Raft that proposes entries."""

    member_id: int = OWN
    leader_id: int = LEADER
    role: Role = Role.FOLLOWER
    term: int = 5
    refuses: bool = False
    suspect: int = 0
    entries: list[bytes] = field(factory=list)
    awaited_by: list[int | None] = field(factory=list)

    def propose(self, data: bytes, awaited_by: int | None = None) -> tuple[int, int] | None:
        if self.role is not Role.LEADER or self.refuses:
            return None
        self.entries.append(data)
        self.awaited_by.append(awaited_by)
        return self.term, len(self.entries)


@define(eq=False)
class ForwarderRig:
    """One member's forwarder, and what it sends."""

    raft: FakeRaft = field(factory=FakeRaft)
    now: float = 0.0
    sent: list[PeerMessage] = field(factory=list)
    answers: dict[int, str] = field(factory=dict)
    linked: set[int] = field(factory=lambda: {LEADER, OTHER})
    leaving: set[int] = field(factory=set)
    waiters: Waiters = field(init=False)
    forwarder: Forwarder = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.waiters = Waiters(Outbox(), SlowRequests(lambda event, **fields: None, float, lambda: None))
        self.forwarder = Forwarder(
            fake_context(raft=self.raft, clock=lambda: self.now),
            waiters=self.waiters,
            send=self.sent.extend,
            is_linked=self.linked.__contains__,
            no_leader=lambda: errors.no_leader("n1 waits for n2"),
            former_leader_timeout_s=0.2,
            retry_s=0.02,
            max_txn_ops=128,
            is_leaving=self.leaving.__contains__,
            wall_clock=lambda: 7.0,
            has_capacity=lambda: True,
        )

    def submit(
        self, *frames: int, deadline: float = 10.0, op: int = PUT, ids: Sequence[tuple[int, float]] = ()
    ) -> None:
        """Submit frames in one turn. A frame is identified by its number, which is also its body."""
        for number in frames:
            self.forwarder.submit(self.waiter(number, list(ids) or [(number, deadline)], op))
        self.forwarder.turn()

    def waiter(self, number: int, ids: list[tuple[int, float]], op: int = PUT) -> Waiter:
        """Return the waiter for a frame."""
        frame = Frame(0, 0, "", NOTHING, b"%d" % number, [[0, op, None, []]])
        return Waiter(number, self, ids, frame)  # type: ignore[arg-type]

    def submit_each(self, *frames: int) -> None:
        """Submit each frame in its own turn."""
        for number in frames:
            self.submit(number)

    def take_sent(self) -> list[tuple[int, list[list[int]]]]:
        """Return what was sent since the last call as `(to, frames of each entry)`.

        An entry has its first frame's number.
        """
        sent: list[tuple[int, list[list[int]]]] = []
        for message in self.sent:
            assert isinstance(message, Propose)
            sent.append((message.to, [frames_of(data) for _, data in message.entries]))
            assert [number for number, _ in message.entries] == [some[0] for some in sent[-1][1]]
        self.sent.clear()
        return sent

    def data(self, number: int) -> bytes:
        """The bytes of an entry that was sent."""
        return self.waiters.sent[number].data

    def proposed(self, sender: int, results: Sequence[tuple[int, int, int]]) -> None:
        self.forwarder.proposed(Proposed(sender, OWN, results, sender))
        self.forwarder.turn()

    def later(self, seconds: float) -> None:
        self.now += seconds
        self.forwarder.expire(self.now)
        self.waiters.expire(self.now, self.raft.role is Role.LEADER)
        self.forwarder.turn()

    # Sink

    def reply(self, reply: bytes) -> None:
        decoded: list[Any] = decode(reply)
        assert decoded[0] not in self.answers, "answered twice"
        self.answers[decoded[0]] = f"{type(errors.ApiError.from_wire(decoded[3])).__name__}: {decoded[3][1]}"

    def flush(self) -> None:
        """Nothing is buffered."""


def frames_of(data: bytes) -> list[int]:
    """The frames in an entry."""
    _, header, body = decode_entry(data)
    frames = [int(frame[4]) for frame in body]
    assert header == [OWN, frames[0], [128, 7_000]]
    return frames


def lead(rig: ForwarderRig) -> None:
    rig.raft.role = Role.LEADER
    rig.raft.leader_id = OWN


def test_leader_proposes_at_once_and_in_order_as_one_entry() -> None:
    rig = ForwarderRig()
    lead(rig)
    rig.submit(1, 2, 3)
    rig.submit(4)
    assert list(map(frames_of, rig.raft.entries)) == [[1, 2, 3], [4]]
    # No other member needs to hear of the commit at once.
    assert rig.raft.awaited_by == [OWN] * 2
    assert list(rig.waiters.placed) == [1, 2]
    assert rig.waiters.frames == 4
    assert rig.forwarder.bytes == 0


def test_registration_has_an_entry_of_its_own() -> None:
    """S17: the entry's index is the client's id."""
    rig = ForwarderRig()
    lead(rig)
    rig.raft.refuses = True
    rig.submit(1)
    rig.submit(2, 3, op=REGISTER)
    rig.raft.refuses = False
    rig.submit(4, 5)
    assert list(map(frames_of, rig.raft.entries)) == [[1], [2], [3], [4, 5]]


def test_frames_share_an_entry_up_to_a_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.writes.forwarder.ENTRY_FRAMES_MAX", 3)
    monkeypatch.setattr("coord.node.writes.forwarder.ENTRY_BYTES_SHARED_MAX", 4)
    rig = ForwarderRig()
    lead(rig)
    rig.submit(1, 2, 3, 4, 10, 11, 12, 13, 10_000, 5)
    assert list(map(frames_of, rig.raft.entries)) == [[1, 2, 3], [4, 10], [11, 12], [13], [10_000], [5]]
    assert rig.forwarder.bytes == 0


def test_a_follower_forwards_a_batch_and_learns_its_terms_and_indexes() -> None:
    rig = ForwarderRig()
    rig.submit(1, 2)
    rig.submit(3)
    assert rig.take_sent() == [(LEADER, [[1, 2]]), (LEADER, [[3]])]
    data = rig.data(1)
    rig.proposed(LEADER, [(1, 5, 7), (3, 5, 8)])
    assert list(rig.waiters.placed) == [7, 8]
    assert not rig.waiters.sent
    proposal = rig.waiters.take_placed(5, 7, data)
    assert proposal is not None
    assert [waiter.number for waiter in proposal.waiters] == [1, 2]


def test_an_overwritten_entry_has_an_unknown_outcome() -> None:
    """S13: matching by index alone would return the answer of another entry."""
    rig = ForwarderRig()
    rig.submit(1, 2)
    data = rig.data(1)
    rig.proposed(LEADER, [(1, 5, 7)])
    assert rig.waiters.take_placed(6, 7, data) is None
    for number in (1, 2):
        assert rig.answers[number].startswith("OutcomeUnknown: etcdserver: leader changed")


def test_an_entry_with_other_bytes_does_not_answer_the_proposal() -> None:
    """Before its directory was wiped, this member may have sent a frame with the same number (S1).

    It is applied as it is.
    """
    rig = ForwarderRig()
    rig.submit_each(1, 2)
    rig.proposed(LEADER, [(1, 5, 7)])
    assert rig.waiters.take_placed(5, 7, b"other") is None
    assert rig.waiters.take_applied(2, b"other") is None
    assert rig.waiters.take_applied(3, b"other") is None
    assert all(answer.startswith("OutcomeUnknown") for answer in rig.answers.values())
    assert len(rig.answers) == 2
    assert rig.waiters.placed_load == rig.waiters.sent_load == ProposalTotals()


def test_entry_of_an_older_term_is_lost_when_a_newer_one_is_applied() -> None:
    rig = ForwarderRig()
    rig.submit_each(1, 2)
    rig.proposed(LEADER, [(1, 5, 7), (2, 6, 9)])
    rig.waiters.term_began(6)
    assert list(rig.answers) == [1]
    assert list(rig.waiters.placed) == [9]


def test_a_frame_that_was_not_proposed_is_resent_first() -> None:
    rig = ForwarderRig()
    rig.submit(1, 2)
    rig.submit(3)
    rig.take_sent()
    rig.proposed(LEADER, [(1, 0, 0)])
    rig.submit(4)
    # The frames sent after it must come back too, before anything else is sent.
    assert rig.take_sent() == []
    rig.proposed(LEADER, [(3, 0, 0)])
    rig.later(0.05)
    # The empty message confirms that the refusal was received.
    assert rig.take_sent() == [(LEADER, []), (LEADER, [[1, 2, 3, 4]])]
    assert not rig.answers
    assert rig.waiters.sent_load == ProposalTotals(4, len(rig.data(1)))
    assert rig.forwarder.bytes == len(rig.data(1))


def test_frames_that_the_local_raft_refuses_keep_their_order() -> None:
    """Nothing is proposed during a leadership transfer."""
    rig = ForwarderRig()
    lead(rig)
    rig.raft.refuses = True
    rig.submit(1, 2)
    rig.submit(3)
    assert rig.raft.entries == []
    rig.raft.refuses = False
    rig.submit(4)
    assert list(map(frames_of, rig.raft.entries)) == [[1, 2, 3, 4]]


def test_a_leader_that_refused_a_frame_refuses_later_ones_until_the_sender_knows() -> None:
    """A frame in flight must not overtake the one before it, which is sent again."""
    rig = ForwarderRig()
    lead(rig)
    forwarder = rig.forwarder
    rig.raft.refuses = True
    forwarder.propose_for(Propose(OTHER, OWN, [(1, b"1")]))
    rig.raft.refuses = False
    forwarder.propose_for(Propose(OTHER, OWN, [(2, b"2")]))
    assert rig.raft.entries == []
    forwarder.propose_for(Propose(OTHER, OWN, ()))
    forwarder.propose_for(Propose(OTHER, OWN, [(1, b"1"), (2, b"2")]))
    assert rig.raft.entries == [b"1", b"2"]
    assert rig.raft.awaited_by == [OTHER] * 2
    results = [message.results for message in rig.sent if isinstance(message, Proposed)]
    assert results == [[(1, 0, 0)], [(2, 0, 0)], [(1, 5, 1), (2, 5, 2)]]


def test_a_new_link_resets_an_earlier_refusal() -> None:
    rig = ForwarderRig()
    lead(rig)
    rig.raft.refuses = True
    rig.forwarder.propose_for(Propose(OTHER, OWN, [(1, b"1")]))
    rig.raft.refuses = False
    rig.forwarder.link_opened(OTHER)
    rig.forwarder.propose_for(Propose(OTHER, OWN, [(9, b"9")]))
    assert rig.raft.entries == [b"9"]


def test_what_was_sent_on_a_link_that_broke_is_unknown_and_not_sent_again() -> None:
    """S14."""
    rig = ForwarderRig()
    rig.submit(1)
    rig.take_sent()
    rig.forwarder.link_lost(OTHER)
    assert not rig.answers
    rig.forwarder.link_lost(LEADER)
    assert rig.answers[1].startswith("OutcomeUnknown")
    rig.raft.leader_id = OTHER
    rig.later(1.0)
    assert rig.take_sent() == []


def test_new_leader_gets_nothing_before_the_former_one_has_answered() -> None:
    rig = ForwarderRig()
    rig.submit(1)
    rig.take_sent()
    rig.raft.leader_id = OTHER
    rig.submit(2)
    assert rig.take_sent() == []
    rig.proposed(LEADER, [(1, 0, 0)])
    rig.later(0.05)
    assert rig.take_sent() == [(OTHER, [[1, 2]])]
    assert list(rig.waiters.sent) == [1]


def test_nobody_waits_for_a_former_leader_that_was_replaced_for_its_silence() -> None:
    rig = ForwarderRig()
    rig.submit(1)
    rig.take_sent()
    rig.raft.leader_id = OTHER
    rig.raft.suspect = LEADER
    rig.submit(2)
    assert rig.take_sent() == [(OTHER, [[2]])]


def test_a_silent_former_leader_does_not_block_the_next() -> None:
    rig = ForwarderRig()
    rig.submit(1)
    rig.take_sent()
    rig.raft.leader_id = OTHER
    rig.submit(2)
    rig.later(0.1)
    assert rig.take_sent() == []
    rig.later(0.15)
    assert rig.answers[1].startswith("OutcomeUnknown")
    assert rig.take_sent() == [(OTHER, [[2]])]


@pytest.mark.parametrize("leads", [False, True])
def test_writes_sent_to_a_silent_former_leader_end_even_without_later_writes(leads: bool) -> None:
    """Callers that wait for answers send nothing more, and the link of a paused leader stays up for seconds."""
    rig = ForwarderRig()
    rig.submit(1)
    rig.raft.leader_id = 0
    rig.later(1.0)
    assert not rig.answers
    if leads:
        lead(rig)
    else:
        rig.raft.leader_id = OTHER
    rig.later(0.02)
    assert not rig.answers
    rig.later(0.2)
    assert rig.answers[1].startswith("OutcomeUnknown")
    assert rig.forwarder.is_idle


def test_a_new_leader_proposes_its_waiting_writes() -> None:
    rig = ForwarderRig(FakeRaft(leader_id=0))
    rig.submit(1)
    rig.submit(2)
    assert rig.take_sent() == []
    lead(rig)
    rig.forwarder.turn()
    assert list(map(frames_of, rig.raft.entries)) == [[1, 2]]


def test_without_a_leader_a_write_is_definitely_refused_at_its_deadline() -> None:
    rig = ForwarderRig(FakeRaft(leader_id=0))
    rig.submit(1, deadline=0.5)
    rig.later(0.4)
    assert not rig.answers
    rig.later(0.2)
    assert rig.answers[1] == "Unavailable: etcdserver: no leader: n1 waits for n2"
    rig.raft.leader_id = LEADER
    rig.later(0.1)
    assert rig.take_sent() == []


def test_a_timed_out_write_whose_frame_may_still_be_sent_has_an_unknown_outcome() -> None:
    """One of two writes in a frame times out. The frame is still sent with both, so the outcome is unknown."""
    rig = ForwarderRig(FakeRaft(leader_id=0))
    rig.submit(1, ids=[(1, 0.5), (2, 9.0)])
    rig.later(1.0)
    assert rig.answers[1].startswith("OutcomeUnknown: etcdserver: no leader")
    rig.raft.leader_id = LEADER
    rig.later(0.1)
    assert rig.take_sent() == [(LEADER, [[1]])]


def test_a_timed_out_frame_that_would_share_an_entry_is_definitely_refused() -> None:
    """Frames wait separately, so the timeout of one caller does not make another caller's outcome unknown."""
    rig = ForwarderRig(FakeRaft(leader_id=0))
    rig.submit(1, 2, deadline=0.5)
    rig.submit(3)
    rig.later(1.0)
    assert [rig.answers[number][:11] for number in (1, 2)] == ["Unavailable"] * 2
    rig.raft.leader_id = LEADER
    rig.later(0.1)
    assert rig.take_sent() == [(LEADER, [[3]])]
    assert rig.forwarder.bytes == len(rig.data(3))


def test_an_unanswered_write_has_an_unknown_outcome_at_its_deadline() -> None:
    rig = ForwarderRig()
    rig.submit(1, deadline=0.5)
    rig.later(1.0)
    assert rig.answers[1].startswith("OutcomeUnknown: etcdserver: request timed out")
    assert not rig.waiters.sent
    assert rig.waiters.sent_load == ProposalTotals()
    assert rig.waiters.failed == 1


def test_entry_is_waited_for_while_one_of_its_callers_waits() -> None:
    rig = ForwarderRig()
    rig.forwarder.submit(rig.waiter(1, [(1, 0.5)]))
    rig.submit(2)
    rig.later(1.0)
    assert list(rig.answers) == [1]
    assert list(rig.waiters.sent) == [1]
    rig.later(10.0)
    assert list(rig.answers) == [1, 2]
    assert rig.waiters.sent_load == ProposalTotals()


def test_outstanding_bytes_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = ForwarderRig()
    rig.submit(1)
    monkeypatch.setattr("coord.node.writes.forwarder.FORWARD_BYTES_MAX", 2 * len(rig.data(1)))
    rig.submit_each(2, 3, 4)
    assert rig.take_sent() == [(LEADER, [[1]]), (LEADER, [[2]])]
    rig.proposed(LEADER, [(1, 5, 1)])
    # Frames 3 and 4 share an entry. It does not fit until nothing is outstanding.
    assert rig.take_sent() == []
    rig.proposed(LEADER, [(2, 5, 2)])
    assert rig.take_sent() == [(LEADER, [[3, 4]])]


def test_the_leader_refuses_proposals_of_a_leaving_member() -> None:
    """The member gets nothing after the entry that removes it, and so would never learn the outcome."""
    rig = ForwarderRig()
    lead(rig)
    rig.leaving.add(OTHER)
    rig.forwarder.propose_for(Propose(OTHER, OWN, [(1, b"1"), (2, b"2")]))
    rig.forwarder.propose_for(Propose(OTHER, OWN, []))
    rig.forwarder.propose_for(Propose(OTHER, OWN, [(1, b"1")]))
    assert rig.raft.entries == []
    results = [message.results for message in rig.sent if isinstance(message, Proposed)]
    assert results == [[(1, 0, 0), (2, 0, 0)], [(1, 0, 0)]]


def test_a_stopping_node_definitely_refuses_what_the_leader_did_not_propose() -> None:
    """S14: its clients go to another member, so nobody here would wait for a second try."""
    rig = ForwarderRig()
    rig.submit_each(1, 2)
    rig.forwarder.refuse_all(errors.server_stopped())
    rig.take_sent()
    rig.proposed(LEADER, [(1, 5, 7), (2, 0, 0)])
    assert rig.answers == {2: "Unavailable: etcdserver: server stopped"}
    assert rig.take_sent() == []
    assert rig.forwarder.is_idle


def test_a_closed_connection_gets_no_answers() -> None:
    rig = ForwarderRig()
    rig.submit(1, 2)
    rig.waiters.forget(rig)  # type: ignore[arg-type]
    rig.forwarder.link_lost(LEADER)
    assert not rig.answers
