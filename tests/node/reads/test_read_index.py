"""ReadIndex rounds on leaders and followers: shared, lost, late, and without a leader (S8, S29)."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

from attrs import define, field

from coord.codec import decode, encode
from coord.errors import ApiError, no_leader
from coord.limits import READ_INDEX_ROUNDS_MAX
from coord.mvcc.auth.store import ANONYMOUS
from coord.mvcc.machine import StateMachine
from coord.node.core.outbox import Outbox
from coord.node.core.request import Request, Responder
from coord.node.reads.reader import INTERNAL, Reader
from simulators.stores.memory_backend import MemoryBackend
from tests.node.fake_context import fake_context


@define
class Rig:
    """A reader of an empty state. `answers` has the id of each answered read, with its error or result."""

    now: float = 10.0
    has_leader: bool = True
    rounds: int = 0
    answers: dict[int, Any] = field(factory=dict)
    reader: Reader = field(init=False)

    def __attrs_post_init__(self) -> None:
        context = fake_context(
            machine=StateMachine(MemoryBackend()),
            outbox=Outbox(),
            clock=lambda: self.now,
            wake=lambda: None,
            new_number=self.new_round,
            raft=self,
        )
        self.reader = Reader(
            context,
            readiness=Mock(refusal=lambda: no_leader("n1 waits for n2")),
            responder=Responder(context, Mock()),
            look_ahead=int,
            slow=Mock(),
        )
        self.reader.shares.requests_per_s = lambda _: 0
        self.reader.shares.on_limited = Mock()

    @property
    def leader_id(self) -> int:
        return int(self.has_leader)

    def new_round(self) -> int:
        self.rounds += 1
        return self.rounds

    def ask(self, *ids: int, within_s: float = 5.0) -> None:
        rig = self
        for number in ids:

            class Client:
                login = ANONYMOUS

                def reply(self, reply: bytes) -> None:
                    decoded = decode(reply)
                    rig.answers[decoded[0]] = ApiError.from_wire(decoded[3]).text if len(decoded) > 3 else decoded[2]

                def notify(self, notification: bytes) -> None: ...
                def flush(self) -> None: ...
                def is_slow(self) -> bool:
                    return False

            self.reader.linearizable(Request(Client(), number, self.now + within_s), lambda: encode("served"))

    def confirm(self, round_id: int, index: int = 0) -> None:
        self.reader.confirmed([(round_id, index)])
        self.reader.turn()

    def tick(self, seconds: float = 0.02) -> None:
        self.now += seconds
        self.reader.expire(self.now)


def test_a_read_that_arrives_during_a_round_waits_for_the_next() -> None:
    rig = Rig()
    rig.ask(1)
    first = rig.reader.start_read_index()
    rig.ask(2)
    assert rig.reader.start_read_index() == 0
    rig.confirm(first)
    assert set(rig.answers) == {1}
    rig.confirm(rig.reader.start_read_index())
    assert set(rig.answers) == {1, 2}


def test_a_lost_round_requeues_its_reads_in_order_and_delays_the_next() -> None:
    rig = Rig()
    rig.ask(1, 2)
    first = rig.reader.start_read_index()
    rig.ask(3)
    rig.reader.lost([first, 99])
    assert [read.request_id for read in rig.reader.waiting] == [1, 2, 3]
    assert rig.reader.start_read_index() == 0, "not before a tick, lest a leader that cannot confirm is asked in a loop"
    assert not rig.reader.turn()
    rig.tick()
    second = rig.reader.start_read_index()
    assert second not in (0, first)
    rig.confirm(first)
    assert rig.answers == {}, "the round that was lost confirms nothing"
    rig.confirm(second)
    assert set(rig.answers) == {1, 2, 3}


def test_a_late_answer_serves_the_reads_of_its_own_round_and_no_later_ones() -> None:
    """S45, S8."""
    rig = Rig()
    rig.ask(1)
    first = rig.reader.start_read_index()
    rig.tick(3)
    assert rig.reader.start_read_index() == 0
    rig.ask(2)
    second = rig.reader.start_read_index()
    rig.confirm(first)
    assert rig.answers == {1: "served"}
    rig.confirm(second)
    assert rig.answers == {1: "served", 2: "served"}


def test_open_rounds_are_bounded() -> None:
    rig = Rig()
    for number in range(2 * READ_INDEX_ROUNDS_MAX):
        rig.ask(number)
        rig.reader.start_read_index()
        rig.tick(1)
    assert rig.rounds == READ_INDEX_ROUNDS_MAX


def test_a_confirmed_round_that_waits_for_apply_is_not_retried() -> None:
    rig = Rig()
    rig.ask(1)
    rig.confirm(rig.reader.start_read_index(), index=7)
    rig.tick(3)
    assert rig.reader.start_read_index() == 0
    assert rig.answers == {}


def test_without_a_leader_reads_wait_and_end_with_the_reason() -> None:
    rig = Rig(has_leader=False)
    rig.ask(1, within_s=2.0)
    rig.ask(2, within_s=9.0)
    assert rig.reader.start_read_index() == 0
    assert not rig.reader.turn()
    rig.tick(3)
    assert rig.answers == {1: "etcdserver: no leader: n1 waits for n2"}
    rig.has_leader = True
    rig.confirm(rig.reader.start_read_index())
    assert rig.answers[2] == "served"


def test_a_member_without_a_leader_refuses_what_has_waited_for_an_election_timeout() -> None:
    """The client can then try another member in time. The node's own rounds keep waiting."""
    rig = Rig(has_leader=False)
    own: list[int] = []
    rig.reader.linearizable(Request(INTERNAL, 0, float("inf")), lambda: own.append(1))
    rig.reader.fail_leaderless(rig.now, 1.0)
    rig.ask(1)
    for _ in range(20):
        rig.tick(0.05)
        rig.reader.fail_leaderless(rig.now, 1.0)
    assert rig.answers == {}
    rig.ask(2)
    for _ in range(21):
        rig.tick(0.05)
        rig.reader.fail_leaderless(rig.now, 1.0)
    assert rig.answers == {1: "etcdserver: no leader: n1 waits for n2"}
    rig.has_leader = True
    rig.confirm(rig.reader.start_read_index())
    assert own == [1]
    assert rig.answers[2] == "served"
    # The next time without a leader starts a new timeout.
    rig.has_leader = False
    rig.ask(3)
    rig.now += 100
    rig.reader.fail_leaderless(rig.now, 1.0)
    assert 3 not in rig.answers


def test_a_paused_reader_reads_nothing_and_restarts_what_was_begun() -> None:
    rig = Rig()
    runs: list[str] = []

    def slices() -> Any:
        runs.append("begun")
        yield
        rig.now += 1
        yield
        runs.append("ended")
        return encode("whole")

    client_read = Request(INTERNAL, 5, rig.now + 60)
    rig.reader.linearizable(client_read, slices)
    rig.confirm(rig.reader.start_read_index())
    assert runs == ["begun"]
    rig.reader.pause()
    rig.ask(1)
    assert not rig.reader.turn()
    assert runs == ["begun"]
    rig.reader.resume()
    while "ended" not in runs:
        rig.reader.turn()
    assert runs == ["begun", "begun", "ended"]


def test_the_reader_is_idle_only_while_no_read_is_open() -> None:
    rig = Rig()
    rig.reader.request_read_index()
    without_reads = rig.reader.start_read_index()
    assert rig.reader.is_idle
    rig.confirm(without_reads)
    rig.ask(1)
    assert not rig.reader.is_idle
    round_id = rig.reader.start_read_index()
    assert not rig.reader.is_idle
    rig.reader.confirmed([(round_id, 0)])
    assert not rig.reader.is_idle
    rig.reader.turn()
    assert rig.reader.is_idle
