"""The pure decisions of `--auto-rejoin` (S1): who is empty, who may claim a member, and what the leader proposes."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from coord.node.membership.conf_change import LeaderView, replace
from coord.node.startup.auto_rejoin import answer_as_empty, is_empty, is_published
from coord.node.startup.bootstrap import hello_of
from coord.node.startup.flags import Flags
from coord.protocol.entries import Member, Membership
from coord.protocol.peer.hello import Refusal, Welcome
from coord.protocol.peer.release import OWN
from coord.protocol.peer.rollback_evidence import RollbackEvidence
from coord.store.data_directory import Identity

ROWS = tuple(Member(number, f"n{number}", (f"http://n{number}:7380",), (), incarnation=number) for number in (1, 2, 3))
KNOWN = ROWS[2]
EMPTY = evolve(KNOWN, id=77, incarnation=9)
FLAGS = Flags("n3", KNOWN.peer_urls, (), "token", tuple((row.name, row.peer_urls) for row in ROWS), auto_rejoin=True)


def replaced(
    known: Member = KNOWN, empty: Member = EMPTY, row: Member | None = None, active: tuple[int, ...] = (1, 2)
) -> Membership | None:
    view = LeaderView(
        Membership((*ROWS[:2], row or known), removed=frozenset({8})), frozenset(active), {}, 10, frozenset()
    )
    return replace(view, known, empty, iter((8, 3, 4)).__next__)


@pytest.mark.parametrize(
    ("role", "becomes_voter"),
    [({}, True), ({"is_learner": True}, False), ({"is_learner": True, "becomes_voter": True}, True)],
)
def test_a_member_is_replaced_by_a_learner_with_an_unused_id(role: dict[str, Any], becomes_voter: bool) -> None:
    learner = evolve(EMPTY, id=4, is_learner=True, becomes_voter=becomes_voter)
    assert replaced(evolve(KNOWN, **role)) == Membership((*ROWS[:2], learner), removed=frozenset({3, 8}))


def test_a_member_that_never_joined_keeps_its_id() -> None:
    changed = replaced(evolve(KNOWN, incarnation=0))
    assert changed == Membership((*ROWS[:2], evolve(KNOWN, incarnation=9)), removed=frozenset({8}))


@pytest.mark.parametrize(
    "case",
    [
        pytest.param({"empty": evolve(EMPTY, peer_urls=("http://n4:7380",))}, id="the name leads to another host"),
        pytest.param({"empty": evolve(EMPTY, incarnation=3)}, id="it is the published directory"),
        pytest.param({"row": evolve(KNOWN, incarnation=5)}, id="the answer is older than the member's directory"),
        pytest.param({"active": (1, 2, 3)}, id="the member is still heard"),
        pytest.param({"active": (1,)}, id="the others are no quorum"),
    ],
)
def test_nobody_is_replaced(case: dict[str, Any]) -> None:
    assert replaced(**case) is None


def test_a_founder_is_empty_only_while_it_knows_of_no_entry() -> None:
    founder = Welcome(0, 2, 0, (), 2, 1, 1, 0, evidence=RollbackEvidence())
    assert is_empty(founder, 2)
    assert not is_empty(founder, 1)
    assert not is_empty(evolve(founder, cluster_id=5), 2)
    for evidence in (None, RollbackEvidence(last=(1, 1)), RollbackEvidence(committed=(1, 1))):
        assert not is_empty(evolve(founder, evidence=evidence), 2)


def test_an_id_is_taken_once_it_is_published() -> None:
    welcome = Welcome(5, 1, 3, (*ROWS[:2], evolve(KNOWN, incarnation=0)), 1, 1, 1, leader=1, release=OWN)
    assert not is_published(welcome, 3)
    assert is_published(evolve(welcome, members=ROWS), 3)


def test_an_empty_node_that_knows_of_a_cluster_helps_nobody_to_found_another() -> None:
    own = hello_of(FLAGS, Identity(0, b"", 9, 1, 1), OWN)
    asking = evolve(own, member=1)
    assert is_empty(answer_as_empty(asking, own, FLAGS, ()), FLAGS.member_id)
    assert isinstance(answer_as_empty(asking, own, FLAGS, ["http://n4:7380"]), Refusal)
    assert isinstance(answer_as_empty(asking, own, evolve(FLAGS, is_existing=True), ()), Refusal)
