"""Membership on the leader: one change at a time (S12), etcd's checks, and which members count (S1)."""

from __future__ import annotations

from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import define, evolve, field

from coord.errors import ApiError, OutcomeUnknown
from coord.limits import LEARNERS_MAX, MEMBER_CHANGES_PENDING_MAX
from coord.mvcc.machine import StateMachine
from coord.node.election import Duties, Election
from coord.node.membership.conf_change import NotLeader
from coord.node.membership.membership import MembershipManager, configuration_of, is_member
from coord.observe.events import check_event
from coord.protocol.entries import (
    Member,
    Membership,
    encode_cluster,
    encode_entry,
    encode_members,
    initial_member_id,
    initial_members,
)
from coord.protocol.ops import EntryKind, Method
from coord.raft.types import Configuration
from coord.remedies import Remedy, split_advice
from coord.types import Role
from simulators.stores.memory_backend import MemoryBackend
from tests.node.fake_context import fake_context

ADD = Method.MEMBER_ADD
REMOVE = Method.MEMBER_REMOVE
UPDATE = Method.MEMBER_UPDATE
PROMOTE = Method.MEMBER_PROMOTE
MOVE = Method.MOVE_LEADER
N1 = 1
N2 = 2
N3 = 3
N4 = 4
N5 = 5
NOOP = encode_entry(EntryKind.NOOP, None, b"")


def member(number: int, incarnation: int | None = None, **more: Any) -> Member:
    life = 100 + number if incarnation is None else incarnation
    return Member(
        number, f"n{number}", (f"http://n{number}:7380",), (f"http://n{number}:7379",), incarnation=life, **more
    )


@define
class FakeRaft:
    """A leader whose followers have all entries, unless a test says otherwise. `propose_configuration` only appends."""

    machine: StateMachine
    role: Role = Role.LEADER
    term: int = 2
    leader_id: int = N1
    last_index: int = 1
    is_busy: bool = False
    inactive: set[int] = field(factory=set)
    matches: dict[int, int] = field(factory=dict)
    proposed: list[tuple[int, bytes]] = field(factory=list)
    transferees: list[int] = field(factory=list)
    refuses_transfer: bool = False
    member_id: int = N1
    committed: int = 1

    @property
    def log(self) -> FakeRaft:
        return self

    @property
    def configuration(self) -> Configuration:
        return configuration_of(self.machine, None, N1)

    def term_at(self, index: int) -> int:
        return self.term

    def propose_configuration(self, data: bytes) -> tuple[int, int] | None:
        if self.is_busy:
            return None
        self.last_index += 1
        self.proposed.append((self.last_index, data))
        return self.term, self.last_index

    def pin(self) -> None:
        """Only the placement of the leader reads it."""

    def transfer(self, to: int = 0, *, pins: bool = False) -> int:
        if self.refuses_transfer:
            return 0
        self.transferees.append(to)
        return to or N2

    def progress(self) -> Mapping[int, tuple[int, bool, str]]:
        others = self.machine.members.keys() - {N1}
        return {
            other: (self.matches.get(other, self.last_index), other not in self.inactive, "replicate")
            for other in sorted(others)
        }


class Rig:
    """The membership of n1, which leads the given members. `turn` applies its proposals until none are left."""

    def __init__(self, *members: Member) -> None:
        self.machine = StateMachine(MemoryBackend())
        self.raft = FakeRaft(self.machine)
        self.now = 0.0
        self.events: list[tuple[str, dict[str, Any]]] = []
        self.ids = iter(range(50, 90))
        self.answers: list[Any] = []
        self.apply(encode_cluster(99, 10, members or [member(N1), member(N2), member(N3)]))
        own = self.machine.members[N1]
        context = fake_context(
            member_id=N1, machine=self.machine, raft=self.raft, clock=lambda: self.now, log=self.log, wake=lambda: None
        )
        leases = SimpleNamespace(elected=bool, promote=bool, demote=bool)
        self.election = Election(context, leases, None, list, lambda: Duties(None, (), (), bool))
        self.membership = MembershipManager(
            context,
            self.election,
            own=(101, own.name, own.client_urls),
            new_id=lambda: next(self.ids),
            election_s=1.0,
        )

    def log(self, event: str, /, **fields: Any) -> None:
        check_event(event, fields)
        self.events.append((event, fields))

    def apply(self, data: bytes, *, term: int | None = None) -> None:
        index = self.machine.applied_index + 1
        applied = self.machine.apply(index, self.raft.term if term is None else term, data)
        self.raft.last_index = max(index, self.raft.last_index)
        if index > 1 and applied.members_changed:
            self.membership.on_applied(applied)

    def turn(self, *, is_applying: bool = True) -> None:
        self.election.turn()
        self.membership.turn()
        while is_applying and self.raft.proposed:
            self.commit()
            self.membership.turn()

    def commit(self, term: int | None = None) -> None:
        """Apply the oldest proposed entry, and all entries before it."""
        index, data = self.raft.proposed.pop(0)
        while self.machine.applied_index < index - 1:
            self.machine.apply(self.machine.applied_index + 1, self.raft.term, NOOP)
        self.apply(data, term=term)

    def ask(self, method: Method, *arguments: Any) -> None:
        self.membership.change(method, list(arguments), self.answers.append)

    def change(self, method: Method, *arguments: Any) -> Any:
        """Request a change, run it, and return its answer."""
        self.ask(method, *arguments)
        self.turn()
        (answer,) = self.answers
        self.answers.clear()
        return answer

    def refused(self, method: Method, *arguments: Any) -> str:
        before = self.current()
        answer = self.change(method, *arguments)
        assert isinstance(answer, ApiError), answer
        assert self.current() == before
        return f"{answer.code}: {answer.text}"

    def current(self) -> Membership:
        return Membership(tuple(self.machine.members.values()), self.machine.outgoing, self.machine.removed)

    def configuration(self) -> Configuration:
        return configuration_of(self.machine, None, N1)

    def logged(self, name: str) -> list[dict[str, Any]]:
        return [fields for event, fields in self.events if event == f"cluster.member.{name}"]


def ids(*numbers: int) -> frozenset[int]:
    return frozenset(numbers)


# ---- who votes


def test_flags_define_the_voters_until_the_cluster_is_bootstrapped() -> None:
    machine = StateMachine(MemoryBackend())
    flags = Configuration(ids(N1, N2, N3))
    assert configuration_of(machine, flags, N1) == flags
    assert configuration_of(machine, None, N4) == Configuration(blank=ids(N4)), "S1: who joined is blank"


def test_planted_counting_a_blank_member_is_caught() -> None:
    """S1: until the log has its incarnation, a voter counts for a quorum's size, but never towards a quorum."""
    rig = Rig(member(N1), member(N2), member(N3, 0))
    configuration = rig.configuration()
    assert configuration == Configuration(ids(N1, N2, N3), blank=ids(N3))
    assert not configuration.has_quorum({N1, N3})
    assert configuration.has_quorum({N1, N2})
    rig.membership.introduced(N3, 103, "n3", ())
    rig.turn()
    assert rig.configuration().has_quorum({N1, N3})


def test_a_leaving_member_votes_only_in_the_outgoing_configuration() -> None:
    rig = Rig()
    membership = Membership(
        (member(N1), member(N2), member(N3), member(N4, is_learner=True)), ids(N1, N2, N3), ids(N2, N3)
    )
    rig.apply(encode_members(membership))
    assert rig.configuration() == Configuration(ids(N1), ids(N4), ids(N1, N2, N3))


def test_a_single_voter_from_before_incarnations_is_not_blank() -> None:
    rig = Rig(member(N1, 0), member(N2, 0, is_learner=True))
    assert rig.configuration() == Configuration(ids(N1), ids(N2), blank=ids(N2))
    rig.turn()
    assert rig.machine.members[N1].incarnation == 101


def test_which_ids_belong_to_the_cluster() -> None:
    rig = Rig(member(N1), member(N2, 0))
    rig.apply(encode_members(Membership((member(N1), member(N2, 0), member(N3)), ids(N1, N2, N3), ids(N3, N5))))

    def belongs(member_id: int, incarnation: int, *, has_rolled_back: bool = False) -> bool:
        return is_member(rig.machine, member_id, incarnation, has_rolled_back=has_rolled_back)

    assert belongs(N1, 101)
    assert not belongs(N1, 102), "another directory was let in under this id"
    assert belongs(N1, 102, has_rolled_back=True), "it may have come back before, and forgotten that"
    assert belongs(N2, 7)
    assert belongs(N3, 103), "it still votes among the outgoing"
    assert belongs(N4, 7), "what was added may not be applied yet"
    assert not belongs(N5, 105)
    assert not belongs(N5, 105, has_rolled_back=True)
    assert is_member(StateMachine(MemoryBackend()), N5, 105, has_rolled_back=False)


def test_initial_members_are_those_of_the_flags() -> None:
    cluster = [("n2", ["http://b:1"]), ("n1", ["http://a:2", "http://a:1"])]
    members = initial_members("t", cluster)
    assert members == initial_members("t", cluster[::-1])
    assert {row.name: (row.id, row.peer_urls, row.incarnation) for row in members} == {
        "n1": (initial_member_id("t", "n1", ["http://a:1", "http://a:2"]), ("http://a:1", "http://a:2"), 0),
        "n2": (initial_member_id("t", "n2", ["http://b:1"]), ("http://b:1",), 0),
    }


# ---- what members report about themselves is published


def test_initial_members_that_sent_a_hello_are_bootstrapped_as_joined() -> None:
    rig = Rig()
    rig.membership.introduced(N2, 102, "n2", ("http://n2:7379",))
    unmet = [member(number, 0) for number in (N1, N2, N3)]
    assert rig.membership.founders(unmet) == [member(N1), member(N2), member(N3, 0)]


def test_a_hello_is_published_once() -> None:
    rig = Rig(member(N1), member(N2), Member(N3, "", ("http://n3:7380",), ()))
    rig.membership.introduced(N2, 102, "n2", ("http://n2:7379",))
    rig.turn()
    assert rig.machine.applied_index == 1, "nothing of it is new"
    rig.membership.introduced(N3, 103, "n3", ("http://n3:7379",))
    rig.turn()
    assert rig.machine.members[N3] == member(N3)
    assert rig.logged("published") == [
        {"member": N3, "name": "n3", "incarnation": 103, "client_urls": ["http://n3:7379"]}
    ]
    rig.membership.introduced(N3, 103, "n3", ("http://new:7379",))
    rig.turn()
    rig.turn()
    assert rig.machine.members[N3].client_urls == ("http://new:7379",)
    assert rig.machine.applied_index == 3


def test_another_incarnation_is_never_published() -> None:
    rig = Rig()
    rig.membership.introduced(N3, 999, "n3", ())
    rig.turn()
    assert rig.machine.members[N3] == member(N3)
    rig.membership.introduced(77, 999, "stranger", ())
    rig.turn()
    assert 77 not in rig.machine.members


def test_a_follower_publishes_incarnations_once_it_becomes_leader() -> None:
    rig = Rig(member(N1), member(N2), member(N3, 0))
    rig.raft.role = Role.FOLLOWER
    rig.membership.introduced(N3, 103, "n3", ("http://n3:7379",))
    rig.turn(is_applying=False)
    assert not rig.raft.proposed
    rig.raft.role = Role.LEADER
    rig.raft.term = 3
    rig.turn(is_applying=False)
    assert not rig.raft.proposed, "S12: nothing of its own term is applied yet"
    rig.apply(NOOP)
    rig.turn()
    assert rig.machine.members[N3].incarnation == 103


def test_nothing_is_changed_before_there_is_a_cluster() -> None:
    rig = Rig()
    machine = StateMachine(MemoryBackend())
    machine.apply(1, 2, NOOP)
    rig.membership.machine = machine
    rig.ask(ADD, ["http://n4:7380"])
    rig.turn(is_applying=False)
    assert not rig.raft.proposed
    assert not rig.answers


# ---- adding


def test_a_new_member_begins_as_a_learner_and_votes_when_it_has_caught_up() -> None:
    rig = Rig()
    new, everybody = rig.change(ADD, ["http://n4:7380"])
    assert new == [50, "", ["http://n4:7380"], [], True, 0, True]
    assert [row[0] for row in everybody] == [N1, N2, N3, 50]
    assert rig.configuration().voters == ids(N1, N2, N3)

    rig.membership.introduced(50, 150, "n4", ())
    rig.raft.last_index = 20_000
    rig.raft.matches[50] = 0
    for rig.now in (0.5, 1.0):
        rig.turn()
    assert rig.configuration().learners == ids(50)
    for rig.raft.last_index, rig.raft.matches[50] in ((20_000, 17_000), (60_000, 54_500)):
        rig.now += 1.0
        rig.turn()
        assert rig.configuration().learners == ids(50)
    rig.raft.matches[50] = 55_000
    rig.now += 1.0
    rig.turn()
    assert rig.configuration() == Configuration(ids(N1, N2, N3, 50))
    assert [fields["member"] for fields in rig.logged("promoted")] == [50]
    assert rig.logged("added") == [{"member": 50, "name": "", "peer_urls": ["http://n4:7380"], "learner": True}]


def test_a_member_added_as_a_learner_stays_one() -> None:
    rig = Rig()
    rig.change(ADD, ["http://n4:7380"], True)
    rig.membership.introduced(50, 150, "n4", ())
    rig.now = 5.0
    rig.turn()
    assert rig.configuration().learners == ids(50)


def test_a_learner_that_is_gone_is_not_promoted() -> None:
    rig = Rig()
    rig.change(ADD, ["http://n4:7380"])
    rig.membership.introduced(50, 150, "n4", ())
    rig.raft.inactive.add(50)
    rig.now = 5.0
    rig.turn()
    assert rig.configuration().learners == ids(50)


def test_a_removed_id_never_returns() -> None:
    rig = Rig()
    rig.ids = iter((N3, N2, 61))
    rig.change(REMOVE, [N3])
    assert rig.change(ADD, ["http://n3:7380"])[0][0] == 61


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ([["http://n2:7380"]], "FailedPrecondition: etcdserver: Peer URLs already exists"),
        ([["n2:7380"]], "FailedPrecondition: etcdserver: Peer URLs already exists"),
        ([[]], "InvalidArgument: etcdserver: given member URLs are invalid"),
        ([["http://n4"]], "InvalidArgument: etcdserver: given member URLs are invalid"),
        ([["http://n4:1", "n4:1"]], "InvalidArgument: etcdserver: given member URLs are invalid"),
        ([[7]], "InvalidArgument: etcdserver: given member URLs are invalid"),
        ([[b"http://n4:1"]], "InvalidArgument: etcdserver: given member URLs are invalid"),
        (
            [[f"http://n4:{port}" for port in range(1, 30)]],
            "InvalidArgument: etcdserver: given member URLs are invalid",
        ),
        ([], "InvalidArgument: coord: member_add is missing the field 'peer URLs'"),
        (
            ["http://n4:1"],
            "InvalidArgument: coord: the field 'peer URLs' of member_add must be an array, not a text string",
        ),
        (
            [["http://n4:1"], False, 1],
            "Unimplemented: coord: member_add has more than the 2 items that this release supports",
        ),
    ],
)
def test_add_is_refused(arguments: list[Any], text: str) -> None:
    assert Rig().refused(ADD, *arguments) == text


def test_a_learner_is_added_while_a_voter_is_missing_but_not_without_a_quorum() -> None:
    rig = Rig()
    rig.raft.inactive.update((N2, N3))
    refusal = rig.refused(ADD, ["http://n4:7380"], True)
    assert "unhealthy cluster: n2, n3 cannot" in refusal
    assert refusal.endswith("but if the member will come back, wait for it instead")
    rig.raft.inactive.remove(N3)
    rig.change(ADD, ["http://n4:7380"], True)
    assert rig.configuration().learners == ids(50)


def test_add_is_refused_while_a_voter_is_missing() -> None:
    rig = Rig()
    rig.raft.inactive.add(N2)
    assert rig.refused(ADD, ["http://n4:7380"]).startswith("Unavailable: etcdserver: unhealthy cluster: n2 cannot be")
    assert rig.logged("refused")[0]["change"] == "member_add"
    assert split_advice(rig.logged("refused")[0]["reason"])[1] is Remedy.REMOVE_DEAD_MEMBER


def test_add_is_refused_while_too_few_have_started() -> None:
    rig = Rig(member(N1), member(N2, 0))
    text = "FailedPrecondition: etcdserver: re-configuration failed due to not enough started members"
    assert rig.refused(ADD, ["http://n4:7380"]) == text
    single = Rig(member(N1))
    assert single.change(ADD, ["http://n4:7380"])[0][0] == 50


def test_learners_are_bounded() -> None:
    rig = Rig()
    for number in range(LEARNERS_MAX):
        rig.change(ADD, [f"http://l{number}:1"], True)
    assert rig.refused(ADD, ["http://n4:1"]) == ("FailedPrecondition: etcdserver: too many learner members in cluster")


# ---- promoting


def with_learner(**more: Any) -> Rig:
    return Rig(member(N1), member(N2), member(N3), member(N4, is_learner=True, **more))


def test_promote_makes_a_learner_a_voter() -> None:
    rig = with_learner()
    rig.raft.last_index = 100
    rig.raft.matches[N4] = 90
    assert [row[4] for row in rig.change(PROMOTE, N4)] == [False] * 4
    assert rig.configuration().voters == ids(N1, N2, N3, N4)


@pytest.mark.parametrize(
    ("who", "match", "text"),
    [
        (N5, 100, "NotFound: etcdserver: member not found"),
        (N2, 100, "FailedPrecondition: etcdserver: can only promote a learner member"),
        (N4, 89, "FailedPrecondition: etcdserver: can only promote a learner member which is in sync with leader"),
    ],
)
def test_promote_is_refused(who: int, match: int, text: str) -> None:
    rig = with_learner()
    rig.raft.last_index = 100
    rig.raft.matches[N4] = match
    assert rig.refused(PROMOTE, who) == text


def test_promote_is_refused_for_an_inactive_or_unpublished_learner() -> None:
    rig = with_learner()
    rig.raft.inactive.add(N4)
    assert "in sync with leader" in rig.refused(PROMOTE, N4)
    assert "in sync with leader" in with_learner(incarnation=0).refused(PROMOTE, N4)


# ---- removing


def test_remove_drops_a_member() -> None:
    rig = Rig()
    assert [row[0] for row in rig.change(REMOVE, [N3])] == [N1, N2]
    assert rig.current() == Membership((member(N1), member(N2)), frozenset(), ids(N3))
    assert rig.logged("removed") == [{"member": N3, "name": "n3"}]


def test_several_members_are_removed_through_a_joint_configuration() -> None:
    """Thesis §4.3: changing two voters in one plain step could allow two quorums without a common member."""
    rig = Rig(*(member(number) for number in (N1, N2, N3, N4, N5)), member(6, is_learner=True))
    rig.ask(REMOVE, [N4, 6, N5, N4])
    rig.turn(is_applying=False)
    rig.commit()
    assert rig.configuration() == Configuration(ids(N1, N2, N3), frozenset(), ids(N1, N2, N3, N4, N5))
    assert [row[0] for row in rig.answers.pop()] == [N1, N2, N3]
    rig.turn()
    assert rig.configuration() == Configuration(ids(N1, N2, N3))
    assert rig.machine.removed == ids(N4, N5, 6)


def test_a_leaving_member_is_known_from_the_proposal_on() -> None:
    """After that entry, the leader takes no more writes from them, because they would never learn the outcome."""
    rig = Rig()
    assert not rig.membership.is_leaving(N3)
    rig.ask(REMOVE, [N3])
    rig.turn(is_applying=False)
    assert [rig.membership.is_leaving(who) for who in (N1, N2, N3)] == [False, False, True]
    rig.commit()
    rig.turn()
    assert [rig.membership.is_leaving(who) for who in (N1, N2, N3)] == [False, False, True]


def test_a_new_leader_leaves_the_joint_configuration_that_it_finds() -> None:
    rig = Rig()
    rig.apply(encode_members(Membership((member(N1), member(N2), member(N3)), ids(N1, N2, N3), ids(N2, N3))))
    rig.turn()
    assert rig.current() == Membership((member(N1),), frozenset(), ids(N2, N3))


NOT_ENOUGH = "FailedPrecondition: etcdserver: re-configuration failed due to not enough started members"


@pytest.mark.parametrize(
    ("who", "text"),
    [
        ([N5], "NotFound: etcdserver: member not found"),
        ([N1, N2, N3], NOT_ENOUGH),
        ([], "InvalidArgument: coord: member-remove requires a list of one or more member ids"),
        (["n2"], "InvalidArgument: coord: member-remove requires a list of one or more member ids"),
    ],
)
def test_remove_is_refused(who: list[Any], text: str) -> None:
    assert Rig().refused(REMOVE, who) == text


def test_remove_of_a_started_member_is_refused_if_the_rest_has_not_started() -> None:
    assert Rig(member(N1), member(N2), member(N3, 0)).refused(REMOVE, [N2]) == NOT_ENOUGH


def test_remove_is_refused_without_an_active_quorum_unless_it_removes_the_dead_member() -> None:
    rig = Rig()
    rig.raft.inactive.add(N3)
    assert rig.refused(REMOVE, [N2]).startswith("Unavailable: etcdserver: unhealthy cluster: only 1 of the 2 voters")
    assert len(rig.change(REMOVE, [N3])) == 2


def test_a_member_that_was_removed_is_not_found() -> None:
    rig = Rig()
    rig.change(REMOVE, [N3])
    assert rig.refused(REMOVE, [N3]) == "NotFound: etcdserver: member not found"


def test_a_leader_that_is_to_be_removed_transfers_leadership_first() -> None:
    rig = Rig()
    rig.raft.matches[N2] = 0
    rig.ask(REMOVE, [N1])
    rig.turn()
    assert rig.raft.transferees == [N3], "to the voter that stays and has most"
    assert not rig.answers
    rig.raft.role = Role.FOLLOWER
    rig.raft.leader_id = N3
    rig.turn()
    assert isinstance(rig.answers[0], NotLeader), "whoever asks, asks the new leader"


def test_nothing_is_changed_during_a_leadership_transfer() -> None:
    rig = Rig()
    rig.ask(MOVE, N3)
    rig.ask(REMOVE, [N2])
    for _ in range(3):
        rig.turn(is_applying=False)
    assert not rig.raft.proposed
    rig.now = 2.0
    rig.turn()
    assert [isinstance(answer, ApiError) for answer in rig.answers] == [True, False]


def test_a_leader_that_cannot_transfer_leadership_is_not_removed() -> None:
    rig = Rig()
    rig.ask(REMOVE, [N1])
    rig.turn()
    rig.now = 2.0
    rig.turn()
    assert "no other voter can take over leadership" in rig.answers.pop().text
    rig.raft.refuses_transfer = True
    assert "no other voter can take over leadership" in rig.refused(REMOVE, [N1])
    assert rig.change(REMOVE, [N2])


# ---- updating


def test_update_changes_the_peer_urls() -> None:
    rig = Rig()
    answer = rig.change(UPDATE, N2, ["http://new:7380"])
    assert [row[2] for row in answer] == [["http://n1:7380"], ["http://new:7380"], ["http://n3:7380"]]
    assert rig.machine.members[N2] == evolve(member(N2), peer_urls=("http://new:7380",))
    assert rig.logged("updated") == [{"member": N2, "peer_urls": ["http://new:7380"]}]


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ([N5, ["http://x:1"]], "NotFound: etcdserver: member not found"),
        ([N2, ["http://n3:7380"]], "FailedPrecondition: etcdserver: Peer URLs already exists"),
        ([N2, ["nonsense"]], "InvalidArgument: etcdserver: given member URLs are invalid"),
        ([N2], "InvalidArgument: coord: member_update is missing the field 'peer URLs'"),
    ],
)
def test_update_is_refused(arguments: list[Any], text: str) -> None:
    assert Rig().refused(UPDATE, *arguments) == text


# ---- transferring leadership


def moved(rig: Rig, to: int, leader_id: int) -> Any:
    rig.ask(MOVE, to)
    rig.turn()
    assert not rig.answers
    rig.raft.leader_id = leader_id
    rig.raft.role = Role.LEADER if leader_id == N1 else Role.FOLLOWER
    rig.now = 2.5
    rig.turn()
    return rig.answers.pop()


def test_move_leader_returns_the_new_leader() -> None:
    rig = Rig()
    assert moved(rig, N3, N3) == N3
    assert rig.raft.transferees == [N3]
    assert moved(Rig(), 0, N2) == N2
    assert Rig().change(MOVE, N1) == N1


@pytest.mark.parametrize("leader_id", [N1, N2, 0])
def test_a_transfer_that_ends_with_another_leader_or_none_is_reported(leader_id: int) -> None:
    error = moved(Rig(), N3, leader_id)
    assert isinstance(error, ApiError)
    assert error.text.startswith("etcdserver: request timed out, leader transfer took too long")


def test_move_leader_is_refused() -> None:
    text = "FailedPrecondition: etcdserver: bad leader transferee"
    assert with_learner().refused(MOVE, N4) == text
    assert Rig().refused(MOVE, N5) == text
    rig = Rig()
    rig.raft.refuses_transfer = True
    assert rig.refused(MOVE, N2) == text


# ---- one change at a time, and how waiting requests end


def test_the_next_change_waits_until_the_last_is_applied() -> None:
    """S12: otherwise each change would be checked against a member list that the other one changes."""
    rig = Rig()
    rig.ask(REMOVE, [N2])
    rig.ask(REMOVE, [N3])
    for _ in range(3):
        rig.turn(is_applying=False)
    assert len(rig.raft.proposed) == 1
    rig.turn()
    assert [len(answer) for answer in rig.answers] == [2, 1]


def test_a_change_that_raft_defers_is_retried() -> None:
    rig = Rig()
    rig.raft.is_busy = True
    rig.ask(REMOVE, [N2])
    rig.turn()
    assert not rig.answers
    rig.raft.is_busy = False
    rig.turn()
    assert len(rig.answers.pop()) == 2


def test_nothing_is_changed_without_a_leader() -> None:
    rig = Rig()
    rig.raft.role = Role.FOLLOWER
    assert rig.refused(REMOVE, [N2]) == "FailedPrecondition: etcdserver: not leader"


@pytest.mark.parametrize("is_longer", [True, False])
def test_an_overwritten_change_has_an_unknown_outcome(is_longer: bool) -> None:
    """S13: an entry of another term at its index is not the change. If the index is cut, the wait must end too."""
    rig = Rig()
    rig.raft.last_index = 1 if is_longer else 5
    rig.ask(REMOVE, [N2])
    rig.turn(is_applying=False)
    rig.raft.proposed.clear()
    rig.raft.role = Role.FOLLOWER
    rig.raft.term = 3
    rig.apply(encode_members(Membership((member(N1), member(N2)))))
    assert not rig.answers
    rig.turn()
    assert isinstance(rig.answers.pop(), OutcomeUnknown)
    rig.raft.role = Role.LEADER
    assert rig.change(REMOVE, [N2])


def test_a_change_may_still_be_answered_after_leadership_is_lost() -> None:
    rig = Rig()
    rig.ask(REMOVE, [N2])
    rig.turn(is_applying=False)
    rig.raft.role = Role.FOLLOWER
    rig.raft.leader_id = N3
    rig.turn(is_applying=False)
    assert not rig.answers
    rig.commit(term=2)
    assert len(rig.answers.pop()) == 2


def test_queued_changes_are_bounded() -> None:
    rig = Rig()
    rig.raft.is_busy = True
    for _ in range(MEMBER_CHANGES_PENDING_MAX + 1):
        rig.ask(REMOVE, [N2])
    assert [answer.text for answer in rig.answers] == ["etcdserver: too many requests"]


def test_every_node_logs_every_change() -> None:
    """This includes followers, and members that install a snapshot."""
    rig = Rig()
    rig.raft.role = Role.FOLLOWER
    rig.apply(encode_members(Membership((evolve(member(N2), is_learner=True), member(N4)), frozenset(), ids(N1, N3))))
    rig.turn()
    rig.apply(encode_members(Membership((member(N2), evolve(member(N4), peer_urls=("http://x:1",))))))
    rig.turn()
    assert [event.rpartition(".")[2] for event, _ in rig.events] == [
        "removed", "removed", "added", "published", "promoted", "updated",
    ]  # fmt: skip
